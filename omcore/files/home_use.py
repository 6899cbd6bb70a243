"""Finds what a guest's processes hold of their home's files, from /proc alone: that never waits for the home."""

from __future__ import annotations

import contextlib
import os

from omcore.capture.nfs.network_mounts import mount_at
from omcore.capture.temp_files.home_search import place_of
from omcore.host.linux import procfs

SOURCE = "omview-home"
_DELETED = " (deleted)"
_UNNAMED = f"//{_DELETED}"  # how /proc shows a file of O_TMPFILE in a view
_LASTING = ("", "/var/tmp", "/tmp")  # for the last, see `service/server/kept_tmp.py`


def passing_file(root: int) -> str:
    """Return a file, directory or program of a process tree that a reboot of its home would erase, or ""."""
    paths: list[str] = []
    with contextlib.suppress(OSError):  # it has ended
        mounts, pids = procfs.mounts(root), procfs.family(root)
        served = {str(mount.id) for mount in mounts if mount.source == SOURCE}
        for pid, fd, path in procfs.descriptors(pids):
            with contextlib.suppress(OSError):
                paths += [path] * (procfs.fdinfo(pid, fd).get("mnt_id") in served)
        for path in _places(pids):
            paths += [path] * bool((mount := mount_at(path, mounts)) and mount.source == SOURCE)
    found = next((path for path in paths if path.endswith(_DELETED) or place_of(path) not in _LASTING), "")
    return f"a file without a name in {found.removesuffix(_UNNAMED)}" if found.endswith(_UNNAMED) else found


def _places(pids: list[int]) -> list[str]:
    found = []
    for link in (f"/proc/{pid}/{name}" for pid in pids for name in ("cwd", "exe")):
        with contextlib.suppress(OSError):
            found.append(os.readlink(link))
    return found
