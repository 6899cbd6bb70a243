"""The kernel's requests about names, directories and attributes."""

from __future__ import annotations

import errno
import os
import stat
import struct
import time
from functools import partial

import msgspec

from omcore.files.service import wire
from omcore.files.service.view.callers import is_connecting_untrapped, is_executing, is_opening
from omcore.files.service.view.directories_in_use import DirectoriesInUse
from omcore.files.service.view.guests import Guests
from omcore.files.service.view.kernel import KernelRequest
from omcore.files.service.view.known_files import KnownFile, Listing, Nodes, inode
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Future, Loop, spawn
from omcore.files.service.view.made_up_errors import MadeUpErrors
from omcore.files.service.view.mount_points import MountPoints
from omcore.files.service.view.names_ahead import NamesAhead
from omcore.files.service.wire import failure
from omcore.forwarding import fuse
from omcore.host.linux import file_calls
from omcore.shim.view_calls import ACL_PREFIX, NOTICED_ERROR

Entries = list[tuple[bytes, int, int, int]]
_MODE, _UID, _GID, _SIZE, _ATIME, _MTIME, _HANDLE, _ATIME_NOW, _MTIME_NOW = (1 << n for n in range(9))
_OF_OPEN_FILE, _EXCHANGE, _USUAL_NAME = 1, 2, 255
_SETATTR, _DIRENT = struct.Struct("<I4xQq8xqq8xII4xI4xII"), struct.Struct("<QqII")
_SERVED = (b"user.", b"system.")
_MANY_NAMES, _FEW_NEW, _RELIST_S = 256, 1 / 8, 10.0
"""A young directory with many names is only scanned if it was borrowed of late, and at most this share is new."""


class NameRequests:
    """Answers from what is borrowed, and asks home for the rest."""

    def __init__(
        self, loop: Loop, link: Link, nodes: Nodes, guests: Guests, points: MountPoints, *, most_files: int
    ) -> None:
        self.points, self._most_files = points, most_files
        self._loop, self._link, self._nodes, self._guests = loop, link, nodes, guests
        self.in_use = DirectoriesInUse(loop, link, nodes, self.resolve)
        self.errors = MadeUpErrors(loop, nodes, guests)
        self.retrying: set[int] = set()  # threads whose open() has met ESTALE; the kernel tries once more
        self._reading: dict[int, tuple[Entries, bool]] = {}  # of each open directory, and whether that is all
        self._scanning: set[int] = set()  # the open directories for which home keeps a descriptor

    def borrow(self, directory: KnownFile, again: bool = False) -> Future[None]:
        """List a directory, unless that is under way."""
        listing = self._nodes.listing(directory)
        if again or listing.asking is None or listing.asking.done:
            listing.asking = spawn(self._borrow(directory, listing))
        return listing.asking

    async def _borrow(self, directory: KnownFile, listing: Listing) -> None:
        for names in wire.batches(listing.children) or [()]:
            self.listed(answer := await self._link.ask(directory.volume, wire.List(directory.place(), names)))
            if answer.complete:
                break

    def listed(self, answer: wire.Answer) -> None:
        """Take in home's listing of a directory."""
        directory = self._nodes.learn(answer.facts)
        listing = self._nodes.listing(directory)
        listing.tried, listing.large, listing.listed_at = True, not answer.complete, time.monotonic()
        for entry in answer.entries:
            self._nodes.bind(directory, entry)
        if answer.complete:
            for name in listing.children.keys() - {entry.name for entry in answer.entries}:
                self._nodes.unbind(directory, name)
            listing.entries = [(entry.name, entry.inode, entry.kind, entry.position) for entry in answer.entries]
            listing.undecided = {entry.name for entry in answer.entries if entry.facts is None}

    async def find(self, directory: KnownFile, name: bytes, hold: bool = False) -> KnownFile:
        """Return the file of a name.  Home is asked unless the name, or its absence, is lent."""
        if len(name) > wire.LONGEST_NAME:
            raise failure(errno.ENAMETOOLONG)
        listing = self._nodes.listing(directory)
        worth_listing = not listing.tried or (listing.entries is None and directory.facts.old and not listing.large)
        if fresh := name not in listing.children and worth_listing:
            await self.borrow(directory)
        if node := listing.children.get(name):
            may_change = not (directory if node.is_directory else node).facts.old
            if (node.is_directory or node.sure) and not (hold and may_change):
                if listing.ahead:
                    listing.ahead.used()
                return node
        elif listing.entries is not None and (directory.facts.old or fresh) and name not in listing.undecided:
            has_other_error = len(name) > _USUAL_NAME or not directory.facts.may & os.X_OK
            if not has_other_error:
                raise failure(errno.ENOENT)
        is_new = node is None
        answer = await self._link.ask(directory.volume, wire.Look(directory.place(), name, hold))
        self._nodes.learn(answer.facts)
        if (node := self._nodes.bind(directory, answer.entries[0])) is None:
            raise failure(errno.ENOENT)
        if is_new and listing.large and directory.facts.may & os.R_OK:
            ahead = listing.ahead = listing.ahead or NamesAhead(most_unused=self._most_files // 2)
            ahead.used()
            if ahead.is_due:
                spawn(self._borrow_ahead(directory, ahead))
        return node

    async def _borrow_ahead(self, directory: KnownFile, ahead: NamesAhead) -> None:
        ahead.is_busy = True
        try:
            if ahead.needs_names:
                scan = wire.Scan(directory.place(), ahead.position)
                ahead.read((await self._link.ask(directory.volume, scan)).entries)
            if names := ahead.take(self._nodes.listing(directory).children):
                self.listed(await self._link.ask(directory.volume, wire.List(directory.place(), names)))
                ahead.borrowed(names)
        except OSError:
            ahead.start_again()
        finally:
            ahead.is_busy = False

    async def resolve(self, path: bytes) -> KnownFile:
        """Return the file of an absolute path that passes no symbolic link."""
        node = self._nodes.root
        for name in filter(None, path.split(b"/")):
            if not node.is_directory:
                raise failure(errno.ENOTDIR)
            node = await self.find(node, name)
        return node

    async def resolve_afresh(self, path: bytes) -> KnownFile:
        """Like `resolve`, past all caches: this node may just have changed the path directly, on a network disk."""
        node = self._nodes.root
        for name in filter(None, path.split(b"/")):
            answer = await self._link.ask(node.volume, wire.Look(node.place(), name, afresh=True))
            self._nodes.learn(answer.facts)
            if (child := self._nodes.bind(node, answer.entries[0])) is None:
                raise failure(errno.ENOENT)
            node = child
        return node

    async def refresh(self, node: KnownFile) -> None:
        """Make sure of a file's facts."""
        if not node.sure:
            for handle in node.handles:
                if handle.opening is not None:
                    await handle.opening
        if not node.sure:
            if node.is_directory:
                self._nodes.listing(node)
            try:
                self._nodes.learn((await self._link.ask(node.volume, wire.Stat(node.place()))).facts)
            except OSError as error:
                if error.errno != errno.ESTALE or not node.is_channel:
                    raise
                node.facts = msgspec.structs.replace(node.facts, links=0, has_attributes=False)

    async def lookup(self, call: KernelRequest) -> bytes:
        directory, name = self._nodes.of(call), call.body[:-1]
        try:
            node = await self.find(directory, name, hold=self.errors.is_second_try(call))
        except FileNotFoundError:
            if (absence := self._nodes.absence(call.mount, directory, name)) is None:
                raise
            return absence
        way = directory, name
        reply = self._nodes.entry(call, node, way in node.names, held=self.points.will_hold(way, call.thread))
        if stat.S_ISFIFO(node.facts.mode) and not node.ours and await is_opening(self._loop, call.thread):
            await self._claim_pipe(node, call.thread)
        is_foreign_socket = stat.S_ISSOCK(node.facts.mode) and not node.ours
        needs_home = is_foreign_socket and await is_connecting_untrapped(self._loop, call.thread)
        if needs_home and self._guests.stop_for_shim(call.thread):
            raise failure(NOTICED_ERROR)
        return reply

    async def _claim_pipe(self, pipe: KnownFile, thread: int) -> None:
        """The other end of another's pipe may be at home: see `omcore/shim/trapped/noticed_calls.py`."""
        try:
            await self._link.ask(pipe.volume, wire.ClaimPipe(pipe.place()), self._guests.of(thread))
        except OSError as error:
            if error.errno == errno.EOPNOTSUPP and self._guests.stop_for_shim(thread):
                raise failure(NOTICED_ERROR) from error
            raise
        pipe.ours = True

    def is_known(self, call: KernelRequest) -> bool:
        """Return whether a request only asks again for a name whose term is over."""
        if call.request.operation != fuse.LOOKUP or (listing := self._nodes.of(call).listing) is None:
            return False
        return (node := listing.children.get(call.body[:-1])) is not None and call.mount in node.known

    async def getattr(self, call: KernelRequest) -> bytes:
        node = self._nodes.of(call)
        if call.body[0] & _OF_OPEN_FILE and node.writes and node.reach < wire.NO_END:  # read() wants only the size
            return bytes(16) + self._nodes.attributes(call.mount, node, node.reach)
        try:
            await self.refresh(node)
        except OSError as error:  # a new pod must find a held name to cover it, also while home replaces its file
            if error.errno != errno.ESTALE:
                raise
            if node.removed and self.in_use.is_open(node):  # it lives on here without a name
                node.facts = msgspec.structs.replace(node.facts, links=0)
            elif not self.points.holds(node):
                raise
        if node.may_run_now and await is_executing(self._loop, call.thread):
            return self._attributes_for_exec(call, node)
        if self._nodes.is_disguised(node):
            return self._disguised_attributes(call, node)
        return struct.pack("<Q8x", fuse.FOR_EVER if node.sure else 0) + self._nodes.attributes(call.mount, node)

    def _attributes_for_exec(self, call: KernelRequest, node: KnownFile) -> bytes:
        """The kernel judges by the mode that it has kept, and the notice of the change may have overtaken this."""
        if not (call.body[0] & _OF_OPEN_FILE or self.errors.is_second_try(call)):
            raise failure(errno.ESTALE)
        node.may_run_now = False
        return bytes(16) + self._nodes.attributes(call.mount, node)

    def _disguised_attributes(self, call: KernelRequest, node: KnownFile) -> bytes:
        """See `shown_owners.py`.  A request about an open file is the kernel's own, and fstat() makes none such."""
        for_job = not call.body[0] & _OF_OPEN_FILE and self._guests.of(call.thread) is not None
        if for_job:
            call.mount.drop_attributes(node.number)
        return bytes(16) + self._nodes.attributes(call.mount, node, for_job=for_job)

    async def setattr(self, call: KernelRequest) -> bytes:
        node = self._nodes.of(call)
        valid, handle, size, atime, mtime, atime_ns, mtime_ns, mode, uid, gid = _SETATTR.unpack_from(call.body)
        if valid & _SIZE:
            await self._link.await_writes(self._guests.acting(call.thread))
        if node.frozen is not None:
            raise failure(errno.ESTALE)
        owner = self._nodes.owners.for_home(uid if valid & _UID else -1, gid if valid & _GID else -1)
        if valid & _MODE:
            self._nodes.endangered(node)  # afterwards home may refuse to open it
        atime_ns = file_calls.NOW if valid & _ATIME_NOW else atime_ns if valid & _ATIME else file_calls.OMIT
        mtime_ns = file_calls.NOW if valid & _MTIME_NOW else mtime_ns if valid & _MTIME else file_calls.OMIT
        stamps = valid & (_ATIME | _MTIME) and not valid & _SIZE  # home stamps a truncation itself
        change = wire.Set(
            node.place(),
            handle=handle if valid & _HANDLE and valid & _SIZE else None,
            mode=stat.S_IMODE(mode) if valid & _MODE else None,
            owner=owner if valid & (_UID | _GID) else None,
            size=size if valid & _SIZE else None,
            times=(atime, atime_ns, mtime, mtime_ns) if stamps else None,
        )
        if node.is_directory:
            self._nodes.listing(node)
        answer = await self._link.ask(node.volume, change, self._guests.acting(call.thread))
        self._nodes.learn(answer.facts, own=not node.is_directory)
        if valid & _SIZE:
            self._nodes.new_content(node)
            if node.twin:
                node.twin.cut(size)
        return bytes(16) + self._nodes.attributes(call.mount, node)

    async def access(self, call: KernelRequest) -> bytes:
        await self.refresh(node := self._nodes.of(call))
        (wanted,) = struct.unpack_from("<I", call.body)
        if wanted & ~node.facts.may:
            raise failure(errno.EACCES)
        if wanted == os.X_OK and node.is_directory:  # as chdir() asks
            self.in_use.entered(node)
        return b""

    async def readlink(self, call: KernelRequest) -> bytes:
        if (target := self._nodes.of(call).facts.target) is None:
            raise failure(errno.EACCES)
        return target

    async def statfs(self, call: KernelRequest) -> bytes:
        node = self._nodes.of(call)
        if node.frozen is not None or node.is_channel:  # those can live here without a file at home
            node = self._nodes.by_number[call.mount.top]
        return struct.pack("<5Q3I28x", *(await self._link.ask(node.volume, wire.Space(node.place()))).numbers)

    async def getxattr(self, call: KernelRequest) -> bytes:
        node, (size,) = self._nodes.of(call), struct.unpack_from("<I", call.body)
        name = call.body[8:-1] if call.request.operation == fuse.GETXATTR else None
        if name is not None and not name.startswith(_SERVED):  # each write() asks for security.capability
            raise failure(errno.ENODATA)
        await self.refresh(node)
        data = b""
        if node.facts.has_attributes:
            data = (await self._link.ask(node.volume, wire.GetAttribute(node.place(), name and _at_home(name)))).data
        elif name is not None:
            raise failure(errno.ENODATA)
        if size and len(data) > size:
            raise failure(errno.ERANGE)
        return data if size else struct.pack("<I4x", len(data))

    async def setxattr(self, call: KernelRequest) -> bytes:
        node = self._nodes.of(call)
        if call.request.operation == fuse.REMOVEXATTR:
            change = wire.SetAttribute(node.place(), _at_home(call.body[:-1]), None)
        else:
            name, _, value = call.body[8:].partition(b"\0")
            change = wire.SetAttribute(node.place(), _at_home(name), value, call.body[4] & 3)
        self._nodes.learn((await self._link.ask(node.volume, change, self._guests.acting(call.thread))).facts)
        return b""

    async def _change(self, call: KernelRequest, change: wire.Make | wire.Link) -> bytes:
        self._nodes.listing(directory := self._nodes.of(call)).entries = None
        answer = await self._link.ask(directory.volume, change, self._guests.acting(call.thread))
        self._nodes.learn(answer.facts)
        if (node := self._nodes.bind(directory, answer.entries[0])) is None:
            raise failure(errno.ENOENT)  # another machine has removed it already
        node.ours |= isinstance(change, wire.Make)
        self._nodes.made(directory, change.name)
        return self._nodes.entry(call, node, (directory, change.name) in node.names)

    async def mkdir(self, call: KernelRequest) -> bytes:
        mode, umask = struct.unpack_from("<II", call.body)
        place = self._nodes.of(call).place()
        return await self._change(call, wire.Make(place, call.body[8:-1], stat.S_IFDIR | mode, umask))

    async def mknod(self, call: KernelRequest) -> bytes:
        mode, umask = struct.unpack_from("<I4xI", call.body)
        return await self._change(call, wire.Make(self._nodes.of(call).place(), call.body[16:-1], mode, umask))

    async def symlink(self, call: KernelRequest) -> bytes:
        name, target = call.request.names()
        return await self._change(call, wire.Make(self._nodes.of(call).place(), name, stat.S_IFLNK, 0, target))

    async def link(self, call: KernelRequest) -> bytes:
        directory, file = self._nodes.of(call), self._nodes.of(call, *struct.unpack_from("<Q", call.body))
        if directory.volume != file.volume:
            raise failure(errno.EXDEV)
        return await self._change(call, wire.Link(directory.place(), call.body[8:-1], file.place()))

    def _about_to_lose(self, directory: KnownFile, name: bytes) -> KnownFile | None:
        """Have home open a file that is open here, before it loses its name."""
        if node := self._nodes.listing(directory).children.get(name):
            self._nodes.endangered(node)
        return node

    def _bury(self, node: KnownFile | None, call: KernelRequest) -> None:
        """Home may have no handle of a directory that is removed, but it can still be a working directory here."""
        if node is not None and node.is_directory and not call.abandoned:
            node.facts = msgspec.structs.replace(node.facts, links=0)
            self._nodes.freeze(node, self._nodes.content(node))

    async def remove(self, call: KernelRequest) -> bytes:
        directory, name = self._nodes.of(call), call.body[:-1]
        await self._link.await_writes(self._guests.acting(call.thread))
        self.points.check_change((directory, name))
        removed = self._about_to_lose(directory, name)
        change = wire.Remove(directory.place(), name, call.request.operation == fuse.RMDIR)
        answer = await self._link.ask(directory.volume, change, self._guests.acting(call.thread))
        self._nodes.unbind(directory, name, tell=call.abandoned)
        self._bury(removed, call)
        self._nodes.learn(answer.facts)
        self._nodes.bind(directory, answer.entries[0])
        return b""

    async def rename(self, call: KernelRequest) -> bytes:
        has_flags = call.request.operation == fuse.RENAME2
        flags = struct.unpack_from("<8xI", call.body)[0] if has_flags else 0
        if flags > _EXCHANGE:
            raise failure(errno.EINVAL)
        old, new = self._nodes.of(call), self._nodes.of(call, *struct.unpack_from("<Q", call.body))
        name, new_name = call.request.names(16 if has_flags else 8)
        await self._link.await_writes(self._guests.acting(call.thread))
        self.points.check_change((old, name), moves=flags != _EXCHANGE)
        self.points.check_change((new, new_name))
        moved, replaced = self._about_to_lose(old, name), self._about_to_lose(new, new_name)
        change = wire.Rename(old.place(), name, new.place(), new_name, flags)
        answer = await self._link.ask(old.volume, change, self._guests.acting(call.thread))
        if not call.abandoned:
            self.points.moved((old, name), (new, new_name))
        self._nodes.unbind(old, name, tell=call.abandoned)
        self._nodes.unbind(new, new_name, tell=call.abandoned)
        if flags != _EXCHANGE and replaced is not moved:
            self._bury(replaced, call)
        self._nodes.learn(answer.facts)
        self._nodes.outdate(new, wire.CONTENT)
        self._nodes.made(new, new_name)
        for directory, entry, expected in zip((old, new), answer.entries, (replaced, moved), strict=True):
            if expected is not None and (directory, entry.name) != (old, name):
                expected.last = directory, entry.name
            found = self._nodes.bind(directory, entry)
            kernel_has_it = flags == _EXCHANGE or entry is answer.entries[1]
            if kernel_has_it and (found is None or found is not expected):
                self._nodes.tell_gone(directory, entry.name, expected)
        return b""

    async def opendir(self, call: KernelRequest) -> bytes:
        node = self._nodes.of(call)
        if not (node.facts.watched or node.frozen or self.points.is_preparing(call.thread)):
            node.sure = False  # without events, only a handle of its own tells home that it is removed
        await self.refresh(node)
        if not node.facts.may & os.R_OK:
            raise failure(errno.EACCES)
        if node.facts.has_keys:
            raise failure(wire.KEYS)
        self._reading[handle := next(self._link.handle_numbers)] = [], False
        self.in_use.opened(handle, node)
        call.undo += partial(self._reading.pop, handle), partial(self.in_use.closed, handle)
        return struct.pack("<QI4x", handle, 0)

    async def _entries(self, directory: KnownFile, handle: int, position: int, thread: int) -> Entries:
        """Return entries from a position on.  Positions are home's, so they hold whatever changes meanwhile."""
        entries, whole = self._reading[handle]
        if not position:
            listing = self._nodes.listing(directory)
            is_young = not (directory.facts.old or self.points.is_preparing(thread))  # a root must not need home
            is_known = len(listing.children) >= _MANY_NAMES and time.monotonic() < listing.listed_at + _RELIST_S
            if is_young and is_known and directory.facts.watched and not listing.large:
                entries = await self._scan(directory, handle, 0)
                if sum(entry[0] not in listing.children for entry in entries) <= _FEW_NEW * len(entries):
                    return entries
            if not listing.large and (listing.entries is None or is_young):
                await self.borrow(directory, again=listing.tried)
            if listing.entries is not None:
                self._reading[handle] = listing.entries, True
                return listing.entries
        elif (at := next((at for at, entry in enumerate(entries, 1) if entry[3] == position), 0)) and (
            whole or at < len(entries)
        ):
            self._reading[handle] = entries[at - 1 :], whole
            return entries[at:]
        return await self._scan(directory, handle, position)

    async def _scan(self, directory: KnownFile, handle: int, position: int) -> Entries:
        scan = wire.Scan(directory.place(), position, handle, continues=bool(position) and handle in self._scanning)
        answer = await self._link.ask(directory.volume, scan)
        entries = [(entry.name, entry.inode, entry.kind, entry.position) for entry in answer.entries]
        self._reading[handle] = entries, len(entries) < wire.MOST_NAMES
        if len(entries) == wire.MOST_NAMES:
            self._scanning.add(handle)
        return entries

    async def readdir(self, call: KernelRequest) -> bytes:
        directory, reply = self._nodes.of(call), bytearray()
        handle, position, size, _ = fuse.TRANSFER.unpack_from(call.body)
        for name, number, kind, after in await self._entries(directory, handle, position, call.thread):
            if len(reply) + _DIRENT.size + len(name) + 8 > size:
                break
            reply += _DIRENT.pack(inode(call.mount, directory.volume, number), after, len(name), kind)
            reply += name + bytes(-len(name) % 8)
        return bytes(reply)

    async def releasedir(self, call: KernelRequest) -> bytes:
        (handle,) = struct.unpack_from("<Q", call.body)
        self._reading.pop(handle, None)
        self.in_use.closed(handle)
        if handle in self._scanning:
            self._scanning.remove(handle)
            self._link.ask(self._nodes.of(call).volume, wire.Close(handle))
        return b""

    async def fsyncdir(self, call: KernelRequest) -> bytes:
        directory = self._nodes.of(call)
        await self._link.ask(directory.volume, wire.Sync(directory.place()))
        return b""


def _at_home(attribute: bytes) -> bytes:
    return attribute.removeprefix(ACL_PREFIX.encode())
