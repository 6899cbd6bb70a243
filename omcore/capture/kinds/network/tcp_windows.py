"""Corrects the windows in CRIU's images of TCP connections."""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterable

from omcore.capture import criu_images

_QUEUED, _UNSENT, _WINDOW, _OWN_WINDOW = 3, 12, 14, 16  # fields of tcp_stream_entry in CRIU's images/tcp-stream.proto
_HEAD = struct.Struct("<8sI")  # two magic numbers, and the length of the entry; the queues follow that
Numbers = dict[int, int]


def count_as_sent(images: int, inodes: Iterable[int]) -> None:
    """Allow for bytes that connections through the job's home send after CRIU has saved them.

    The kernel keeps sending while the job is frozen, and those frames still flow home.  The restored connection would
    refuse their acknowledgements, since it knows of no such bytes, and wait for ever.  The old one gets nothing after
    the cut, so it cannot send beyond its saved window.  The image therefore counts all within that window as sent.
    What was not sent after all is repeated like any lost segment.
    """

    def change(numbers: Numbers) -> Numbers:
        beyond = max(0, numbers.get(_QUEUED, 0) - numbers.get(_WINDOW, 0))
        return {_UNSENT: beyond} if numbers.get(_UNSENT, 0) > beyond else {}

    _correct(images, inodes, change)


def keep_open(images: int, inodes: Iterable[int]) -> None:
    """Keep half-closed connections from stalling for seconds after the restore.

    CRIU makes up the peer's FIN, and puts the low 16 bits of the socket's own window into it.  For the usual 64 KiB
    that closes the peer's window.  So the saved window is raised by one byte: data flows, and its acknowledgement
    brings the true window.
    """

    def change(numbers: Numbers) -> Numbers:
        return {} if numbers.get(_OWN_WINDOW, 1) & 0xFFFF else {_OWN_WINDOW: numbers[_OWN_WINDOW] + 1}

    _correct(images, inodes, change)


def _correct(images: int, inodes: Iterable[int], change: Callable[[Numbers], Numbers]) -> None:
    """Apply `change` to the TCP stream image of each socket; raises OSError or ValueError."""
    for name in {f"tcp-stream-{inode:x}.img" for inode in inodes}.intersection(os.listdir(images)):
        with open(os.open(name, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW, dir_fd=images), "r+b") as file:
            magic, length = _HEAD.unpack(file.read(_HEAD.size))
            found = criu_images.fields(file.read(length))
            if changed := change({field: value for field, value in found if isinstance(value, int)}):
                entry = criu_images.message((field, changed.get(field, value)) for field, value in found)
                queues = file.read()
                file.seek(0)
                file.write(_HEAD.pack(magic, len(entry)) + entry + queues)
                file.truncate()
