"""Two ends of an image stream for tests: real workers on loopback, and a source that says what it likes."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from omcore.transfer.frames import HELLO, STREAM, TO_DEST, Frames
from omcore.transfer.stream import ImageReceiver, Ticket

ROOM = 64 << 20


FILES = ("empty.img", "core-7.img", "pages-1.img")


@contextlib.asynccontextmanager
async def receiving(dest: Path, ticket: Ticket, max_bytes: int = ROOM) -> AsyncIterator[tuple[ImageReceiver, int]]:
    receiver = ImageReceiver(dest, ticket, max_bytes)
    async with asyncio.timeout(60):
        try:
            yield receiver, await receiver.start()
        finally:
            await receiver.close()


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def proc(pid: int, name: str) -> bytes:
    return Path(f"/proc/{pid}/{name}").read_bytes()


class Peer:
    """A source written for these tests: it has the key and says what it likes."""

    def __init__(self, port: int, ticket: Ticket) -> None:
        self.out = Frames(ticket.key, ticket.transfer, TO_DEST)
        self._back = Frames(ticket.key, ticket.transfer, 1)
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.sendall(ticket.transfer + bytes([STREAM]) + self.frame(HELLO, b""))

    def frame(self, kind: int, plain: bytes) -> bytes:
        return bytes(self.out.seal(kind, plain))

    def say(self, *frames: bytes) -> None:
        with contextlib.suppress(ConnectionError):  # they may have hung up at an earlier frame
            self.socket.sendall(b"".join(frames))


Attack = Callable[[Peer], None]


def append(path: Path, data: bytes) -> None:
    """What CRIU does with a file of pages."""
    with open(path, "ab") as file:
        file.write(data)


def sizes(directory: Path) -> dict[str, int]:
    return {path.name: path.stat().st_size for path in directory.iterdir()}
