"""Recognises a file or directory later, also under another name.  Blocking."""

from __future__ import annotations

import contextlib
import ctypes
import os
import stat
import struct
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from omcore.checkpoints.recovery.files.saved_files import Saved, Stamp, above
from omcore.common.libc import libc

MOST_SEARCHED = 20_000
_AT_FDCWD, _NOFOLLOW, _BTIME, _BTIME_AT = -100, 0x100, 0x800, 80


def born_ns(path: str) -> int:
    """Return when an inode was made; 0 where the file system or the C library does not tell."""
    found = ctypes.create_string_buffer(256)
    if not hasattr(libc, "statx") or libc.statx(_AT_FDCWD, os.fsencode(path), _NOFOLLOW, _BTIME, found):
        return 0
    seconds, nanoseconds = struct.unpack_from("qI", found, _BTIME_AT)
    return int(seconds * 10**9 + nanoseconds) if struct.unpack_from("I", found)[0] & _BTIME else 0


def stamp_of(path: str, info: os.stat_result, local: bool) -> Stamp:
    """Return a file's inode metadata.  `local` is False for files served by home, whose inodes and ctimes are fake."""
    if not local:
        return Stamp(info.st_mode, info.st_mtime_ns)
    born = born_ns(path) if stat.S_ISDIR(info.st_mode) or info.st_nlink == 1 else 0
    return Stamp(
        mode=info.st_mode,
        mtime_ns=info.st_mtime_ns,
        ctime_ns=info.st_ctime_ns,
        inode=info.st_ino,
        born_ns=born,
        uid=info.st_uid,
        gid=info.st_gid,
    )


def is_same_inode(file: Saved, path: str) -> bool:
    """Return whether `path` is the very file that was recorded, as far as its stamp tells; raises OSError."""
    if file.stamp is None or file.stamp.inode not in (0, os.lstat(path).st_ino):
        return False
    return not file.stamp.born_ns or born_ns(path) in (0, file.stamp.born_ns)


def untouched(info: os.stat_result, stamp: Stamp, renamed: bool = False) -> bool:
    """Return whether the inode shows that a file is unmodified.  Only the kernel can set its change time."""
    if not stamp.ctime_ns:
        return info.st_mtime_ns // 10**9 == stamp.mtime_ns // 10**9
    if not stamp.inode:  # then `ctime_ns` is the time of the freeze
        return info.st_mtime_ns == stamp.mtime_ns and info.st_ctime_ns <= stamp.ctime_ns
    same = (info.st_ino, info.st_mtime_ns) == (stamp.inode, stamp.mtime_ns)
    return same and (renamed or info.st_ctime_ns == stamp.ctime_ns)


def entries(roots: Iterable[str], most: int = MOST_SEARCHED) -> Iterator[os.DirEntry[str]]:
    """Yield up to `most` entries below the roots, breadth first, without crossing file systems."""

    def walk() -> Iterator[os.DirEntry[str]]:
        seen: set[str] = set()
        for root in roots:
            waiting, device = deque([root]), -1
            while waiting:
                with contextlib.suppress(OSError):
                    here = os.lstat(path := waiting.popleft()).st_dev
                    device = here if path == root else device
                    if path in seen or here != device:
                        continue
                    seen.add(path)
                    with os.scandir(path) as listing:
                        for entry in listing:
                            yield entry
                            if entry.is_dir(follow_symlinks=False):
                                waiting.append(entry.path)

    return islice(walk(), most)


class Renamed:
    """Searches for a renamed file or directory near its old location."""

    def __init__(self) -> None:
        self._near: dict[tuple[str, ...], dict[int, str]] = {}

    def find(self, path: str, stamp: Stamp) -> str:
        """Return the present name of what was at `path`, or ""."""
        if not stamp.born_ns:
            return ""
        roots = tuple(one for one in above(path) if os.path.isdir(one))[:3]
        if roots not in self._near:
            self._near[roots] = {entry.inode(): entry.path for entry in entries(roots)}
        found = self._near[roots].get(stamp.inode, "")
        return found if found and born_ns(found) == stamp.born_ns else ""


def bytes_below(top: str) -> int:
    """Return the room that the `entries` below a directory take on the disk."""
    blocks = 0
    for entry in entries([top]):
        with contextlib.suppress(OSError):
            blocks += entry.stat(follow_symlinks=False).st_blocks
    return blocks * 512
