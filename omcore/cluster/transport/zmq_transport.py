"""Packets over ZeroMQ with CURVE: one ROUTER that listens, one DEALER for each peer we talk to.

The sender of a packet is the key that libzmq proved and our authenticator named (User-Id), never a field of the
message. The loop wakes for a packet or for the end of a connection, and a lost peer is dialled again by the next `send`
after its pause.  At idle only a slow timer runs, which shows whether this process has stalled.

A member that cannot be dialled, behind NAT or a closed port, gets its packets by the connection that it made to us.
"""

from __future__ import annotations

import asyncio
import math
import random
import socket
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import zmq

from omcore.cluster.transport.base import MAX_PACKET_BYTES, NO_KEYS, Bounds, Failure, Packet, TransportStats
from omcore.cluster.transport.counters import Tally
from omcore.cluster.transport.curve_sockets import (
    connection_of,
    new_context,
    plain_host,
    shut,
)
from omcore.cluster.transport.dials import MAX_DIALS, TWO_WAY, Dial, Dials, Peer
from omcore.cluster.transport.inbound import Inbound
from omcore.cluster.transport.listener import Listener
from omcore.cluster.transport.zap import Refusal, Zap
from omcore.errors import TransportError
from omcore.keys.keys import NodeKey
from omcore.keys.tokens import split_address
from omcore.types import Drop, Link, LinkState, NodeId, replace

_BURST = 16  # packets handed out before other tasks of the loop get a turn
_MAX_GUESTS = 32
_CUT_AFTER_S = 0.2  # an answer needs this long to leave before its connection ends
_FREED_TRIES, _FREED_S = 40, 0.05
_REBIND_MOST_S = 2.0
STALL_S = 25.0
"""After a stall this long, all connections are dropped unread.

Their packets are stale, and reading them is not safe: libzmq aborts the process when it answers a heartbeat that waited
behind a full queue, on a connection whose peer has hung up meanwhile.
"""


class ZmqTransport:
    """The `Transport` over ZeroMQ.  `clock` (monotonic seconds) and `rng` time the pauses between dials."""

    def __init__(
        self, key: NodeKey, clock: Callable[[], float] = time.monotonic, rng: random.Random | None = None
    ) -> None:
        self.stats = TransportStats()
        self._clock = clock
        self._names: dict[NodeId, NodeId] = {}  # of members' keys
        self._invitations: frozenset[NodeId] = frozenset()
        self._guests: OrderedDict[bytes, socket.socket] = OrderedDict()
        self._waiter: asyncio.Future[None] | None = None
        self._taken = 0
        self._busy_since: float | None = None
        self._closed = False
        self._context = new_context()
        self._tally = Tally()
        self._dials = Dials(
            self._context,
            key,
            self.stats,
            self._tally,
            clock=clock,
            rng=rng or random.Random(),
            send=self.send,
            wake=self._readable,
        )
        self._inbound = Inbound()
        self._zap = Zap(self._context, self.stats)
        self._listeners = [Listener(self._context, key, 0)]
        self._awake = math.inf  # when the event loop was last seen to run
        self._pulse: asyncio.TimerHandle | None = None
        self._rebinding: asyncio.TimerHandle | None = None

    @property
    def on_failed(self) -> Callable[[Failure], None] | None:
        """The callback for a connection to a member that failed or ended."""
        return self._dials.on_failed

    @on_failed.setter
    def on_failed(self, heard: Callable[[Failure], None] | None) -> None:
        self._dials.on_failed = heard

    # --- beginning and end

    async def start(self, listen: Sequence[str] = ()) -> tuple[str, ...]:
        """Start the transport on the running event loop, and return the bound addresses."""
        self._loop = asyncio.get_running_loop()
        self._watch_listener(self._listeners[0])
        self._beat()
        return await self.listen(listen)

    def _watch_listener(self, listener: Listener) -> None:
        self._loop.add_reader(listener.fd, self._readable)

    @property
    def bound(self) -> tuple[str, ...]:
        """All bound addresses, those of the newest key first."""
        return tuple(address for listener in reversed(self._listeners) for address in listener.bound)

    async def listen(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Bind more addresses and return all bound ones.  Raises TransportError naming the address that failed."""
        try:
            self._listeners[-1].bind(addresses)
        finally:
            self._bound_changed()
        return self.bound

    def _bound_changed(self) -> None:
        self._inbound.ports = frozenset(split_address(address)[1] for address in self.bound)
        self._readable()

    async def unlisten(self, addresses: Sequence[str] | None = None) -> None:
        """Unbind addresses; see `Transport.unlisten`."""
        for listener in self._listeners:
            listener.unbind(addresses)
        self._bound_changed()

    def abandon(self, hosts: Collection[str]) -> None:
        """Close outgoing connections from these local addresses; see `Transport.abandon`."""
        for node, dial in tuple(self._dials.open.items()):
            if dial.source in hosts:
                self._dials.hang_up(node)

    # --- another key of our own

    async def add_key(self, key: NodeKey) -> tuple[str, ...]:
        """Listen under another key, too; see `Transport.add_key`."""
        if key == self._listeners[-1].key:
            return self.bound
        listener = Listener(self._context, key, self._listeners[-1].number + 1)
        try:
            listener.bind(self._listeners[-1].bound)
        except TransportError:
            listener.close()
            raise
        self._listeners.append(listener)
        self._watch_listener(listener)
        self._bound_changed()
        return self.bound

    def use_key(self, key: NodeKey) -> None:
        """Dial under this key from now on; see `Transport.use_key`."""
        self._dials.key = key

    async def drop_key(self, node: NodeId) -> tuple[str, ...]:
        """Stop using one of this node's keys; see `Transport.drop_key`."""
        for listener in [one for one in self._listeners if one.key.id == node and len(self._listeners) > 1]:
            self._listeners.remove(listener)
            self._loop.remove_reader(listener.fd)
            freed = listener.bound
            listener.unbind()
            listener.close()
            if listener.number < self._listeners[-1].number:
                await self._hand_over(freed)
        for peer, dial in tuple(self._dials.open.items()):
            if node == dial.keys[0]:
                self._dials.hang_up(peer)
        self._bound_changed()
        return self.bound

    async def _hand_over(self, addresses: tuple[str, ...]) -> None:
        """Bind a closed listener's addresses to the newest one, retrying until libzmq's thread has released them."""
        for _ in range(_FREED_TRIES):
            addresses = self._listeners[-1].take_over(addresses)
            if not addresses or self._closed:
                return
            await asyncio.sleep(_FREED_S)

    async def close(self) -> None:
        """End everything; a waiting `receive` raises TransportError. Safe to call twice."""
        if self._closed:
            return
        self._closed = True
        for timer in (self._pulse, self._rebinding):
            if timer:
                timer.cancel()
        for listener in self._listeners:
            self._loop.remove_reader(listener.fd)
        self._dials.close()
        self._close_guests()
        for listener in self._listeners:
            listener.close()
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)
        await asyncio.to_thread(self._context.term)  # waits for the authenticator's thread: milliseconds

    # --- stalls

    def _beat(self) -> None:
        self._check_stall()
        self._pulse = self._loop.call_later(STALL_S / 5, self._beat)

    def _check_stall(self) -> None:
        """Drop all connections if this process has just stalled.  Call this before any read, even of ZMQ_EVENTS."""
        before, self._awake = self._awake, time.monotonic()
        if self._awake - before < STALL_S or self._closed:
            return
        self._dials.hang_up_all()
        self._close_guests()
        for listener in self._listeners:
            self._loop.remove_reader(listener.fd)
            listener.start_over()
            self._watch_listener(listener)
        self._busy_since = None
        if self._rebinding:
            self._rebinding.cancel()
        self._rebind(_FREED_S)

    def _rebind(self, pause_s: float) -> None:
        missing = [listener for listener in self._listeners if not listener.rebind()]
        if missing:
            self._rebinding = self._loop.call_later(pause_s, self._rebind, min(2 * pause_s, _REBIND_MOST_S))
        self._readable()

    # --- who may talk

    def set_peers(
        self, peers: Mapping[NodeId, Sequence[str]], keys: Mapping[NodeId, tuple[NodeId, ...]] = NO_KEYS
    ) -> None:
        """Swap the set of members; see `Transport.set_peers`."""
        members = self._dials.set_peers(peers, keys)
        self._names = {key: node for node, peer in members.items() for key in peer.keys}
        self._tally.set_members(members)
        self._admit()

    def set_invitations(self, keys: Iterable[NodeId]) -> None:
        """Swap the set of invitation keys."""
        self._invitations = frozenset(keys)
        self._admit()

    def _admit(self) -> None:
        self._zap.keys = frozenset(bytes.fromhex(key) for key in (*self._names, *self._invitations))

    def refusals(self) -> tuple[Refusal, ...]:
        """Return and clear the recently refused keys, oldest first, for the audit log."""
        told = []
        while self._zap.refusals:
            refusal = self._zap.refusals.popleft()
            told.append(Refusal(refusal.key, plain_host(refusal.address)))
        return tuple(told)

    def links(self) -> dict[NodeId, Link]:
        """Return each member's traffic counters; see `Transport.links`."""
        now = self._clock()
        return {node: self._link(node, peer, now) for node, peer in self._dials.peers.items()}

    def _link(self, node: NodeId, peer: Peer, now: float) -> Link:
        dial = self._dials.open.get(node)
        waits = peer.not_before - now
        address = peer.ways[peer.next_way % len(peer.ways)][0] if peer.ways else ""
        if peer.one_way:
            return replace(self._tally.of(node).link(LinkState.UP, address, None, now), one_way=True)
        if dial is not None:
            state = LinkState.UP if dial.up else LinkState.DIALLING
            return self._tally.of(node).link(state, dial.address, None, now)
        state = LinkState.NOWHERE if not address else LinkState.WAITING if waits > 0 else LinkState.IDLE
        return self._tally.of(node).link(state, address, waits if waits > 0 else None, now)

    def bounds(self) -> Bounds:
        """Return the connection counts and limits; see `Transport.bounds`."""
        return Bounds(len(self._dials.open), MAX_DIALS, self._inbound.count(), self._inbound.most)

    def dropped(self, node: NodeId, reason: Drop) -> None:
        """Count a dropped message; see `Transport.dropped`."""
        self._tally.of(node).drop(reason)

    def strangers(self) -> tuple[tuple[Drop, int], ...]:
        """Return the number of dropped packets from non-members, by reason."""
        return tuple(sorted(self._tally.others.dropped.items()))

    # --- sending

    def send(self, to: NodeId, data: bytes) -> bool:
        """Queue a packet without blocking; False if it is not sent.  Raises ValueError above `MAX_PACKET_BYTES`."""
        if len(data) > MAX_PACKET_BYTES:
            raise ValueError(f"a packet of {len(data)} bytes; at most {MAX_PACKET_BYTES}")
        peer, dial = self._dials.peers.get(to), self._dials.reach(to)
        counters = self._tally.of(to)
        try:
            if peer is None or not (self._send_back(peer, data) or self._send_by(to, dial, data)):
                self.stats.unsent += 1
                counters.drop(Drop.WAITING if peer and peer.addresses else Drop.NO_ADDRESS)
                return False
        except zmq.ZMQError:  # queue full, or the connection is ending
            self.stats.unsent += 1
            counters.drop(Drop.QUEUE_FULL)
            return False
        self.stats.sent += 1
        self.stats.sent_bytes += len(data)
        counters.sent += 1
        counters.sent_bytes += len(data)
        return True

    def _send_by(self, to: NodeId, dial: Dial | None, data: bytes) -> bool:
        if dial is None or self._closed:
            return False
        self._dials.open.move_to_end(to)
        try:
            dial.socket.send(data, zmq.NOBLOCK)
        finally:
            self._dials.look(to, dial)
        if not dial.up:
            dial.early.append(data)
        return True

    def _send_back(self, peer: Peer, data: bytes) -> bool:
        """Send by the member's own connection, if it has one and cannot be dialled."""
        if peer.back is None or not peer.closed or self._closed:
            return False
        number, route = peer.back
        try:
            if listener := self._listener(number):
                listener.socket.send_multipart([route, data], zmq.NOBLOCK)
                return True
        except zmq.ZMQError as error:
            if error.errno != zmq.EHOSTUNREACH:
                raise
        finally:
            self._readable()
        peer.back = None
        return False

    def _listener(self, number: int) -> Listener | None:
        return next((listener for listener in self._listeners if listener.number == number), None)

    # --- receiving

    @property
    def unread_since(self) -> float | None:
        """The monotonic time since which packets have been waiting unread; None if none are."""
        if self._closed or not self._readable():
            return None
        if self._busy_since is None:
            self._busy_since = self._clock()
        return self._busy_since

    async def receive(self) -> Packet:
        """Wait for the next packet.  Raises TransportError once the transport is closed."""
        while True:
            if self._taken >= _BURST:
                self._taken = 0
                await asyncio.sleep(0)
            if self._closed:
                raise TransportError("the transport is closed")
            self._taken += 1
            self._check_stall()
            listener = next((listener for listener in self._listeners if listener.readable()), None)
            if (listener is None or self._taken % 2) and (came := self._dials.receive()):
                if packet := self._accept_back(*came):
                    return packet
                continue
            frames = listener.receive() if listener else None
            if listener is None or frames is None:
                self._taken = 0
                self._busy_since = None
                waiter = self._waiter = self._loop.create_future()
                try:
                    await waiter
                finally:
                    if self._waiter is waiter:  # a cancelled call ends after the next one began
                        self._waiter = None
                continue
            if self._busy_since is None:
                self._busy_since = self._clock()
            packet = self._accept(listener, frames)
            if packet is not None:
                return packet

    def _readable(self) -> bool:
        # libzmq's descriptor is edge-triggered: reading EVENTS consumes the event, so we must act on it here.
        # It is read also while nobody waits, or the loop would spin until somebody does.
        self._check_stall()
        ready = [listener for listener in self._listeners if listener.readable()] or self._dials.unread
        if ready and self._waiter and not self._waiter.done():
            self._waiter.set_result(None)
        return bool(ready)

    def _accept(self, listener: Listener, frames: list[zmq.Frame]) -> Packet | None:
        body = frames[-1]
        try:
            key = NodeId(str(body.get("User-Id")))
            address = plain_host(str(body.get("Peer-Address")))
        except zmq.ZMQError:  # nobody proved who sent this
            self.stats.dropped += 1
            self._tally.others.drop(Drop.STRANGER)
            return None
        invited = key in self._invitations
        sender = self._names.get(key, key)
        peer = self._dials.peers.get(sender) if key in self._names else None
        if len(frames) != 2 or (peer is None and not invited):
            self.stats.dropped += 1
            self._tally.of(sender).drop(Drop.STRANGER if peer is None else Drop.MALFORMED)
            connection = connection_of(body, address)
            if connection:
                shut(connection)
            return None
        if peer is not None:
            back = (listener.number, frames[0].bytes) if frames[0].bytes.startswith(TWO_WAY) else None
            if not (peer.one_way and back == peer.back):
                peer.not_before = 0.0  # it lives, so it may be dialled again at once
            peer.back = back
            self._inbound.heard(int(body.get(zmq.SRCFD)), address)
            return self._counted(Packet(sender, body.bytes, address))
        route = listener.number.to_bytes(4, "big") + frames[0].bytes
        self._remember(route, connection_of(body, address))
        return self._counted(Packet(sender, body.bytes, address, invitation=True, route=route))

    def _accept_back(self, node: NodeId, dial: Dial, frames: list[bytes]) -> Packet | None:
        """Accept a message from an outgoing connection, whose handshake has already authenticated the sender."""
        if len(frames) != 1 or self._names.get(dial.keys[1]) != node:
            self.stats.dropped += 1
            self._tally.of(node).drop(Drop.MALFORMED)
            self._dials.hang_up(node)
            return None
        return self._counted(Packet(node, frames[0], split_address(dial.address)[0]))

    def _counted(self, packet: Packet) -> Packet:
        self.stats.received += 1
        self.stats.received_bytes += len(packet.data)
        counters = self._tally.of(packet.sender)
        counters.received += 1
        counters.received_bytes += len(packet.data)
        counters.heard = self._clock()
        return packet

    # --- guests with an invitation

    def _close_guests(self) -> None:
        for guest in self._guests.values():
            guest.close()
        self._guests.clear()

    def _remember(self, route: bytes, connection: socket.socket | None) -> None:
        old = self._guests.pop(route, None)
        if old:
            old.close()
        if connection:
            self._guests[route] = connection
        while len(self._guests) > _MAX_GUESTS:
            shut(self._guests.popitem(last=False)[1])

    def reply(self, packet: Packet, data: bytes, *, cut: bool = False) -> bool:
        """Reply to a joining node on the connection that its packet came by; `cut` then closes that."""
        listener = self._listener(int.from_bytes(packet.route[:4], "big"))
        if not packet.invitation or self._closed or listener is None:
            return False
        try:
            listener.socket.send_multipart([packet.route[4:], data], zmq.NOBLOCK)
        except zmq.ZMQError:
            return False
        finally:
            self._readable()
        if cut:
            self._loop.call_later(_CUT_AFTER_S, self.cut, packet)
        return True

    def cut(self, packet: Packet) -> None:
        """Close the connection that a joining node's packet came by, without a reply."""
        connection = self._guests.pop(packet.route, None)
        if connection:
            shut(connection)
