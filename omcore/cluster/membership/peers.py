"""Whom the transport admits and dials: the members, with their addresses and keys."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.cluster.discovery.finder import Finder
from omcore.cluster.discovery.lan import Situation
from omcore.cluster.transport.base import Transport
from omcore.cluster.transport.listen_addresses import Listening
from omcore.keys.guard import Guard
from omcore.runtime.context import Context
from omcore.types import NodeId

OVERLAP_S = 60.0
"""How long a member's previous key stays valid."""


class Peers:
    """Updates the transport's peers when the roster, members' addresses or bans change."""

    def __init__(
        self, context: Context, transport: Transport, guard: Guard, finder: Finder, listening: Listening
    ) -> None:
        self._context = context
        self._transport = transport
        self._guard = guard
        self._finder = finder
        self._listening = listening
        self._seen: dict[NodeId, NodeId] = {}  # each member's present key, as of the last look
        self._former: dict[NodeId, tuple[NodeId, float]] = {}  # the key before, and until when it counts (monotonic)
        self._cut_end: float | None = None

    def follow(self, others: frozenset[NodeId], invitations: frozenset[NodeId]) -> None:
        """Set the other members and the keys of open invitations."""
        self._guard.keep(others)
        self._transport.set_invitations(invitations)
        self.set()
        self._finder.update(Situation(self._listening.addresses, others, invitations))

    def set(self) -> None:
        """Give the transport the members and their addresses; call this whenever an address changes."""
        context = self._context
        now = context.now()
        dialled = self._finder.book.dialled(context.cluster.infos, context.me)
        peers = {key: where for key, where in dialled.items() if not self._guard.is_cut(key, now)}
        self._transport.set_peers(peers, self._keys(dialled))
        self._cut_end = self._guard.next_end(now)

    def _keys(self, members: Iterable[NodeId]) -> dict[NodeId, tuple[NodeId, ...]]:
        """Return the valid keys of each member that has rotated its key."""
        context = self._context
        now = context.now()
        seen = {name: context.state.roster.key(name) for name in members}
        for name, key in seen.items():
            old = self._seen.get(name, key)
            if old != key:
                self._former[name] = (old, now + OVERLAP_S)
        self._seen = seen
        self._former = {name: (key, end) for name, (key, end) in self._former.items() if now < end}
        found: dict[NodeId, tuple[NodeId, ...]] = {}
        for name, key in seen.items():
            former = self._former.get(name)
            if former or key != name:
                found[name] = (key, former[0]) if former else (key,)
        return found

    def tick(self, now: float) -> None:
        """Retire previous keys after their overlap, and readmit members whose ban has ended; called once a second."""
        if (self._cut_end is not None and now >= self._cut_end) or any(now >= end for _, end in self._former.values()):
            self.set()
