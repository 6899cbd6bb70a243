"""The FUSE kernel protocol: mounting, opcodes, and the request layouts that several modules share.

libfuse would not do: a node need not have it, and the server must answer requests in any order.
"""

from __future__ import annotations

import os
import struct

from omcore.host.linux import syscalls

DEVICE = "/dev/fuse"
LOOKUP, FORGET, GETATTR, SETATTR, READLINK, SYMLINK = 1, 2, 3, 4, 5, 6
MKNOD, MKDIR, UNLINK, RMDIR, RENAME, LINK, OPEN, READ, WRITE, STATFS, RELEASE = range(8, 19)
FSYNC, SETXATTR, GETXATTR, LISTXATTR, REMOVEXATTR, FLUSH, INIT, OPENDIR, READDIR, RELEASEDIR = range(20, 30)
FSYNCDIR, GETLK, SETLK, SETLKW, ACCESS, CREATE, INTERRUPT = range(30, 37)
IOCTL, POLL, BATCH_FORGET, FALLOCATE, RENAME2, LSEEK, TMPFILE = 39, 40, 42, 43, 45, 46, 51
COPY_FILE_RANGE, STATX = 47, 52
DIRECT_IO, KEEP_CACHE, STREAM, NO_FLUSH = 1, 2, 16, 32  # in the answer to OPEN
ROOT = 1
MOST_BYTES = 128 << 10
"""The maximum size of one read or write."""
FOR_EVER = 1 << 30
TRANSFER = struct.Struct("<QQI12xI4x")  # of READ, WRITE and READDIR: handle, offset, size, flags of the open file

_REQUEST, _REPLY = struct.Struct("<IIQQ8xI4x"), struct.Struct("<IiQ")
_ASYNC_READ, _POSIX_LOCKS, _TRUNCATING_OPEN, _BIG_WRITES = 1, 2, 8, 32
_FLOCK, _CHECK_CACHE, _PARALLEL_LOOKUPS, _MAX_PAGES = 1 << 10, 1 << 12, 1 << 18, 1 << 22
_WANTED = _ASYNC_READ | _POSIX_LOCKS | _TRUNCATING_OPEN | _BIG_WRITES | _FLOCK | _CHECK_CACHE | _PARALLEL_LOOKUPS
_NOTIFY_POLL, _NOTIFY_CHANGED = 1, 2
_HAS_OWNER = 2  # among the flags of a READ


class Request:
    """A FUSE request.  `thread`: the caller's ID in the mount's PID namespace; 0 for the kernel or an outsider."""

    __slots__ = ("body", "node", "operation", "thread", "unique")

    def __init__(self, data: memoryview) -> None:
        _, self.operation, self.unique, self.node, self.thread = _REQUEST.unpack_from(data)
        self.body = bytes(data[_REQUEST.size :])

    @property
    def reads_directly(self) -> bool:
        """Whether this is a READ into the caller's memory, and not into the kernel's cache."""
        return self.operation == READ and bool(self.body[20] & _HAS_OWNER)

    def names(self, start: int = 0) -> list[bytes]:
        """Return the NUL-terminated names in the request body, from offset `start`."""
        return self.body[start:].split(b"\0")[:-1]


class Device:
    """The server's end of a FUSE mount."""

    def __init__(self, fd: int, buffer: memoryview | None = None) -> None:
        self.fd = fd
        self._buffer = buffer or memoryview(bytearray(MOST_BYTES + 4096))
        os.set_blocking(fd, False)

    def take(self) -> Request | None:
        """Return the next FUSE request, if there is one; raises OSError when the mount is gone."""
        try:
            return Request(self._buffer[: os.readv(self.fd, [self._buffer])])
        except BlockingIOError, FileNotFoundError:  # its caller was killed
            return None

    def reply(self, unique: int, body: bytes = b"", error: int = 0) -> None:
        """Answer a request with a body or an errno."""
        self.deliver(unique, body, error)

    def deliver(self, unique: int, body: bytes, error: int = 0) -> bool:
        """Answer a request; False if nobody waits for it any more."""
        try:
            os.write(self.fd, _REPLY.pack(_REPLY.size + len(body), -error, unique) + body)
        except FileNotFoundError:
            return False
        return True

    def greet(self, request: Request, caches_for_ever: bool = False) -> None:
        """Answer FUSE_INIT.  `caches_for_ever`: disable read-ahead, and keep cached pages when an mtime changes."""
        ahead, offered = struct.unpack_from("<8xII", request.body)
        flags, pages = offered & (_WANTED | _MAX_PAGES), MOST_BYTES // 4096 + 1
        if caches_for_ever:
            ahead, flags = 0, flags & ~(_CHECK_CACHE | _TRUNCATING_OPEN)
        self.reply(request.unique, struct.pack("<4I2H2IH34x", 7, 31, ahead, flags, 64, 64, MOST_BYTES, 1, pages))

    def wake(self, poller: int) -> None:
        """Have the kernel poll a file again."""
        self.reply(0, struct.pack("<Q", poller), -_NOTIFY_POLL)

    def outdate(self, node: int) -> None:
        """Make the kernel pass on, but not keep, the attributes of a node that it is waiting for."""
        self.reply(0, struct.pack("<Qqq", node, -1, 0), -_NOTIFY_CHANGED)


def may_mount() -> bool:
    """Return whether this user can open /dev/fuse."""
    try:
        os.close(os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC))
    except OSError:
        return False
    return True


def open_device() -> int:
    """Open the device for one mount, which only this user namespace can make; raises OSError."""
    return os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC)


def mount(name: str, place: str, most_read: int = MOST_BYTES, device: int | None = None) -> int:
    """Mount an empty file system, and return the descriptor on which its requests come; raises OSError."""
    fd = open_device() if device is None else device
    options = f"fd={fd},rootmode=40000,user_id={os.getuid()},group_id={os.getgid()},max_read={most_read}"
    try:
        syscalls.mount(name, place, "fuse", syscalls.MS_NOSUID | syscalls.MS_NODEV, options)
    except OSError:
        os.close(fd)
        raise
    return fd
