"""Freezes jobs by cgroup, so that no failure of CRIU in a lazy move can let the source's copy run.

The job's processes are put into a v2 cgroup below the pod's.  They stay frozen whatever happens to the process that
froze or dumped them, but can still be killed.  Needs root; the functions block for milliseconds.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

from omcore.errors import CheckpointFailed
from omcore.host.linux import cgroups, procfs
from omcore.host.linux.proc import tree
from omcore.types import JobId

PIPE_BYTES = 256 * 1024 * 1024
"""CRIU keeps the pages that it will send in pipes of up to this size."""
_FROZEN_S = 10.0
_CAP_SYS_RESOURCE, _CAP_SYS_ADMIN = 24, 21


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


def _move_in(place: Path, root: int) -> None:
    """Move a tree into a cgroup.  Each process is tried once: zombies have no cgroup."""
    if root <= 0:  # writing 0 to cgroup.procs would move the writer itself
        raise CheckpointFailed("the job has just ended")
    left, tried = {root}, set[int]()
    while left:  # a child that was just forked is in its parent's cgroup, old or new
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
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
    with contextlib.suppress(OSError):
        place.rmdir()


def forget(job: JobId) -> None:
    """Remove the freezer cgroup of a job whose pod died while no engine was running; it is below our own cgroup."""
    if (place := frozen(os.getpid(), job)) is not None:
        remove(place)


def _place(shim: int, job: JobId) -> Path | None:
    try:
        return Path(cgroups.group_of(shim).directory, f"omview-{job[:16]}")
    except OSError, LookupError:
        return None


def _is_mounted() -> bool:
    return any(mount.kind == "cgroup2" for mount in cgroups.mounts())
