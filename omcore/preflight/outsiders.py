"""Finds outside processes that share a job's deleted files, /tmp files, logs, named pipes or locks.

The processes of the job's own pod are left to the rules for parts.  A list of PIDs cannot tell who is outside, because
a job forks while it is examined: `Members` can.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from omcore.capture import pipe_ends
from omcore.capture.open_files import borrow_each
from omcore.host.linux import procfs
from omcore.host.linux.proc import is_file_server, lock_rows, stat, tree

File = tuple[int, int]
"""Device and inode."""
_LOOKS = 4


class Members:
    """Contains the `listed` PIDs, all that descend from `root` when asked, and those that have ended by then."""

    def __init__(self, root: int, listed: Iterable[int] = ()) -> None:
        self._root = root
        self._listed = frozenset(listed)

    def __contains__(self, pid: object) -> bool:
        if not isinstance(pid, int) or pid <= 0:  # the kernel shows 0 for a process of another PID namespace
            return False
        # Twice, because an ancestor that ends meanwhile breaks the chain.
        return pid in self._listed or self._descends(pid) or self._descends(pid) or _has_ended(pid)

    def _descends(self, pid: int) -> bool:
        while pid != self._root and (found := stat(pid)) is not None:
            pid = found.ppid
        return pid == self._root


class _Holder(NamedTuple):
    pid: int
    fd: int
    name: str
    file: File
    flags: int
    in_pod: bool


def of_deleted(written: Mapping[File, bool], root: int) -> Iterator[tuple[int, str]]:
    """Yield PID and path for each process outside the job that shares a deleted file which it or the job can write.

    `written` maps the job's deleted files to whether the job can write them.
    """
    for one in _holders(lambda link: link.endswith(procfs.DELETED), root) if written else ():
        is_shared = one.file in written and (written[one.file] or one.flags & os.O_ACCMODE)
        if is_shared and not (one.in_pod or is_file_server(one.pid)):
            yield one.pid, one.name


def of_scratch(files: set[tuple[File, str]], root: int) -> Iterator[tuple[int, str]]:
    """Yield PID and path for each process outside the job that can write to one of these files in /tmp."""
    links = {link for _, link in files}
    for one in _holders(lambda link: link in links, root) if files else ():
        if not one.in_pod and (one.file, one.name) in files and one.flags & os.O_ACCMODE:
            yield one.pid, one.name


def of_locks(locked: Mapping[str, str], root: int) -> Iterator[tuple[int, str]]:
    """Yield PID and path for each process outside the job that waits for a lock on one of the `locked` files."""
    rows = lock_rows() if locked else ()
    waiting = [row for row in rows if row[1] == "->" and row[2] in ("POSIX", "FLOCK") and row[6] in locked]
    for row in waiting:
        if (pid := int(row[5])) > 0 and pid not in Members(root):
            yield pid, locked[row[6]]


def of_pipes(pipes: set[tuple[File, str]], root: int) -> Iterator[tuple[str, int, str]]:
    """Yield (preflight table key, PID, path) for each of these named pipes that a move would break."""
    links = {link for _, link in pipes}
    ends: dict[File, list[_Holder]] = {file: [] for file, _ in pipes}
    for one in _holders(lambda link: link in links, root) if pipes else ():
        if one.file in ends and not one.flags & os.O_PATH:
            ends[one.file].append(one)
    for holders in ends.values():
        if outsider := next((one for one in holders if not one.in_pod), None):
            yield "pipe_shared", outsider.pid, outsider.name
        elif _lacks_other_end(holders, root):
            yield "pipe_end", holders[0].pid, holders[0].name


def _lacks_other_end(holders: list[_Holder], root: int) -> bool:
    """Return whether a pipe's other end is outside the job."""
    access = {one.flags & os.O_ACCMODE for one in holders}
    if access not in ({os.O_RDONLY}, {os.O_WRONLY}):
        return False
    return other_end_is_outside(root, holders[0].name, os.O_RDONLY in access, lambda: _has_other_end(holders))


def _has_other_end(holders: list[_Holder]) -> bool:
    """Ask the pipe, as other users' descriptors are hidden."""
    seen = set()
    for _, file in borrow_each((one.pid, one.fd) for one in holders):
        with contextlib.suppress(OSError):  # the number has been reused
            seen.add(pipe_ends.other_end(file))
    return pipe_ends.OPEN in seen or len(seen) > 1


def other_end_is_outside(root: int, link: str, reads: bool, is_open: Callable[[], bool]) -> bool:
    """Return whether only outsiders hold the other end of a pipe that the tree `reads`, or else writes.

    `is_open` asks the pipe whether anybody does.  A short-lived child can escape one look, so there are several.
    """
    for _ in range(_LOOKS):
        if not is_open() or _holds_end(root, link, os.O_WRONLY if reads else os.O_RDONLY):
            return False
    return is_open()


def _holds_end(root: int, link: str, access: int) -> bool:
    for pid, fd, its in procfs.descriptors(tree(root)):
        if its == link:
            with contextlib.suppress(OSError):  # it was closed
                flags = procfs.parse_flags(procfs.read(pid, f"fdinfo/{fd}"))
                if flags & os.O_ACCMODE in (access, os.O_RDWR) and not flags & os.O_PATH:
                    return True
    return False


def _has_ended(pid: int) -> bool:
    try:
        os.getpgid(pid)  # /proc may hide the processes of other users
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False


def _holders(wanted: Callable[[str], bool], root: int) -> Iterator[_Holder]:
    for pid, fd, link in procfs.descriptors(procfs.pids()):
        if wanted(link):
            with contextlib.suppress(OSError, KeyError):  # it was closed
                in_pod = os.readlink(f"/proc/{pid}/ns/pid") == os.readlink(f"/proc/{root}/ns/pid")
                info, flags = os.stat(f"/proc/{pid}/fd/{fd}"), int(procfs.fdinfo(pid, fd)["flags"], 8)
                yield _Holder(pid, fd, link.removesuffix(procfs.DELETED), (info.st_dev, info.st_ino), flags, in_pod)
