"""Corrects the windows in CRIU's images of TCP connections."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable

from omcore.capture import image_entries
from omcore.capture.criu_fields import TcpStream


def count_as_sent(images: int, inodes: Iterable[int]) -> None:
    """Allow for bytes that connections through the job's home send after CRIU has saved them.

    The kernel keeps sending while the job is frozen, and those frames still flow home.  The restored connection would
    refuse their acknowledgements, since it knows of no such bytes, and wait for ever.  The old one gets nothing after
    the cut, so it cannot send beyond its saved window.  The image therefore counts all within that window as sent.
    What was not sent after all is repeated like any lost segment.
    """

    def change(stream: TcpStream) -> None:
        beyond = max(0, stream.queued - stream.peer_window)
        if stream.unsent > beyond:
            stream.unsent = beyond

    _correct(images, inodes, change)


def keep_open(images: int, inodes: Iterable[int]) -> None:
    """Keep half-closed connections from stalling for seconds after the restore.

    CRIU makes up the peer's FIN, and puts the low 16 bits of the socket's own window into it.  For the usual 64 KiB
    that closes the peer's window.  So the saved window is raised by one byte: data flows, and its acknowledgement
    brings the true window.
    """

    def change(stream: TcpStream) -> None:
        if stream.own_window is not None and not stream.own_window & 0xFFFF:
            stream.own_window += 1

    _correct(images, inodes, change)


def _correct(images: int, inodes: Iterable[int], change: Callable[[TcpStream], None]) -> None:
    """Apply `change` to the TCP stream image of each socket; raises OSError or ValueError."""
    for name in set(map(TcpStream.IMAGE.format, inodes)).intersection(os.listdir(images)):
        with open(os.open(name, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW, dir_fd=images), "r+b") as file:
            file.seek(image_entries.HEADER_BYTES)
            stream = image_entries.read_next(file, TcpStream) or TcpStream()
            change(stream)
            if stream.is_changed:
                queues = file.read()
                file.seek(image_entries.HEADER_BYTES)
                file.write(image_entries.framed(stream) + queues)
                file.truncate()
