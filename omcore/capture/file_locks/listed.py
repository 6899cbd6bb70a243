"""Lists the locks of `flock()` and `fcntl()` that other programs could take, and stamps what they protect."""

from __future__ import annotations

import fcntl
import os
import stat
import zlib
from collections.abc import Iterable
from typing import Any

import msgspec

from omcore.capture.compare.databases import LOCKED_BYTES, is_its_lock
from omcore.capture.kinds.descriptors.home_locks import FLOCK, OFD, POSIX, HomeLock
from omcore.capture.kinds.memory import record_locks
from omcore.capture.stored import OptionalEntry
from omcore.capture.temp_files.home_search import is_private
from omcore.host.linux import procfs
from omcore.protocol import records

_STYLES = {"POSIX": POSIX, "FLOCK": FLOCK, "OFDLCK": OFD}
_MOST_SUMMED = 1 << 16


class FileLock(HomeLock):
    """A lock with the path of its file.  `writes`: its descriptor may write.  `stamp`: see `stamp_of`."""

    name: bytes
    writes: bool = True
    stamp: str = ""

    @classmethod
    def at(cls, lock: HomeLock, path: str, writes: bool = True) -> FileLock:
        """Return a lock on the file with this path."""
        return cls(**msgspec.structs.asdict(lock), name=os.fsencode(path), writes=writes)

    @property
    def path(self) -> str:
        """The name of its file, as text."""
        return os.fsdecode(self.name)

    @property
    def exclusive(self) -> bool:
        """Whether it keeps out readers too."""
        return self.kind == fcntl.F_WRLCK

    @property
    def claim(self) -> tuple[str, bool, int, int, int]:
        """What it means to other programs.  All descriptors that share one lock have the same."""
        return self.path, self.style == FLOCK, self.kind, self.start, self.length

    @property
    def is_transaction(self) -> bool:
        """Whether it is SQLite's, for writing."""
        return self.exclusive and self.style != FLOCK and is_its_lock(self.path, str(self.start))


class SavedLocks(msgspec.Struct):
    """The stamped locks of a job."""

    locks: list[FileLock] = []
    viewed: bool = False  # the original uses its home's files
    late: bool = False  # it keeps its locks until its copy resumes


ENTRY = "file_locks"
"""Of relay.img: what `describe` returns."""
_SAVED = OptionalEntry(ENTRY, SavedLocks)


def held_by(pids: list[int], private: Iterable[str] = (), unseen: Iterable[HomeLock] = ()) -> list[FileLock]:
    """Return the locks of these processes, which may be running, and those `unseen` by /proc.

    Left out are those on deleted files and in the `private` directories, which a copy has to itself.
    """
    found, apart, more = [], tuple(private), list(unseen)
    for pid, fd, path in procfs.descriptors(pids):
        if not path.startswith("/") or path.endswith(procfs.DELETED) or is_private(path, apart):
            continue
        try:
            rows = procfs.fdinfo_rows(pid, fd)
        except OSError:
            continue  # it was closed
        lines = [value.split() for name, value in rows if name == "lock"]
        locks = [_parsed(pid, fd, words) for words in lines if words[1] in _STYLES]
        for lock in (*locks, *(one for one in more if (one.pid, one.fd) == (pid, fd))):
            found.append(FileLock.at(lock, path, bool(int(dict(rows).get("flags", "0"), 8) & os.O_ACCMODE)))
    return found


def _parsed(pid: int, fd: int, words: list[str]) -> HomeLock:
    kind = fcntl.F_WRLCK if words[3] == "WRITE" else fcntl.F_RDLCK
    return HomeLock(_STYLES[words[1]], kind, pid, fd, *record_locks.range_of(*words[-2:]))


def stamp_of(lock: FileLock) -> str:
    """Return three words: the device and inode at the lock's path, and a mark of the locked content.

    Others may write beside a lock on a range.  SQLite's range stands for the whole file.
    """
    try:
        info = os.stat(lock.path)
        if not stat.S_ISREG(info.st_mode):
            return f"{info.st_dev} {info.st_ino} -"
        if not os.access(lock.path, os.R_OK):
            return f"{info.st_dev} {info.st_ino} {info.st_size}:{info.st_mtime_ns}"
        with open(os.open(lock.path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as file:
            info = os.fstat(file.fileno())  # NFS asks its server at each open()
            mark = f"{info.st_size}:{info.st_mtime_ns}"
            if 0 < lock.length <= _MOST_SUMMED and str(lock.start) not in LOCKED_BYTES:
                mark = str(zlib.crc32(os.pread(file.fileno(), lock.length, lock.start)))
    except OSError:
        return "- - -"
    return f"{info.st_dev} {info.st_ino} {mark}"


def has_changed(lock: FileLock, before: str) -> bool:
    """Return whether a locked file differs from a stamp.  Another node's namesake on another disk does not."""
    (device, inode, mark), (new_device, new_inode, new_mark) = before.split(), stamp_of(lock).split()
    return mark != new_mark if inode == new_inode else new_device in (device, "-")


def stamped(locks: list[FileLock]) -> list[FileLock]:
    """Stamp the locks of stopped processes, but for those on a file with a lease, which opening it would break."""
    leased = {
        path
        for pid, fd, path in procfs.descriptors({lock.pid for lock in locks})
        if any(name == "lock" and " LEASE " in value for name, value in procfs.fdinfo_rows(pid, fd))
    }
    kept = [lock for lock in locks if lock.path not in leased]
    stamps = {claim: stamp_of(lock) for claim, lock in {lock.claim: lock for lock in kept}.items()}
    return [msgspec.structs.replace(lock, stamp=stamps[lock.claim]) for lock in kept]


def describe(locks: list[FileLock], *, viewed: bool = False, late: bool = False) -> Any:
    """Return the entry of relay.img for stamped locks; see `SavedLocks`."""
    return records.plain(SavedLocks(locks, viewed, late)) if locks else {}


def read(saved: dict[str, Any]) -> SavedLocks:
    """Return the locks in the entries of relay.img; raises ValueError or LookupError."""
    found = _SAVED.read(saved) or SavedLocks()
    for lock in found.locks:
        fits = 0 <= lock.fd < 1 << 31 and 0 <= lock.start < 1 << 63 and 0 <= lock.length < 1 << 63
        known = lock.style in _STYLES.values() and lock.kind in (fcntl.F_RDLCK, fcntl.F_WRLCK)
        if not (fits and known and lock.pid in saved["pids"] and len(lock.stamp.split()) == 3):
            raise ValueError("its list of locks is damaged")
    return found
