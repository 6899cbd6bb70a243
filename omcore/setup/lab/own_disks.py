"""Gives each host of a lab an empty disk of its own at some directories, in the place of what the machine has there.

The disks are directories of one *store*, which is removed with the lab.
"""

from __future__ import annotations

import os
import shlex
import shutil
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from itertools import permutations
from pathlib import Path

import omcore
from omcore.common.paths import find_paths
from omcore.errors import LabError
from omcore.host.linux import syscalls
from omcore.setup.lab.cluster_plan import COVERED, LabPlan, host_name

_STORES = "/var/tmp"  # /run and /tmp are often in memory
_SYSTEM = ("/bin", "/etc", "/lib", "/lib64", "/sbin", "/usr/bin", "/usr/lib", *COVERED)
_NO_DISKS = ("/dev", "/proc", "/run", "/sys")
_HINT = "name a new directory in your home"


def checked(directories: Sequence[str], plan: LabPlan) -> tuple[str, ...]:
    """Return the real paths of these directories, each once.  Raises LabError if one cannot be a host's own."""
    places = tuple(dict.fromkeys(_checked(directory, plan) for directory in directories))
    for inner, outer in permutations((*places, plan.cached) if plan.cached else places, 2):
        if Path(inner).is_relative_to(outer):
            text = f"{inner} is named twice" if inner == outer else f"{inner} is inside {outer}"
            raise LabError(text, "give --own and --cached directories that do not overlap")
    return places


def _checked(directory: str, plan: LabPlan) -> str:
    if not directory:
        raise LabError("--own needs a directory", _HINT)
    if not os.path.isdir(directory):
        hint = _HINT if os.path.lexists(directory) else f"mkdir -p {shlex.quote(directory)}"
        raise LabError(f"{directory} is not a directory", hint)
    place = Path(os.path.realpath(directory))
    if any(place.is_relative_to(top) for top in _NO_DISKS):
        raise LabError(f"{directory} cannot be a host's own disk: it belongs to the running system", _HINT)
    criu = plan.environ.get("OMVIEW_CRIU") or find_paths(plan.environ).criu
    for needed in (*_SYSTEM, sys.prefix, sys.base_prefix, Path(omcore.__file__).parent, plan.ip, criu):
        paths = os.path.abspath(needed), os.path.realpath(needed)
        if os.path.exists(needed) and any(Path(path).is_relative_to(place) for path in paths):
            raise LabError(f"an empty disk at {directory} would hide {needed}, which the hosts need", _HINT)
    return str(place)


def new_store(lab: str) -> str:
    """Return a path for a lab's store; touches nothing."""
    return os.path.join(_STORES, f"omview-lab-{lab}-{os.urandom(8).hex()}")


def make(plan: LabPlan) -> None:
    """Create the store and all disks.  Each has the mode and, for root, the owner of the directory that it covers."""
    os.mkdir(plan.store, 0o700)
    for number in plan.numbers:
        for place, disk in _disks(plan, number).items():
            covered = os.stat(place)
            os.mkdir(disk)
            if not plan.rootless:
                os.chown(disk, covered.st_uid, covered.st_gid)
            os.chmod(disk, stat.S_IMODE(covered.st_mode))


def open_disks(plan: LabPlan, number: int) -> dict[str, int]:
    """Return a descriptor of each of a host's disks, by its place.  Call it before a mount can hide the store."""
    return {place: os.open(disk, os.O_PATH | os.O_DIRECTORY) for place, disk in _disks(plan, number).items()}


def mount(disks: dict[str, int]) -> None:
    """Mount the disks that `open_disks` returned, and close their descriptors.  Called inside the host."""
    for place, fd in disks.items():
        os.makedirs(place, exist_ok=True)  # the host's new /tmp is empty
        syscalls.mount(f"/proc/self/fd/{fd}", place, "none", syscalls.MS_BIND)
        os.close(fd)


def remove(store: str) -> None:
    """Delete a store, also where a job has left directories that cannot be read or written."""
    for above, directories, _ in os.walk(store):
        for name in directories:
            with suppress(OSError):
                if not os.path.islink(path := os.path.join(above, name)):
                    os.chmod(path, 0o700)
    shutil.rmtree(store, ignore_errors=True)


def _disks(plan: LabPlan, number: int) -> dict[str, str]:
    return {place: os.path.join(plan.store, f"{host_name(number)}-{index}") for index, place in enumerate(plan.own)}
