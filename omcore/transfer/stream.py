"""The engine's side of an image stream: starts a transfer worker for each end and waits for its reports.

Source: `start()` (connects and proves the key, before the freeze), `watch()` as CRIU begins, `go(files)` when it has
ended, write the record, `seal(extra)`.
Destination: `listen()` gives the address, `connected()`, `sealed()`. Everything raises TransportError with a
sentence when it fails; `close()` always ends the transfer, and the destination then deletes what it had written.
"""

from __future__ import annotations

import asyncio
import base64
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from omcore.errors import OmError, PeerUnreachable
from omcore.keys.tokens import join_address, split_address
from omcore.transfer.dial_direction import Way
from omcore.transfer.workers import ForkServer, OnProgress, Worker
from omcore.types import Account, CopiedAhead

_START_S = 60.0  # generous, since a worker reports its own failures
_CALL_BACK_S = 4.0
MANIFEST_ROOM_BYTES = 64 * 1024 * 1024


class Ticket(msgspec.Struct, frozen=True):
    """The single-use ID and key that both ends of a transfer share through the control channel."""

    transfer: bytes
    key: bytes

    def __repr__(self) -> str:
        return f"Ticket({self.transfer!r}, ...)"


class Arrived(msgspec.Struct, frozen=True):
    """A complete, verified transfer.  `digest` equals the sender's; `extra` is the payload of the last frame."""

    size_bytes: int
    files: tuple[tuple[str, int], ...]
    digest: str
    extra: bytes


class Sent(msgspec.Struct, frozen=True):
    """The size and digest of the images that were sent.  The stream's last frame (the seal) is still to follow."""

    size_bytes: int
    digest: str


def new_ticket() -> Ticket:
    """Return a fresh transfer id and key."""
    return Ticket(secrets.token_bytes(16), secrets.token_bytes(32))


def reserve_bytes(rss_bytes: int) -> int:
    """Return how many bytes of images a destination accepts for a job of this size."""
    return rss_bytes * 5 // 4 + MANIFEST_ROOM_BYTES


class ImageReceiver:
    """The destination of one transfer; `directory` is fresh, 0700, and belongs to `account`."""

    def __init__(
        self,
        directory: Path,
        ticket: Ticket,
        max_bytes: int,
        host: str = "127.0.0.1",
        ports: Sequence[int] = (),
        *,
        room_bytes: int = 0,
        ballast_bytes: int = 0,
        fork_server: ForkServer | None = None,
        account: Account | None = None,
        on_progress: OnProgress | None = None,
        ahead: bool = False,
        free_bytes: int | None = None,
        patience: float = 1.0,
        wait_s: float = 10.0,
        idle_s: float = 120.0,
        stall_s: float = 15.0,
    ) -> None:
        """Prepare to listen at `host` on the first free one of `ports`, or on any port.

        `room_bytes` is the expected image size, and `ballast_bytes` the memory that the restore will need.  Both are
        allocated before the source may begin (see `preallocation.py`).  With `ahead`, up to `max_bytes` of memory may
        precede the images.  Timeouts are multiplied by `patience`: `wait_s` for the connection, `idle_s` from then to
        the first image, and `stall_s` between bytes.  With `free_bytes` the move is streamed: its pages may take that
        much, and are handed to the pod only once.
        """
        self._worker = Worker(fork_server, account, on_progress)
        self.secret = ticket.transfer + ticket.key  # the ticket as the sender gets it
        self._host, self._transfer = host, ticket.transfer
        self._waiting = fork_server.waiting if fork_server else {}
        self._task = {
            "role": "recv",
            "directory": str(directory),
            "transfer": ticket.transfer.hex(),
            "key": ticket.key.hex(),
            "max_bytes": max_bytes,
            "ahead": ahead,
            "free_bytes": free_bytes,
            "room_bytes": room_bytes,
            "ballast_bytes": ballast_bytes,
            "listen": (host, 0),
            "ports": list(ports),
            "wait_s": wait_s * patience,
            "idle_s": idle_s * patience,
            "stall_s": stall_s * patience,
        }

    async def start(self) -> int:
        """Start the worker, and return the port on which it listens."""
        async with asyncio.timeout(_START_S):
            await self._worker.start(self._task)
            self._waiting[self._transfer] = self._worker
            return int((await self._worker.expect("port"))["port"])

    async def listen(self) -> str:
        """Start the worker, and return the address for the sender."""
        return join_address(self._host, await self.start())

    async def connected(self) -> None:
        """Wait, at most `wait_s`, until the source has connected and proved that it has the key."""
        await self._worker.expect("connected")

    async def sealed(self) -> Arrived:
        """Wait until all images and the seal are here and verified."""
        said = await self._worker.expect("sealed")
        files = tuple((str(name), int(size)) for name, size in said["files"])
        return Arrived(said["bytes"], files, said["digest"], base64.b64decode(said["extra"]))

    async def close(self) -> None:
        """End the worker. Before `sealed` this deletes what was written; after it, it deletes nothing."""
        self._waiting.pop(self._transfer, None)
        await self._worker.stop()


class ImageSender:
    """The sending end of one transfer.  `directory` is an image directory (Path), or a job's root directory (str)."""

    def __init__(
        self,
        directory: Path | str,
        address: str,
        ticket: Ticket,
        *,
        expect_bytes: int = 0,
        ballast_bytes: int = 0,
        rate: int = 0,
        compress: str = "off",
        fork_server: ForkServer | None = None,
        account: Account | None = None,
        on_progress: OnProgress | None = None,
        streamed: bool = False,
        way: Way | None = None,
        patience: float = 1.0,
        stall_s: float = 15.0,
    ) -> None:
        """Prepare a transfer to `address`; `way` lets that node connect back if it cannot be dialled.

        `stall_s` times `patience` is the timeout between bytes.  `expect_bytes` is an estimate for progress reports,
        and `ballast_bytes` the memory that the dump will need.  `rate` limits the bytes per second (0: no limit).
        `compress` is "off", "zstd" or "auto" (while it speeds up the stream), and needs zstd at both ends.
        `streamed`: keep no page here.
        """
        self._worker = Worker(fork_server, account, on_progress)
        self._cancelled = False
        self._way, self._transfer, self._patience = way, ticket.transfer, patience
        self._task = {
            "role": "send",
            "directory": str(directory) if isinstance(directory, Path) else None,
            "root": directory if isinstance(directory, str) else None,
            "transfer": ticket.transfer.hex(),
            "key": ticket.key.hex(),
            "address": split_address(address),
            "expect_bytes": expect_bytes,
            "ballast_bytes": ballast_bytes,
            "rate": rate,
            "compress": compress,
            "streamed": streamed,
            "stall_s": stall_s * patience,
        }

    async def start(self) -> None:
        """Connect and authenticate the destination, so that this time is spent before the job is frozen."""
        way = self._way
        closed = way is not None and way.closed
        async with asyncio.timeout(_START_S + 10.0):
            if way and closed and await self._called_back(way):
                return
            await self._worker.start(self._task)
            try:
                await self._worker.expect("connected")
            except PeerUnreachable as error:
                await self._worker.stop()
                if closed or not (way and await self._called_back(way)):
                    raise PeerUnreachable(error.text, way.opening() if way else "") from None

    async def _called_back(self, way: Way) -> bool:
        """Ask the destination to connect to this node, and return whether it did."""
        if self._cancelled:
            return False
        host, ports = way.listen_address()
        wait_s = _CALL_BACK_S * self._patience
        await self._worker.start({**self._task, "listen": (host, 0), "ports": ports, "wait_s": wait_s})
        try:
            await way.ask_to_call(self._transfer, host, (await self._worker.expect("port"))["port"])
            await self._worker.expect("connected")
        except OmError:
            if self._cancelled:
                raise
            way.closed = False
            await self._worker.stop()
            return False
        way.closed = True
        return True

    async def ahead(
        self, within_s: float, left_s: float, most_bytes: int, report: Callable[[CopiedAhead], None]
    ) -> str:
        """Copy memory ahead; return why that was given up, or "".  Call before `watch`, once the pod listens."""
        await self._worker.tell({"ahead": True, "within_s": within_s, "left_s": left_s, "most_bytes": most_bytes})
        while True:
            said = await self._worker.expect("round")
            report(copied := CopiedAhead(*said["figures"]))
            if said["last"]:
                return copied.given_up

    async def watch(self) -> None:
        """Start sending pages while CRIU is still writing them; call `go` when the dump is done."""
        await self._worker.tell({"watch": True})
        if self._task["streamed"]:
            await self._worker.expect("serving")

    async def served(self) -> None:
        """Wait until CRIU has handed over the last page of a streamed move, or has failed."""
        await self._worker.expect("served")

    async def stop_serving(self) -> None:
        """Make the dump of a streamed move fail soon, without ending the stream."""
        await self._worker.tell({"stop": True})

    async def go(self, files: Sequence[str | tuple[str, str]], extra: bytes = b"") -> Sent:
        """Send files, each a name in the directory or (name, path below the root), but not the last frame (seal).

        `extra` is the seal's payload, unless `seal` is given another.
        """
        await self._worker.tell({"files": list(files), "extra": base64.b64encode(extra).decode()})
        said = await self._worker.expect("sent")
        return Sent(said["bytes"], said["digest"])

    async def seal(self, extra: bytes | None = None) -> None:
        """Send the seal, which is the source's consent to the move.  Write the record *before* calling this.

        The seal may have arrived even if a TransportError is raised from here on.
        """
        await self._worker.tell({"seal": None if extra is None else base64.b64encode(extra).decode()})
        await self._worker.expect("sealed")

    async def delivered(self) -> None:
        """Wait until the destination confirms that the transfer is complete."""
        await self._worker.expect("delivered")

    async def send_all(self, files: Sequence[str | tuple[str, str]]) -> Sent:
        """Run a whole transfer of finished files, from `start` to `close`."""
        try:
            await self.start()
            sent = await self.go(files)
            await self.seal()
            await self.delivered()
        finally:
            await self.close()
        return sent

    async def close(self) -> None:
        """End the sending process; without a seal the destination then deletes what it got."""
        self._cancelled = True
        await self._worker.stop()
