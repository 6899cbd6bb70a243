"""The content of files on the node's disk.

A version of a file is stored block by block under a name that no other version has.  Nothing is synced: each block
carries a checksum, which a new view checks before it trusts the block.  What cannot be written is simply not cached.
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
import zlib
from collections import OrderedDict

from omcore.common.writing import write_all

PASSING = "young-"
"""The prefix of names that mean nothing to another view."""
_LEAST_BYTES, _MOST_BLOCKS, _SUM = 4096, 200_000, 4
_REFUSAL_S = 60.0


class Version:
    """The stored blocks of one version of a file."""

    __slots__ = ("blocks", "doomed", "pins", "unchecked")

    def __init__(self) -> None:
        self.blocks: dict[int, int] = {}  # with the room that each takes
        self.unchecked: set[int] = set()
        self.pins, self.doomed = 0, False


class Cache:
    """A private directory of at most `limit` bytes.  What was used longest ago goes first, but no open file.

    That limit is `most_bytes`, or half of the room that the disk would have without the cache.
    """

    def __init__(self, directory: str, most_bytes: int) -> None:
        os.makedirs(directory, 0o700, exist_ok=True)
        if os.stat(directory).st_uid == os.geteuid():  # else root's engine keeps it private
            os.chmod(directory, 0o700)
        self.directory, self.limit, self._most_bytes = directory, most_bytes, most_bytes
        self._after_refusal, self._refusal_ends = most_bytes, 0.0
        self.used = self._count = 0
        self._versions: OrderedDict[str, Version] = OrderedDict()
        with os.scandir(directory) as entries:
            found = sorted((entry.stat().st_mtime, entry.stat().st_size, entry.name) for entry in entries)
        for _, size, file in found:
            name, _, block = file.partition(".")
            if block.isdecimal():
                self._add(name, int(block), size).unchecked.add(int(block))
        for name in [name for name in self._versions if name.startswith(PASSING)]:
            self.discard(name)
        self.fit()

    def fit(self) -> None:
        """Follow the free room of the disk."""
        self.reserve(0)

    def _present_limit(self) -> int:
        limit = self._after_refusal if time.monotonic() < self._refusal_ends else self._most_bytes
        with contextlib.suppress(OSError):  # the directory is gone, and takes nothing
            disk = os.statvfs(self.directory)
            if disk.f_blocks:  # else it does not tell
                return min(limit, (disk.f_bavail * disk.f_frsize + self.used) // 2)
        return limit

    def _refused(self) -> None:
        """Give half of the room up for a while.  A quota does not show in the free room."""
        self._after_refusal, self._refusal_ends = self.used // 2, time.monotonic() + _REFUSAL_S
        self.fit()

    def _add(self, name: str, block: int, size: int) -> Version:
        version = self._versions.setdefault(name, Version())
        version.blocks[block] = _room(size)
        self.used, self._count = self.used + _room(size), self._count + 1
        return version

    def _remove(self, name: str, version: Version, block: int) -> None:
        self.used, self._count = self.used - version.blocks.pop(block), self._count - 1
        version.unchecked.discard(block)
        with contextlib.suppress(OSError):
            os.unlink(f"{self.directory}/{name}.{block}")

    def has(self, name: str, block: int) -> bool:
        """Return whether a block is stored.  It may yet turn out to be damaged."""
        return name in self._versions and block in self._versions[name].blocks

    def count(self, name: str) -> int:
        """Return how many blocks of a version are stored."""
        return len(self._versions[name].blocks) if name in self._versions else 0

    def read(self, name: str, block: int, start: int, size: int) -> bytes | None:
        """Return exactly these bytes of a block, or None."""
        if (version := self._versions.get(name)) is None or block not in version.blocks:
            return None
        self._versions.move_to_end(name)
        data = b""
        with contextlib.suppress(OSError), open(f"{self.directory}/{name}.{block}", "rb", buffering=0) as file:
            if block not in version.unchecked:
                data = os.pread(file.fileno(), size, _SUM + start)
            elif (whole := file.readall())[:_SUM] == _checksum(name, block, memoryview(whole)[_SUM:]):
                version.unchecked.remove(block)
                data = whole[_SUM + start : _SUM + start + size]
        if len(data) == size:
            return data
        self._remove(name, version, block)
        return None

    def keep(self, name: str, block: int, data: bytes) -> None:
        """Store a block if there is room."""
        if self.has(name, block) or not self.reserve(room := _room(_SUM + len(data))):
            return
        self.used -= room
        version = self._add(name, block, room)
        self._versions.move_to_end(name)
        try:
            with open(f"{self.directory}/{name}.{block}", "wb", buffering=0) as file:
                write_all(file.fileno(), _checksum(name, block, data) + data)
        except OSError as error:
            self._remove(name, version, block)
            if not version.blocks and not version.pins:
                del self._versions[name]
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                self._refused()

    def reserve(self, size: int) -> bool:
        """Make room and count it as used; False if open files take too much."""
        self.limit = self._present_limit()
        for _ in range(len(self._versions)):
            if self.used + size <= self.limit and self._count < _MOST_BLOCKS:
                break
            if self._versions[name := next(iter(self._versions))].pins:
                self._versions.move_to_end(name)
            else:
                self.discard(name)
        if self.used + size > self.limit:
            return False
        self.used += size
        return True

    def pin(self, name: str) -> None:
        """Keep a version until `unpin`."""
        self._versions.setdefault(name, Version()).pins += 1

    def unpin(self, name: str) -> None:
        """Undo one `pin`."""
        version = self._versions[name]
        version.pins -= 1
        if version.doomed or not version.blocks:
            self.discard(name)

    def discard(self, name: str) -> None:
        """Delete a version, as soon as it is not pinned."""
        if version := self._versions.get(name):
            version.doomed = bool(version.blocks)
            if not version.pins:
                for block in list(version.blocks):
                    self._remove(name, version, block)
                del self._versions[name]


def _room(size: int) -> int:
    return -(-size // _LEAST_BYTES) * _LEAST_BYTES


def _checksum(name: str, block: int, data: bytes | memoryview) -> bytes:
    """The name counts too: after a power cut, a file may show the blocks of another."""
    return zlib.crc32(data, zlib.crc32(f"{name}.{block}".encode())).to_bytes(_SUM, "big")
