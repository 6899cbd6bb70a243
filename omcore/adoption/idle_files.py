"""Finds output files that a program has inherited by accident, as from `time -o FILE`.  Blocking.

After a move the program has a position of its own there, which does harm only if both it and its parent write.  So a
file counts only if nothing has been written through it yet, and nothing suggests that the program knows its number.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from omcore.host.linux.proc import read_bytes, stat
from omcore.preflight.file_positions import Position, positions
from omcore.preflight.process_state import is_shell
from omcore.preflight.surroundings import Surroundings


def set_aside(found: Surroundings) -> None:
    """Move the idle files from `found.turns` to `found.idle_files`."""
    written = {one.path for one in found.turns if not one.reads}
    if not written or found.like_parent:
        return
    inherited = {file.path for file in positions([found.ppid], written) if file.fd > 2}
    used = {file.path for file in positions(found.pids, inherited) if _may_be_used(file)}
    # A shell passes descriptors on purpose, also through programs such as timeout.
    used |= {file.path for file in positions(filter(is_shell, _ancestors(found.pid)), inherited)}
    found.idle_files = tuple(one for one in found.turns if one.path in inherited - used)
    found.turns = tuple(one for one in found.turns if one not in found.idle_files)


def _ancestors(pid: int) -> Iterator[int]:
    while (now := stat(pid)) is not None and (pid := now.ppid):
        yield pid


def _may_be_used(file: Position) -> bool:
    # Programs set O_CLOEXEC on a descriptor that they take over.
    if file.fd <= 2 or file.offset or file.flags & (os.O_ACCMODE | os.O_CLOEXEC) != os.O_WRONLY:
        return True
    return is_shell(file.pid) or _names(file.pid, file.fd)


def _names(pid: int, fd: int) -> bool:
    """Return whether a process has this number in its arguments, or as a descriptor in its environment."""
    arguments, environment = (read_bytes(f"/proc/{pid}/{name}", 1 << 20) or b"" for name in ("cmdline", "environ"))
    variables = [one for one in environment.split(b"\0") if b"fd" in one.lower()]
    return any(re.search(rb"\b%d\b" % fd, text) for text in (arguments.partition(b"\0")[2], *variables))
