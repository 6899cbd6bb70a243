"""Carries what CRIU gets wrong about deleted files and directories that are still open.

CRIU recreates each under its old name and then removes it.  After `rm -r build; mkdir build` it would mistake the new
directory for the old one, and it fails if the path now leads through a file.  So the image gets an unused name.
CRIU makes the missing parents of a deleted directory too, but does not remove those.

CRIU also leaves out the extended attributes.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

from omcore.capture import criu_images
from omcore.capture.temp_files.file_state import ACLS, attributes_of
from omcore.host.linux import procfs

_FILES, _REMAPS = "files.img", "remap-fpath.img"
_ORIGINAL, _REMAP, _KIND, _GHOST = 1, 2, 3, 1  # in CRIU's images/remap-file-path.proto
_AS_REGULAR, _ID, _NAME, _MODE = 3, 1, 6, 10  # a field of file_entry, and those of the reg_file_entry in it

Attributes = dict[str, dict[str, bytes]]
"""The extended attributes of each deleted file, by "PID FD" of one of its descriptors."""


def prepare(images: int) -> list[bytes]:
    """Give deleted files usable names in the images, once the job's files are in place and before the restore.

    Returns the directories CRIU will leave behind, for `remove_parents`.  Raises OSError, ValueError or KeyError.
    """
    try:
        remaps = map(dict, criu_images.messages(images, _REMAPS))
        deleted = {one[_ORIGINAL]: one[_REMAP] for one in remaps if one.get(_KIND) == _GHOST}
    except FileNotFoundError:
        return []
    if not deleted:
        return []
    needed_by: dict[bytes, set[int | bytes]] = {}  # the deleted things at or below each path
    for file in map(dict, criu_images.messages(images, _FILES)):
        about = dict(criu_images.fields(file.get(_AS_REGULAR, b"")))
        if about.get(_ID) in deleted:
            for path in _upwards(bytes(about[_NAME])):
                needed_by.setdefault(path, set()).add(deleted[about[_ID]])
    parents: list[bytes] = []

    def renamed(field: int, entry: int | bytes) -> int | bytes:
        found = criu_images.fields(entry) if field == _AS_REGULAR else []
        about = dict(found)
        if about.get(_ID) not in deleted:
            return entry
        path = bytes(about[_NAME])
        if stat.S_ISDIR(int(about.get(_MODE, 0))):
            name = _directory_name(path, contested=len(needed_by[path]) > 1)
            parents.extend(above for above in _upwards(name)[1:] if not os.path.lexists(above))
        else:
            name = _file_name(path)
        return criu_images.message((one, name if one == _NAME else value) for one, value in found)

    criu_images.rewrite(images, _FILES, renamed)
    return parents


def remove_parents(parents: Iterable[bytes]) -> None:
    """Remove the parents that CRIU created for deleted directories; call after CRIU exits, even if it failed."""
    for path in parents:
        try:
            os.rmdir(path)
        except OSError:
            continue  # CRIU did not get so far, or used another name of the same directory


def _file_name(path: bytes) -> bytes:
    """Return `path` if CRIU can recreate a deleted file there, or else a new name in the nearest writable ancestor."""
    existing = [above for above in _upwards(path)[1:] if os.path.lexists(above)]
    place = next(filter(_may_change, existing), None)
    if place is None or place == existing[0]:
        return path  # without a place: a memory file, or a library that an update has replaced
    name = os.path.basename(path)
    unnamed = name.startswith(b"#")  # `unnamed_files.py` knows such a file by its name
    return os.path.join(place, name if unnamed else _new_name())


def _directory_name(path: bytes, contested: bool) -> bytes:
    """Return `path` if it is free and its parent exists, or else a new path of equal depth, so that "../.." works."""
    place = next(filter(_may_change, _upwards(path)[1:]), None)
    if place is None or (place == os.path.dirname(path) and not contested and not os.path.lexists(path)):
        return path
    return os.path.join(place, _new_name(), *path[len(place) :].strip(b"/").split(b"/")[1:])


def _new_name() -> bytes:
    return b".deleted-" + os.urandom(8).hex().encode()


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
    """Restore the extended attributes of deleted files; raises OSError, ValueError or TypeError."""
    for holder, attributes in dict(saved).items():
        pid, fd = map(int, str(holder).split())
        about = os.stat(path := f"/proc/{pid}/fd/{fd}")
        if about.st_nlink:
            continue  # the output of a part has become a pipe
        os.chmod(path, stat.S_IMODE(about.st_mode) | stat.S_IWUSR)
        for name in sorted(dict(attributes), key=ACLS.__contains__):  # an ACL may take away the right to write
            os.setxattr(path, name, attributes[name])
        os.chmod(path, stat.S_IMODE(about.st_mode))
