"""Dialling: which address and key of a member is tried next, when again, and how a connection replaces another one."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import random
import secrets
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence

import msgspec
import zmq

from omcore.cluster.transport.addresses import source_of
from omcore.cluster.transport.base import Failure, TransportStats
from omcore.cluster.transport.counters import Tally
from omcore.cluster.transport.curve_sockets import Socket, client_socket, endpoint, next_event, watch
from omcore.errors import UsageError
from omcore.keys.keys import NodeKey
from omcore.keys.tokens import split_address
from omcore.types import Drop, NodeId

MAX_DIALS = 64  # a full mesh up to here; beyond it the least recently used connection goes
REDIAL_S = (0.5, 60.0)
_DIAL_S = 10.0  # libzmq's own timeouts are shorter; this catches failures that it never reports
_FADE_S = 2.0  # time for a replaced connection to flush its queue
TWO_WAY = b"2"
"""Begins the routing id of a connection whose caller also reads from it.  The rest is random: nobody can claim it."""
_MAX_NEXT = 16  # connections renewed at the same time


class Dial(msgspec.Struct):
    """An outgoing connection.  `early`: messages sent before its handshake ended; `keys`: ours and the peer's."""

    socket: Socket
    monitor: Socket
    fd: int
    since: float  # monotonic
    address: str
    keys: tuple[NodeId, NodeId]
    source: str = ""  # the address of ours from which it goes out, as the kernel's routes said
    up: bool = False
    early: deque[bytes] = msgspec.field(default_factory=lambda: deque(maxlen=8))


class Peer(msgspec.Struct):
    """A member's addresses and keys (the current key first), and the state of retries to connect to it."""

    addresses: tuple[str, ...]
    keys: tuple[NodeId, ...]
    ways: tuple[tuple[str, NodeId], ...] = ()  # every combination of address and key
    next_way: int = 0
    failures: int = 0
    not_before: float = 0.0  # monotonic
    closed: bool = False  # the last dial did not get through
    back: tuple[int, bytes] | None = None  # its own connection to us: number of our listener, and routing id

    def __post_init__(self) -> None:
        self.ways = tuple((address, key) for key in self.keys for address in self.addresses)

    @property
    def one_way(self) -> bool:
        """True if the member accepts no connection from us, and is reached over the one that it opened."""
        return self.closed and self.back is not None

    def same(self, other: Peer) -> bool:
        """True if addresses and keys are unchanged."""
        return (self.addresses, self.keys) == (other.addresses, other.keys)

    def turn(self) -> bool:
        """Choose the next address or key; False if all were tried."""
        self.next_way = (self.next_way + 1) % len(self.ways) if self.ways else 0  # forgotten meanwhile
        return self.next_way > 0


def close_dial(dial: Dial) -> None:
    """Close a connection at once; waiting messages are lost."""
    if dial.up:
        asyncio.get_running_loop().remove_reader(dial.socket.fileno())
    dial.socket.disable_monitor()
    dial.monitor.close(0)
    dial.socket.close(0)


class Dials:
    """The connections that this node opens.

    `send` resends messages over another route.  `wake` is called when `receive` has a message.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        key: NodeKey,
        stats: TransportStats,
        tally: Tally,
        clock: Callable[[], float],
        rng: random.Random,
        send: Callable[[NodeId, bytes], bool],
        wake: Callable[[], object],
    ) -> None:
        self.key = key  # under which we dial
        self.peers: dict[NodeId, Peer] = {}
        self.open: OrderedDict[NodeId, Dial] = OrderedDict()  # the least recently used first
        self.on_failed: Callable[[Failure], None] | None = None
        self._next: dict[NodeId, Dial] = {}  # will replace a connection under older keys
        self._replaced: list[Dial] = []
        self._context = context
        self._stats = stats
        self._tally = tally
        self._clock = clock
        self._rng = rng
        self._send = send
        self._wake = wake
        self.unread: dict[int, tuple[NodeId, Dial]] = {}  # connections with a message for us, by `Dial.fd`
        self._closed = False

    def close(self) -> None:
        """Close all outgoing connections and stop dialling."""
        self._closed = True
        self.hang_up_all()

    def hang_up_all(self) -> None:
        """Close all outgoing connections, with their unread messages."""
        self.unread.clear()
        for node in (*self.open, *self._next):
            self.hang_up(node)
        for dial in tuple(self._replaced):
            self._close_replaced(dial)

    def set_peers(
        self, peers: Mapping[NodeId, Sequence[str]], keys: Mapping[NodeId, tuple[NodeId, ...]]
    ) -> dict[NodeId, Peer]:
        """Swap the set of members; connections to addresses or keys that are gone end."""
        for node in self.peers.keys() - peers.keys():
            self.hang_up(node)
        members: dict[NodeId, Peer] = {}
        for node, addresses in peers.items():
            if node == self.key.id:
                continue
            new = Peer(tuple(addresses), keys.get(node, (node,)))
            known = self.peers.get(node)
            members[node] = known if known and known.same(new) else new
            if known and known.keys == new.keys:
                new.closed, new.back = known.closed, known.back
            dial = self.open.get(node)
            moved = dial and new.addresses and dial.address not in new.addresses  # what is sent there may go nowhere
            if dial and (moved or dial.keys[1] not in new.keys):
                self.hang_up(node)
        self.peers = members
        return members

    def reach(self, node: NodeId) -> Dial | None:
        """Return the connection to a member, dialled if need be; None while there is none."""
        peer, dial = self.peers.get(node), self.open.get(node)
        if dial is not None and not dial.up and self._clock() - dial.since > _DIAL_S:
            self.hang_up(node)
            self._failed(Failure(node, False, "nothing answers at that address"), dial)
            dial = self.open.get(node)
        if peer is not None and dial is None:
            dial = self._dial(node, peer)
        if peer is not None and dial is not None and dial.up and dial.keys != (self.key.id, peer.keys[0]):
            self._renew(node, peer)
        return dial

    def look(self, node: NodeId, dial: Dial) -> None:
        """Note whether a member that cannot dial us has sent something by our connection.

        libzmq's descriptor is edge-triggered and a send consumes the event, so call this after each send, too.
        """
        if int(dial.socket.getsockopt(zmq.EVENTS)) & zmq.POLLIN:
            self.unread[dial.fd] = (node, dial)
            self._wake()

    def receive(self) -> tuple[NodeId, Dial, list[bytes]] | None:
        """Return the next message received on an outgoing connection, in round-robin order."""
        while self.unread:
            node, dial = self.unread.pop(next(iter(self.unread)))
            with contextlib.suppress(zmq.ZMQError):  # it is empty, or closed
                frames = dial.socket.recv_multipart(zmq.NOBLOCK)
                self.look(node, dial)
                return node, dial, frames
        return None

    def _dial(self, node: NodeId, peer: Peer) -> Dial | None:
        if self._closed or not peer.addresses or self._clock() < peer.not_before:
            return None
        if len(self.open) >= MAX_DIALS:
            self.hang_up(next(iter(self.open)))
        dial = self._dial_ways(node, peer)
        if dial:
            self.open[node] = dial
        else:
            self._pause(peer, Failure(node, False, "none of its addresses can be dialled"))
        return dial

    def _dial_ways(self, node: NodeId, peer: Peer) -> Dial | None:
        for _ in peer.ways:
            dial = self._connect(*peer.ways[peer.next_way])
            if dial:
                self._tally.of(node).dials += 1
                asyncio.get_running_loop().add_reader(dial.fd, self._watched, node, dial)
                # libzmq's descriptor wakes only a reader that has once found it empty; later, so that `send` is done
                asyncio.get_running_loop().call_soon(self._watched, node, dial)
                return dial
            peer.turn()
        return None

    def _renew(self, node: NodeId, peer: Peer) -> None:
        """Dial a replacement connection after either side's key changed; the old one is used until it is up."""
        now = self._clock()
        under_way = self._next.get(node)
        if under_way is not None and now - under_way.since > _DIAL_S:
            self._close_next(node)
        if node in self._next or now < peer.not_before or len(self._next) >= _MAX_NEXT:
            return
        if not peer.ways or peer.ways[peer.next_way][1] != peer.keys[0]:
            peer.next_way = 0
        dial = self._dial_ways(node, peer)
        if dial:
            self._next[node] = dial

    def _close_next(self, node: NodeId) -> None:
        dial = self._next.pop(node)
        asyncio.get_running_loop().remove_reader(dial.fd)
        close_dial(dial)

    def _connect(self, address: str, key: NodeId) -> Dial | None:
        try:
            ipaddress.ip_address(split_address(address)[0])  # libzmq would resolve a name on its I/O thread
        except UsageError, ValueError:
            return None
        dealer = client_socket(self._context, self.key, key)
        dealer.setsockopt(zmq.ROUTING_ID, TWO_WAY + secrets.token_bytes(16))
        monitor = watch(self._context, dealer)
        keys, source = (self.key.id, key), source_of(address)
        dial = Dial(
            socket=dealer,
            monitor=monitor,
            fd=monitor.fileno(),
            since=self._clock(),
            address=address,
            keys=keys,
            source=source,
        )
        try:
            dealer.connect(endpoint(address))
        except zmq.ZMQError:
            close_dial(dial)
            return None
        return dial

    def hang_up(self, node: NodeId) -> None:
        """End the connection to a member, and the one that shall replace it."""
        dial = self.open.pop(node, None)
        if dial:
            asyncio.get_running_loop().remove_reader(dial.fd)
            close_dial(dial)
        if node in self._next:
            self._close_next(node)

    def _close_replaced(self, dial: Dial) -> None:
        if dial in self._replaced:
            self._replaced.remove(dial)
            close_dial(dial)

    def _watched(self, node: NodeId, dial: Dial) -> None:
        while self.open.get(node) is dial or self._next.get(node) is dial:
            event = next_event(dial.monitor, dial.up)
            if event is None:
                return
            if self._next.get(node) is dial:
                self._finish_renewal(node, dial, event.up)
            if event.up:
                dial.up = True
                dial.early.clear()
                if peer := self.peers.get(node):
                    peer.failures, peer.closed = 0, False
                asyncio.get_running_loop().add_reader(dial.socket.fileno(), self.look, node, dial)
                self.look(node, dial)
            elif self.open.get(node) is dial:
                successor = self._next.pop(node, None)
                self.hang_up(node)
                if successor:
                    self.open[node] = successor
                else:
                    self._failed(Failure(node, event.refused, event.text), dial)

    def _finish_renewal(self, node: NodeId, dial: Dial, up: bool) -> None:
        """Switch to a replacement connection if it is `up`; otherwise discard it and keep the old one."""
        peer = self.peers.get(node)
        if not up:
            self._close_next(node)
            if peer and not peer.turn():
                peer.failures += 1
                peer.not_before = self._clock() + self._rng.uniform(REDIAL_S[0], 2 * REDIAL_S[0])
            return
        del self._next[node]
        old = self.open[node]
        self.open[node] = dial
        asyncio.get_running_loop().remove_reader(old.fd)
        self._replaced.append(old)
        asyncio.get_running_loop().call_later(_FADE_S, self._close_replaced, old)

    def _failed(self, failure: Failure, dial: Dial) -> None:
        """Handle a failed connection: try the next address if messages wait, else back off and notify the engine."""
        self._stats.failed += 1
        peer = self.peers.get(failure.node)
        if peer is None:
            return
        counters = self._tally.of(failure.node)
        counters.failures += 1
        counters.error = failure.text
        peer.closed = not dial.up
        more_ways = not dial.up and peer.turn() and bool(dial.early or peer.back)
        if not more_ways:
            self._pause(peer, failure)
        if more_ways or peer.back:
            for data in dial.early:
                self._send(failure.node, data)
        else:
            counters.drop(Drop.CUT, len(dial.early))

    def _pause(self, peer: Peer, failure: Failure) -> None:
        peer.failures += 1
        longest = min(REDIAL_S[1], REDIAL_S[0] * 2.0 ** min(peer.failures, 32))  # 2.0**1024 overflows
        peer.not_before = self._clock() + self._rng.uniform(REDIAL_S[0], longest)
        if self.on_failed and (failure.refused or not peer.one_way):
            self.on_failed(failure)
