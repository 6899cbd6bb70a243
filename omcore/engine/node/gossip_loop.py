"""Drives the gossip protocol: runs its timer, feeds it messages and performs its outputs."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable

from omcore.cluster.transport.base import Transport
from omcore.gossip.outputs import NodeBack, NodeJoined, NodeLeft, NodeLost, NodeSuspected, Output, Send
from omcore.gossip.read_only_members import filter_read_only
from omcore.keys.passes import Role
from omcore.protocol.messages import GOSSIP_KIND
from omcore.runtime.context import Context
from omcore.runtime.tasks import logging_errors
from omcore.types import NodeId

log = logging.getLogger(__name__)

GOODBYES, GOODBYE_S = 4, 0.1
LEAST_S = 0.02  # between two ticks
UNREAD_S = 0.1  # poll interval while messages are unread; nothing is due until they are read


class GossipLoop:
    """Connects the pure gossip logic to the network."""

    def __init__(self, context: Context, transport: Transport, greet: Callable[[list[NodeId]], None]) -> None:
        """`greet` is called with nodes that respond again."""
        self._context = context
        self._transport = transport
        self._greet = greet
        self._sooner = asyncio.Event()
        self._wakes = 0.0

    def came(self, sender: NodeId, data: bytes) -> None:
        """Handle a gossip message from a member."""
        number = self._context.cluster.number(sender)
        if not number:
            return  # this member's number is taken by another node; it will be renumbered
        some = filter_read_only(data, number) if self._context.role(sender) is Role.LOOK else data
        if some is not None:
            self._context.gossip.unread(self._transport.unread_since)
            self.perform(self._context.gossip.receive(some, number, self._context.now()))

    def failed(self, node: NodeId) -> None:
        """Report an unreachable node to the gossip, so that it is probed sooner."""
        number = self._context.cluster.number(node)
        if number:
            self.perform(self._context.gossip.failed(number, self._context.now()))

    def perform(self, outputs: list[Output]) -> None:
        """Send the messages and record the events that the gossip logic has produced."""
        for output in outputs:
            match output:
                case Send(to, data):
                    if (node := self._context.cluster.numbers.get(to)) is not None:
                        self._transport.send(node, bytes((GOSSIP_KIND,)) + data)
                case NodeLost(number):
                    self._event("lost", number, "not responding; its jobs are not started again")
                case NodeBack(number, after_loss):
                    if after_loss:
                        self._event("back", number, "responding again")
                        self._greet([self._context.cluster.numbers[number]])
                case NodeLeft(number):
                    self._event("left", number, "its engine was stopped")
                case NodeJoined() | NodeSuspected():
                    pass
        if self._context.gossip.deadline < self._wakes - LEAST_S:
            self._sooner.set()

    def _event(self, kind: str, number: int, text: str) -> None:
        log.info("%s node=%d", kind, number)
        self._context.cluster.event(kind, self._context.cluster.name(number), text)
        self._context.changed()

    async def run(self) -> None:
        """Tick the gossip at each deadline, which an incoming message may bring forward."""
        while True:
            unread = self._transport.unread_since
            wait_s = UNREAD_S if unread else max(LEAST_S, self._context.gossip.deadline - self._context.now())
            self._wakes = self._context.now() + wait_s
            self._sooner.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._sooner.wait()
            with logging_errors("gossip"):
                self._context.gossip.unread(self._transport.unread_since)
                self.perform(self._context.gossip.tick(self._context.now()))

    async def say_goodbye(self) -> None:
        """Announce that this node is leaving, and wait briefly for the messages to be sent."""
        self._context.gossip.unread(None)  # nobody reads any more
        self.perform(self._context.gossip.leave(self._context.now()))
        if len(self._context.cluster.numbers) > 1:
            for _ in range(GOODBYES):
                await asyncio.sleep(GOODBYE_S)
                self.perform(self._context.gossip.tick(self._context.now()))
