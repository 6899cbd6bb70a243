"""Corrects the names under which CRIU would restore deleted files.

A file that has lost one name and kept another is restored by that other name.  CRIU would use a link of its own, which
is not on the other node, and which it leaves behind after a rollback.

A file without any name travels in the image, and CRIU makes it again where it was.  An ordinary user cannot do that for
a file of the system that an update has replaced, so it is made in the pod's own /run.
"""

from __future__ import annotations

import os
import stat
import struct

from omcore.capture import criu_images
from omcore.capture.kinds.memory import nameless

_REMAPS = "remap-fpath.img"
_ORIGINAL, _REMAP, _KIND = 1, 2, 3  # fields of remap_file_path_entry in CRIU's images/remap-file-path.proto
_LINKED, _GHOST = 0, 1
_ID, _REGULAR, _NAME = 2, 3, 6  # of file_entry, and of the reg_file_entry in it
_UID, _GID, _MODE = 1, 2, 3  # of ghost_file_entry
_HEADER = struct.Struct("<8sI")


def correct(images: int, pids: list[int], links: dict[str, str], rootless: bool) -> None:
    """Fix deleted files' names in the images; `links` maps faked links to real names.  Raises OSError or ValueError."""
    try:
        remaps = [dict(entry) for entry in criu_images.messages(images, _REMAPS)]
    except FileNotFoundError:
        return
    if not remaps:
        return
    files = {entry[_ID]: entry for entry in map(dict, criu_images.messages(images, "files.img"))}
    kept, ghosts = [], dict[int, list[dict[int, int | bytes]]]()
    for remap in remaps:
        original = files[remap[_ORIGINAL]]
        if remap.get(_KIND) == _LINKED:
            link = _name(files[remap[_REMAP]])
            if name := links.get(link) or _instead_of(link, _name(original), pids):
                _rename(original, name)
                del files[remap[_REMAP]]
                continue
        elif remap.get(_KIND) == _GHOST and rootless:
            ghosts.setdefault(int(remap[_REMAP]), []).append(original)
        kept.append(remap)
    for number, entries in ghosts.items():
        if _make_ours(images, f"ghost-file-{number:x}.img") and not all(_can_make(_name(one)) for one in entries):
            for entry in entries:
                _rename(entry, f"/run/{os.path.basename(_name(entry))}")
    criu_images.write_entries(images, _REMAPS, [criu_images.message(remap.items()) for remap in kept])
    criu_images.write_entries(images, "files.img", [criu_images.message(entry.items()) for entry in files.values()])


def _instead_of(link: str, lost: str, pids: list[int]) -> str:
    """Return another name for a file that CRIU has really linked, and remove CRIU's link; "" if none is found."""
    if nameless.is_kept_by_nfs(lost):
        return ""
    name = nameless.name_of(os.stat(link), os.path.dirname(link), pids)
    if name:
        os.unlink(link)
    return name


def _can_make(path: str) -> bool:
    place = os.path.dirname(path)
    while not os.path.isdir(place):
        place = os.path.dirname(place)
    return os.access(place, os.W_OK | os.X_OK, effective_ids=True)


def _make_ours(images: int, name: str) -> bool:
    """Give a saved regular file to the pod's user, the only one who can own files there; False for other kinds."""
    with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "rb") as old:
        magic, length = _HEADER.unpack(old.read(_HEADER.size))
        about = dict(criu_images.fields(old.read(length)))
        if not stat.S_ISREG(int(about[_MODE])):
            return False
        if (about[_UID], about[_GID]) != (os.getuid(), os.getgid()):
            head = criu_images.message((about | {_UID: os.getuid(), _GID: os.getgid()}).items())
            os.unlink(name, dir_fd=images)
            criu_images.write(images, name, _HEADER.pack(magic, len(head)) + head)
            with open(os.open(name, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "ab") as new:
                while data := old.read(1 << 20):
                    new.write(data)
    return True


def _name(file: dict[int, int | bytes]) -> str:
    return os.fsdecode(bytes(dict(criu_images.fields(file[_REGULAR]))[_NAME]))


def _rename(file: dict[int, int | bytes], name: str) -> None:
    found = criu_images.fields(file[_REGULAR])
    file[_REGULAR] = criu_images.message((field, os.fsencode(name) if field == _NAME else one) for field, one in found)
