"""The state of one scratch file: its content and metadata, in a form that can be compared and sent."""

from __future__ import annotations

import errno
import os
import stat
import struct
import zlib
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from omcore.capture import stored
from omcore.protocol import records

BLOCK = 1 << 16
ACLS = ("system.posix_acl_access", "system.posix_acl_default")
UNKNOWN = -1
_CARRIED = ("user.", "trusted.", *ACLS)
"""Extended attributes that belong to the file.  Those in security.* belong to the machine, or grant privileges."""
_ACL_ENTRY = struct.Struct("<HHI")
_NAMED_IN_ACL, _NO_ID, _NO_GROUP = (2, 8), 0xFFFFFFFF, 65534


class FileState(msgspec.Struct, array_like=True):
    """A file's content and metadata.  Past states in an older image have `content` None and `mode` `UNKNOWN`.

    `content`: the checksum of a file, the target of a link, otherwise "".  `uid`, `gid`: `UNKNOWN` if not ours to set.
    """

    kind: int
    size: int
    mtime: int
    mode: int = UNKNOWN
    uid: int = UNKNOWN
    gid: int = UNKNOWN
    content: str | None = None
    attributes: dict[str, bytes] = {}

    @classmethod
    def of(cls, mode: int, size: int, mtime: int, uid: int, gid: int) -> FileState:
        """Return the state with these values of `stat`, without content and attributes."""
        state = cls(stat.S_IFMT(mode), size if stat.S_ISREG(mode) else 0, mtime)
        state.mode = stat.S_IMODE(mode)
        if os.geteuid() == 0:
            state.uid, state.gid = uid, gid
        elif gid not in (os.getegid(), _NO_GROUP) and gid in os.getgroups():
            state.gid = gid
        return state

    @property
    def permissions(self) -> tuple[int, dict[str, bytes]]:
        """The mode and the ACLs, which belong together because the kernel updates one when the other changes."""
        return self.mode, {name: value for name, value in self.attributes.items() if name in ACLS}

    def same_content(self, other: FileState | None) -> bool:
        """Return whether two states have the same kind and content; without a checksum, the time decides."""
        if other is None or (self.kind, self.size) != (other.kind, other.size):
            return False
        if self.kind not in (stat.S_IFREG, stat.S_IFLNK):
            return True
        if self.content is None or other.content is None:
            return self.mtime == other.mtime
        return self.content == other.content

    def same_writing(self, other: FileState | None) -> bool:
        """Return whether the file was not written between two states.  Directory entries have their own states."""
        return (
            other is not None and self.same_content(other) and (self.kind == stat.S_IFDIR or self.mtime == other.mtime)
        )

    def same(self, other: FileState | None) -> bool:
        """Return whether two states have the same content and metadata."""
        if other is None or not self.same_content(other):
            return False
        if any(UNKNOWN not in ids and ids[0] != ids[1] for ids in ((self.uid, other.uid), (self.gid, other.gid))):
            return False
        return self.mtime == other.mtime and (
            other.mode == UNKNOWN or (self.mode, self.attributes) == (other.mode, other.attributes)
        )

    def copy(self) -> FileState:
        """Return an equal state that may be changed."""
        return msgspec.structs.replace(self, attributes=dict(self.attributes))

    def pack(self) -> list[Any]:
        """Return the state as a list of plain values."""
        return list(msgspec.structs.astuple(self))

    @classmethod
    def unpack(cls, values: list[Any]) -> FileState:
        """Return the state of these values; raises ValueError."""
        state = stored.typed(values, cls, "the state of a file")
        if len(values) < len(cls.__struct_fields__):
            raise ValueError("the state of a file is damaged: it is cut off")
        if not all(name.startswith(_CARRIED) for name in state.attributes):
            raise ValueError("an attribute of a file is damaged")
        return state


records.prepare(FileState)


def attributes_of(path: str | int) -> dict[str, bytes]:
    """Return the extended attributes that a move carries, as far as we may read them."""
    found = {}
    try:
        names = os.listxattr(path)
    except OSError:
        return {}  # its file system has none
    for name in names:
        if name.startswith(_CARRIED):
            try:
                value = os.getxattr(path, name)
            except OSError:
                continue
            if name not in ACLS or not _names_strangers(value):
                found[name] = value
    return found


def _names_strangers(acl: bytes) -> bool:
    """Return whether an ACL names users or groups that this user namespace can neither see nor set."""
    return any(tag in _NAMED_IN_ACL and who == _NO_ID for tag, _, who in _ACL_ENTRY.iter_unpack(acl[4:]))


def extents_of(fd: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the start and length of each stretch of a file that is not a hole."""
    at = 0
    while at < size:
        try:
            start = os.lseek(fd, at, os.SEEK_DATA)
            at = min(size, os.lseek(fd, start, os.SEEK_HOLE))
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return  # a hole up to the end
        if start < at:
            yield start, at - start


def pieces(fd: int, start: int, length: int, shift: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, bytes) for a file range, split at multiples of `BLOCK`; `fd` is read at offset + `shift`."""
    end = start + length
    while start < end and (data := os.pread(fd, min(end - start, BLOCK - start % BLOCK), start + shift)):
        yield start, data
        start += len(data)


class Checksum:
    """The checksum of a file's content.  It is the same whether zeros are stored or are holes.

    CRC-32 alone would be equal for all files that end in their own CRC.  A cryptographic hash would make each shim load
    OpenSSL, and there is no adversary here: whoever can choose the content can write the file.
    """

    _ZEROS = bytes(BLOCK)

    def __init__(self, size: int) -> None:
        self._size = size
        self._crc, self._adler = 0, 1
        self._at = 0  # of the block that is being put together
        self._block = bytearray()

    def add(self, at: int, data: bytes) -> None:
        """Add the next chunk from `pieces` to the checksum."""
        if at - self._at >= BLOCK:
            self._finish_block()
            self._at = at - at % BLOCK
        if len(data) == BLOCK:
            self._count(data)
        else:
            self._block += bytes(at - self._at - len(self._block)) + data

    def _finish_block(self) -> None:
        if self._block:
            self._count(bytes(self._block).ljust(min(BLOCK, self._size - self._at), b"\0"))
            self._block.clear()

    def _count(self, block: bytes) -> None:
        if not self._ZEROS.startswith(block):
            where = self._at.to_bytes(8, "little")
            self._crc = zlib.crc32(block, zlib.crc32(where, self._crc))
            self._adler = zlib.adler32(block, self._adler)

    def result(self) -> str:
        """Return the checksum of all that was added."""
        self._finish_block()
        return f"{self._crc:08x}{self._adler:08x}"


def checksum(size: int, stretches: Iterable[Iterable[tuple[int, bytes]]]) -> str:
    """Return the checksum of a file of this size, given the (offset, bytes) chunks of each of its data extents."""
    total = Checksum(size)
    for stretch in stretches:
        for at, data in stretch:
            total.add(at, data)
    return total.result()


def open_quietly(path: str, flags: int = 0, directory: int | None = None) -> int:
    """Open for reading, without changing the access time where we may choose; raises OSError."""
    flags |= os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        return os.open(path, flags | os.O_NOATIME, dir_fd=directory)
    except PermissionError:
        return os.open(path, flags, dir_fd=directory)
