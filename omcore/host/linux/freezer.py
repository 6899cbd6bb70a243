"""Freezes jobs by cgroup, so that no failure of CRIU in a lazy move can let the source's copy run.

The job's processes are put into a v2 cgroup below the pod's.  They stay frozen whatever happens to the process that
froze or dumped them, but can still be killed.  Needs root; the functions block for milliseconds.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

from omcore.common.credentials import FileUser
from omcore.errors import CheckpointFailed
from omcore.host.linux import cgroups, procfs
from omcore.host.linux.proc import tree
from omcore.types import JobId

PIPE_BYTES = 256 * 1024 * 1024
"""CRIU keeps the pages that it will send in pipes of up to this size."""
_FROZEN_S = 10.0
_CAP_SYS_RESOURCE, _CAP_SYS_ADMIN, _CAP_SYS_PTRACE, _CAP_CHECKPOINT_RESTORE = 24, 21, 19, 40
_USERS = "held"


def why_not_send() -> tuple[str, str]:
    """Return why no job can leave this node lazily, and a hint; ("", "") when it can."""
    if os.geteuid() != 0 or not procfs.is_capable(_CAP_SYS_ADMIN):
        return "only an engine run by root can keep a job frozen while its memory is sent", "Move it without --lazy."
    if not _is_mounted():
        return "cgroup v2 is not mounted on this system", "Move it without --lazy."
    largest = int(Path("/proc/sys/fs/pipe-max-size").read_text())
    if largest < PIPE_BYTES and not procfs.is_capable(_CAP_SYS_RESOURCE):
        text = f"pipes here hold {largest >> 20} MiB at most, and this engine may not exceed that limit"
        return text, f"As root: sysctl fs.pipe-max-size={PIPE_BYTES}"
    return "", ""


def why_not_fetch() -> tuple[str, str]:
    """Return why no job can come to this node lazily, and a hint; ("", "") when it can."""
    if os.geteuid() != 0 or not procfs.is_capable(_CAP_SYS_ADMIN):
        return "only an engine run by root can fetch memory after the job resumes", "Move it without --lazy."
    if not os.path.exists("/proc/sys/vm/unprivileged_userfaultfd"):
        return "this kernel has no userfaultfd", "Move it without --lazy."
    return "", ""


def freeze(shim: int, root: int, job: JobId) -> Path:
    """Freeze the tree below `root` in the pod of `shim`, and return its cgroup.  Raises CheckpointFailed."""
    place = _place(shim, job)
    if place is None:
        raise CheckpointFailed("cgroup v2 is not mounted on this system", "Move it without --lazy.")
    try:
        place.mkdir(exist_ok=True)
        _move_in(place, root)
        hold(place)
    except (OSError, CheckpointFailed) as error:
        _thaw(place)
        if isinstance(error, OSError):
            text = f"the job cannot be frozen in a cgroup: {error.strerror}"
            raise CheckpointFailed(text, "Move it without --lazy.") from error
        raise
    return place


def _move_in(place: Path, root: int, owned: Path | None = None) -> None:
    """Move a tree into a cgroup, as the owner of `owned`.  Each process is tried once: zombies have no cgroup."""
    if root <= 0:  # writing 0 to cgroup.procs would move the writer itself
        raise CheckpointFailed("the job has just ended")
    left, tried = {root}, set[int]()
    while left:  # a child that was just forked is in its parent's cgroup, old or new
        for pid in left:
            with contextlib.suppress(ProcessLookupError), _as_owner(owned) if owned else contextlib.nullcontext():
                (place / "cgroup.procs").write_text(str(pid))
        tried |= left
        left = set(tree(root)) - tried - set(map(int, (place / "cgroup.procs").read_text().split()))


def hold(place: Path) -> None:
    """Freeze a cgroup and wait for it; needed again after a dump, which thaws it.  Raises CheckpointFailed."""
    try:
        (place / "cgroup.freeze").write_text("1")
        until = time.monotonic() + _FROZEN_S
        while "frozen 1" not in (place / "cgroup.events").read_text():
            if time.monotonic() > until:
                raise CheckpointFailed("the kernel could not freeze the job in time", "Move it without --lazy.")
            time.sleep(0.001)
    except OSError as error:
        text = f"the job cannot be frozen in a cgroup: {error.strerror}"
        raise CheckpointFailed(text, "Move it without --lazy.") from error


def frozen(shim: int, job: JobId) -> Path | None:
    """Return the cgroup in which the job in the pod of `shim` was frozen, or None if it was not frozen."""
    place = _place(shim, job)
    return place if place is not None and place.is_dir() else None


def thaw(shim: int, job: JobId) -> None:
    """Thaw a job and move it back to its original cgroup; does nothing if the job is not frozen."""
    if (place := frozen(shim, job)) is not None:
        _thaw(place)


def _thaw(place: Path) -> None:
    with contextlib.suppress(OSError):
        (place / "cgroup.freeze").write_text("0")
        for pid in (place / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                (place.parent / "cgroup.procs").write_text(pid)
    remove(place)


def remove(place: Path) -> None:
    """Remove the empty freezer cgroup of a job that has ended."""
    for path in dict.fromkeys((place, _outer(place))):
        with contextlib.suppress(OSError), _as_owner(path.parent):
            path.rmdir()


def forget(job: JobId) -> None:
    """Remove the freezer cgroup of a job whose pod died while no engine was running; it is below our own cgroup."""
    if (place := frozen(os.getpid(), job)) is not None:
        remove(place)


def _place(shim: int, job: JobId) -> Path | None:
    try:
        return Path(cgroups.group_of(shim).directory, f"omview-{job[:16]}")
    except (OSError, LookupError):
        return None


def _is_mounted() -> bool:
    return any(mount.kind == "cgroup2" for mount in cgroups.mounts())


def why_not_hold() -> str:
    """Return why this engine cannot freeze a process tree on the host, or "" if it can."""
    if os.geteuid() != 0:
        return "only root can freeze a control group"
    return "" if _is_mounted() else "cgroup v2 is not mounted on this system"


def lacking_capabilities(of_root: bool) -> tuple[str, ...]:
    """Return the capabilities this engine lacks to dump and replace a process owned by root or by another user."""
    saving = ("CAP_SYS_ADMIN", _CAP_SYS_ADMIN) if of_root else ("CAP_CHECKPOINT_RESTORE", _CAP_CHECKPOINT_RESTORE)
    needed = (("CAP_SYS_PTRACE", _CAP_SYS_PTRACE), saving)
    return tuple(name for name, number in needed if not procfs.is_capable(number))


def place_below(pid: int, job: JobId, uid: int) -> Path:
    """Return the path for a job's freezer cgroup below that of `pid`, without creating it.  Raises CheckpointFailed.

    An ordinary user owns that cgroup, nested in one of root's, so that CRIU can thaw and freeze it as that user.
    """
    place = _place(pid, job)
    if place is None:
        raise CheckpointFailed("cgroup v2 is not mounted on this system")
    return place / _USERS if uid else place


def procs_files(pids: list[int]) -> tuple[tuple[int, str], ...]:
    """Return each process's current cgroup.procs path, so that the process can be moved back later."""
    mounted, found = cgroups.mounts(), []
    for pid in pids:
        with contextlib.suppress(OSError, LookupError):
            found.append((pid, f"{cgroups.group_of(pid, mounted=mounted).directory}/cgroup.procs"))
    return tuple(found)


def gather(place: Path, root: int, uid: int) -> list[int]:
    """Freeze the process tree below `root`, owned by `uid`, in the cgroup `place`, and return its PIDs.

    Raises CheckpointFailed or OSError.  `scatter` resumes the tree whether or not this succeeds.
    """
    outside = _outside(place)
    with _as_owner(outside):
        _outer(place).mkdir(exist_ok=True)
    if uid:
        _give(place, uid)
    _move_in(place, root, outside)
    hold(place)
    return tree(root)


def _give(place: Path, uid: int) -> None:
    """Create the inner freezer cgroup as `uid`, group-writable so that root needs no capability to use it."""
    outer = _outer(place)
    with _as_owner(outer):
        outer.chmod(0o775)
    with FileUser(uid):
        place.mkdir(exist_ok=True)
        place.chmod(0o775)
        for name in ("cgroup.procs", "cgroup.freeze"):
            (place / name).chmod(0o664)


def _outer(place: Path) -> Path:
    return place.parent if place.name == _USERS else place


def _outside(place: Path) -> Path:
    """Return the cgroup that the processes were in before they were moved to the freezer cgroup `place`."""
    return _outer(place).parent


def _as_owner(path: Path) -> contextlib.AbstractContextManager[None]:
    """Act as the owner of a cgroup: where systemd has delegated one to a user, only that user may change it."""
    return FileUser(path.stat().st_uid)


def scatter(place: Path, back: tuple[tuple[int, str], ...]) -> None:
    """Undo `gather`: return the processes to their cgroups and let them run; harmless if there are none."""
    procs = dict(back)
    with contextlib.suppress(OSError):
        (place / "cgroup.freeze").write_text("0")
        for pid in map(int, (place / "cgroup.procs").read_text().split()):
            for path in (procs.get(pid, ""), str(_outside(place) / "cgroup.procs")):
                try:
                    with _as_owner(Path(path)):
                        Path(path).write_text(str(pid))
                    break
                except OSError:
                    continue  # it ended, or its cgroup did
    remove(place)
