"""A cgroup that caps the total CPU weight of any number of processes at that of one process per core.  Blocking.

It is made below the engine's own group, which an ordinary user can do in a service or a scope of systemd.  Giving the
engine a heavier group instead would be simpler, but below a CPU quota Linux can starve such a group altogether.
"""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Set
from pathlib import Path

from omcore.host.linux.proc import CROWD_GROUP
from omcore.pods.control.guest_limits import group_of

_WEIGHTS = {1: ("cpu.shares", 1024), 2: ("cpu.weight", 100)}  # of one process
_MOST_CORES = 100


def make(cores: float) -> bool:
    """Create the cgroup with the CPU weight of this many cores; return False if that is not possible."""
    with contextlib.suppress(OSError, LookupError):
        around, version = group_of("cpu")
        # At the top, jobs would yield to the whole machine.  Root freezes them in groups that exclude a threaded one.
        if around.is_mount() or (version == 2 and os.geteuid() == 0):
            return False
        (place := around / CROWD_GROUP).mkdir(exist_ok=True)
        if version == 2:  # only a threaded group may compete with the processes of its parent
            (place / "cgroup.type").write_text("threaded")
            (around / "cgroup.subtree_control").write_text("+cpu")
        name, weight = _WEIGHTS[version]
        (place / name).write_text(str(weight * min(_MOST_CORES, math.ceil(cores))))
        return True
    remove()
    return False


def sort(inside: Set[int], outside: Set[int]) -> None:
    """Move `inside` from the engine's cgroup to the weight-capped one, and `outside` back; skip those in neither."""
    with contextlib.suppress(OSError, LookupError):
        around, version = group_of("cpu")
        members = _threads(place := around / CROWD_GROUP, version)
        _move(outside & members, around)
        if new := inside - members:
            _move(new & _threads(around, version), place)


def remove() -> None:
    """Empty and remove the cgroup that caps the CPU weight of jobs, even if a previous engine created it."""
    with contextlib.suppress(OSError, LookupError):
        around, version = group_of("cpu")
        for _ in range(3):  # they may fork meanwhile
            _move(_threads(place := around / CROWD_GROUP, version), around)
        if version == 2 and (place / "cgroup.type").read_text() == "threaded\n":
            (around / "cgroup.subtree_control").write_text("-cpu")
        place.rmdir()


def _threads(group: Path, version: int) -> set[int]:
    return set(map(int, (group / ("tasks" if version == 1 else "cgroup.threads")).read_text().split()))


def _move(pids: Set[int], group: Path) -> None:
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, or has a real-time priority
            (group / "cgroup.procs").write_text(str(pid))
