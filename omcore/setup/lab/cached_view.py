"""One host's view of a directory, with the faults of an NFS client: `python -m omcore.setup.lab.cached_view DIRECTORY`.

The kernel caches names and sizes, and appends at the end that it knows.  This process caches missing names, because
FUSE would not forget those when their directory has changed.  It works in the directory that its mount covers.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from omcore.common import remedies
from omcore.errors import LabError
from omcore.host.linux import file_calls, syscalls
from omcore.setup.lab.shared_locks import SharedLocks

KIND = "nfs-lab"
PROCESS_NAME = "omview-cache"
TRUST_S = 60
_MOUNTED = b"mounted\n"
_COPIED = ("st_ino", "st_mode", "st_nlink", "st_uid", "st_gid", "st_size", "st_blocks", "st_rdev")
_TIMES = ("st_atime", "st_mtime", "st_ctime")
_UTIME_NOW, _UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2


class CachedView:
    """FUSE operations that imitate an NFS client's cache.  ESTALE makes the kernel repeat a lookup and the call."""

    use_ns = True

    def __init__(self, directory: str, caller: Callable[[], object]) -> None:
        self._covered = os.open(directory, os.O_DIRECTORY)
        self._caller = caller
        self._repeating: set[object] = set()  # the kernel repeats a call only once
        self._told: dict[str, tuple[int, int, int]] = {}
        self._missing: dict[str, dict[str, float]] = {}  # for each directory: paths, and until when

    def init(self, path: str) -> None:
        os.fchdir(self._covered)  # libfuse has gone to /
        os.write(1, _MOUNTED)

    def getattr(self, path: str, fd: int | None = None) -> dict[str, int]:
        found = os.fstat(fd) if fd else self._look_up(path)
        times = {name: getattr(found, f"{name}_ns") for name in _TIMES}
        return {name: getattr(found, name) for name in _COPIED} | times

    def _look_up(self, path: str) -> os.stat_result:
        missing = self._missing.setdefault(os.path.dirname(path), {})
        if missing.get(path, 0.0) > time.monotonic():
            raise OSError(errno.ENOENT, path)
        try:
            found = os.lstat(f".{path}")
        except FileNotFoundError:
            self._repeating.discard(self._caller())  # its repeated call does not get as far as `open`
            missing[path] = time.monotonic() + TRUST_S
            raise OSError(errno.ESTALE if self._told.pop(path, None) else errno.ENOENT, path) from None
        if self._told.get(path) != _version(found):
            self._told[path] = _version(found)
            self._missing.pop(path, None)
        return found

    def _new(self, path: str) -> str:
        self._missing.pop(os.path.dirname(path), None)
        self._told[path] = (0, 0, 0)
        return f".{path}"

    def opendir(self, path: str) -> int:
        self._look_up(path)
        return 0

    def readdir(self, path: str, fd: int) -> Iterator[tuple[str, dict[str, int], int]]:
        for name in (".", ".."):
            yield name, {"st_ino": 1}, 0
        for entry in list(os.scandir(f".{path}")):
            yield entry.name, {"st_ino": entry.inode()}, 0

    def open(self, path: str, flags: int) -> int:
        """Open a file with close-to-open consistency, as NFS does."""
        stale = not os.path.lexists(f".{path}") or self._told.get(path) != _version(self._look_up(path))
        if stale and self._caller() not in self._repeating:
            self._repeating.add(self._caller())
            raise OSError(errno.ESTALE, path)
        self._repeating.discard(self._caller())
        return os.open(f".{path}", flags & ~(os.O_APPEND | os.O_DIRECT))

    def create(self, path: str, mode: int, flags: int) -> int:
        return os.open(self._new(path), flags & ~(os.O_APPEND | os.O_DIRECT), mode)

    def read(self, path: str, size: int, offset: int, fd: int) -> bytes:
        return os.pread(fd, size, offset)

    def write(self, path: str, data: bytes, offset: int, fd: int) -> int:
        return os.pwrite(fd, data, offset)

    def fallocate(self, path: str, mode: int, offset: int, size: int, fd: int) -> None:
        file_calls.allocate(fd, mode, offset, size)

    def fsync(self, path: str, data_only: int, fd: int) -> None:
        os.fsync(fd)

    def release(self, path: str, fd: int) -> None:
        os.close(fd)

    def truncate(self, path: str, size: int, fd: int | None = None) -> None:
        os.truncate(fd or f".{path}", size)

    def mkdir(self, path: str, mode: int) -> None:
        os.mkdir(self._new(path), mode)

    def mknod(self, path: str, mode: int, device: int) -> None:
        os.mknod(self._new(path), mode, device)

    def symlink(self, path: str, target: str) -> None:
        os.symlink(target, self._new(path))

    def link(self, path: str, old: str) -> None:
        os.link(f".{old}", self._new(path), follow_symlinks=False)

    def rename(self, old: str, path: str) -> None:
        os.rename(f".{old}", self._new(path))
        self._told.pop(old, None)
        if os.path.isdir(f".{path}"):  # the kernel's names inside it have moved along
            for inside in [known for known in list(self._told) if known.startswith(f"{old}/")]:
                self._told[path + inside.removeprefix(old)] = self._told.pop(inside)

    def unlink(self, path: str) -> None:
        os.unlink(f".{path}")
        self._told.pop(path, None)

    def rmdir(self, path: str) -> None:
        os.rmdir(f".{path}")
        self._told.pop(path, None)

    def readlink(self, path: str) -> str:
        return os.readlink(f".{path}")

    def chmod(self, path: str, mode: int) -> None:
        os.chmod(f".{path}", mode)

    def chown(self, path: str, uid: int, gid: int) -> None:
        os.lchown(f".{path}", uid, gid)

    def utimens(self, path: str, times: tuple[int, int] | None = None) -> None:
        old, now = os.lstat(f".{path}"), time.time_ns()
        pairs = zip(times or (now, now), (old.st_atime_ns, old.st_mtime_ns), strict=True)
        read, written = ({_UTIME_NOW: now, _UTIME_OMIT: kept}.get(asked, asked) for asked, kept in pairs)
        os.utime(f".{path}", ns=(read, written), follow_symlinks=False)

    def statfs(self, path: str) -> dict[str, int]:
        found = os.statvfs(".")
        return {name: getattr(found, name) for name in dir(found) if name.startswith("f_")}


class LockingView(CachedView):
    """A `CachedView` whose locks exclude all hosts.  Without these operations, each host's kernel keeps its own.

    As on NFS, a file's cache is written back before each unlock, and dropped after each lock.  `uncache` does both.
    """

    def __init__(
        self, directory: str, caller: Callable[[], object], locks: SharedLocks, uncache: Callable[[str], None]
    ) -> None:
        super().__init__(directory, caller)
        self._locks, self._uncache = locks, uncache

    def flock(self, path: str, fd: int, operation: int) -> None:
        self._change_lock(path, partial(self._locks.flock, fd, operation), releases=bool(operation & fcntl.LOCK_UN))

    def lock(self, path: str, fd: int, owner: int, command: int, record: Any) -> None:
        """Carry out fcntl().  `record` is its `struct flock`."""
        wanted = record.l_type, record.l_start, record.l_len
        if command == fcntl.F_GETLK:
            record.l_type, record.l_start, record.l_len = self._locks.in_the_way(fd, owner, wanted)
        elif record.l_type != fcntl.F_UNLCK or self._locks.has_locked(fd, owner):  # each close() asks for an unlock
            take = partial(self._locks.take, fd, owner, wanted, waits=command == fcntl.F_SETLKW)
            self._change_lock(path, take, releases=record.l_type == fcntl.F_UNLCK)

    def _change_lock(self, path: str, change: Callable[[], None], releases: bool) -> None:
        if releases:
            self._uncache(path)
        change()
        if not releases:
            self._uncache(path)

    def release(self, path: str, fd: int) -> None:
        self._locks.closed(fd)
        super().release(path, fd)


def _version(found: os.stat_result) -> tuple[int, int, int]:
    return found.st_ino, found.st_ctime_ns, found.st_size


def mount(directory: str) -> None:
    """Cover a directory with its cached view, until this host ends.  Raises LabError."""
    server = subprocess.Popen(
        [sys.executable, "-W", "ignore::RuntimeWarning:runpy", "-m", __name__, directory],
        cwd=Path(__file__).parents[3],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert server.stdout is not None
    with server.stdout as lines:
        said = lines.readline()
        if said != _MOUNTED and _MOUNTED not in lines:
            hint = f"it needs a /dev/fuse that you may use, and {remedies.install('fuse3')}"
            raise LabError(f"{directory} cannot be cached: {said.decode(errors='replace').strip()}", hint)


def serve(directory: str, place: str) -> None:
    """Serve the view of a directory until it is unmounted.  `place` is libfuse's mount point."""
    os.environ["FUSE_LIBRARY_NAME"] = "fuse3"  # version 2 cannot drop a file's cache
    import mfusepy  # raises OSError without it

    class WithLockOwners(mfusepy.FUSE):  # type: ignore[misc]  # the library has no types
        def lock(self, path: bytes, file: Any, command: int, record: Any) -> None:
            self.operations.lock(
                os.fsdecode(path), file.contents.fh, file.contents.lock_owner, command, record.contents
            )

    def uncache(path: str) -> None:
        mounted = ctypes.c_void_p(libfuse.fuse_get_context().contents.fuse)
        libfuse.fuse_invalidate_path(mounted, os.fsencode(path))

    libfuse = mfusepy._libfuse  # it does not wrap these calls
    locks = SharedLocks(libfuse.fuse_interrupted)
    syscalls.set_name(PROCESS_NAME.encode())
    os.umask(0)
    with contextlib.suppress(RuntimeError):  # libfuse has said why
        WithLockOwners(
            LockingView(directory, mfusepy.fuse_get_context, locks, uncache),
            place,
            foreground=True,
            fsname="lab",
            subtype=KIND,
            use_ino=True,
            default_permissions=True,
            entry_timeout=TRUST_S,
            attr_timeout=TRUST_S,
        )


if __name__ == "__main__":
    try:
        serve(sys.argv[1], sys.argv[1])
    except OSError as error:
        sys.exit(str(error))
