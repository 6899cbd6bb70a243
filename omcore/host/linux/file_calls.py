"""The calls on files that Python lacks.  All functions raise OSError with the kernel's errno."""

from __future__ import annotations

import ctypes
import os
import stat
import struct
from collections.abc import Iterator

import msgspec

from omcore.common.libc import checked, libc
from omcore.host.linux.call_numbers import NATIVE

NOW, OMIT = (1 << 30) - 1, (1 << 30) - 2
"""In the place of a time's nanoseconds."""
_HERE, _CLONE_FS = -100, 0x200
_AS_IT_IS, _DONT_SYNC = 0x100 | 0x800 | 0x1000, 0x4000  # follow no link, start no automounter, allow an empty name
_WANTED, _HAS_BIRTH, _AUTOMOUNT = 0x1FFF, 0x800, 0x1000
_STATX, _DIRENT = struct.Struct("=I4xQIIIH2xQQQ8x" + "qI4x" * 4 + "8xQQ"), struct.Struct("=QqHB")
_Buffer = ctypes.c_char * 256
_LATEST = (1 << 63) - 1


class Attributes(msgspec.Struct, frozen=True, gc=False):
    """What stat(2) tells of a file on any machine.  Times are nanoseconds, and fit into 64 bits."""

    mode: int
    links: int
    uid: int
    gid: int
    size: int
    blocks: int
    atime: int
    mtime: int
    ctime: int

    def attributes(self) -> tuple[int, int, int, int, int, int, int, int, int]:
        """Return just these fields, in their order."""
        return self.mode, self.links, self.uid, self.gid, self.size, self.blocks, self.atime, self.mtime, self.ctime


class Statx(Attributes, frozen=True):
    """What statx(2) tells.  `birth` is 0 where the file system keeps none."""

    identity: tuple[int, int]  # device and inode
    mount: int
    birth: int
    automounts: bool

    @property
    def device(self) -> int:
        """The device of `identity` as `st_dev` has it."""
        major, minor = struct.unpack("=II", struct.pack("=Q", self.identity[0]))
        return os.makedev(major, minor)


def status(fd: int, name: bytes = b"", cached: bool = False) -> Statx:
    """Describe a name in a directory, or the descriptor itself.  With `cached`, no file server is asked."""
    buffer = _Buffer()
    checked(libc.statx(fd, name, _AS_IT_IS | (_DONT_SYNC if cached else 0), _WANTED, buffer))
    known, marks, links, uid, gid, mode, inode, size, blocks, *times, device, mount = _STATX.unpack_from(buffer)
    atime, birth, ctime, mtime = [times[at] * 10**9 + times[at + 1] for at in (0, 2, 4, 6)]
    if abs(atime) | abs(ctime) | abs(mtime) > _LATEST:
        atime, ctime, mtime = (max(-_LATEST, min(_LATEST, one)) for one in (atime, ctime, mtime))
    return Statx(
        mode=mode,
        links=links,
        uid=uid,
        gid=gid,
        size=size,
        blocks=blocks,
        atime=atime,
        mtime=mtime,
        ctime=ctime,
        identity=(device, inode),
        mount=mount,
        birth=birth if known & _HAS_BIRTH else 0,
        automounts=bool(marks & _AUTOMOUNT),
    )


def names(fd: int) -> Iterator[tuple[bytes, int, int, int]]:
    """Yield the name, inode, DT_* type and next position of each entry of a directory, from its position on."""
    buffer = ctypes.create_string_buffer(1 << 15)
    while size := checked(libc.syscall(NATIVE["getdents64"], fd, buffer, len(buffer))):
        data, at = buffer.raw, 0
        while at < size:
            inode, position, length, kind = _DIRENT.unpack_from(data, at)
            yield data[at + _DIRENT.size : data.index(0, at + _DIRENT.size)], inode, kind, position
            at += length


def rename(directory: int, name: bytes, new_directory: int, new_name: bytes, flags: int) -> None:
    """Call renameat2(2)."""
    checked(libc.renameat2(directory, name, new_directory, new_name, flags))


def set_times(path: str, times: tuple[int, int, int, int]) -> None:
    """Call utimensat(2) with the seconds and nanoseconds of the last access and the last modification."""
    checked(libc.utimensat(_HERE, path.encode(), struct.pack("4q", *times), 0))


def allocate(fd: int, mode: int, start: int, size: int) -> None:
    """Call fallocate(2)."""
    checked(libc.fallocate(fd, mode, ctypes.c_long(start), ctypes.c_long(size)))


def copy_range(source: int, source_offset: int, target: int, offset: int, size: int) -> int:
    """Call copy_file_range(2), and return how many bytes it has copied."""
    start, target_start = ctypes.byref(ctypes.c_int64(source_offset)), ctypes.byref(ctypes.c_int64(offset))
    return checked(libc.copy_file_range(source, start, target, target_start, ctypes.c_size_t(size), 0))


def unwatch(inotify: int, watch: int) -> None:
    """Remove an inotify watch, unless it has ended with its file."""
    libc.inotify_rm_watch(inotify, watch)


def own_umask() -> None:
    """Give the calling thread a umask of its own."""
    checked(libc.unshare(_CLONE_FS))


def is_regular(path: str) -> bool:
    """Return whether a path leads to a regular file, without asking a file server about that."""
    try:
        return stat.S_ISREG(status(-1, os.fsencode(path), cached=True).mode)
    except OSError:
        return False
