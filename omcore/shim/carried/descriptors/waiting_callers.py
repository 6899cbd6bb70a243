"""Lets CRIU restore a unix connection that waits to be accepted by a process that was saved after the caller.

CRIU looks for the listener only among the sockets that it has read before the caller's.  So listeners come first.
"""

from __future__ import annotations

from omcore.shim import images as podimages

_FILES = "files.img"
_IS_UNIX, _AS_UNIX = b"\x08\x05", 16  # how such a file_entry begins in CRIU's images/fdinfo.proto, and its field
_STATE, _LISTENS = 4, 10  # of unix_sk_entry in images/sk-unix.proto


def put_listeners_first(images: int) -> None:
    """Correct the images of a dump; raises OSError or ValueError."""
    entries = podimages.entries(images, _FILES)
    ordered = sorted(entries, key=lambda entry: not _listens(entry))
    if ordered != entries:
        podimages.write_entries(images, _FILES, ordered)


def _listens(entry: bytes) -> bool:
    if not entry.startswith(_IS_UNIX):
        return False
    return dict(podimages.fields(dict(podimages.fields(entry))[_AS_UNIX])).get(_STATE) == _LISTENS
