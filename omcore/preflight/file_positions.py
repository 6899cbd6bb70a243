"""Finds a process's offsets in its open files, and the other processes that share those offsets.

`./run.sh > log` gives all of its programs one open file, and so one position: each writes after what the others
wrote.  A copy of one program would have a position of its own, and overwrite their lines.  So output that only ever
goes to the end of a file is carried by the deputy, which keeps the open file; see `omcore.adoption.image`.
"""

from __future__ import annotations

import contextlib
import os
import stat as st
from collections.abc import Container, Iterable, Iterator

import msgspec

from omcore.host.linux import kcmp, procfs


class Position(msgspec.Struct, frozen=True):
    """One descriptor of a regular file."""

    pid: int
    fd: int
    path: str  # as the kernel reports it, even if that is not valid text
    flags: int
    offset: int
    size: int
    unlinked: bool

    @property
    def reads(self) -> bool:
        """Whether the file is open read-only."""
        return self.flags & os.O_ACCMODE == os.O_RDONLY

    @property
    def appends(self) -> bool:
        """Whether the file is open with O_APPEND, so that writers cannot overwrite each other."""
        return bool(self.flags & os.O_APPEND)

    @property
    def at_end(self) -> bool:
        """Whether the next write goes to the end of the file."""
        return self.appends or self.offset >= self.size

    @property
    def has_unread(self) -> bool:
        """Whether a read would return something."""
        return self.flags & os.O_ACCMODE != os.O_WRONLY and self.offset < self.size

    @property
    def key(self) -> str:
        """The name by which CRIU identifies the file in an image."""
        return (self.path.removesuffix(procfs.DELETED) if self.unlinked else self.path).removeprefix("/")


class SharedPosition(msgspec.Struct, frozen=True):
    """An open file whose offset a process tree shares with a process outside the tree."""

    path: str
    owner: str  # "bash 4711"
    reads: bool
    appends: bool = False  # then the position does not matter


def position(pid: int, fd: int, path: str) -> Position | None:
    """Return a descriptor's position; None unless it is a regular file.  Raises FileNotFoundError if it is closed."""
    s = os.stat(f"/proc/{pid}/fd/{fd}")  # the size first: a file that only grows is then never behind the position
    if not st.S_ISREG(s.st_mode):
        return None
    info = procfs.fdinfo(pid, fd)
    flags, offset = int(info["flags"], 8), int(info["pos"])
    return Position(pid, fd, path, flags, offset=offset, size=s.st_size, unlinked=s.st_nlink == 0)


def positions(pids: Iterable[int], only: Container[str] | None = None) -> Iterator[Position]:
    """Yield the descriptors of regular files in these processes, or `only` of those paths."""
    for pid, fd, link in procfs.descriptors(pids):
        path = os.fsencode(link).decode("utf-8", "replace")
        with contextlib.suppress(OSError):  # closed meanwhile
            if path.startswith("/") and (only is None or path in only) and (file := position(pid, fd, path)):
                yield file


def is_carried(end: Position, others: list[Position]) -> bool:
    """Return whether a standard stream that goes to this file can go through a pipe instead.

    `others`: all descriptors of regular files in the process tree.  CRIU replaces all with this path by the pipe.
    """
    if end.reads or not end.at_end or "\ufffd" in end.path or "\n" in end.path:
        return False
    return all(other.fd in (1, 2) and not other.reads for other in others if other.path == end.path)


def is_shared(position: Position, pid: int, fd: int) -> bool:
    """Return whether another process's descriptor is the same open file, not just a file of the same name."""
    # If the kernel cannot tell, go by the name: refusing a move unnecessarily is the safer mistake.
    return kcmp.same_file(position.pid, position.fd, pid, fd, if_unavailable=True)
