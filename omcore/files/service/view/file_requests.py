"""The kernel's requests about open files."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import struct
from collections import Counter, defaultdict, deque
from functools import partial

from omcore.files.service import wire
from omcore.files.service.view.cache import Cache
from omcore.files.service.view.callers import bytes_being_written
from omcore.files.service.view.guests import Guests
from omcore.files.service.view.kernel import KernelRequest
from omcore.files.service.view.known_files import KnownFile, Nodes, OpenHandle, inode
from omcore.files.service.view.link import Link
from omcore.files.service.view.locks import Locks
from omcore.files.service.view.loop import Future, Loop, finished, spawn
from omcore.files.service.view.made_up_errors import SHORTAGES
from omcore.files.service.view.name_requests import NameRequests
from omcore.files.service.view.reading import BlockCache
from omcore.files.service.view.twin import PAGE, Twin
from omcore.files.service.wire import failure
from omcore.forwarding import fuse

_PASSED = os.O_ACCMODE | os.O_APPEND | os.O_TRUNC | os.O_SYNC
_EXECUTES, _FROM_MAPPING, _KEEP_SIZE = 0x20, 1, 1
_MOST_BEHIND, _LEAST_WRITE, _STREAMING = 16 << 20, 1024, 64 << 10
_CANNOT_COPY = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EBADF)  # the last: O_APPEND at home
_REST_S, _LEASE_S = 5.0, 0.05
_LIBRARY = re.compile(rb"\.so(\.\d+)*$")
_ONLY_LOADED = re.compile(rb"(\.so(\.\d+)*|\.so\.cache|\.pyc)$")
"""Closing such a file is no request.  A reader's fcntl() lock on it ends with its last descriptor, not its first."""
_PIN_S = 0.05
"""A cached file that stays open for so long is opened at home too, so that it can be followed to any new name."""
_OPENED = struct.Struct("<QI4x")


class Files:
    """The open files of a view."""

    def __init__(
        self, loop: Loop, link: Link, nodes: Nodes, *, names: NameRequests, guests: Guests, cache: Cache, locks: Locks
    ) -> None:
        self._loop, self._link, self._nodes, self._names = loop, link, nodes, names
        self._guests, self._cache, self._locks = guests, cache, locks
        self._reading = BlockCache(link, nodes, cache)
        self.handles: dict[int, OpenHandle] = {}
        self.syncing = 0  # barriers that wait for mapped pages
        self._behind = Counter[int]()  # by volume, as are the unanswered writes
        self._writes = defaultdict[int, deque[Future[wire.Answer]]](deque)
        self._unpinned: list[OpenHandle] = []
        self._overdue: list[OpenHandle] = []  # at the next turn

    def _handle(self, call: KernelRequest) -> OpenHandle:
        return self.handles[struct.unpack_from("<Q", call.body)[0]]

    def _add(self, node: KnownFile, flags: int, thread: int, number: int = 0) -> OpenHandle:
        handle = OpenHandle(number or next(self._link.handle_numbers), node, flags & _PASSED, thread)
        handle.may_wait = not flags & os.O_NONBLOCK
        self.handles[handle.number] = handle
        node.handles += (handle,)
        return handle

    def _close(self, handle: OpenHandle) -> None:
        node = handle.node
        for work in (handle.opening, handle.fetching):
            if work is not None and not work.done:
                work.then(partial(self._close, handle))
                return
        del self.handles[handle.number]
        node.handles = tuple(other for other in node.handles if other is not handle)
        node.running -= handle.executes
        node.contested &= bool(node.handles)
        had_locks = node in self._locks.held
        self._locks.closed(handle)
        if handle.at_home:
            closed = self._link.ask(node.volume, wire.Close(handle.number))
            if had_locks or handle.flags & os.O_ACCMODE:  # others can tell that it is open, so barriers wait for it
                closed.guest = handle.guest or self._guests.of(handle.thread)
                closed.is_owed = True
            if handle.last_write is not None:
                closed.then(partial(self._note_error, handle, closed))
        if handle.content is not None:
            self._cache.unpin(handle.content.name)
        if node.twin and not any(other.flags & os.O_RDWR for other in node.handles):
            node.twin.close()
            node.twin = None
        self._nodes.release(node)

    def endangered(self, node: KnownFile) -> None:
        """Open at home what is open only here, because the file is changing."""
        for handle in node.handles:
            if handle.content is not None:
                self._pin(handle)

    def _pin(self, handle: OpenHandle, awaited: bool = True) -> Future[None]:
        if handle.opening is None:
            handle.opening = spawn(self._open_late(handle, awaited))
        return handle.opening

    def _pin_those_left(self) -> None:
        for handle in self._overdue:
            if handle.number in self.handles:
                self._pin(handle, awaited=False)
        self._overdue, self._unpinned = self._unpinned, []
        if self._overdue:
            self._loop.later(_PIN_S, self._pin_those_left)

    async def _open_late(self, handle: OpenHandle, awaited: bool) -> None:
        node = handle.node
        if handle.at_home or node.frozen is not None:
            return
        handle.guest = self._guests.of(handle.thread)
        try:
            await self._open_at_home(handle, by_key=True, awaited=awaited)
            return
        except OSError as error:
            if handle.guest and error.errno in SHORTAGES:  # it would miss the file's changes
                handle.guest.lose(SHORTAGES[error.errno])
        with contextlib.suppress(OSError):
            if node.last is not None:  # it may only have been renamed
                await self._names.borrow(node.last[0], again=True)
                await self._open_at_home(handle, by_key=True)
                return
        self._nodes.freeze(node, handle.content)

    def _open_at_home(self, handle: OpenHandle, by_key: bool, awaited: bool = True) -> Future[None]:
        def ask() -> Future[wire.Answer]:
            again = self._guests.is_restore(handle.thread)
            if again and handle.guest and handle.flags & os.O_RDWR:
                handle.guest.may_map = True
            call = wire.Open(handle.node.place(), handle.number, handle.flags, by_key=by_key, again=again)
            writes = handle.flags & (os.O_ACCMODE | os.O_TRUNC)
            asked = self._link.ask(handle.node.volume, call, handle.guest if writes else None)
            asked.depth *= awaited  # else it delays no program, and is no trip
            return asked

        async def opening() -> None:
            while True:
                try:
                    answer = await ask()
                    break
                except BlockingIOError:  # home's kernel is breaking a lease, which ends within 45 s by default
                    if not handle.may_wait:
                        raise
                await self._loop.sleep(_LEASE_S)
            handle.at_home = True
            self._nodes.learn(answer.facts)

        return spawn(opening())

    async def open(self, call: KernelRequest) -> bytes:
        node, (flags,) = self._nodes.of(call), struct.unpack_from("<I", call.body)
        retried = call.thread in self._names.retrying
        self._names.retrying.discard(call.thread)
        handle = self._add(node, flags, call.thread)
        call.undo.append(partial(self._close, handle))
        try:
            if not retried and (node.frozen is not None or node.gone in self._nodes.name_notices.due):
                raise failure(errno.ESTALE)
            await self._open(handle, bool(flags & _EXECUTES), retried)
        except OSError as error:
            if error.errno == errno.ESTALE and not retried:
                self._names.retrying.add(call.thread)
                self._loop.later(60.0, partial(self._names.retrying.discard, call.thread))
            raise
        return self._opened(handle)

    async def _open(self, handle: OpenHandle, executes: bool, by_key: bool, whole: bool = False) -> None:
        node, reading = handle.node, self._reading
        if handle.flags & (os.O_ACCMODE | os.O_TRUNC):
            if node.frozen is not None:
                raise failure(errno.ESTALE)
            handle.guest = self._guests.acting(handle.thread)
            if handle.flags & os.O_TRUNC:
                await self._link.await_writes(handle.guest)
            await self._open_at_home(handle, by_key)
            node.contested &= len(node.handles) > 1  # what has happened until now concerns no mapping
            if handle.flags & os.O_TRUNC:
                self._nodes.new_content(node)
                if node.twin:
                    node.twin.cut(0)
            return
        small = 0 < node.facts.size <= wire.SMALL and node.names and node.names[-1][0].volume == node.volume
        if small and self._is_lent(node) and not reading.is_cached(self._nodes.content(node)):
            await finished([reading.fetch_small(node)])
        content = self._nodes.content(node)
        is_code = executes or bool(node.last and _LIBRARY.search(node.last[1]))
        if node.frozen is not None or (self._is_lent(node) and reading.is_cached(content)):
            if not is_code:  # which is better off with the version that it has
                if not self._unpinned and not self._overdue:
                    self._loop.later(_PIN_S, self._pin_those_left)
                self._unpinned.append(handle)
        else:
            handle.guest = self._guests.of(handle.thread)
            opening = self._open_at_home(handle, by_key)
            if (whole or is_code) and reading.fits(content):
                handle.fetching = spawn(reading.fetch_whole(handle, content))
            elif content.blocks and not node.paged:
                reading.request(handle, content, 0)
            await opening
            if not node.facts.old and not node.facts.watched and not node.running:
                self._nodes.outdate(node, wire.CONTENT)
            content = self._nodes.content(node)
        if executes and not node.facts.may & os.X_OK:
            raise failure(errno.EACCES)
        handle.content, handle.executes = content, executes
        node.running += executes
        self._cache.pin(content.name)
        if (executes or whole) and handle.at_home and reading.fits(content):
            await reading.fetch_whole(handle, content)

    def _is_lent(self, node: KnownFile) -> bool:
        """Return whether a file may be opened without asking home."""
        facts = node.facts
        return node.sure and facts.old and facts.watched and bool(node.names) and bool(facts.may & os.R_OK)

    def _opened(self, handle: OpenHandle) -> bytes:
        """Writes go past the kernel's pages where they can, because it would split an appended line between two."""
        node, access = handle.node, handle.flags & os.O_ACCMODE
        kept = node.outdated not in self._nodes.page_notices.due and node not in self._nodes.written
        if access == os.O_RDWR and node.twin is None:
            node.twin, kept = Twin(self._cache), False
        direct = access == os.O_WRONLY or (access and handle.flags & os.O_APPEND)
        quiet = not access and node.last and _ONLY_LOADED.search(node.last[1]) and node not in self._locks.held
        flags = (fuse.KEEP_CACHE if kept else 0) | (fuse.DIRECT_IO if direct else 0) | (fuse.NO_FLUSH if quiet else 0)
        return _OPENED.pack(handle.number, flags)

    async def prefetch(self, path: bytes) -> None:
        """Bring a file into the cache, and its name with it."""
        node = await self._names.resolve(path)
        if not node.is_directory:
            handle = self._add(node, os.O_RDONLY, 0)
            try:
                await self._open(handle, executes=False, by_key=False, whole=True)
            finally:
                self._close(handle)

    async def create(self, call: KernelRequest) -> bytes:
        directory, (flags, mode, umask) = self._nodes.of(call), struct.unpack_from("<III", call.body)
        name = call.body[16:-1] if call.request.operation == fuse.CREATE else None
        guest, number = self._guests.acting(call.thread), next(self._link.handle_numbers)
        self._nodes.listing(directory).entries = None
        self._names.retrying.discard(call.thread)
        may_exist = not (flags & os.O_TRUNC and self._link.writes_of(guest))  # see `Link.await_writes`
        passed = flags & (_PASSED | os.O_EXCL)
        change = wire.Create(directory.place(), name, number, flags=passed, mode=mode, umask=umask, may_exist=may_exist)
        answer = await self._link.ask(directory.volume, change, guest)
        self._nodes.learn(answer.facts)
        handle = self._add(node := self._nodes.learn(answer.entries[0].facts), flags, call.thread, number)
        handle.guest, handle.at_home = guest, True
        if not answer.existed:
            guest.note_created(call.mount.device, inode(call.mount, node.volume, node.facts.key[1]), node.facts.key)
        if node.twin and flags & os.O_TRUNC:
            node.twin.cut(0)
        call.undo.append(partial(self._close, handle))
        named = name is not None and self._nodes.bind(directory, answer.entries[1]) is node
        self._nodes.made(directory, name or b"")
        return self._nodes.entry(call, node, named) + self._opened(handle)

    async def read(self, call: KernelRequest) -> bytes:
        number, offset, size, _ = fuse.TRANSFER.unpack_from(call.body)
        node = (handle := self.handles[number]).node
        into_pages = not call.request.reads_directly
        node.paged |= into_pages  # also before, so that a recall meanwhile drops what this read brings
        data = await self._read(handle, offset, size)
        node.paged |= into_pages
        if into_pages and node.twin:
            node.twin.note(offset, data, whole=True)
        return data

    async def _read(self, handle: OpenHandle, offset: int, size: int) -> bytes:
        node, reading = handle.node, self._reading
        streams = size >= _STREAMING and abs(offset - handle.position) <= wire.BLOCK and not node.writes
        if node.frozen is None and not streams and (node.contested or node in self._nodes.written or node.twin):
            await self._pin(handle)
            handle.position = offset + size
            if node.frozen is None:
                return await reading.exactly(handle, offset, size)
        if not node.running:
            await self._names.refresh(node)
        content = self._nodes.content(node)
        if (data := reading.cached(content, offset, size)) is not None:
            if handle.at_home:
                reading.read_ahead(handle, content, offset, size)
            return data
        await self._pin(handle)
        if node.frozen is not None:
            raise failure(errno.EIO)
        return await reading.from_home(handle, self._nodes.content(node), offset, size)

    async def read_at_home(self, handle: OpenHandle, offset: int, size: int) -> bytes:
        """Return bytes of an open file, past all caches."""
        await self._pin(handle)
        return await self._reading.exactly(handle, offset, size)

    async def write(self, call: KernelRequest) -> bytes:
        number, offset, size, flags = fuse.TRANSFER.unpack_from(call.body)
        handle, data, mapped = self.handles[number], call.body[fuse.TRANSFER.size :], call.body[20] & _FROM_MAPPING
        node, before = handle.node, None
        if mapped and node.twin and (before := node.twin.before(offset, size)) is None and node.contested:
            self._fail(handle, errno.ESTALE)  # whole pages would undo what another machine has written
        if handle.error:
            raise failure(handle.error)
        appends = flags & os.O_APPEND and not mapped
        direct = not mapped and (handle.flags & (os.O_WRONLY | os.O_APPEND) or flags & os.O_DIRECT)
        if node.twin and not direct:
            node.twin.note(offset, data, whole=bool(mapped) or (offset + size >= node.facts.size and not node.writes))
        if len(handle.begun) + size > wire.BLOCK or not appends:
            self._send_begun(handle)
        if appends and not direct:  # O_APPEND was set after the open, so the kernel cuts at the end of a page
            goes_on = 0 if (offset + size) % PAGE else await bytes_being_written(self._loop, call.thread)
            data, handle.begun = handle.begun + data, b""
            if len(data) < goes_on <= wire.BLOCK:
                handle.begun = data
                self._loop.later(_REST_S, partial(self._send_begun, handle, data))
                return struct.pack("<I4x", size)
        is_awaited = bool(flags & os.O_DSYNC) and not mapped
        written = self._send(handle, wire.Write(number, None if appends else offset, data, before), is_awaited)
        if direct or appends:
            node.paged |= not direct
            self._nodes.drop_pages(node)
        else:
            node.paged = True
        if direct and node.outdated in self._nodes.page_notices.due:
            await self._nodes.page_notices.settled(node.volume)
        if is_awaited or written.done:
            await written
        while self._behind[node.volume] > _MOST_BEHIND and not (mapped and self.syncing):
            await finished([self._writes[node.volume][0]])
        return struct.pack("<I4x", size)

    def _send_begun(self, handle: OpenHandle, only: bytes | None = None) -> None:
        """Stop waiting for the rest of an append: a bad address or a limit has cut its call short."""
        if handle.begun and (only is None or only is handle.begun):
            data, handle.begun = handle.begun, b""
            self._send(handle, wire.Write(handle.number, None, data))
            self._nodes.drop_pages(handle.node)

    def _send(self, handle: OpenHandle, write: wire.Write, is_awaited: bool = False) -> Future[wire.Answer]:
        """Unless the program waits for the answer, an error comes too late for it."""
        node, cost = handle.node, max(_LEAST_WRITE, len(write.data))
        end = wire.NO_END if write.offset is None else write.offset + len(write.data)
        node.reach = max(end, node.reach if node.writes else 0 if node.sure else wire.NO_END)
        node.writes, node.sure = node.writes + 1, False
        self._nodes.new_content(node)
        self._nodes.written.add(node)
        self._behind[node.volume] += cost
        written = handle.last_write = self._link.ask(node.volume, write, handle.guest)
        (writes := self._writes[node.volume]).append(written)

        def answered() -> None:
            node.writes -= 1
            self._behind[node.volume] -= cost
            while writes and writes[0].done:
                writes.popleft()
            self._nodes.new_content(node)
            if written.error is None:
                self._nodes.learn(written.result().facts, own=True)
            elif is_awaited:
                self._forget_written(node)
            else:
                self._note_error(handle, written)

        written.then(answered)
        return written

    def _note_error(self, handle: OpenHandle, asked: Future[wire.Answer]) -> None:
        if isinstance(asked.error, OSError):
            self._fail(handle, asked.error.errno or errno.EIO)

    def _fail(self, handle: OpenHandle, number: int) -> None:
        handle.error = handle.error or number
        self._forget_written(handle.node)
        if handle.guest is not None:
            handle.guest.fail_late(handle.node.shown(), number)

    def _forget_written(self, node: KnownFile) -> None:
        self._nodes.doubt(node)
        self._nodes.drop_pages(node)

    async def flush(self, call: KernelRequest) -> bytes:
        self._send_begun(handle := self._handle(call))
        await self._before_unlock(handle)
        closing = self._ask_for_errors(handle)
        unlocked = self._locks.flushed(handle, struct.unpack_from("<16xQ", call.body)[0])
        await finished(work for work in (handle.last_write, closing, unlocked) if work is not None)
        if handle.error:
            raise failure(handle.error)
        if closing is not None:
            closing.result()
        return b""

    def _ask_for_errors(self, handle: OpenHandle) -> Future[wire.Answer] | None:
        """Home closes a file only after close() has returned here, which is too late for a quota on NFS."""
        if not handle.node.facts.fails_at_close or handle.flushed is handle.last_write:
            return None
        handle.flushed = handle.last_write
        return self._link.ask(handle.node.volume, wire.Sync(handle.number, as_close=True))

    async def fsync(self, call: KernelRequest) -> bytes:
        self._send_begun(handle := self._handle(call))
        await self._pin(handle)
        if handle.at_home:
            await self._link.ask(handle.node.volume, wire.Sync(handle.number))
        if handle.error:
            raise failure(handle.error)
        return b""

    async def release(self, call: KernelRequest) -> bytes:
        await self._before_unlock(handle := self._handle(call))
        self._close(handle)
        return b""

    async def _before_unlock(self, handle: OpenHandle) -> None:
        """Keep a lock until its job's writes to other volumes are at home: no lane waits for another."""
        if holders := self._locks.held.get(handle.node):
            guests, volume = [holder.guest for holder in holders.values()], handle.node.volume
            asked = self._link.asked.values()
            await finished(one for one in asked if one.changes and one.volume != volume and one.guest in guests)

    async def fallocate(self, call: KernelRequest) -> bytes:
        number, offset, size, mode = struct.unpack_from("<QqqI", call.body)
        node = (handle := self.handles[number]).node
        destroys = mode & ~_KEEP_SIZE
        if destroys and handle.guest is not None:
            await self._link.await_writes(handle.guest)
        answer = await self._link.ask(node.volume, wire.Allocate(number, mode, offset, size), handle.guest)
        self._nodes.learn(answer.facts, own=True)
        self._nodes.new_content(node)
        if node.twin and destroys:
            node.twin.forget(offset, size)
        return b""

    async def copy(self, call: KernelRequest) -> bytes:
        """Have home copy a range.  After EOPNOTSUPP the kernel reads and writes it instead."""
        source_number, start, number, offset, size = struct.unpack_from("<QQ8xQQQ", call.body)
        source, handle = self.handles[source_number], self.handles[number]
        await self._pin(source)
        if not source.at_home or source.node.volume != handle.node.volume or handle.guest is None:
            raise failure(errno.EOPNOTSUPP)
        await self._link.await_writes(handle.guest)
        if handle.error:
            raise failure(handle.error)
        done = 0
        while done < size and not call.abandoned:
            piece = wire.Copy(number, offset + done, source_number, start + done, min(size - done, wire.MOST_COPIED))
            try:
                done += (copied := await self._copy_piece(handle, piece))
            except OSError as error:
                if done:
                    break
                raise failure(errno.EOPNOTSUPP) if error.errno in _CANNOT_COPY else error from None
            if copied < piece.size:
                break
        return struct.pack("<I4x", done)

    async def _copy_piece(self, handle: OpenHandle, piece: wire.Copy) -> int:
        node = handle.node
        self._nodes.written.add(node)
        handle.last_write = self._link.ask(node.volume, piece, handle.guest)
        answer = await handle.last_write
        self._nodes.learn(answer.facts, own=True)
        self._nodes.new_content(node)
        if node.twin:
            node.twin.forget(piece.offset, answer.numbers[0])
        return answer.numbers[0]

    async def lseek(self, call: KernelRequest) -> bytes:
        number, offset, whence = struct.unpack_from("<QqI", call.body)
        await self._pin(handle := self.handles[number])
        if offset < 0:
            raise failure(errno.ENXIO)
        answer = await self._link.ask(handle.node.volume, wire.Seek(number, offset, whence))
        return struct.pack("<Q", *answer.numbers)

    async def lock(self, call: KernelRequest) -> bytes:
        await self._pin(handle := self._handle(call))
        if not handle.at_home:
            raise failure(errno.ENOLCK)
        await self._before_unlock(handle)
        return await self._locks.lock(call, handle, self._guests.acting(call.thread))
