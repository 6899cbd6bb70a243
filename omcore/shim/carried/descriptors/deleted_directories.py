"""Carries a deleted directory whose name is in use again, as after `rm -r build; mkdir build`.

CRIU makes such a directory under its old name and then removes it.  It would take the new one for it: the job would
hold that instead, and an empty one would be removed.  So the image gets a name that is free.
"""

from __future__ import annotations

import os
import stat

from omcore.shim import images as podimages

_FILES, _REMAPS = "files.img", "remap-fpath.img"
_ORIGINAL, _KIND, _GHOST = 1, 3, 1  # in CRIU's images/remap-file-path.proto
_AS_REGULAR, _ID, _NAME, _MODE = 3, 1, 6, 10  # a field of file_entry, and those of the reg_file_entry in it


def prepare(images: int) -> None:
    """Call before the restore, once the job's files are in their places; raises OSError, ValueError or KeyError."""
    try:
        deleted = {one[_ORIGINAL] for one in map(dict, podimages.messages(images, _REMAPS)) if one.get(_KIND) == _GHOST}
    except FileNotFoundError:
        return

    def renamed(field: int, entry: int | bytes) -> int | bytes:
        found = podimages.fields(entry) if field == _AS_REGULAR else []
        about = dict(found)
        if about.get(_ID) not in deleted or not stat.S_ISDIR(int(about.get(_MODE, 0))):
            return entry
        name = _free_name(bytes(about[_NAME]))
        return podimages.message((one, name if one == _NAME else value) for one, value in found)

    if deleted:
        podimages.rewrite(images, _FILES, renamed)


def _free_name(path: bytes) -> bytes:
    """The path itself if a directory can be made there; else one beside whatever is in its way."""
    place = path
    while not os.path.lexists(place):
        place = os.path.dirname(place) or b"/"
    if place != path and os.path.isdir(place):
        return path
    return os.path.join(os.path.dirname(place), b".deleted-" + os.urandom(8).hex().encode())
