"""Offers a job the caller's files by name, and moves their positions to where the job has left them.

See `omcore/shim/inherited/named_files.py` for the job's side.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from collections.abc import Iterable

from omcore.host.linux import procfs
from omcore.host.linux.removable import is_on_disks
from omcore.protocol import pieces
from omcore.types import RunSpec, replace
from omcore.types.redirections import NamedFile, Redirections

_OF_EACH_NODE = ("/proc/", "/sys/", "/dev/", "/run/")


def with_named_files(spec: RunSpec) -> RunSpec:
    """Return the request with the files that the job reads, on standard input and above descriptor 2.

    A file that it only writes is left out: with a position of its own, it would overwrite the caller's other programs.
    `omview run` takes the job's locks on such a file.
    """
    if spec.detach:
        return spec
    numbers = [one.number for one in spec.descriptors if one.kind == "path"]
    if spec.files != "check":  # or the job could not move to a node that lacks them
        numbers += [0, *(one.number for one in spec.descriptors if one.kind == "in")]
    named = tuple(filter(None, map(_named, numbers)))
    forwarded = (one.number for one in spec.descriptors if one.kind != "path")
    lockable = tuple(fd for fd in forwarded if stat.S_ISREG(os.fstat(fd).st_mode))
    if not (named or lockable):
        return spec
    return replace(spec, redirections=replace(spec.redirections or Redirections(), named=named, lockable=lockable))


def _named(fd: int) -> NamedFile | None:
    found, flags, path = os.fstat(fd), fcntl.fcntl(fd, fcntl.F_GETFL), os.readlink(f"/proc/self/fd/{fd}")
    if not (stat.S_ISREG(found.st_mode) and found.st_nlink) or flags & (os.O_WRONLY | os.O_PATH):
        return None
    if not path.isprintable() or (path.startswith(_OF_EACH_NODE) and not is_on_disks(path)):
        return None
    if "lock" in procfs.fdinfo("self", fd):  # a job that asks for the caller's lock would wait for ever
        return None
    position = os.lseek(fd, 0, os.SEEK_CUR)
    return NamedFile(fd, path, flags, position, inode=found.st_ino, changed_ns=found.st_ctime_ns)


class Positions:
    """The caller's positions in the files that it has offered."""

    def __init__(self, files: Iterable[NamedFile]) -> None:
        self._told = {file.number: file.position for file in files}

    def take(self, report: bytes) -> None:
        """Follow the job's report.  The caller may have read on since the same one."""
        for number, position in () if len(report) % pieces.POSITION.size else pieces.POSITION.iter_unpack(report):
            if self._told.get(number, position) != position:
                self._told[number] = position
                with contextlib.suppress(OSError, OverflowError):
                    os.lseek(number, position, os.SEEK_SET)
