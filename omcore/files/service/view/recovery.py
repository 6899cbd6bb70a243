"""The beginning of a session: the server knows nothing, and the view must find out whose files are still right."""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.files.service import wire
from omcore.files.service.view import erased
from omcore.files.service.view.file_requests import Files
from omcore.files.service.view.guests import Guest, Guests
from omcore.files.service.view.known_files import KnownFile, Nodes, OpenHandle
from omcore.files.service.view.link import Link
from omcore.files.service.view.locks import Locks
from omcore.files.service.view.loop import Future, finished, spawn
from omcore.files.service.view.name_requests import NameRequests

_MOST_REMEMBERED = 2000
_ALL_VOLUMES = 1
"""No mount has this number, and a lane without a directory syncs all file systems."""


def may_repeat(call: wire.Call) -> bool:
    """Return whether a request does no harm if home has carried it out before."""
    if isinstance(call, wire.Write):
        return call.offset is not None
    if isinstance(call, wire.Create):
        return not call.flags & os.O_EXCL
    return not isinstance(call, wire.Make | wire.Link | wire.Remove | wire.Rename | wire.SetAttribute)


class Recovery:
    """Opens files again, repeats what is unanswered, and compares all that was borrowed."""

    def __init__(
        self, link: Link, nodes: Nodes, *, names: NameRequests, files: Files, locks: Locks, guests: Guests, cache: str
    ) -> None:
        self._link, self._nodes, self._names = link, nodes, names
        self._files, self._locks, self._guests = files, locks, guests
        self._session = self._boot = self._incarnation = b""
        self._notes, self._noted = Path(cache, "directories"), list[wire.Place]()
        self.resumed: Future[None] = Future()
        self.comparing: list[tuple[int, Future[None]]] = []  # with their volumes

    def begin(self) -> None:
        """Recover with a new session."""
        if self.resumed.done:
            self.resumed = Future()
        spawn(self._recover(self._link.session))

    def inherit(self, guest: Guest) -> None:
        """Count what a job has written before it came here as unsafe, until home has synced all of its disks."""
        guest.unsafe[_ALL_VOLUMES] = wire.NO_END
        self._link.ask(_ALL_VOLUMES, wire.Secure(), guest)

    def secured(self, durable: wire.Durable) -> None:
        """Note which changes a power cut can no longer undo."""
        for guest in self._guests.by_grant.values():
            if durable.error and durable.volume in guest.unsafe:
                guest.fail_late("a file", durable.error)
            if guest.unsafe.get(durable.volume, wire.NO_END) <= durable.serial:
                del guest.unsafe[durable.volume]

    async def _recover(self, session: bytes) -> None:
        welcome = await self._link.ask(0, wire.Hello(self._session), urgent=True)
        uid, gid, done = welcome.numbers
        first, self._nodes.owners.at_home = not self._boot, (uid, gid)
        incarnations = {self._incarnation, welcome.incarnation} - {b""}
        self._judge(rebooted=welcome.data != self._boot or len(incarnations) > 1, done=done)
        if welcome.erased:
            erased.note(welcome.erased, self._guests)
        self._session, self._boot, self._incarnation = session, welcome.data, welcome.incarnation
        if first:
            self._nodes.root = self._nodes.learn(welcome.facts)
        elif welcome.facts and welcome.facts.key != self._nodes.root.facts.key:  # a root that is made at each boot
            self._names.points.transfer(self._nodes.root, welcome.facts)
        self._names.points.new_session()
        await finished([spawn(self._reopen(handle)) for handle in self._files.handles.values() if handle.at_home])
        if self._link.session != session:
            return
        self._link.resume()
        self._names.in_use.new_session()
        for guest in self._guests.by_grant.values():
            for volume in list(guest.unsafe):
                self._link.ask(volume, wire.Secure(), guest)
        self.comparing = comparing = self._warm_up() if first else self._compare()
        self.resumed.give(None)
        await finished(work for _, work in comparing)
        comparing.clear()

    def _judge(self, rebooted: bool, done: int) -> None:
        """`done` is the last request that the old server has begun, if it has ended in order, and else -1."""
        for serial, asked in self._link.asked.items():
            if asked.sent and asked.guest and not may_repeat(asked.call) and (done < 0 or serial <= done):
                asked.guest.lose(
                    "its home's file server has ended during a change, which may or may not have been made"
                )
            if asked.sent and isinstance(asked.call, wire.Write):
                asked.call = msgspec.structs.replace(asked.call, again=True)
            asked.sent = False
        for node, holder in self._locks.holders():  # nothing shows whether another program has had the lock meanwhile
            holder.guest.lose(f"it has lost its lock on {node.shown()} while its home's file server was down")
        for guest in self._guests.by_grant.values():
            if done >= 0:
                guest.unsafe.clear()
            elif rebooted and guest.unsafe:
                guest.lose("its home has crashed before its last changes were on the disk")

    async def _reopen(self, handle: OpenHandle) -> None:
        node = handle.node
        if node.frozen is not None:
            return
        call = wire.Open(node.place(), handle.number, handle.flags & ~os.O_TRUNC, again=True)
        try:
            await self._link.ask(node.volume, call, handle.guest if handle.flags & os.O_ACCMODE else None, urgent=True)
        except ConnectionResetError:
            return
        except OSError:
            if handle.guest is not None:
                handle.guest.lose(f"{node.shown()} was open, and is gone since its home's file server has restarted")

    def _compare(self) -> list[tuple[int, Future[None]]]:
        nodes = list(self._nodes.by_key.values())
        for node in nodes:
            is_proven = node.facts.old and node.facts.lasting  # by its stamp
            if stat.S_ISREG(node.facts.mode) and not is_proven and not node.running:
                self._nodes.outdate(node, wire.CONTENT)
            self._nodes.doubt(node)
        return [(node.volume, spawn(self._compare_directory(node))) for node in nodes if node.listing]

    async def _compare_directory(self, directory: KnownFile) -> None:
        listing = self._nodes.listing(directory)
        listing.entries = None
        try:
            await self._names.borrow(directory, again=True)
        except OSError:
            for name in list(listing.children):
                self._nodes.unbind(directory, name)

    def _warm_up(self) -> list[tuple[int, Future[None]]]:
        """Borrow in one batch what the last view has used."""
        places: list[wire.Place] = []
        with contextlib.suppress(OSError, msgspec.DecodeError):
            places = msgspec.msgpack.decode(self._notes.read_bytes(), type=list[wire.Place])

        async def borrow(place: wire.Place) -> None:
            self._names.listed(await self._link.ask(place.key[0], wire.List(place)))

        return [(place.key[0], spawn(borrow(place))) for place in places[:_MOST_REMEMBERED]]

    def remember(self) -> None:
        """Leave the borrowed directories for the next view."""
        used = (node for node in self._nodes.by_key.values() if node.listing and node.listing.tried and node.known)
        places = [node.place() for node, _ in zip(used, range(_MOST_REMEMBERED), strict=False)]
        if len(places) > 1 and places != self._noted:
            with contextlib.suppress(OSError):
                stored.replace_file(self._notes, msgspec.msgpack.encode(places), sync=False)
                self._noted = places
