"""Starts and sends requests to *relays*, the per-user processes that forward the traffic of `--net home` jobs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import msgspec

from omcore.errors import PodError, Refused
from omcore.host.forking.client import standalone
from omcore.pods.control.spawn import short_name
from omcore.pods.home_network.orders import MOST_BYTES, Order, Reply
from omcore.types import Account

LOG_BYTES = 1 << 20
_ANSWER_S = 60.0
_KEEP_HEAP = {"MALLOC_MMAP_THRESHOLD_": str(1 << 20), "MALLOC_TRIM_THRESHOLD_": str(8 << 20)}
"""Without these, each retained batch of frames gets fresh pages, whose faults cost more than the copy."""


class Relays:
    """The relays of one node; their sockets and log are stored in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._log = directory / "relay.log"
        self._starting: dict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def tell(self, uid: int, order: Order, descriptors: Sequence[int] = ()) -> Reply:
        """Send a request to a user's relay, if one runs.  Raises `Refused` with the relay's error, or `PodError`."""
        self._rotate_log()
        return await self._ask(uid, order, descriptors) or Reply(known=False)

    def _rotate_log(self) -> None:
        """Rotate the log by copying its tail and truncating it, because relays keep the file open."""
        with contextlib.suppress(OSError):
            if self._log.stat().st_size > LOG_BYTES:
                with open(self._log, "r+b") as log:
                    log.seek(-LOG_BYTES, os.SEEK_END)
                    end = log.read(LOG_BYTES)
                    log.truncate(0)
                self._log.with_suffix(".log.1").write_bytes(end)

    async def begin(self, account: Account | None, order: Order, descriptors: Sequence[int] = ()) -> Reply:
        """Send a request to a user's relay, starting it if needed.  No account means the engine's user."""
        uid = uid_of(account)
        for _ in range(3):  # an idle relay may be just ending
            if (reply := await self._ask(uid, order, descriptors)) is not None:
                return reply
            async with self._starting[uid]:
                with contextlib.suppress(OSError, subprocess.SubprocessError):
                    await asyncio.to_thread(self._start, account)
        raise PodError("the relay of the job's network does not start", f"See {self._log}.")

    async def _ask(self, uid: int, order: Order, descriptors: Sequence[int] = ()) -> Reply | None:
        try:
            with _socket() as sock:
                with short_name(self._directory) as place:
                    sock.connect(f"{place}/{uid}.sock")
                socket.send_fds(sock, [msgspec.msgpack.encode(order)], descriptors)
                async with asyncio.timeout(_ANSWER_S):
                    said = await asyncio.get_running_loop().sock_recv(sock, MOST_BYTES)
        except FileNotFoundError, ConnectionError:
            return None
        except OSError as error:
            raise PodError("the relay of the job's network does not answer", f"See {self._log}.") from error
        reply = msgspec.msgpack.decode(said, type=Reply) if said else Reply("its relay failed", f"See {self._log}.")
        if reply.error:
            raise Refused(reply.error, reply.hint, code=reply.code or "")
        return reply

    def _start(self, account: Account | None) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        with _socket() as listener, short_name(self._directory) as place, open(self._log, "ab") as log:
            path = f"{place}/{uid_of(account)}.sock"
            if listener.connect_ex(path) == 0:
                return  # started for another job meanwhile
            Path(path).unlink(missing_ok=True)
            listener.bind(path)
            listener.listen(socket.SOMAXCONN)
            subprocess.run(
                [*standalone("homenet.relay"), msgspec.json.encode(account).decode()],
                stdin=listener.fileno(),
                stdout=log,
                stderr=log,
                env=_KEEP_HEAP,
                cwd="/",
                start_new_session=True,
                timeout=_ANSWER_S,
                check=True,
            )


def uid_of(account: Account | None) -> int:
    """Return the user whose relay serves the jobs of this account."""
    return account.uid if account else os.getuid()


def _socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
