"""Finds what a guest's processes hold of their home's files, from /proc alone: that never waits for the home."""

from __future__ import annotations

import contextlib
import os
from typing import NamedTuple

from omcore.capture.nfs.network_mounts import mount_at
from omcore.capture.temp_files.files import place_of
from omcore.host.linux import procfs

SOURCE = "omview-home"
_DELETED = " (deleted)"


class Held(NamedTuple):
    """Whether a job holds any of its home's files, and one that a reboot of the home would erase."""

    some: bool = False
    passing: str = ""


def held_by(root: int) -> Held:
    """Look at the open files, working directories and programs of a process and its descendants."""
    paths: list[str] = []
    with contextlib.suppress(OSError):  # it has ended
        mounts, pids = procfs.mounts(root), procfs.family(root)
        served = {str(mount.id) for mount in mounts if mount.source == SOURCE}
        for pid, fd, path in procfs.descriptors(pids):
            with contextlib.suppress(OSError):
                paths += [path] * (procfs.fdinfo(pid, fd).get("mnt_id") in served)
        for path in _places(pids):
            paths += [path] * bool((mount := mount_at(path, mounts)) and mount.source == SOURCE)
    return Held(bool(paths), next((path for path in paths if path.endswith(_DELETED) or place_of(path)), ""))


def _places(pids: list[int]) -> list[str]:
    found = []
    for link in (f"/proc/{pid}/{name}" for pid in pids for name in ("cwd", "exe")):
        with contextlib.suppress(OSError):
            found.append(os.readlink(link))
    return found
