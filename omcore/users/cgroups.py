"""Keeps a user's job under the limits of the control groups from which it was started.

In version 1 the job joins its caller's groups.  In version 2 a group is also what systemd ends with a login, so the job
goes only as deep as the limits do: usually to `user-N.slice`, beside the user's sessions.
"""

from __future__ import annotations

import os

from omcore.common.credentials import EffectiveUser
from omcore.host.linux import cgroups

LEAF = "omview-jobs"
_UNLIMITED = 1 << 62  # version 1 writes a huge number
_CONTROLLERS = frozenset(("pids", "memory", "cpu", "cpuset", "blkio", "devices", "hugetlb"))
_LIMITS = (
    "pids.max",
    "memory.max",
    "memory.high",
    "memory.swap.max",
    "cpu.max",
    "cpuset.cpus",
    "cpuset.mems",
    "io.max",
)


def of_process(pid: int) -> tuple[str, ...]:
    """Return the directories of a process's groups, except those that this process is in as well."""
    ours = _memberships("self")
    return _directories({names: path for names, path in _memberships(pid).items() if ours.get(names) != path})


def memory_room() -> int | None:
    """Return how many more bytes the limits of this process let it keep in memory; None if it has no limit."""
    rooms = []
    for group in _directories(_memberships(os.getpid())):
        while os.path.exists(f"{group}/cgroup.procs"):
            limit = (_read(f"{group}/memory.max") or _read(f"{group}/memory.limit_in_bytes")).strip()
            if limit.isdigit() and int(limit) < _UNLIMITED:
                counts = dict(line.split() for line in _read(f"{group}/memory.stat").splitlines())
                held = ("anon", "shmem") if "anon" in counts else ("total_rss", "total_shmem")
                rooms.append(int(limit) - sum(int(counts.get(name, 0)) for name in held))
            group = os.path.dirname(group)
    return min(rooms, default=None)


def _memberships(of: int | str) -> dict[str, str]:
    try:
        return cgroups.memberships(of)
    except FileNotFoundError, ProcessLookupError:
        return {}


def _directories(paths: dict[str, str]) -> tuple[str, ...]:
    """Return one directory for each of these groups that is visible and can hold limits."""
    mounted, found = cgroups.mounts(), []
    for names, path in paths.items():
        if not names or _CONTROLLERS.intersection(names.split(",")):
            found += [group.directory for group in cgroups.locate({names: path}, mounted) if group.visible][:1]
    return tuple(found)


def place_for(group: str, uid: int) -> str:
    """Return the cgroup that keeps a job under the limits of its caller's `group` (which may be gone); "" if none."""
    while not os.path.isdir(group):
        group = os.path.dirname(group)
    if os.path.exists(f"{group}/tasks") and not os.path.exists(f"{group}/cgroup.controllers"):
        return group
    while os.path.exists(f"{os.path.dirname(group)}/cgroup.controllers"):  # the root's limits bind the engine too
        if any(_binds(f"{group}/{name}", uid) for name in _LIMITS):
            # A group that passes controllers on to its children takes no processes.
            return f"{group}/{LEAF}" if _read(f"{group}/cgroup.subtree_control").strip() else group
        group = os.path.dirname(group)
    return ""


def _binds(path: str, uid: int) -> bool:
    """True if a file holds a limit that this user cannot lift."""
    return _read(path).split()[:1] not in ([], ["max"]) and os.stat(path).st_uid != uid


def enter(groups: list[str], uid: int) -> None:
    """Put this process, which is root's, under the limits of these groups.  Raises OSError."""
    for group in groups:
        place = place_for(group, uid)
        if not place:
            continue
        procs_file = f"{place}/cgroup.procs"
        # The service's root may not write what is a user's, as a delegated group is.  Its owner lets root's group in.
        with EffectiveUser(os.stat(procs_file if os.path.isdir(place) else os.path.dirname(place)).st_uid):
            mask = os.umask(0o022)
            try:
                os.makedirs(place, exist_ok=True)
                if os.geteuid():
                    os.chown(procs_file, -1, os.getegid())
                    os.chmod(procs_file, 0o664)
            finally:
                os.umask(mask)
        with open(procs_file, "w", encoding="ascii") as file:
            file.write("0")


def _read(path: str) -> str:
    """Return the text of a file; "" if it or its process is gone."""
    try:
        with open(path, "rb") as file:
            return os.fsdecode(file.read())
    except FileNotFoundError, ProcessLookupError:
        return ""
