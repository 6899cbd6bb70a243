"""Corrects the images of two kinds of unix connections that CRIU could not restore.

One waits to be accepted by a process that was saved after the caller.  CRIU looks for the listener only among the
sockets that it has read before the caller's, so listeners come first.

The other has lost both its peer and the file of its name.  CRIU would wait for ever for that file, so the name is
removed from the image.
"""

from __future__ import annotations

from omcore.capture import criu_images

_FILES = "files.img"
_TYPE, _STATE, _PEER, _NAME, _DELETED = 3, 4, 8, 11, 15  # of unix_sk_entry in images/sk-unix.proto
_OF_ITS_FILE = (13, 14, _DELETED)  # there too: the mode, and the directory of a relative name
_CONNECTED, _LISTENS, _DATAGRAMS = 1, 10, 2


def fix_images(images: int) -> None:
    """Sort unix listeners first in the images, and drop lost socket names; raises OSError or ValueError."""
    entries = criu_images.entries(images, _FILES)
    ordered = sorted(entries, key=lambda entry: criu_images.unix_socket(entry).get(_STATE) != _LISTENS)
    if (fixed := list(map(_without_lost_name, ordered))) != entries:
        criu_images.write_entries(images, _FILES, fixed)


def _without_lost_name(entry: bytes) -> bytes:
    sock = criu_images.unix_socket(entry)
    if not sock.get(_DELETED) or sock.get(_PEER) or sock[_STATE] != _CONNECTED or sock[_TYPE] == _DATAGRAMS:
        return entry
    kept = ((field, b"" if field == _NAME else value) for field, value in sock.items() if field not in _OF_ITS_FILE)
    return criu_images.with_unix_socket(entry, kept)
