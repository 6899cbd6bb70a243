"""Scratch files in an image: a file of their own beside CRIU's, `scratch.img`.

It has the content of the files, then a packed `_List` of them, then the length of that.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
from collections.abc import Iterator
from typing import Any

import msgspec

from omcore.capture import pod_processes, stored
from omcore.capture.temp_files.file_state import (
    Checksum,
    FileState,
    attributes_of,
    checksum,
    extents_of,
    open_quietly,
    pieces,
)
from omcore.capture.temp_files.home_search import ListedFile, TempFile, check
from omcore.capture.temp_files.listings import reach
from omcore.common.writing import write_all
from omcore.migrations import scratch
from omcore.protocol import frames, records

FILE = "scratch.img"
History = dict[str, list[FileState | None]]
"""By path: its state when it left home, then each state that may have been put there since.  None: no such name."""
_LENGTH = struct.Struct("<Q")
_PIECE = 1 << 26


class _Exact(stored.Row):
    """The rest of a `TempFile`, which the first release did not list."""

    atime: int
    checksum: str
    attributes: dict[str, bytes]


class _List(msgspec.Struct):
    """The list in the image.  `history` and `earlier` are each a `History`, with the values of `FileState.pack`."""

    version: int
    entries: list[ListedFile]
    exact: list[_Exact]  # one for each entry
    history: dict[str, list[Any]]
    earlier: dict[str, list[Any]]  # the states in which a resumed job may have left its files on other nodes
    boot: str = ""  # of its home, when `history` began


records.prepare(_List)


def add(
    entry: TempFile, out: int, names: dict[tuple[int, int], TempFile], lease: tuple[int, int] | None = None
) -> bool:
    """Read a file's state and copy its content to the end of `out`; False: it has gone, or may not be read.

    `names`: the entries so far, by inode.  `lease`: the PID and descriptor through which the file must be read.
    """
    try:
        handle = reach(entry.path)
    except OSError:
        return False
    try:
        info = os.fstat(handle)
        if (info.st_dev, info.st_ino) != entry.inode or stat.S_IFMT(info.st_mode) != stat.S_IFMT(entry.mode):
            return False  # the file was replaced after the survey
        if first := names.get(entry.inode):
            entry.copy_from(first)
            return True
        entry.mode, entry.mtime = info.st_mode, info.st_mtime_ns
        entry.attributes = attributes_of(f"/proc/self/fd/{handle}")
        if stat.S_ISLNK(entry.mode):
            entry.target = os.readlink("", dir_fd=handle)
        elif stat.S_ISREG(entry.mode):
            entry.size = info.st_size
            if not _add_content(entry, handle, out, lease):
                return False
        if not stat.S_ISDIR(entry.mode):
            names[entry.inode] = entry
        return True
    finally:
        os.close(handle)


def _add_content(entry: TempFile, handle: int, out: int, lease: tuple[int, int] | None) -> bool:
    """Copy a file's content.  The checksum covers the copied bytes, so it holds despite concurrent writes."""
    if lease is not None:
        fd = _borrow(entry.path, *lease)
    else:
        try:
            fd = open_quietly(f"/proc/self/fd/{handle}")
        except OSError:
            return False
    position = os.lseek(fd, 0, os.SEEK_CUR)  # the job's own, if the descriptor is borrowed
    try:
        entry.at, total = os.lseek(out, 0, os.SEEK_END), Checksum(entry.size)
        for start, length in extents_of(fd, entry.size):
            copied = 0
            for at, data in pieces(fd, start, length):
                total.add(at, data)
                write_all(out, data)
                copied += len(data)
            entry.extents.append((start, copied))
        entry.checksum = total.result()
        return True
    finally:
        os.lseek(fd, position, os.SEEK_SET)
        os.close(fd)


def _borrow(path: str, pid: int, number: int) -> int:
    if (fd := pod_processes.borrow(pid, number)) >= 0:
        flags = fcntl.fcntl(fd, fcntl.F_GETFL)
        if flags & os.O_ACCMODE != os.O_WRONLY and not flags & os.O_DIRECT:
            return fd
        os.close(fd)
    raise OSError(errno.EBUSY, "a copy would break its lease on", path)


def fill(image: int, entry: TempFile, fd: int) -> None:
    """Write a file's content from the image into an empty file; raises OSError, ValueError."""
    at = entry.at
    for start, length in entry.extents:
        os.lseek(fd, start, os.SEEK_SET)
        end = at + length
        while at < end:
            if not (count := os.sendfile(fd, image, at, min(_PIECE, end - at))):
                raise ValueError(f"{FILE} is damaged")
            at += count
    os.ftruncate(fd, entry.size)


def write_list(
    fd: int, entries: list[TempFile], history: History, earlier: History | None = None, boot: str = ""
) -> int:
    """Append the list of entries to a scratch image; return the image's size."""
    listed = _List(
        version=1,
        entries=[entry.pack() for entry in entries],
        exact=[_Exact(entry.atime, entry.checksum, entry.attributes) for entry in entries],
        history=_pack(history),
        earlier=_pack(earlier or {}),
        boot=boot,
    )
    names = records.pack(listed)
    os.lseek(fd, 0, os.SEEK_END)
    write_all(fd, names + _LENGTH.pack(len(names)))
    return os.fstat(fd).st_size


def _pack(history: History) -> dict[str, list[Any]]:
    return {path: [one and one.pack() for one in seen] for path, seen in history.items()}


def _unpack(packed: dict[str, list[Any]]) -> History:
    return {path: [FileState.unpack(one) if one else None for one in seen] for path, seen in packed.items()}


def _read_list(fd: int) -> _List:
    size = os.fstat(fd).st_size
    (length,) = _LENGTH.unpack(os.pread(fd, _LENGTH.size, max(0, size - _LENGTH.size)).ljust(_LENGTH.size, b"\0"))
    if not 0 < length <= size - _LENGTH.size:
        raise ValueError(f"{FILE} is damaged")
    said: dict[str, Any] = frames.unpack(os.pread(fd, length, size - _LENGTH.size - length))
    if said["version"] != 1:
        raise ValueError(f"{FILE} is of another version")
    return stored.typed(scratch.upgrade(said, lambda values: _state_in_image(fd, values)), _List, FILE)


def read(fd: int) -> tuple[list[TempFile], History]:
    """Return the entries and history of a scratch image; raises ValueError or TypeError if it is invalid."""
    return read_with_earlier(fd)[:2]


def read_with_earlier(fd: int) -> tuple[list[TempFile], History, History]:
    """Like `read`, and also return the states that the files had in the images from which the job was resumed."""
    listed = _read_list(fd)
    earlier = _unpack(listed.earlier)
    entries = [TempFile.unpack(row) for row in listed.entries]
    history = _exact(listed, entries)
    entries = [entry for entry in entries if entry.mode]
    for path, seen in (*history.items(), *earlier.items()):
        check(path)
        if not seen:
            raise ValueError(f"{FILE} is damaged")
    return entries, history, earlier


def boot_of(fd: int) -> str:
    """Return the boot of the job's home at which its files have left, or ""."""
    return _read_list(fd).boot


def _exact(listed: _List, entries: list[TempFile]) -> History:
    for entry, exact in zip(entries, listed.exact, strict=True):
        entry.atime, entry.checksum, entry.attributes = exact.atime, exact.checksum, exact.attributes
        FileState.unpack(entry.state().pack())
    return _unpack(listed.history)


def _state_in_image(image: int, values: list[Any]) -> list[Any]:
    entry = TempFile.unpack(stored.typed(values, ListedFile, FILE))
    entry.checksum = checksum(entry.size, _stretches(image, entry))
    return entry.state().pack()


def _stretches(image: int, entry: TempFile) -> Iterator[Iterator[tuple[int, bytes]]]:
    at = entry.at
    for start, length in entry.extents:
        yield pieces(image, start, length, at - start)
        at += length
