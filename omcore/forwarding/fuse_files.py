"""FUSE requests on open files: open, read, write, list, lock and close.  Pipes are handled in `pipes.py`.

Reads and writes bypass the page cache, so the kernel refuses shared mappings of these files.  Files opened read-only
are cached, so that they can be mapped.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from collections.abc import Callable

from omcore.forwarding import foreign, fuse
from omcore.forwarding.call_connection import HERE, OUT, RESULT, DeputyCall
from omcore.forwarding.fuse_nodes import NO_HANDLE, STAT, FuseHandle, FuseNode, FuseNodes, Steps
from omcore.forwarding.holdings import is_in_view
from omcore.forwarding.recall import Recall

LOCK_DIRECTORY, LOCK_OPERATION = 0x6F70, 0xF
"""The ioctl() that stands for flock() on a directory, and its bits for the operation."""
_PASSED = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_TRUNC | os.O_SYNC | os.O_DIRECTORY
_CHANGEABLE = os.O_APPEND | os.O_NONBLOCK
_AT_ONCE = os.O_NONBLOCK | os.O_NOCTTY  # a lease must not hold up all other calls
_NEVER_CHANGED = b"/joblib_memmapping_folder_"
"""Only these files stay cached between opens: a write to another through a mapping may not change its timestamps."""
_LOCK, _RANGE = struct.Struct("<QQqqI4xI4x"), struct.Struct("<hh4xqqi4x")
_TO_THE_END = (1 << 63) - 1
_FLOCKS = {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_WRLCK: fcntl.LOCK_EX, fcntl.F_UNLCK: fcntl.LOCK_UN}
_COMMANDS = {fuse.GETLK: fcntl.F_OFD_GETLK, fuse.SETLK: fcntl.F_OFD_SETLK, fuse.SETLKW: fcntl.F_OFD_SETLKW}


def open_reply(handle: FuseHandle) -> bytes:
    """Count one more open of a handle, and build the FUSE reply that says how the file may be cached."""
    node, flags = handle.node, fuse.DIRECT_IO
    handle.opened += 1
    if node.pipe or handle.in_turns:
        flags |= fuse.STREAM
    elif not handle.flags & os.O_ACCMODE:
        before, about = node.cached, node.about
        node.cached = about.size, about.mtime, about.mtime_ns, about.ctime, about.ctime_ns
        flags = fuse.KEEP_CACHE if before == node.cached and _NEVER_CHANGED in node.shown() else 0
    return struct.pack("<QI4x", handle.fd, flags)


def follow_flags(handle: FuseHandle, flags: int) -> Steps:
    """Forward flags that the worker changed with fcntl(), which FUSE reports only with the next read or write."""
    if changed := (flags ^ handle.flags) & _CHANGEABLE:
        now, _ = yield DeputyCall("fcntl", handle.fd, fcntl.F_GETFL)
        yield DeputyCall("fcntl", handle.fd, fcntl.F_SETFL, now & ~changed | flags & changed)
        handle.flags ^= changed
    return b""


class FileRequests:
    """Handles a worker's FUSE requests on open files."""

    def __init__(self, tree: FuseNodes, recall: Recall) -> None:
        self._tree, self._recall = tree, recall
        # By node and owner: a descriptor that holds the owner's fcntl() locks, and the handle of the first of them.
        self.lockers: dict[tuple[int, int], tuple[int, FuseHandle]] = {}
        self._waiters: dict[int, list[FuseHandle]] = {}  # of the calls in progress on each descriptor of `lockers`

    def handlers(self) -> dict[int, Callable[[fuse.Request, FuseNode], Steps]]:
        """Return the handlers for open files, by FUSE opcode."""
        return {
            fuse.OPEN: self._open, fuse.OPENDIR: self._open, fuse.CREATE: self._create, fuse.READ: self._read,
            fuse.WRITE: self._write, fuse.READDIR: self._list, fuse.FSYNC: self._sync, fuse.FSYNCDIR: self._sync,
            fuse.FALLOCATE: self._allocate, fuse.FLUSH: self._flush, **dict.fromkeys(_COMMANDS, self._lock),
            fuse.TMPFILE: self._create_nameless,
        }  # fmt: skip

    def _handle(self, request: fuse.Request) -> FuseHandle:
        return self._tree.handle(struct.unpack_from("<Q", request.body)[0])

    def _open(self, request: fuse.Request, node: FuseNode) -> Steps:
        flags = struct.unpack_from("<I", request.body)[0] & _PASSED
        if not node.pipe:
            self._recall.opens(request, node.shown(), flags)
        how = flags if node.pipe else flags | _AT_ONCE
        if (yield from foreign.meant_to_create(request, node)) and node.parent:
            path, how = node.parent.path(node.name), how | os.O_CREAT | os.O_NOFOLLOW
        else:
            path = node.path()
        try:
            fd, _ = yield DeputyCall("openat", HERE, path, how, 0o600, blocks=node.pipe)
        except BlockingIOError:  # the file has a lease, for which the deputy does not wait
            self._recall.require(request, node.shown())
            raise
        reply = open_reply(self._tree.open(fd, node, flags))
        return reply if request.operation == fuse.OPEN else reply[:8] + bytes(8)

    def _create(self, request: fuse.Request, parent: FuseNode) -> Steps:
        (flags, mode), (name,) = struct.unpack_from("<II", request.body), request.names(16)
        flags = flags & (_PASSED | os.O_EXCL) | os.O_CREAT | os.O_NOFOLLOW
        self._recall.opens(request, parent.shown(name), flags)
        fd, _ = yield DeputyCall("openat", HERE, parent.path(name), flags | _AT_ONCE, mode & 0o7777)
        _, data = yield DeputyCall("fstatat", HERE, b"/proc/self/fd/%d" % fd, OUT, 0, back=STAT.size)
        node = self._tree.found(parent, name, data)
        return node.entry() + open_reply(self._tree.open(fd, node, flags))

    def _create_nameless(self, request: fuse.Request, parent: FuseNode) -> Steps:
        yield DeputyCall("faccessat", HERE, parent.path(), os.W_OK)
        self._recall.require(request, parent.shown(), vital=False)
        raise OSError(errno.EOPNOTSUPP, "O_TMPFILE")

    def _read(self, request: fuse.Request, _: FuseNode) -> Steps:
        offset, size = fuse.TRANSFER.unpack_from(request.body)[1:3]
        return (yield DeputyCall("pread", self._handle(request).fd, OUT, size, offset, back=RESULT))[1]

    def _write(self, request: fuse.Request, _node: FuseNode) -> Steps:
        handle, (_, offset, size, flags) = self._handle(request), fuse.TRANSFER.unpack_from(request.body)
        yield from follow_flags(handle, flags)
        data = request.body[fuse.TRANSFER.size :]
        count, _data = yield DeputyCall("write" if handle.in_turns else "pwrite", handle.fd, data, size, offset)
        return struct.pack("<I4x", count)

    def _list(self, request: fuse.Request, _: FuseNode) -> Steps:
        handle, (offset, size) = self._handle(request), fuse.TRANSFER.unpack_from(request.body)[1:3]
        if offset != handle.position:
            yield DeputyCall("lseek", handle.fd, offset, os.SEEK_SET)
        data, reply = (
            (yield DeputyCall("getdents", handle.fd, OUT, size * 3 // 4, back=RESULT))[1],
            b"",
        )  # ours are longer
        handle.position = offset
        while data:
            inode, handle.position, length, kind = struct.unpack_from("<QqHB", data)
            name, data = data[19:length].partition(b"\0")[0], data[length:]
            reply += struct.pack("<QqII", inode, handle.position, len(name), kind) + name + bytes(-len(name) % 8)
        return reply

    def _sync(self, request: fuse.Request, _: FuseNode) -> Steps:
        yield DeputyCall("fsync", self._handle(request).fd, blocks=True)
        return b""

    def _allocate(self, request: fuse.Request, _: FuseNode) -> Steps:
        offset, length, mode = struct.unpack_from("<8xqqI", request.body)
        yield DeputyCall("fallocate", self._handle(request).fd, mode, offset, length)
        return b""

    def _lock(self, request: fuse.Request, node: FuseNode) -> Steps:
        handle, (_, owner, start, end, kind, is_flock) = self._handle(request), _LOCK.unpack(request.body)
        waits = request.operation == fuse.SETLKW
        self._recall.ties(request, [handle])
        if is_flock:
            handle.locked = True
            yield DeputyCall("flock", handle.fd, _FLOCKS[kind] | (0 if waits else fcntl.LOCK_NB), blocks=waits)
            return b""
        if (node.number, owner) not in self.lockers:
            yield from self._add_locker(node, owner, handle)
        wanted = _RANGE.pack(kind, os.SEEK_SET, start, 0 if end == _TO_THE_END else end - start + 1, 0)
        fd, command = self.lockers[node.number, owner][0], _COMMANDS[request.operation]
        waiters = self._waiters.setdefault(fd, [])
        waiters.append(handle)
        try:
            data = (yield DeputyCall("fcntl", fd, command, wanted, back=_RANGE.size, blocks=waits))[1]
        finally:
            waiters.remove(handle)
            if not waiters:
                del self._waiters[fd]
        kind, _, start, length, _ = _RANGE.unpack(data)
        found = struct.pack("<qqII", start, start + length - 1 if length else _TO_THE_END, kind, 0)
        return found if request.operation == fuse.GETLK else b""

    def lock_directory(self, request: fuse.Request) -> Steps | None:
        """Return the steps for an ioctl(), if it is `LOCK_DIRECTORY`."""

        def steps(operation: int) -> Steps:
            yield DeputyCall("flock", self._handle(request).fd, operation, blocks=not operation & fcntl.LOCK_NB)
            return bytes(16)

        (command,) = struct.unpack_from("<12xI", request.body)
        return steps(command & LOCK_OPERATION) if command & ~LOCK_OPERATION == LOCK_DIRECTORY else None

    def _add_locker(self, node: FuseNode, owner: int, handle: FuseHandle) -> Steps:
        """Open a separate file description for one process's locks, as all of a worker's processes share one deputy."""
        path = b"/proc/self/fd/%d" % handle.fd
        try:
            fd, _ = yield DeputyCall("openat", HERE, path, os.O_RDWR)
        except PermissionError:
            fd, _ = yield DeputyCall("openat", HERE, path, handle.flags & os.O_ACCMODE)
        if self.lockers.setdefault((node.number, owner), (fd, handle))[0] != fd:  # another thread was quicker
            yield DeputyCall("close", fd)
        return b""

    def _flush(self, request: fuse.Request, node: FuseNode) -> Steps:
        number, owner = struct.unpack_from("<Q8xQ", request.body)
        handle = self._tree.handles.get(number)
        if handle and handle.locked and handle.flags & os.O_ACCMODE and not is_in_view(os.fsdecode(handle.path)):
            yield DeputyCall("fsync", handle.fd)  # the worker may open it again on its own node
        if number == NO_HANDLE or (key := (node.number, owner)) not in self.lockers:
            return b""
        fd = self.lockers[key][0]
        if fd in self._waiters:  # the lock that another thread waits for must outlive this close()
            self.lockers[key] = fd, self._waiters[fd][0]
            yield DeputyCall("fcntl", fd, fcntl.F_OFD_SETLK, _RANGE.pack(fcntl.F_UNLCK, os.SEEK_SET, 0, 0, 0))
        else:
            yield DeputyCall("close", self.lockers.pop(key)[0])
        return b""

    def release_locks(self, handle: FuseHandle) -> list[int]:
        """Forget the locks of a closed handle, and return the descriptors that hold them.

        These are locks of F_OFD_SETLK, for which the kernel sends no unlock.  Those of a process end with FLUSH.
        """
        keys = [key for key, (_, first) in self.lockers.items() if first is handle]
        return [self.lockers.pop(key)[0] for key in keys]
