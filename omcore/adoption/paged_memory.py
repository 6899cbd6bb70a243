"""Checks if a process may leave a job with which it shares memory: see `forwarding/memory`.  Blocking."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from omcore.common.text import clean
from omcore.forwarding.memory import regions
from omcore.host.linux import procfs
from omcore.preflight import workers
from omcore.preflight.shared_memory import SharedObject
from omcore.preflight.surroundings import Surroundings
from omcore.types import SHARE_MEMORY, Check

_WHOLE = "Move all of the job."


def note(surroundings: Surroundings) -> None:
    """Record in `surroundings` the memory that a process would share across nodes, if --share-memory allows that."""
    with contextlib.suppress(OSError):  # then the rules for other processes keep it where it is
        paged = (
            regions.paged(surroundings.pids) if regions.is_mounted(procfs.read(surroundings.pid, "mountinfo")) else {}
        )
        if paged or procfs.environment(surroundings.pid).get(SHARE_MEMORY) == "1":
            surroundings.regions = tuple(
                {*paged, *regions.unpaged(surroundings.pids, workers.job_of(surroundings.pid))}
            )
            surroundings.may_share_memory = True
    paths = {path + suffix for path, _ in surroundings.regions for suffix in ("", procfs.DELETED)}
    surroundings.turns = tuple(one for one in surroundings.turns if one.path not in paths)
    surroundings.scratch_shared = tuple(one for one in surroundings.scratch_shared if one.path not in paths)


def obstacles(surroundings: Surroundings) -> Iterator[Check]:
    """Yield the reasons why memory that the process shares with its job cannot be shared between nodes."""
    fresh = {which for which in surroundings.regions if not regions.is_paged(which[0])}
    with contextlib.suppress(OSError):  # the shim looks again
        job = workers.job_of(surroundings.pid) if fresh else []
        for pid, text in regions.obstacles(fresh, job):
            yield Check.refusal("shared_memory", clean(f"{procfs.stat(pid).name} {pid} {text}", 300), _WHOLE)
            return
        mapped = (one for which, _, one in regions.mappings(job) if which in fresh)
        shared = {("", f"{one.device} {one.inode}"): SharedObject(one.path, read_only=False) for one in mapped}
        yield from workers.outsiders("memory", shared, surroundings.pid, job)
