"""Checks if a process may leave a job with which it shares memory: see `pods/shim/forwarding/memory`.  Blocking."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.moves.preflight import workers
from omcore.moves.preflight.shared_memory import Shared
from omcore.moves.preflight.surroundings import Surroundings
from omcore.pods.shim.forwarding.memory import regions
from omcore.types import SHARE_MEMORY, Check

_WHOLE = "Move all of the job."


def note(standing: Surroundings) -> None:
    """Record the memory regions that the process would share remotely, if its user has allowed that."""
    with contextlib.suppress(OSError):  # then the rules for other processes keep it where it is
        paged = regions.paged(standing.pids) if regions.is_mounted(procfs.read(standing.pid, "mountinfo")) else {}
        if paged or procfs.environment(standing.pid).get(SHARE_MEMORY) == "1":
            standing.regions = tuple({*paged, *regions.unpaged(standing.pids, workers.job_of(standing.pid))})
            standing.may_share_memory = True
    paths = {path + suffix for path, _ in standing.regions for suffix in ("", procfs.DELETED)}
    standing.turns = tuple(one for one in standing.turns if one.path not in paths)
    standing.scratch_shared = tuple(one for one in standing.scratch_shared if one.path not in paths)


def obstacles(standing: Surroundings) -> Iterator[Check]:
    """Yield the reasons why the process's shared regions cannot be paged."""
    fresh = {which for which in standing.regions if not regions.is_paged(which[0])}
    with contextlib.suppress(OSError):  # the shim looks again
        job = workers.job_of(standing.pid) if fresh else []
        for pid, text in regions.obstacles(fresh, job):
            yield Check.refusal("shared_memory", clean(f"{procfs.stat(pid).name} {pid} {text}", 300), _WHOLE)
            return
        mapped = (one for which, _, one in regions.mappings(job) if which in fresh)
        shared = {("", f"{one.device} {one.inode}"): Shared(one.path, read_only=False) for one in mapped}
        yield from workers.outsiders("memory", shared, standing.pid, job)
