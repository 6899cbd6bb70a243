"""The gateway of one job, at its home: it joins the job's passt with the carrier of whichever pod runs the job."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import logging
import math
import socket
import time
from collections import defaultdict
from collections.abc import Callable

from omcore.errors import Refused, RemoteProtocolError
from omcore.host.linux.net.tap import HOME4, LOOPBACK4, NAMES4, NAMES6
from omcore.pods.home_network import packets
from omcore.pods.home_network.allowed_traffic import Rules
from omcore.pods.home_network.callers import REPEATED_S, Callers
from omcore.pods.home_network.connection import CALM, DONE, FRAMES, HOLD, JOIN, LEAVE, LINGER_S, GatewayConnection
from omcore.pods.home_network.orders import Open
from omcore.pods.home_network.packets import TCP, UDP, Flow
from omcore.pods.home_network.passt import Passt, check_free
from omcore.protocol.codec import unpack
from omcore.types import HomeDoor, NodeId, replace

log = logging.getLogger(__name__)

_MOST_LINES = 64
_RESTART_S = 1.0
_UNUSED_S = 120.0  # a gateway that nobody can reach closes; the engine opens it again if it is needed
_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class Gateway:
    """Connects a job to its home's network through passt, which starts only with the first packet or open port."""

    def __init__(self, order: Open, gone: Callable[[], object]) -> None:
        self.order = replace(order, ports=())
        self.tickets: dict[NodeId, HomeDoor] = {}
        self.ended = False
        self._gone = gone
        self._rules = Rules(order.allow, order.home_ports, order.name_servers)
        self._loop = asyncio.get_running_loop()
        self._passt: Passt | None = None
        self._failed = self._closed = False
        self._lines: dict[GatewayConnection, HomeDoor | None] = {}  # with the ticket that each presented
        self._runner: GatewayConnection | None = None
        self._held = False
        self._callers = Callers()
        self._late: asyncio.TimerHandle | None = None
        self._owed: list[bytes] = []  # to the next runner: what a broken line may have lost
        self._closing: dict[Flow, GatewayConnection] = {}  # connections that stay with an earlier pod: see `carrier.py`
        self._timer = self._loop.call_later(_UNUSED_S, self._close_unused)

    @property
    def connected(self) -> bool:
        """Whether any pod of the job is connected to this gateway."""
        return bool(self._lines)

    # -- orders of the engine

    async def update(self, order: Open) -> None:
        """Apply new rules and ports.  Raises `Refused`, in which case the ports are unchanged."""
        self._rules = Rules(order.allow, order.home_ports, order.name_servers)
        if order.ports != self.order.ports:
            check_free(order.ports, self.order.ports)
            if self._passt is None:
                await self._start(order).ready()
            elif self._runner is None or self._held:
                raise Refused("The job's network is frozen at the moment.", "Try again when the job runs.")
            else:
                await self._passt.change_ports(order.ports)
        self.order = order

    def add(self, line: GatewayConnection, ticket: HomeDoor | None) -> None:
        """Register a carrier's connection.  `ticket` is None for a carrier on this node."""
        if len(self._lines) >= _MOST_LINES:
            oldest = next(one for one in self._lines if one is not self._runner)
            oldest.close()
            self.lost(oldest)
        self._lines[line] = ticket

    def settle(self, node: NodeId) -> None:
        """Revoke access to the job's network for all nodes but `node`, except to finish connections closed there."""
        shut = [self.tickets.pop(other) for other in set(self.tickets) - {node}]
        for line, ticket in self._lines.items():
            if ticket in shut and line is not self._runner and line in self._closing.values():
                self._loop.call_later(LINGER_S, line.close)
            elif ticket in shut:
                line.close()

    async def end(self) -> None:
        """Free the ports of an ended job, and close once its carriers have delivered everything."""
        if self.ended:
            return
        self.ended = True
        self._timer.cancel()
        self._timer = self._loop.call_later(LINGER_S if self._lines else 0, self.close)
        self.regulate()
        if self._passt is not None and self._lines and self.order.ports:
            with contextlib.suppress(Refused):  # then they are free when it closes
                await self._passt.change_ports(())
                self.order = replace(self.order, ports=())

    def close(self) -> None:
        """End passt, and with it all connections."""
        if self._closed:
            return
        self._closed = True
        self._timer.cancel()
        for line in self._lines:
            line.close()
        if self._passt is not None:
            self._passt.close()
        self._gone()

    def _close_unused(self) -> None:
        self._timer = self._loop.call_later(_UNUSED_S, self._close_unused)
        if not self._lines and not self.tickets:
            self.close()

    # -- the lines

    def heard(self, line: GatewayConnection, kind: int, data: memoryview) -> None:
        if kind == FRAMES:
            self._from_job(line, data)
            return
        if self._lines[line] not in (None, *self.tickets.values()):
            raise RemoteProtocolError("the job has left that node")
        if kind == JOIN:
            self._join(line)
        elif kind == LEAVE:
            self._release(line)
            self._closing |= dict.fromkeys(unpack(data, list[Flow]), line)
        elif kind not in (CALM, HOLD):
            raise RemoteProtocolError("a message that no carrier sends")
        elif line is self._runner:
            self._callers.close(self._loop.time())
            self._held = kind == HOLD
        self.regulate()
        if kind != JOIN:
            line.send(DONE)

    def regulate(self) -> None:
        if self._passt is None:
            return
        if self._runner is None:
            self._passt.regulate(runs=self.ended, heard=self.ended)
        else:
            self._passt.regulate(runs=True, heard=not (self._held or self._runner.full))

    def lost(self, line: GatewayConnection) -> None:
        self._lines.pop(line, None)
        if line is self._runner:
            self._callers.close(-math.inf)
            self._owed = [b"".join(self._sort(memoryview(bytearray(old)))[line]) for old in line.unconfirmed()]
        self._release(line)
        self.regulate()
        if self.ended and not self._lines:
            self.close()

    def _join(self, line: GatewayConnection) -> None:
        if (before := self._runner) is not None and before is not line:  # it has not left, so its line is broken
            before.close()
            self.lost(before)
        self._release(line)
        self._runner, self._held = line, False
        owed, self._owed = self._owed, []
        self._deliver(owed + self._callers.open(self._loop.time(), self._passt.unread() if self._passt else 0))
        if self._late is not None:
            self._late.cancel()
        self._late = self._loop.call_later(REPEATED_S, lambda: self._deliver(self._callers.rest()))

    def _deliver(self, batches: list[bytes]) -> None:
        if self._runner is not None:
            for frames in batches:
                self._runner.send(FRAMES, frames)

    def _release(self, line: GatewayConnection) -> None:
        if line is self._runner:
            self._runner = None
        self._closing = {flow: other for flow, other in self._closing.items() if other is not line}

    # -- frames

    def _from_job(self, line: GatewayConnection, data: memoryview) -> None:
        frames = list(packets.split(data))
        passed = [frame for frame in frames if self._lets_out(line, frame)]
        if passed and (passt := self._passt or self._start_quietly()):
            passt.send(data if len(passed) == len(frames) else b"".join(passed))

    def _lets_out(self, line: GatewayConnection, frame: memoryview) -> bool:
        packet = packets.parse(frame)
        if packet is None:
            return False
        flow = packet.source_port, packet.target, packet.target_port
        if line is not self._runner:
            if packet.protocol != TCP or packet.opens or self._closing.get(flow) is not line:
                return False
        elif packet.opens:
            self._closing.pop(flow, None)
        datagram = packet.protocol == UDP
        if not self._rules.passes(packet) or (datagram and not has_route(packet.target, packet.target_port)):
            if (packet.opens or datagram) and not self._held:
                line.send(FRAMES, packets.refusal(frame, packet))
            return False
        if packet.target == LOOPBACK4:
            frame[packets.TARGET4] = HOME4
        return True

    def _from_passt(self, data: memoryview) -> None:
        if self._runner is not None and not (self._callers.sifting or self._closing or self._rules.home_ports):
            self._runner.send(FRAMES, data)
        else:
            batches = self._sort(data)
            for line, frames in batches.items():
                if line is not None:
                    line.send(FRAMES, data if len(batches) == 1 else b"".join(frames))
        self.regulate()

    def _sort(self, data: memoryview) -> defaultdict[GatewayConnection | None, list[memoryview]]:
        """Group passt's frames by the carrier connection that receives them."""
        batches: defaultdict[GatewayConnection | None, list[memoryview]] = defaultdict(list)
        for frame in packets.split(data):
            line, opened = self._runner, None
            if (packet := packets.parse(frame)) is not None and packet.protocol in (TCP, UDP):
                source = packet.source
                if source == HOME4 and packet.source_port in self._rules.home_ports:
                    source = frame[packets.SOURCE4] = LOOPBACK4
                flow = packet.target_port, source, packet.source_port
                if packet.opens:
                    self._closing.pop(opened := flow, None)
                elif packet.protocol == TCP:
                    line = self._closing.get(flow, line)
            batches[line if self._callers.passes(frame, opened) else None].append(frame)
        return batches

    # -- passt

    def _start(self, order: Open) -> Passt:
        self._passt = Passt(order, self._from_passt, self._passt_ended)
        self.regulate()
        return self._passt

    def _start_quietly(self) -> Passt | None:
        if self._failed or self._closed:
            return None
        try:
            return self._start(self.order)
        except Refused as error:
            self._passt_ended(error.text)
            return None

    def _passt_ended(self, why: str) -> None:
        self._passt = None
        if not self._closed:
            log.error("passt ended job=%s why=%s", self.order.job[:8], why)
            self._failed = True
            self._loop.call_later(_RESTART_S, self._restart)

    def _restart(self) -> None:
        self._failed = False
        if self._passt is None and self.order.ports and not self.ended:
            self._start_quietly()


def has_route(target: bytes, port: int) -> bool:
    """Return False if a datagram could not leave this machine, as of a second ago at most.

    Without a route passt drops it silently, and a name lookup would wait for seconds.
    """
    return target in (HOME4, NAMES4, NAMES6) or _ask_kernel(target, port, int(time.monotonic()))


@functools.lru_cache(256)
def _ask_kernel(target: bytes, port: int, _second: int) -> bool:
    family = socket.AF_INET if len(target) == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((socket.inet_ntop(family, target), port))  # this sends nothing
    except OSError as error:
        return error.errno not in _NO_ROUTE
    return True
