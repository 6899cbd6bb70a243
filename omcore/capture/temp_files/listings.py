"""Lists temporary directories, and remembers their old files, so that a search need not look at each of them again.

Only its own time shows that a file was written in place, so the first search must look at all.  A later one, for the
next job of a drain or in a freeze, looks only at those that the kernel has reported since, and at directories.
"""

from __future__ import annotations

import contextlib
import os
import stat
import struct
from collections.abc import Container, Iterable, Iterator, Set
from typing import NamedTuple

from omcore.capture.temp_files.file_state import open_quietly
from omcore.host.linux import syscalls

KINDS = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO, stat.S_IFSOCK)
"""All file types except devices, which belong to a machine."""
LONG_PATH = 4000
LEAST_NAMES = 500  # fewer are looked at sooner than a watch is removed
_MOST_WATCHES = 4000  # half of what the smallest system allows a user
_MODIFY, _ATTRIB, _CLOSE_WRITE, _MOVED_TO, _CREATE, _OVERFLOW, _IGNORED = 0x2, 0x4, 0x8, 0x80, 0x100, 0x4000, 0x8000
_EVENT = struct.Struct("iI4xI")
_ALWAYS = 1 << 63  # as a time of change
NEVER = _ALWAYS - 1
"""As the start of a job: no file is new."""

Listed = list[tuple[str, os.stat_result]]


class FoundPaths(NamedTuple):
    """Some of the paths in a directory."""

    entries: Listed
    left_out: int = 0
    owners: Container[int] = ()  # of those too


class _Listing:
    """What was in a directory at the first look, and the names that have been reported since."""

    def __init__(self, directory: int, names: list[str]) -> None:
        self.changed_ns: dict[str, int] = {}
        self.owners: set[int] = set()
        self.reported: set[str] = set()
        for name, info in _look_at(directory, names):
            # A change through another name of a file is reported only in the directory of that name.
            self.changed_ns[name] = _ALWAYS if info.st_nlink > 1 or stat.S_ISDIR(info.st_mode) else info.st_ctime_ns
            self.owners.add(info.st_uid)
        self._newest_first = sorted(self.changed_ns, key=self.changed_ns.__getitem__, reverse=True)

    def since(self, since_ns: int) -> set[str]:
        """Return the names that may be directories, or have changed since then."""
        names = set(self.reported)
        for name in self._newest_first:
            if self.changed_ns[name] < since_ns:
                break
            names.add(name)
        return names


class Listings:
    """The directories that have been searched.  Where the kernel cannot report changes, it remembers nothing."""

    def __init__(self, remembers: bool = True) -> None:
        self._most_watches = _MOST_WATCHES if remembers else 0
        self._fd = -1
        self._names = 0
        self._by_inode: dict[tuple[int, int], int] = {}
        self._by_watch: dict[int, _Listing] = {}

    def close(self) -> None:
        """Forget all.  If anything is watched, the kernel takes some milliseconds for that."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd, self._names, self._by_inode, self._by_watch = -1, 0, {}, {}

    def search(
        self, root: str, directory: str, info: os.stat_result, since_ns: int, also: Set[str] = frozenset()
    ) -> FoundPaths:
        """Like `entries_of`, but it may leave out files that have not changed since then, unless `also` names them."""
        if (known := self._known(info)) and not (also or known.since(since_ns)):
            return FoundPaths([], len(known.changed_ns), known.owners)
        try:
            with _opened(root + directory) as fd:
                known = self._listing_of(fd)
                entries = _as_entries(directory, info.st_dev, _look_at(fd, known.since(since_ns) | also))
        except OSError:
            return FoundPaths([])
        return FoundPaths(entries, max(0, len(known.changed_ns) - len(entries)), known.owners)

    def _known(self, info: os.stat_result) -> _Listing | None:
        return self._by_watch.get(self._by_inode.get((info.st_dev, info.st_ino), -1))

    def _listing_of(self, directory: int) -> _Listing:
        if known := self._known(info := os.fstat(directory)):
            return known
        names: list[str] | None = None
        if self._names < LEAST_NAMES:
            self._names += len(names := os.listdir(directory))
        if self._names < LEAST_NAMES or (watch := self._watch(directory)) < 0:
            return _Listing(directory, os.listdir(directory) if names is None else names)
        known = _Listing(directory, os.listdir(directory))  # after the watch has begun, so that no name is missed
        self._by_inode[info.st_dev, info.st_ino], self._by_watch[watch] = watch, known
        return known

    def _watch(self, directory: int) -> int:
        if len(self._by_watch) >= self._most_watches:
            return -1
        try:
            self._fd = syscalls.inotify() if self._fd < 0 else self._fd
            events = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVED_TO | _CREATE
            return syscalls.inotify_watch(self._fd, f"/proc/self/fd/{directory}", events)
        except OSError:  # the user has no instance or watch left
            return -1

    def hear(self) -> None:
        """Take in what the kernel has reported.  A search begins with this."""
        self._names = LEAST_NAMES if self._by_watch else 0
        while data := self._events():
            at = 0
            while at < len(data):
                watch, event, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                if event & _OVERFLOW:
                    self._by_watch.clear()
                elif event & _IGNORED:  # the directory is gone, and another may get its number
                    self._by_watch.pop(watch, None)
                elif length and (listing := self._by_watch.get(watch)):
                    listing.reported.add(os.fsdecode(data[at - length : at].rstrip(b"\0")))

    def _events(self) -> bytes:
        try:
            return os.read(self._fd, 1 << 16) if self._fd >= 0 else b""
        except BlockingIOError:
            return b""


def entries_of(root: str, directory: str, device: int, but: Container[str] = ()) -> Listed:
    """Return the paths in a directory, on its own file system; none where it has gone or may not be read."""
    try:
        with _opened(root + directory) as fd:
            return _as_entries(directory, device, _look_at(fd, (name for name in os.listdir(fd) if name not in but)))
    except OSError:
        return []


def reach(path: str) -> int:
    """Open a path of any length with O_PATH, without following a final symbolic link; raises OSError."""
    rest, directory = os.fsencode(path), None
    try:
        while len(rest) > LONG_PATH:
            cut = rest.rindex(b"/", 0, LONG_PATH)
            above, directory = directory, os.open(rest[:cut], os.O_PATH | os.O_CLOEXEC, dir_fd=directory)
            if above is not None:
                os.close(above)
            rest = rest[cut + 1 :]
        return os.open(rest, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    finally:
        if directory is not None:
            os.close(directory)


@contextlib.contextmanager
def _opened(directory: str) -> Iterator[int]:
    handle = reach(directory)
    try:
        fd = open_quietly(".", os.O_DIRECTORY, handle)
    finally:
        os.close(handle)
    try:
        yield fd
    finally:
        os.close(fd)


def _look_at(directory: int, names: Iterable[str]) -> Iterator[tuple[str, os.stat_result]]:
    for name in names:
        try:
            yield name, os.lstat(name, dir_fd=directory)
        except OSError:
            continue  # it has gone


def _as_entries(directory: str, device: int, found: Iterable[tuple[str, os.stat_result]]) -> Listed:
    wanted = ((name, info) for name, info in found if info.st_dev == device and stat.S_IFMT(info.st_mode) in KINDS)
    return sorted((f"{directory}/{name}", info) for name, info in wanted)
