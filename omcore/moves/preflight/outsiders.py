"""Finds outside processes that share a job's deleted files, /tmp files, named pipes or locks, which a move breaks.

The processes of the job's own pod are left to the rules for parts.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from omcore.host.linux import procfs
from omcore.host.linux.proc import lock_rows, tree
from omcore.pods.shim import pipe_ends
from omcore.pods.shim.open_files import borrow_each

File = tuple[int, int]
"""Device and inode."""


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
        if not one.in_pod and one.file in written and (written[one.file] or one.flags & os.O_ACCMODE):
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
    own = set(tree(root)) if waiting else set()
    for row in waiting:
        if (pid := int(row[5])) > 0 and pid not in own:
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
        elif _lacks_other_end(holders):
            yield "pipe_end", holders[0].pid, holders[0].name


def _lacks_other_end(holders: list[_Holder]) -> bool:
    """Return whether a pipe's other end is outside the job.  Asks the pipe, as other users' descriptors are hidden."""
    if {one.flags & os.O_ACCMODE for one in holders} not in ({os.O_RDONLY}, {os.O_WRONLY}):
        return False
    seen = set()
    for _, file in borrow_each((one.pid, one.fd) for one in holders):
        with contextlib.suppress(OSError):  # the number has been reused
            seen.add(pipe_ends.other_end(file))
    return pipe_ends.OPEN in seen or len(seen) > 1


def _holders(wanted: Callable[[str], bool], root: int) -> Iterator[_Holder]:
    for pid, fd, link in procfs.descriptors(procfs.pids()):
        if wanted(link):
            with contextlib.suppress(OSError, KeyError):  # it was closed
                in_pod = os.readlink(f"/proc/{pid}/ns/pid") == os.readlink(f"/proc/{root}/ns/pid")
                info, flags = os.stat(f"/proc/{pid}/fd/{fd}"), int(procfs.fdinfo(pid, fd)["flags"], 8)
                yield _Holder(pid, fd, link.removesuffix(procfs.DELETED), (info.st_dev, info.st_ino), flags, in_pod)
