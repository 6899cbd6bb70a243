"""Gives an adopted fish a pipe of its own in place of the named one that all fish of its user share.

Before version 4, fish writes there to wake the others when a universal variable has changed.  The values are in a file,
so only that early notice is lost.  The shared pipe would keep every fish from moving.  The new one is a deleted named
pipe, because CRIU restores no other kind that is open in both directions.
"""

from __future__ import annotations

import os
import stat
import struct

from omcore.capture import criu_images

_NAME = "fish_universal_variables.notifier"
_FILES, _REMAPS = "files.img", "remap-fpath.img"
_MAGIC = struct.Struct("<2I")
_OF_IMAGES, _OF_REMAPS, _OF_GHOSTS = 0x54564319, 0x59133954, 0x52583605  # CRIU's magic numbers
_ID, _AS_REGULAR = 2, 3  # fields of file_entry
_PATH, _MODE = 6, 10  # of reg_file_entry
_GHOST = 1  # in CRIU's images/remap-file-path.proto


def is_notifier(path: str) -> bool:
    """Return whether this is the name of that pipe."""
    return os.path.basename(path) == _NAME


def make_private(images: int, root: int) -> None:
    """Edit the images of the tree at `root`, so that it gets a new pipe; raises OSError or ValueError."""
    files, changed, mode = criu_images.entries(images, _FILES), [], 0
    for at, entry in ((at, dict(criu_images.fields(one))) for at, one in enumerate(files) if _NAME.encode() in one):
        named = dict(criu_images.fields(entry.get(_AS_REGULAR, b"")))
        path = named.get(_PATH)
        if isinstance(path, bytes) and is_notifier(os.fsdecode(path)) and stat.S_ISFIFO(int(named.get(_MODE, 0))):
            mode, named[_PATH] = int(named[_MODE]), f"/tmp/{_NAME}".encode()
            files[at] = criu_images.message((entry | {_AS_REGULAR: criu_images.message(named.items())}).items())
            changed.append(entry[_ID])
    if not changed:
        return
    criu_images.write_entries(images, _FILES, files)
    names, owner = os.listdir(images), os.stat(f"/proc/{root}")
    ghost = next(number for number in range(1, len(names) + 2) if f"ghost-file-{number:x}.img" not in names)
    about = criu_images.message([(1, owner.st_uid), (2, owner.st_gid), (3, mode)])  # a ghost_file_entry
    _append(images, f"ghost-file-{ghost:x}.img", _OF_GHOSTS, [about])
    remaps = [criu_images.message([(1, number), (2, ghost), (3, _GHOST)]) for number in changed]
    _append(images, _REMAPS, _OF_REMAPS, remaps)


def _append(images: int, name: str, magic: int, entries: list[bytes]) -> None:
    if name not in os.listdir(images):
        criu_images.write(images, name, _MAGIC.pack(_OF_IMAGES, magic))
    criu_images.write_entries(images, name, [*criu_images.entries(images, name), *entries])
