"""Bytes that a connection through the job's home sends after CRIU has saved it.

The kernel goes on sending while the job stands, and those frames still flow home.  The restored connection would
refuse their acknowledgements, since it knows of no such bytes, and wait for ever.  The old one hears nothing after the
cut, so it cannot send beyond its saved window.  The image therefore counts all within that window as sent.  What was
not sent after all is repeated like any lost segment.
"""

from __future__ import annotations

import os
import struct

from omcore.shim import images as podimages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

_QUEUED, _UNSENT, _WINDOW = 3, 12, 14  # fields of tcp_stream_entry in CRIU's images/tcp-stream.proto
_HEAD = struct.Struct("<8sI")  # two magic numbers, and the length of the entry; the queues follow that


def count_as_sent(images: int, inodes: Iterable[int]) -> None:
    """Correct the images of these sockets; raises OSError or ValueError."""
    for name in {f"tcp-stream-{inode:x}.img" for inode in inodes}.intersection(os.listdir(images)):
        with open(os.open(name, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW, dir_fd=images), "r+b") as file:
            magic, length = _HEAD.unpack(file.read(_HEAD.size))
            found = podimages.fields(file.read(length))
            numbers = {field: value for field, value in found if isinstance(value, int)}
            beyond = max(0, numbers.get(_QUEUED, 0) - numbers.get(_WINDOW, 0))
            if numbers.get(_UNSENT, 0) > beyond:
                entry = podimages.message((field, beyond if field == _UNSENT else value) for field, value in found)
                queues = file.read()
                file.seek(0)
                file.write(_HEAD.pack(magic, len(entry)) + entry + queues)
                file.truncate()
