"""Sends Hello messages with this node's info, some known members and the roster digest."""

from __future__ import annotations

import random
from collections.abc import Callable

from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.types import NodeId, NodeState

HELLO_S = 2.0
"""How often a node that we know nothing of is greeted."""
GREET_ALL_S = 60.0
KNOWN = 8


class Greeting:
    """Greets members periodically, and new members at once."""

    def __init__(self, context: Context, head: Callable[[], bytes]) -> None:
        """`head` returns the newest summary of the roster that a keyholder has signed."""
        self._context = context
        self._head = head
        self._greeted: dict[NodeId, float] = {}

    def greet(self, nodes: list[NodeId], want: bool = True) -> None:
        """Send this node's info to `nodes`; a single recipient also gets a sample of known members.

        It requests the rest itself (`address_lookup`).  Sending all to all would take n^2 infos: 24 kB/s at n = 64.
        """
        context = self._context
        heard = [info for info in context.cluster.infos.values() if info.serial] if len(nodes) == 1 else []
        known = tuple(random.sample(heard, min(KNOWN, len(heard))))
        hello = messages.Hello(context.info, known, want, context.state.roster.digest(), self._head())
        for key in nodes:
            self._greeted[key] = context.now()
            context.post(key, hello)

    def tick(self, now: float) -> None:
        """Send a Hello every two seconds to members whose info is unknown, and once a minute to the others."""
        due = [
            (key, bool(info.serial))
            for key, info in self._context.cluster.infos.items()
            if key != self._context.me and now - self._greeted.get(key, 0.0) > (GREET_ALL_S if info.serial else HELLO_S)
        ]
        self.greet([key for key, heard in due if not heard])
        self.greet([key for key, heard in due if heard], want=False)

    def met(self, node: NodeId) -> None:
        """Send a Hello to a member that multicast DNS has found, unless gossip already shows it as up."""
        info = self._context.cluster.infos.get(node)
        if info is not None and self._context.gossip.state(info.number, self._context.now()) is not NodeState.UP:
            self.greet([node])

    def met_at(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        """Record a new member's addresses and greet it; its reply supplies the rest of its info."""
        self._context.cluster.reached(node, addresses)
        self.greet([node])
