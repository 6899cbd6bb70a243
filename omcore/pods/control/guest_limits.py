"""Limits the tasks and memory of a guest by putting its pod into cgroups.

They are created below the engine's own cgroups.  If a configured limit cannot be enforced, guests are refused.

An engine for all users also gives the guests of each user one group for the CPU.  The kernel then divides the cores
by users rather than by processes, so that many busy guests starve neither the engine nor another user's job.
"""

from __future__ import annotations

import contextlib
import errno
from pathlib import Path

from omcore.errors import PodError
from omcore.handoff.records import Epoch
from omcore.host.linux import cgroups
from omcore.types import JobId

SUBGROUP = "omview-engine"
"""Where the service's unit starts the engine.  The groups of guests are made beside it."""
_PREFIX = "omview-pod-"
_USER = "omview-user-"
_FILES = {"pids": ("pids.max", "pids.max"), "memory": ("memory.limit_in_bytes", "memory.max")}
"""Where the limit of a controller is written, in cgroups of version 1 and 2."""
_ATTEMPTS = 3


def confine(job: JobId, epoch: Epoch, tasks: int, memory_bytes: int, user: int | None, shim: int) -> None:
    """Make the cgroups of an empty pod and put its shim into them; raises PodError.

    Another engine that starts in our cgroup sweeps them away while they are empty, so they may have to be made again.
    """
    for left in reversed(range(_ATTEMPTS)):
        try:
            _join(limit(job, epoch, tasks, memory_bytes, user), shim)
            return
        except PodError as error:
            if not left or getattr(error.__cause__, "errno", 0) not in (errno.ENOENT, errno.ENODEV):
                raise


def limit(job: JobId, epoch: Epoch, tasks: int, memory_bytes: int, user: int | None = None) -> tuple[Path, ...]:
    """Create and return the cgroups that limit a pod's tasks and memory; 0 means no limit.  Raises PodError."""
    made = []
    for controller, most in (("pids", tasks), ("memory", memory_bytes)):
        if not most:
            continue
        try:
            group, version = _own(controller)
            if version == 2:
                _enable_controller(group, controller)
                if user is not None:
                    group = _make(group / f"{_USER}{user}")
                    (group / "cgroup.subtree_control").write_text(f"+{controller}")
            made.append(place := _make(group / _name(job, epoch)))
            (place / _FILES[controller][version - 1]).write_text(str(most))
        except (OSError, LookupError) as error:
            lift(job, epoch)
            what = "guest_tasks" if controller == "pids" else "guest_memory"
            why = error.strerror if isinstance(error, OSError) else "no cgroup has that controller"
            hint = "Run the engine as a service of systemd 254 or newer: omview service install"
            raise PodError(f"the limit {what} cannot be enforced here: {why}", hint) from error
    return tuple(made)


def _join(groups: tuple[Path, ...], shim: int) -> None:
    """Move an empty pod's shim into its cgroups, which in cgroup v2 its user may not do.  Blocks for milliseconds."""
    try:
        for place in groups:
            (place / "cgroup.procs").write_text(str(shim))
    except OSError as error:
        raise PodError(f"the limits of guests cannot be enforced here: {error.strerror}") from error


def share_cores(job: JobId, epoch: Epoch, user: int, shim: int) -> None:
    """Put the shim of an empty pod into its user's CPU cgroup, ignoring errors.  Blocks for milliseconds."""
    for _ in range(_ATTEMPTS):  # as in `confine`
        with contextlib.suppress(OSError, LookupError):
            group, version = _own("cpu")
            if version == 2:
                _enable_controller(group, "cpu")
            place = _make(group / f"{_USER}{user}")
            if version == 2:  # a group with processes could hand no limits on to later guests
                place = _make(place / _name(job, epoch))
            (place / "cgroup.procs").write_text(str(shim))
            return


def _make(place: Path) -> Path:
    place.mkdir(exist_ok=True)
    place.chmod(0o755)  # runtimes such as Java's read their limits there
    return place


def _enable_controller(group: Path, controller: str) -> None:
    """Enable a controller for the children of a version 2 cgroup; raises OSError or LookupError."""
    if controller in (group / "cgroup.subtree_control").read_text().split():
        return
    if not (group / SUBGROUP).is_dir() or controller not in (group / "cgroup.controllers").read_text().split():
        raise LookupError(controller)
    for pid in (group / "cgroup.procs").read_text().split():  # jobs that began under an older unit
        with contextlib.suppress(ProcessLookupError):
            (group / SUBGROUP / "cgroup.procs").write_text(pid)
    (group / "cgroup.subtree_control").write_text(f"+{controller}")


def lift(job: JobId, epoch: Epoch) -> None:
    """Remove the cgroups of a dead pod, if it had any."""
    _remove(_name(job, epoch))


def sweep() -> None:
    """Remove the cgroups of pods that died while no engine ran.  Cgroups with processes remain."""
    _remove(f"{_PREFIX}*")
    _remove(f"{_USER}*")


def places(pattern: str = f"{_PREFIX}*") -> list[Path]:
    """Return the existing cgroups of pods."""
    groups = set()
    for controller in (*_FILES, "cpu"):
        with contextlib.suppress(OSError, LookupError):
            groups.add(_own(controller)[0])
    found: list[Path] = []
    for group in groups:
        with contextlib.suppress(OSError):
            found += group.glob(pattern)
            found += group.glob(f"{_USER}*/{pattern}")
    return found


def _remove(pattern: str) -> None:
    for place in places(pattern):
        with contextlib.suppress(OSError):
            place.rmdir()


def _name(job: JobId, epoch: Epoch) -> str:
    return f"{_PREFIX}{job[:16]}-{epoch.generation}.{epoch.number}"


def _own(controller: str) -> tuple[Path, int]:
    """Return the parent of the pods' cgroups and its version; raises LookupError."""
    group, version = group_of(controller)
    return group.parent if version == 2 and group.name == SUBGROUP else group, version


def group_of(controller: str) -> tuple[Path, int]:
    """Return the cgroup of this process that has a controller, and its version; raises LookupError."""
    group = cgroups.group_of("self", controller)
    return Path(group.directory), group.version
