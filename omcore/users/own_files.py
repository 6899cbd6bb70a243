"""For front ends: writes a file where other users may have put something under its name."""

from __future__ import annotations

import contextlib
import os
import stat

from omcore.capture.temp_files.safe_files import FileHandle, Spot


def write_file(path: str, data: bytes, private: bool = False) -> None:
    """Write a file in a directory that the user chose.  Another user's file or link is replaced; raises OSError.

    With `private` only its owner may read it, unless the name is a link or a device, which the user has prepared.
    """
    directory = os.path.realpath(os.path.dirname(path))
    with Spot(os.path.join(directory, os.path.basename(path)), top=directory) as spot:
        if spot.info() is not None:
            with spot.open() as there:
                if _is_trusted(there.info):
                    with open(_way_to(there, spot), "wb") as file:
                        if private and stat.S_ISREG(there.info.st_mode) and there.info.st_mode & 0o077:
                            with contextlib.suppress(PermissionError):  # root's file, or a disk without modes
                                os.fchmod(file.fileno(), there.info.st_mode & 0o700)
                        file.write(data)
                    return
            spot.remove()
        with open(spot.create(mode=0o600 if private else 0o666), "wb") as file:
            file.write(data)


def _is_trusted(info: os.stat_result) -> bool:
    """Return whether no other user can have planted a file: a device, or ours or root's without another hard link."""
    single = info.st_nlink == 1 or stat.S_ISDIR(info.st_mode)
    return stat.S_ISCHR(info.st_mode) or (info.st_uid in (0, os.geteuid()) and single)


def _way_to(there: FileHandle, spot: Spot) -> str:
    if not stat.S_ISLNK(there.info.st_mode):
        return there.path
    if spot.path.startswith("/proc/"):  # as for >(command): the text of such a link is no path
        return spot.path
    return os.path.join(os.path.dirname(spot.path), os.readlink("", dir_fd=there.fd))
