"""Sends the bytes of images in chunks, inside the source's transfer worker."""

from __future__ import annotations

import os
import time

from omcore.transfer.compression import Packer
from omcore.transfer.frames import CHUNK, DATA, PACKED, TransferConnection
from omcore.transfer.rate import Rate
from omcore.transfer.reports import Progress

ALIVE_S = 1.0
"""The longest time between two frames."""


class Outgoing:
    """Reads files in chunks and sends them, within the speed limit, compressed if that helps."""

    def __init__(self, link: TransferConnection, packer: Packer, rate: Rate, progress: Progress) -> None:
        self.link = link
        self.progress = progress
        self.total = 0
        self._packer = packer
        self._rate = rate
        self._buffer = memoryview(bytearray(CHUNK))
        self._filled = 0

    def take(self, fd: int, most: int) -> int:
        """Read up to `most` bytes, and send a full chunk.  Returns the number of bytes; 0 at the end."""
        count = os.readv(fd, [self._buffer[self._filled : self._filled + most]])
        self._filled += count
        if self._filled == CHUNK:
            self.flush()
        return count

    def flush(self) -> None:
        """Send the unfinished chunk."""
        if not self._filled:
            return
        self.send(self._buffer[: self._filled])
        self.total, self._filled = self.total + self._filled, 0
        self.progress.tell(self.total)

    def send(self, chunk: memoryview) -> None:
        """Send one chunk within the rate limit, without adding it to the transfer's byte count."""
        packed = self._packer.pack(chunk, time.monotonic)
        kind, body = (DATA, chunk) if packed is None else (PACKED, packed)
        if (wait := self._rate.take(len(body), time.monotonic())) > 0:
            self.pause(wait)
        began = time.monotonic()
        self.link.send(kind, body)
        self._packer.sent(len(body), time.monotonic() - began)

    def pause(self, seconds: float) -> None:
        """Sleep, sending keepalives meanwhile."""
        while seconds > ALIVE_S:
            time.sleep(ALIVE_S)
            seconds -= ALIVE_S
            self.link.send(DATA)
        time.sleep(seconds)
