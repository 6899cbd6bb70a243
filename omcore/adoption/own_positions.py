"""Names the open files in which a part would not share one position with its job.  Blocking.

A position cannot be forwarded, because FUSE does not pass on lseek().  Most children never touch the files that they
inherit, so it counts as a loss only with a sign that the part reads on.  `part_rules.py` refuses writers in turns.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator

from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.preflight.connections import neighbours
from omcore.preflight.file_positions import Position, is_shared, positions
from omcore.preflight.process_state import is_shell
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check


def checks(surroundings: Surroundings) -> Iterator[Check]:
    """Yield one warning if the tree shares a position with the rest of its job."""
    shared = list(_shared(surroundings))
    read = _likely_read([file for file in shared if file.has_unread], surroundings)
    for file in (read or shared)[:1]:
        text = f"it will not share its position in {clean(file.path, 200)} (descriptor {file.fd}) with its job"
        hint = "If both read there in turns, move all of the job. Otherwise close it in the child."
        yield Check.warning("own_position", text, hint, loss=bool(read))


def _shared(surroundings: Surroundings) -> Iterator[Position]:
    settled = surroundings.outputs | {one.path for one in surroundings.turns} | {*surroundings.in_turns}
    settled |= {path + suffix for path, _ in surroundings.regions for suffix in ("", procfs.DELETED)}
    own = defaultdict(list)
    for file in positions(surroundings.pids):
        if file.path not in settled:
            own[file.path].append(file)
    for other in positions(neighbours(surroundings.pid, True, skip=(surroundings.pid,)), own) if own else ():
        yield from (file for file in own[other.path] if is_shared(file, other.pid, other.fd))


def _likely_read(files: list[Position], surroundings: Surroundings) -> list[Position]:
    """Return the files that the tree may know: a shell by their numbers, a fork because its program opened them.

    The worker of a pool is a fork too, but gets its input through the pool.
    """
    if not files:
        return []
    pid = surroundings.pid
    if procfs.is_fork(pid, surroundings.ppid) and not surroundings.worker and not is_shell(pid):
        return files
    return [file for file in files if is_shell(file.pid) and not file.flags & os.O_CLOEXEC]  # but not its script
