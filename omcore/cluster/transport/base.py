"""The transport interface: authenticated packets that may be lost, but never altered or duplicated."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Protocol

import msgspec

from omcore.keys.keys import NodeKey
from omcore.types import Drop, Link, NodeId

MAX_PACKET_BYTES = 256 * 1024
MAX_FRAME_BYTES = MAX_PACKET_BYTES + 64  # CURVE adds 33 bytes to each
NO_KEYS: Mapping[NodeId, tuple[NodeId, ...]] = MappingProxyType({})
"""For `set_peers`: every member still has its first key."""


class Packet(msgspec.Struct, frozen=True):
    """One message. `sender` is the node whose key the other end proved, never something the message says.

    `invitation`: the sender has shown an invitation key, not a member's; only a Join may be taken from it.
    `address`: where the connection came from, for people; it proves nothing.
    """

    sender: NodeId
    data: bytes
    address: str
    invitation: bool = False
    route: bytes = b""  # the transport's own handle of the connection, for `reply`


class TransportStats(msgspec.Struct):
    """Counters since start; `refused` are connections whose key nobody admitted."""

    sent: int = 0
    sent_bytes: int = 0
    received: int = 0
    received_bytes: int = 0
    dropped: int = 0  # arrived, but not delivered: no proven key, forgotten, malformed
    unsent: int = 0  # `send` said no
    refused: int = 0
    failed: int = 0  # dials and connections that ended


class Failure(msgspec.Struct, frozen=True):
    """A connection to `node` could not be made, or ended. `refused`: it does not know our key (ask for the roster)."""

    node: NodeId
    refused: bool
    text: str


class Bounds(msgspec.Struct, frozen=True):
    """Connection counts and limits; `inbound` counts connections that have delivered a member's message."""

    dials: int
    dials_most: int
    inbound: int
    inbound_most: int


class Transport(Protocol):
    """A packet transport between nodes.  Call `start`, then `set_peers`, then any method, and finally `close`."""

    stats: TransportStats
    on_failed: Callable[[Failure], None] | None  # called on the loop; the engine may send elsewhere

    async def start(self, listen: Sequence[str] = ()) -> tuple[str, ...]:
        """Start the transport and return the bound "host:port" addresses.  An empty `listen` opens no port."""
        ...

    async def listen(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Bind more addresses (port 0: any; a port that is taken: the next free one). Raises TransportError."""
        ...

    @property
    def bound(self) -> tuple[str, ...]:
        """All bound addresses, those of the newest key first."""
        ...

    async def unlisten(self, addresses: Sequence[str] | None = None) -> None:
        """Unbind these addresses (None: all), and close the connections accepted on them."""
        ...

    def abandon(self, hosts: Collection[str]) -> None:
        """Close outgoing connections from local addresses that no longer exist, so that they are dialled again."""
        ...

    async def add_key(self, key: NodeKey) -> tuple[str, ...]:
        """Listen under another key of ours as well, at the same hosts and the next free ports; returns all that is
        bound, the newest key's first. Raises TransportError; then nothing has changed."""
        ...

    def use_key(self, key: NodeKey) -> None:
        """Dial with this key from now on.  Existing connections keep working, and each is replaced when next used."""
        ...

    async def drop_key(self, node: NodeId) -> tuple[str, ...]:
        """Close the listener and connections that use this key of ours; the other listener takes its addresses."""
        ...

    def set_peers(
        self, peers: Mapping[NodeId, Sequence[str]], keys: Mapping[NodeId, tuple[NodeId, ...]] = NO_KEYS
    ) -> None:
        """Set the other members and their addresses.  Nodes no longer listed are disconnected at once.

        `keys`: for members that rotated their key, the current key, then a previous one that is still valid.
        """
        ...

    def set_invitations(self, keys: Iterable[NodeId]) -> None:
        """Set the invitation keys to accept."""
        ...

    def send(self, to: NodeId, data: bytes) -> bool:
        """Give `data` (at most 256 KiB) to the network; never blocks. False: not sent. True promises nothing."""
        ...

    async def receive(self) -> Packet:
        """Return the next packet; one caller at a time, safe to cancel. Raises TransportError once closed."""
        ...

    def reply(self, packet: Packet, data: bytes, *, cut: bool = False) -> bool:
        """Reply to a joining node on the connection that its packet came by; `cut` closes that 0.2 s later."""
        ...

    def cut(self, packet: Packet) -> None:
        """Close the connection that a joining node's packet came by, without a reply."""
        ...

    @property
    def unread_since(self) -> float | None:
        """Since when (monotonic seconds) packets have been waiting for `receive` without a break; None: none wait."""
        ...

    def links(self) -> Mapping[NodeId, Link]:
        """Return each member's traffic counters since the start, and the state of our connection to it."""
        ...

    def bounds(self) -> Bounds:
        """Return the connection counts and their limits."""
        ...

    def dropped(self, node: NodeId, reason: Drop) -> None:
        """Count a dropped packet from this node."""
        ...

    def strangers(self) -> tuple[tuple[Drop, int], ...]:
        """Return the number of dropped packets from non-members, by reason."""
        ...

    async def close(self) -> None:
        """End all connections and listeners. A waiting `receive` raises TransportError."""
        ...
