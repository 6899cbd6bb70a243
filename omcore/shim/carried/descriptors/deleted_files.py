"""Carries what CRIU gets wrong about deleted files and directories that are still open.

CRIU makes such a thing under its old name and then removes it.  After `rm -r build; mkdir build` it would take the new
directory for the old one, and it fails where the path now leads through a file.  So the image gets a name that is free.

CRIU also leaves out the extended attributes.
"""

from __future__ import annotations

import os
import stat

from omcore.linux import procfs
from omcore.shim import images as podimages
from omcore.shim.scratch.state import ACLS, attributes_of

_FILES, _REMAPS = "files.img", "remap-fpath.img"
_ORIGINAL, _KIND, _GHOST = 1, 3, 1  # in CRIU's images/remap-file-path.proto
_AS_REGULAR, _ID, _NAME, _MODE = 3, 1, 6, 10  # a field of file_entry, and those of the reg_file_entry in it

Attributes = dict[str, dict[str, bytes]]
"""The extended attributes of each deleted file, by "PID FD" of one of its descriptors."""


def prepare(images: int) -> None:
    """Call before the restore, once the job's files are in their places; raises OSError, ValueError or KeyError."""
    try:
        deleted = {one[_ORIGINAL] for one in map(dict, podimages.messages(images, _REMAPS)) if one.get(_KIND) == _GHOST}
    except FileNotFoundError:
        return

    def renamed(field: int, entry: int | bytes) -> int | bytes:
        found = podimages.fields(entry) if field == _AS_REGULAR else []
        about = dict(found)
        if about.get(_ID) not in deleted:
            return entry
        name = _free_name(bytes(about[_NAME]), stat.S_ISDIR(int(about.get(_MODE, 0))))
        return podimages.message((one, name if one == _NAME else value) for one, value in found)

    if deleted:
        podimages.rewrite(images, _FILES, renamed)


def _free_name(path: bytes, directory: bool) -> bytes:
    """The path itself if CRIU can use it; else a new name in the nearest directory above it that we may change."""
    place = os.path.dirname(path)
    while not os.path.lexists(place):
        place = os.path.dirname(place) or b"/"
    if _may_change(place) and not (directory and os.path.lexists(path)):
        return path
    while place != b"/" and not _may_change(place):
        place = os.path.dirname(place) or b"/"
    if not _may_change(place):
        return path  # such as a memory file, or a library that an update has replaced
    name = os.path.basename(path)
    unnamed = not directory and name.startswith(b"#")  # `unnamed_files.py` knows such a file by its name
    return os.path.join(place, name if unnamed else b".deleted-" + os.urandom(8).hex().encode())


def _may_change(place: bytes) -> bool:
    return os.path.isdir(place) and os.access(place, os.W_OK | os.X_OK)


def look(pids: list[int]) -> Attributes:
    """The attributes of the deleted files that these stopped processes have open; raises OSError."""
    found: Attributes = {}
    seen = set()
    for pid, fd, link in procfs.descriptors(pids):
        path = f"/proc/{pid}/fd/{fd}"
        if link.endswith(procfs.DELETED) and not link.startswith("/proc/") and not (about := os.stat(path)).st_nlink:
            if (about.st_dev, about.st_ino) not in seen and (attributes := attributes_of(path)):
                found[f"{pid} {fd}"] = attributes
            seen.add((about.st_dev, about.st_ino))
    return found


def give(saved: Attributes) -> None:
    """Give the restored files their attributes; raises OSError, ValueError or TypeError."""
    for holder, attributes in dict(saved).items():
        pid, fd = map(int, str(holder).split())
        about = os.stat(path := f"/proc/{pid}/fd/{fd}")
        if about.st_nlink:
            continue  # the output of a part has become a pipe
        os.chmod(path, stat.S_IMODE(about.st_mode) | stat.S_IWUSR)
        for name in sorted(dict(attributes), key=ACLS.__contains__):  # an ACL may take away the right to write
            os.setxattr(path, name, attributes[name])
        os.chmod(path, stat.S_IMODE(about.st_mode))
