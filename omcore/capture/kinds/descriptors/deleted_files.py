"""Carries what CRIU gets wrong about deleted files and directories that are still open.

CRIU recreates each under its old name and then removes it.  Other programs would find the file there for a moment.
After `rm -r build; mkdir build` CRIU would mistake the new directory for the old one, and it fails if the path now
leads through a file.  So the image gets an unused name, and `unnamed_files.py` makes a file without any where it can.
CRIU makes the missing parents of a deleted directory too, but does not remove those.  Nor does it remove
the link through which it opens a deleted file, if that open fails.

CRIU also leaves out the extended attributes.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, RegularFile, Remap
from omcore.capture.stored import RelayEntry
from omcore.capture.temp_files.file_state import ACLS, attributes_of
from omcore.capture.temp_files.home_search import RUN, place_of
from omcore.host.linux import procfs

Attributes = dict[str, dict[str, bytes]]
"""The extended attributes of each deleted file, by "PID FD" of one of its descriptors."""


NEW_NAME = ".deleted-"
"""How a name begins that stands for that of a deleted file."""
_LINK = b".cr_link"
ENTRY = RelayEntry("attributes", Attributes)


def prepare(images: int) -> list[bytes]:
    """Give deleted files usable names in the images, once the job's files are in place and before the restore.

    Returns the names that CRIU may leave behind, for `remove_left`.  Raises OSError, ValueError or KeyError.
    """
    ghosts = {one.file_id: one.stand_in for one in image_entries.read(images, Remap) if one.kind == Remap.GHOST}
    if not ghosts:
        return []
    left: list[bytes] = []
    with image_entries.editing(images, FileEntry) as files:
        deleted = [file for file in image_entries.regular_files(files) if file.id in ghosts]
        needed_by: dict[bytes, set[int]] = {}  # the deleted things at or below each path
        for file in deleted:
            for path in _upwards(file.name):
                needed_by.setdefault(path, set()).add(ghosts[file.id])
        for file in deleted:
            if stat.S_ISDIR(file.mode or 0):
                file.name = _directory_name(file.name, contested=len(needed_by[file.name]) > 1)
                left.extend(above for above in _upwards(file.name)[1:] if not os.path.lexists(above))
            else:
                file.name = _file_name(file.name, keeps_name=_is_known_by_name(file))
                if not os.path.lexists(file.name + _LINK):
                    left.append(file.name + _LINK)
    return left


def remove_left(left: Iterable[bytes]) -> None:
    """Remove what CRIU has made for deleted files and directories; call after CRIU exits, even if it failed."""
    for path in left:
        try:
            os.unlink(path) if path.endswith(_LINK) else os.rmdir(path)
        except OSError:
            continue  # CRIU did not get so far, or used another name of the same directory


def _is_known_by_name(file: RegularFile) -> bool:
    """Later moves recognise libraries, semaphores and named pipes by the names that /proc shows."""
    mode = file.mode or stat.S_IFREG
    is_code = bool(file.build_id or mode & stat.S_IXUSR)
    return is_code or not stat.S_ISREG(mode) or place_of(file.path) in ("/dev/shm", RUN)


def _file_name(path: bytes, keeps_name: bool) -> bytes:
    """Return a new name in the nearest writable ancestor; `path` if it `keeps_name`, and CRIU can make it there."""
    if path.endswith(b"//"):  # FUSE, and so home's files, give a file of O_TMPFILE the name "/"
        path = path[:-1] + b"#0"
    existing = [above for above in _upwards(path)[1:] if os.path.lexists(above)]
    place = next(filter(_may_change, existing), None)
    name = os.path.basename(path)
    unnamed = name.startswith(b"#")  # `unnamed_files.py` knows such a file by its name, and needs its directory
    if place is None or (place == existing[0] and keeps_name and not unnamed):
        return path  # without a place: a memory file, or a library that an update has replaced
    return os.path.join(place, name if unnamed else _new_name())


def _directory_name(path: bytes, contested: bool) -> bytes:
    """Return `path` if it is free and its parent exists, or else a new path of equal depth, so that "../.." works."""
    place = next(filter(_may_change, _upwards(path)[1:]), None)
    if place is None or (place == os.path.dirname(path) and not contested and not os.path.lexists(path)):
        return path
    return os.path.join(place, _new_name(), *path[len(place) :].strip(b"/").split(b"/")[1:])


def _new_name() -> bytes:
    return f"{NEW_NAME}{os.urandom(8).hex()}".encode()


def _upwards(path: bytes) -> list[bytes]:
    """Return a path followed by all its ancestors."""
    found = [path]
    while (above := os.path.dirname(found[-1])) != found[-1]:
        found.append(above)
    return found


def _may_change(place: bytes) -> bool:
    return os.path.isdir(place) and os.access(place, os.W_OK | os.X_OK)


def look(pids: list[int]) -> Attributes:
    """Return the attributes of the deleted files that these stopped processes have open; raises OSError."""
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
    """Restore the extended attributes of deleted files; raises OSError or ValueError."""
    for holder, attributes in saved.items():
        pid, fd = map(int, holder.split())
        about = os.stat(path := f"/proc/{pid}/fd/{fd}")
        if about.st_nlink:
            continue  # the output of a part has become a pipe
        os.chmod(path, stat.S_IMODE(about.st_mode) | stat.S_IWUSR)
        for name in sorted(attributes, key=ACLS.__contains__):  # an ACL may take away the right to write
            os.setxattr(path, name, attributes[name])
        os.chmod(path, stat.S_IMODE(about.st_mode))
