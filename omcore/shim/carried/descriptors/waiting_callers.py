"""Lets CRIU restore a unix connection that waits to be accepted by a process that was saved after the caller.

CRIU looks for the listener only among the sockets that it has read before the caller's.  So listeners come first.
"""

from __future__ import annotations

from omcore.shim import images as podimages

_FILES = "files.img"
_STATE, _LISTENS = 4, 10  # of unix_sk_entry in images/sk-unix.proto


def put_listeners_first(images: int) -> None:
    """Correct the images of a dump; raises OSError or ValueError."""
    entries = podimages.entries(images, _FILES)
    ordered = sorted(entries, key=lambda entry: podimages.unix_socket(entry).get(_STATE) != _LISTENS)
    if ordered != entries:
        podimages.write_entries(images, _FILES, ordered)
