"""A node's locks.  Home holds them; the view remembers them, to report them."""

from __future__ import annotations

import errno
import fcntl
import struct
import time
from collections.abc import Awaitable, Callable, Iterator

import msgspec

from omcore.files.service import wire
from omcore.files.service.ranges import Range, with_range
from omcore.files.service.view.guests import Guest
from omcore.files.service.view.kernel import KernelRequest
from omcore.files.service.view.known_files import KnownFile, Nodes, OpenHandle
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Future, Loop, finished
from omcore.forwarding import fuse
from omcore.host.linux import procfs
from omcore.shim.view_calls import PROBE, HeldLock, owner_mark

_REQUEST = struct.Struct("<8xQqqIII")
_OF_SQLITE = range(1 << 30, (1 << 30) + 3)  # where its locks begin


class OwnerLocks:
    """One owner's locks on one file."""

    def __init__(self, guest: Guest, pid: int, owner: int | None, alone: bool) -> None:
        self.guest, self.pid, self.owner, self.alone = guest, pid, owner, alone
        self.handles: list[OpenHandle] = []
        self.ranges: list[Range] = []


class Locks:
    """All holders, by their file, and by their handle for flock() or else by their owner."""

    barrier: Callable[[], Awaitable[object]]

    def __init__(self, loop: Loop, link: Link, nodes: Nodes) -> None:
        self._loop, self._link, self._nodes = loop, link, nodes
        self.held: dict[KnownFile, dict[tuple[bool, int], OwnerLocks]] = {}
        self._waits: dict[KernelRequest, tuple[KnownFile, wire.Lock]] = {}  # for a busy lock

    async def lock(self, call: KernelRequest, handle: OpenHandle, guest: Guest) -> bytes:
        """Take, release or test a lock.  A wait is a series of short waits at home, which any signal ends."""
        owner, start, end, kind, pid, is_flock = _REQUEST.unpack_from(call.body)
        node, test = handle.node, call.request.operation == fuse.GETLK
        if test and start == end == PROBE:
            return struct.pack("<qqII", handle.number, owner_mark(owner), fcntl.F_WRLCK, 0)
        if not is_flock and start in _OF_SQLITE:
            self._check_database(handle, owner, guest)
        alone = not is_flock and node.last is not None and node.last[1].endswith(b"-shm")
        wanted = wire.Lock(handle.number, None if is_flock else owner, kind, start, end, test=test, alone=alone)
        had_guard = alone and any(holder.ranges for holder in self.held.get(node, {}).values())
        if kind == fcntl.F_UNLCK and node.twin and not alone:  # mapped changes belong under the lock
            self._nodes.drop_pages(node)
            await self._nodes.page_notices.settled(node.volume)
        while True:
            holder = OwnerLocks(guest, pid, wanted.owner, alone)
            if not test:  # before home is asked, since the owner may close the file meanwhile
                name = bool(is_flock), handle.number if is_flock else owner
                holder = self.held.setdefault(node, {}).setdefault(name, holder)
                holder.handles = [*(other for other in holder.handles if other is not handle), handle]
            try:
                answer = await self._ask(call, node, wanted, guest)
                break
            except BlockingIOError:
                if is_flock:
                    holder.ranges = []  # a conversion that fails has released the lock
                if call.request.operation != fuse.SETLKW:
                    raise
            if call.interrupted or call.abandoned:
                raise wire.failure(errno.EINTR)
            self._check_deadlock(node, wanted)
            wanted = msgspec.structs.replace(wanted, waits=True)
        self._nodes.learn(answer.facts)
        if test:
            kind, start, end = answer.numbers
            return struct.pack("<qqII", start, end, kind, self._pid_of(node, owner, (kind, start, end)))
        holder.pid = pid or holder.pid  # an unlock names nobody
        holder.ranges = with_range(holder.ranges, kind, start, end)
        if kind != fcntl.F_UNLCK:
            await self._see_last_holder(node, had_guard, answer.needs_barrier)
        return b""

    def _pid_of(self, node: KnownFile, asker: int, lock: Range) -> int:
        """Return who holds a lock of fcntl(); 0 if that is on another machine, for which FUSE has no number."""
        others = (holder for holder in self.held.get(node, {}).values() if holder.owner not in (None, asker))
        return next((holder.pid for holder in others if lock in holder.ranges), 0)

    async def _ask(self, call: KernelRequest, node: KnownFile, wanted: wire.Lock, guest: Guest) -> wire.Answer:
        if not wanted.waits:
            return await self._link.ask(node.volume, wanted, guest)
        self._waits[call], until = (node, wanted), time.monotonic() + wire.LOCK_WAIT_S
        try:
            return await self._link.ask(node.volume, wanted, guest)
        except BlockingIOError:
            if (left_s := until - time.monotonic()) > 0:  # home had no room for one more wait
                await self._loop.sleep(left_s)
            raise
        finally:
            del self._waits[call]

    def _check_deadlock(self, node: KnownFile, wanted: wire.Lock) -> None:
        """Raise EDEADLK, as the kernel would, if those who have the lock on this node wait for its owner."""
        seen, waits = set[int](), [] if wanted.owner is None else [(node, wanted)]
        while waits:
            for owner in self._in_the_way(*waits.pop()) - seen:
                if owner == wanted.owner:
                    raise wire.failure(errno.EDEADLK)
                seen.add(owner)
                waits += [wait for wait in self._waits.values() if wait[1].owner == owner]

    def _in_the_way(self, node: KnownFile, wanted: wire.Lock) -> set[int]:
        return {
            holder.owner
            for holder in self.held.get(node, {}).values()
            if holder.owner is not None and holder.owner != wanted.owner
            for kind, start, end in holder.ranges
            if start <= wanted.end and wanted.start <= end and fcntl.F_WRLCK in (kind, wanted.kind)
        }

    def _check_database(self, handle: OpenHandle, owner: int, guest: Guest) -> None:
        """Stop a process that uses a database through connections from before and after its move at once.

        Its locks do not exclude each other, and SQLite's own check fails because the device number has changed.
        """
        holder = self.held.get(handle.node, {}).get((False, owner))
        last = holder.handles[-1] if holder and holder.ranges else handle
        if (last.number > guest.last_restored) != (handle.number > guest.last_restored):
            path = handle.node.shown()
            guest.lose(f"it has opened the SQLite database {path} again since its move, and could have lost commits")
            raise wire.failure(errno.EIO)

    async def _see_last_holder(self, node: KnownFile, had_guard: bool, needs_barrier: bool) -> None:
        if not node.facts.old and not had_guard and not node.running:  # a write through a mapping recalls nothing
            self._nodes.new_content(node)
            self._nodes.drop_pages(node)
        notifiers = self._nodes.page_notices, self._nodes.name_notices
        if needs_barrier or any(volume != node.volume for notices in notifiers for volume in notices.unsettled()):
            await self.barrier()
        for notices in notifiers:
            await notices.settled(node.volume)

    def flushed(self, handle: OpenHandle, owner: int) -> Future[wire.Answer] | None:
        """Release the locks of a process that closes any descriptor of the file."""
        if (holder := self.held.get(handle.node, {}).pop((False, owner), None)) is None:
            return None
        return self._link.ask(handle.node.volume, wire.Unlock(holder.handles[-1].number, owner))

    def closed(self, handle: OpenHandle) -> None:
        """Forget what home releases with a handle."""
        if (holders := self.held.get(handle.node)) is not None:
            for name, holder in list(holders.items()):
                holder.handles = [other for other in holder.handles if other is not handle]
                if not holder.handles:
                    del holders[name]
            if not holders:
                del self.held[handle.node]

    def holders(self) -> Iterator[tuple[KnownFile, OwnerLocks]]:
        """Yield those who hold a lock."""
        return ((node, holder) for node, holders in self.held.items() for holder in holders.values() if holder.ranges)

    def of(self, guest: Guest) -> Iterator[HeldLock]:
        """Yield the locks of a guest."""
        for node, holder in self.holders():
            if holder.guest is guest:
                path, flock = b"/" + b"/".join(node.path()), holder.owner is None
                handles = tuple(handle.number for handle in holder.handles)
                owner = handles[0] if holder.owner is None else holder.owner
                pid = int(procfs.status_or_empty(holder.pid).get("NSpid", "0").split()[-1])
                for kind, start, end in holder.ranges:
                    exclusive = kind == fcntl.F_WRLCK
                    yield HeldLock(
                        pid=pid,
                        path=path,
                        inode=node.facts.key[1],
                        flock=flock,
                        owner=owner,
                        exclusive=exclusive,
                        start=start,
                        end=end,
                        handles=handles,
                    )

    def _tell(self, guest: Guest, call: wire.OfferLocks | wire.SettleLocks) -> list[Future[wire.Answer]]:
        volumes = {node.volume for node, holder in self.holders() if holder.guest is guest}
        return [self._link.ask(volume, call, guest) for volume in volumes]

    async def offer(self, guest: Guest, to_home: bool) -> None:
        """Have home keep a frozen job's locks.  All is asked at once, so that no `settle` can overtake a part of it."""
        await finished(asked := self._tell(guest, wire.OfferLocks(to_home)))
        for one in asked:
            one.result()

    def settle(self, guest: Guest) -> None:
        """End an offer.  Home does that before anything that the job will ask of it."""
        self._tell(guest, wire.SettleLocks())
