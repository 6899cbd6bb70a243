"""Recognises an open SQLite database, which must stay the very same file.

SQLite remembers the inode number, and Linux has no call that gives one to a copy.  With another number it refuses every
write as "readonly".  In WAL mode it does write, but leaves the log unmerged when it closes the database.
"""

from __future__ import annotations

import fcntl
import os

from omcore.capture import pod_processes

ROLLBACK, WAL = "rollback", "wal"
_MAGIC, _VERSION_AT, _WAL_VERSION = b"SQLite format 3\0", 18, b"\2"
_SMALLEST_PAGE = 512
LOCKED_BYTES = ("1073741824", "1073741825", "1073741826")  # where SQLite's locks begin
_OF_THE_LOG = tuple(map(str, range(120, 129)))
_ENDINGS = (".sqlite", ".sqlite3", ".db")


def is_its_lock(path: str, start: str) -> bool:
    """Return whether a record lock that begins at this byte is SQLite's, on a database or on the index of its log."""
    return start in LOCKED_BYTES or (path.endswith("-shm") and start in _OF_THE_LOG)


def has_log(path: str) -> bool:
    """Return whether a regular file is a database in WAL mode; raises OSError."""
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as file:
        header = file.read(_VERSION_AT + 1)
    return header.startswith(_MAGIC) and header.endswith(_WAL_VERSION)


def journal(pid: int, fd: int, path: str, size: int, locks: str) -> str:
    """Return ROLLBACK or WAL if this regular file is a database that the process may write to; else "".

    `locks`: the descriptor's lines of fdinfo.  They and the name are all that a new or encrypted database shows.
    """
    if size % _SMALLEST_PAGE or path.startswith(("/proc/", "/sys/")) or (ours := pod_processes.borrow(pid, fd)) < 0:
        return ""
    try:  # through the process's own open file, because another opening would break a lease
        if fcntl.fcntl(ours, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDWR:
            return ""
        header = os.pread(ours, _VERSION_AT + 1, 0) if size else b""
    except OSError:  # such as with O_DIRECT, which SQLite does not use
        return ""
    finally:
        os.close(ours)
    if header.startswith(_MAGIC):
        return WAL if header.endswith(_WAL_VERSION) else ROLLBACK
    locked = any(start in locks.split() for start in LOCKED_BYTES)
    return ROLLBACK if locked or (not size and path.endswith(_ENDINGS)) else ""
