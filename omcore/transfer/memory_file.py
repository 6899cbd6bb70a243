"""Holds the pages of a streamed move at the destination, until the shim takes them (`shim/ahead/streamed.py`).

They cannot lie among the images, because /dev/shm usually takes only half of a machine's memory.
"""

from __future__ import annotations

import os
import socket

from omcore.shim.ahead import protocol
from omcore.transfer.frames import TransferError


class MemoryFile:
    """A file without a name in which images lie end to end, and which may take `free_bytes`."""

    def __init__(self, free_bytes: int) -> None:
        self._fd = os.memfd_create("omview-pages")
        self._free_bytes = free_bytes
        self._names: list[str] = []

    def append(self, name: str) -> int:
        """Return a descriptor with which the next image is written."""
        self._names.append(name)
        os.lseek(self._fd, 0, os.SEEK_END)
        return os.dup(self._fd)

    def check_room(self) -> None:
        """Raise TransferError before the kernel would have to kill a process."""
        if os.fstat(self._fd).st_blocks * 512 > self._free_bytes:
            raise TransferError(
                f"the destination has too little memory: it needs more than {self._free_bytes >> 20} MiB"
            )

    def hand_over(self, listener: socket.socket, sizes: dict[str, int]) -> None:
        """Wait for the shim, and give it the file."""
        with listener, listener.accept()[0] as shim:
            contents = protocol.MemoryFile([(name, sizes.get(name, 0)) for name in self._names])
            protocol.tell(shim.fileno(), contents, [self._fd])
        os.close(self._fd)
