"""A pod's carrier forwards Ethernet frames between its tap and the job's home, and cuts the traffic for a move.

The order of the cut loses no frame, so no connection waits for a retransmission afterwards:

1. The home delays new incoming connections, and the job accepts those already queued.
2. Home stops sending.  This comes before the dump: the kernel would acknowledge later data that no image holds.
3. CRIU saves the job.  Its frames still flow home, and `capture/kinds/network/tcp_windows.py` allows for them.
4. The carrier sends the rest, and leaves.  The next pod's carrier joins, or this one again.

A connection that the job has closed is in no image, though it may have bytes to deliver.  The open tap keeps the old
pod's network alive, and the carrier serves those connections to their end.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from omcore.errors import IN_A_MOMENT, TRANSIENT, Refused, RemoteProtocolError
from omcore.pods.home_network.connection import (
    BATCH,
    CALM,
    DONE,
    FRAMES,
    HOLD,
    JOIN,
    LEAVE,
    LINGER_S,
    GatewayConnection,
    Listener,
)
from omcore.pods.home_network.packets import LENGTH, MOST_FRAME, Flow, split
from omcore.pods.home_network.stream import buffer
from omcore.pods.home_network.tcp_table import TcpTable
from omcore.protocol.codec import pack

_ACCEPT_S = 2.0
_ANSWER_S = 3.0
_REDIAL_S = 0.5
_FIRST_LOOK_S, _LAST_LOOK_S = 0.002, 1.0  # the pause between two looks at the sockets doubles
_MOST_CLOSING = 16384  # fit one message
_LAST_BATCHES = 12  # fit a line's buffer
_BATCH = buffer(BATCH)

Connect = Callable[[Listener], Awaitable[GatewayConnection]]


class Carrier:
    """Forwards Ethernet frames between one pod and the job's home, until the pod has ended and all are delivered.

    Owns `descriptors`: a pidfd of the shim, the tap device, and the pod's /proc/net/tcp and tcp6.
    """

    def __init__(self, descriptors: Sequence[int], gone: Callable[[], object]) -> None:
        self._descriptors, self._gone = descriptors, gone
        self._shim, self._tap, *tables = descriptors
        self._table = TcpTable(tables)
        self._loop = asyncio.get_running_loop()
        self._connect: Connect | None = None
        self._redial: asyncio.Task[None] | None = None
        self._answers: deque[asyncio.Event] = deque()
        self._turn = asyncio.Lock()  # a new engine's order waits for that of the engine before it
        self._sending = self._receiving = self._reading = self._closed = False
        self._closing: list[Flow] = []
        self._owed: list[bytes] = []  # frames that a broken line may have lost
        self._patience = 1.0
        self.line: GatewayConnection | None = None
        self._life = asyncio.create_task(self._live())

    async def connect(self, connect: Connect) -> None:
        """Connect to the gateway with this function from now on.  Raises OSError on failure, but keeps retrying."""
        self._connect = connect
        try:
            await self._dial()
        finally:
            self._keep_dialling()

    async def join(self) -> None:
        """Start forwarding Ethernet frames in both directions between the pod and the job's home."""
        async with self._turn:
            self._sending = self._receiving = True
            self._closing = []
            self._send_state()

    async def cut(self, patience: float) -> None:
        """Block traffic to the job before a dump; raises `Refused` if the job leaves a connection unaccepted.

        `join` lets traffic flow again, also after a refusal.
        """
        async with self._turn:
            self._patience = patience
            await self._ask(CALM)
            if not await self._until(lambda: not self._table.unaccepted(), _ACCEPT_S * patience):
                text = f"it has not accepted a connection that waits at port {self._table.unaccepted()}"
                raise Refused(text, IN_A_MOMENT, code=TRANSIENT)
            self._receiving = False
            await self._ask(HOLD)

    async def leave(self, moves: bool = True) -> None:
        """Deliver what the job has sent, and keep serving only the connections that it has closed."""
        async with self._turn:
            if not self._sending:
                return
            self._closing = self._table.closing(delivered=moves)[:_MOST_CLOSING]
            for _ in range(_LAST_BATCHES):
                if not self._read_tap():
                    break
            self._sending = self._receiving = False
            self.regulate()
            await self._ask(LEAVE, pack(self._closing))

    # -- the line

    def heard(self, line: GatewayConnection, kind: int, data: memoryview) -> None:
        if kind == FRAMES:
            for frame in split(data):
                try:
                    os.write(self._tap, frame[LENGTH.size :])
                except OSError:  # root's job may take its link down
                    continue
        elif kind == DONE and self._answers:
            self._answers.popleft().set()
        else:
            raise RemoteProtocolError("a message that no gateway sends")

    def regulate(self) -> None:
        wanted = (self._sending or bool(self._closing)) and self.line is not None and not self.line.full
        if wanted != self._reading:
            self._reading = wanted
            if wanted:
                self._loop.add_reader(self._tap, self._read_tap)
            else:
                self._loop.remove_reader(self._tap)

    def lost(self, line: GatewayConnection) -> None:
        if line is self.line:
            self.line = None
            self._owed += line.unconfirmed()
            while self._answers:
                self._answers.popleft().set()
            self.regulate()
            self._keep_dialling()

    def _hang_up(self) -> None:
        if (line := self.line) is not None:
            line.close()
            self.lost(line)

    def _keep_dialling(self) -> None:
        async def again() -> None:
            while self._connect and self.line is None and not self._closed:
                await asyncio.sleep(_REDIAL_S)
                with contextlib.suppress(OSError):
                    await self._dial()

        if self._redial is None or self._redial.done():
            self._redial = asyncio.create_task(again())

    async def _dial(self) -> None:
        if self._connect is not None and not self._closed:
            self.take(await self._connect(self))

    def take(self, line: GatewayConnection) -> None:
        """Use this connection to the gateway, unless there is one already."""
        if self.line is None and not self._closed:
            self.line = line
            self._send_state()
        else:
            line.close()

    def _send_state(self) -> None:
        if self.line is None or not (self._receiving or self._closing):
            self.regulate()
            return
        if self._receiving:
            self.line.send(JOIN)
        else:
            self._answers.append(asyncio.Event())
            self.line.send(LEAVE, pack(self._closing))
        while self._owed:
            self.line.send(FRAMES, memoryview(bytearray(self._owed.pop(0))))  # a local gateway writes into it
        self.regulate()

    async def _ask(self, kind: int, data: bytes = b"") -> None:
        """Send a request and wait for the gateway.  On timeout, disconnect, which also stops the traffic."""
        if self.line is None:
            return
        self._answers.append(done := asyncio.Event())
        self.line.send(kind, data)
        try:
            async with asyncio.timeout(_ANSWER_S * self._patience):
                await done.wait()
        except TimeoutError:
            self._hang_up()

    # -- the pod

    def _read_tap(self) -> bool:
        """Send one batch of the job's frames; False if there was none."""
        if self.line is None:
            return False
        at = 0
        try:
            while at + MOST_FRAME <= BATCH:
                size = os.readv(self._tap, (_BATCH[at + LENGTH.size : at + MOST_FRAME],))
                LENGTH.pack_into(_BATCH, at, size)
                at += LENGTH.size + size
        except BlockingIOError:
            pass
        except OSError:  # root's job has deleted its link
            self._sending, self._closing = False, []
        if at:
            self.line.send(FRAMES, _BATCH[:at])
        self.regulate()
        return at > 0

    async def _until(self, done: Callable[[], bool], within_s: float) -> bool:
        deadline, pause = self._loop.time() + within_s, _FIRST_LOOK_S
        while not done():
            if self._loop.time() > deadline:
                return False
            await asyncio.sleep(pause)
            pause = min(2 * pause, _LAST_LOOK_S)
        return True

    async def _live(self) -> None:
        dead = asyncio.Event()
        self._loop.add_reader(self._shim, dead.set)
        await dead.wait()
        self._loop.remove_reader(self._shim)
        moved = not self._sending
        try:
            await self.leave(moves=False)
            if closing := set(self._closing):
                await self._until(lambda: closing.isdisjoint(self._table.closing(delivered=moved)), LINGER_S)
                self._read_tap()
                await self._ask(LEAVE, pack(()))
        finally:
            self._closed = True
            self._hang_up()
            for fd in self._descriptors:
                os.close(fd)
            self._gone()
