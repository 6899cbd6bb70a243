"""Process lists of all nodes.  Too big for gossip, they are sent as differences, only while a client watches.

A front end follows some nodes.  The local list comes from the sensor.  A subscription to another node's list is renewed
every two seconds and expires after five.  Pages are numbered; after a gap the list is sent again in full.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from typing import Protocol

from omcore.protocol import requests
from omcore.protocol.messages import Processes, WatchProcesses
from omcore.runtime.handlers import Handlers
from omcore.runtime.user_shares import for_all
from omcore.types import NodeId, ProcDelta, ProcKey, ProcView
from omcore.users.visibility import Eye, seen

RENEW_S = 2.0
EXPIRE_S = 5.0
MISSING_S = 4.0
PAGE_BYTES = 128 * 1024
"""Rows in one message, by their estimated size: half of what a message may hold."""
ROW_BYTES = 420
"""Encoded size of a process row, including field names but not its strings."""
KEY_BYTES = 40
MOST_ROWS = 100_000
"""Maximum number of process rows kept for another node."""
FRESH_S = 0.1
"""A new subscriber gets a list up to this age.  A drain must see a program that was started just before it."""


class Sensor(Protocol):
    """The source of this node's process list."""

    def scan(self) -> tuple[tuple[ProcView, ...], tuple[ProcKey, ...]]:
        """Return changed and ended processes."""
        ...

    def forget(self) -> None:
        """Drop the list; the next scan reports everything as changed."""
        ...


class Follower:
    """A front end's subscription to process lists, which buffers changes until they are sent."""

    def __init__(self, nodes: frozenset[int], eye: Eye | None = None, own: int = 0) -> None:
        """`eye` filters the rows of the node `own` for this user."""
        self.nodes = nodes
        self._eye, self._own = eye, own
        self.arrived: set[int] = set()
        self._changed: dict[ProcKey, ProcView] = {}
        self._gone: set[ProcKey] = set()
        self._full: set[int] = set()
        self.ready = asyncio.Event()

    def add(self, node: int, changed: Iterable[ProcView], gone: Iterable[ProcKey], full: bool) -> None:
        """Buffer a node's changed and ended processes; with `full` they replace all that is buffered for it."""
        if full:
            self._changed = {key: row for key, row in self._changed.items() if key.node != node}
            self._gone = {key for key in self._gone if key.node != node}
            self._full.add(node)
        self.arrived.add(node)
        for row in seen(self._eye, changed) if node == self._own else changed:
            self._changed[row.key] = row
            self._gone.discard(row.key)
        for key in gone:
            self._changed.pop(key, None)
            self._gone.add(key)
        if self._changed or self._gone or self._full:
            self.ready.set()

    def take(self) -> list[ProcDelta]:
        """Return and clear the buffered changes: complete process lists first, then one delta for all other nodes."""
        self.ready.clear()
        deltas = []
        for node in sorted(self._full):
            rows = tuple(row for key, row in self._changed.items() if key.node == node)
            deltas.append(ProcDelta((node,), rows, (), True))
        rest = tuple(row for key, row in self._changed.items() if key.node not in self._full)
        gone = tuple(key for key in self._gone if key.node not in self._full)
        if rest or gone:
            nodes = tuple(sorted({row.key.node for row in rest} | {key.node for key in gone}))
            deltas.append(ProcDelta(nodes, rest, gone))
        self._changed, self._gone, self._full = {}, set(), set()
        return deltas


class _Served:
    """Another node's subscription to this node's process list."""

    def __init__(self, watch: int, until: float, have: int) -> None:
        """`have` is the subscriber's last page number, maybe from before our restart; it drops lower ones."""
        self.watch = watch
        self.until = until
        self.serial = max(0, min(have, 2**62))
        self.renewed = 0  # serial at the last renewal; by the next, the follower should have reached it
        self.fresh = True


class _Watched:
    """This node's subscription to another node's process list."""

    def __init__(self, watch: int) -> None:
        self.watch = watch
        self.have = 0
        self.asked = -RENEW_S
        self.rows: dict[ProcKey, ProcView] = {}
        self.filling = True


class ProcessLists:
    """All subscriptions to process lists.  Call `tick` once a second, pass in messages, and iterate `follow`."""

    def __init__(
        self,
        number: int,
        sensor: Sensor,
        send: Callable[[NodeId, object], None],
        first: int,
        members: Callable[[], Mapping[int, NodeId]],
    ) -> None:
        """`members` returns the other nodes whose lists may be requested."""
        self._number = number
        self._sensor = sensor
        self._send = send
        self._own: dict[ProcKey, ProcView] = {}
        self._scanned = -FRESH_S  # time of the last scan
        self._scanning = asyncio.Lock()  # a sensor is not thread-safe, and its differences must come in order
        self._followers: set[Follower] = set()
        self._served: dict[NodeId, _Served] = {}
        self._watched: dict[int, _Watched] = {}
        self._watches = itertools.count(first)
        self._members = members
        self.everybody: Callable[[], Eye | None] = lambda: None  # the filter for rows sent to other nodes

    def handlers(self) -> Handlers:
        return Handlers(
            front_ends={
                requests.FollowProcesses: lambda caller, request: self.follow(
                    request.nodes, request.once, caller.sight.eye
                ),
            }
        )

    @property
    def busy(self) -> bool:
        """Return True if anybody subscribes to a process list."""
        return bool(self._followers or self._served)

    async def follow(self, nodes: tuple[int, ...], once: bool, eye: Eye | None = None) -> AsyncIterator[ProcDelta]:
        """Yield changes to process lists; with `once`, stop when each node has sent its full list or timed out.

        `eye` filters this node's own rows for the user.
        """
        wanted = frozenset(nodes) if nodes else frozenset((*self._members(), self._number))
        follower = Follower(wanted, eye, self._number)
        self._followers.add(follower)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + MISSING_S
        try:
            for number in wanted & self._watched.keys():
                watched = self._watched[number]
                if not watched.filling:
                    follower.add(number, watched.rows.values(), (), True)
            self._renew(loop.time())
            if self._number in wanted:
                await self.scan(loop.time(), FRESH_S)
                if self._number not in follower.arrived:
                    follower.add(self._number, self._own.values(), (), True)
            while True:
                left = max(0.0, deadline - loop.time()) if once or deadline > loop.time() else None
                try:
                    async with asyncio.timeout(left):
                        await follower.ready.wait()
                except TimeoutError:
                    missing = tuple(sorted(wanted - follower.arrived))
                    if missing:
                        yield ProcDelta(missing, missing=missing)
                    if once:
                        return
                    deadline = 0.0
                for delta in follower.take():
                    yield delta
                if once and follower.arrived >= wanted:
                    return
        finally:
            self._followers.discard(follower)
            self._drop_unwatched()

    async def tick(self, now: float) -> None:
        """Scan local processes if anybody subscribes, renew our subscriptions, and drop subscribers that are gone."""
        for node in [node for node, served in self._served.items() if served.until < now]:
            del self._served[node]
        self._drop_unwatched()
        if self.busy:
            self._renew(now)
            await self.scan(now)

    def _drop_unwatched(self) -> None:
        """Drop the process lists without subscribers; they would be outdated when next needed."""
        wanted = self._wanted()
        for number in [number for number in self._watched if number not in wanted]:
            del self._watched[number]
        if not self.busy and not self._scanning.locked():
            self._own.clear()
            self._sensor.forget()
            self._scanned = -FRESH_S

    def _wanted(self) -> set[int]:
        return {number for follower in self._followers for number in follower.nodes if number != self._number}

    def _renew(self, now: float) -> None:
        for number in self._wanted():
            node = self._members().get(number)
            if node is None:
                continue
            watched = self._watched.get(number)
            if watched is None:
                watched = self._watched[number] = _Watched(next(self._watches))
            if now - watched.asked >= RENEW_S:
                watched.asked = now
                self._send(node, WatchProcesses(watched.watch, watched.have))

    async def scan(self, now: float, fresh_s: float = 0.0) -> None:
        """Scan local processes, unless done within `fresh_s`, and send the changes to all subscribers."""
        async with for_all(self._scanning):
            if now - self._scanned < fresh_s:
                return
            changed, gone = await asyncio.to_thread(self._sensor.scan)
            self._scanned = now
            for row in changed:
                self._own[row.key] = row
            for key in gone:
                self._own.pop(key, None)
            for follower in self._followers:
                if self._number in follower.nodes:
                    new = self._number not in follower.arrived
                    follower.add(self._number, self._own.values() if new else changed, () if new else gone, new)
            for node, served in self._served.items():
                self._page(node, served, changed, gone)
        self._drop_unwatched()

    def _page(self, node: NodeId, served: _Served, changed: tuple[ProcView, ...], gone: tuple[ProcKey, ...]) -> None:
        full, served.fresh = served.fresh, False
        rows = seen(self.everybody(), self._own.values() if full else changed)
        pages = list(_pages(rows, () if full else gone))
        for index, (some, some_gone) in enumerate(pages or ([((), ())] if full else [])):
            served.serial += 1
            delta = ProcDelta((self._number,), some, some_gone, full and index == 0)
            self._send(node, Processes(served.watch, served.serial, delta, index + 1 < len(pages)))

    def watched_by(self, sender: NodeId, message: WatchProcesses, now: float) -> bool:
        """Record a node's subscription to our process list.  Return True if it is new; then call `begin`."""
        served = self._served.get(sender)
        if served is None or served.watch != message.watch:
            self._served[sender] = _Served(message.watch, now + EXPIRE_S, message.have)
            return True
        served.until = now + EXPIRE_S
        if message.have < served.renewed:
            served.fresh = True  # a page was lost, and no later one has shown it yet
        served.renewed = served.serial
        return False

    async def begin(self, node: NodeId, now: float) -> None:
        """Send the full process list to a new follower immediately, because a user is waiting."""
        await self.scan(now, FRESH_S)
        served = self._served.get(node)
        if served is not None and served.fresh:
            self._page(node, served, (), ())

    def page(self, sender: NodeId, message: Processes) -> None:
        """Process a page of another node's process list, dropping rows that name any node but the sender."""
        number = next((number for number, node in self._members().items() if node == sender), None)
        watched = self._watched.get(number) if number is not None else None
        if number is None or watched is None or watched.watch != message.watch:
            return
        if message.serial <= watched.have:
            return
        if message.serial != watched.have + 1:
            self._watched[number] = _Watched(next(self._watches))
            return
        watched.have = message.serial
        changed = tuple(row for row in message.delta.changed if row.key.node == number)
        if message.delta.full:
            watched.rows.clear()
        gone = tuple(key for key in message.delta.gone if key.node == number)
        watched.rows.update((row.key, row) for row in changed)
        for key in gone:
            watched.rows.pop(key, None)
        if len(watched.rows) > MOST_ROWS:
            self._watched[number] = _Watched(next(self._watches))
            return
        first = watched.filling
        watched.filling = watched.filling and message.more
        if watched.filling:
            return
        for follower in self._followers:
            if number in follower.nodes:
                new = first or number not in follower.arrived or message.delta.full
                rows = watched.rows.values() if new else changed
                follower.add(number, rows, () if new else gone, new)


def _pages(
    rows: Iterable[ProcView], gone: Iterable[ProcKey]
) -> Iterator[tuple[tuple[ProcView, ...], tuple[ProcKey, ...]]]:
    """Split rows and keys into parts that each fit into a message, however long command lines are."""
    some: list[ProcView] = []
    some_gone: list[ProcKey] = []
    size = 0
    for row in rows:
        size += ROW_BYTES + len(row.command.encode()) + len(row.name.encode())
        some.append(row)
        if size > PAGE_BYTES:
            yield tuple(some), ()
            some, size = [], 0
    for key in gone:
        size += KEY_BYTES
        some_gone.append(key)
        if size > PAGE_BYTES:
            yield tuple(some), tuple(some_gone)
            some, some_gone, size = [], [], 0
    if some or some_gone:
        yield tuple(some), tuple(some_gone)
