"""Carries the position of directory listings that a job has in progress.

CRIU restores the position, but that means something only in the very same directory.  In a copy, such as one in another
node's /tmp, the program would miss some names and get others twice.  So a listing that has ended is put at the end of
the copy.  An unfinished listing fails the restore, unless its next names are the same in the copy.
"""

from __future__ import annotations

import os
import stat
import zlib
from collections.abc import Iterable
from itertools import islice

from omcore.capture import pod_processes
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs, syscalls

_NAMES = 32
_PROC = "/proc"  # its positions are PIDs, which hold everywhere


class Listing(FileRow):
    """A directory whose listing has begun."""

    directory: Unsigned  # a checksum that identifies it
    names: Unsigned  # a checksum of the next names; 0 at the end


ENTRY = RelayEntry("listings", list[Listing])


class ListingMismatch(ValueError):
    """A directory listing cannot continue in this node's copy of the directory."""


def look(pids: Iterable[int]) -> list[Listing]:
    """Return the directory listings that these stopped processes have begun."""
    files = ((pid, fd) for pid, fd, target in procfs.descriptors(pids) if target.startswith("/") and target != _PROC)
    return [Listing(pid, fd, *sums) for pid, fd in files if (sums := _sums(pid, fd))]


def under_way(pid: int, fd: int) -> bool:
    """Return whether a process has read some of a directory's names from the kernel, and not all."""
    return (sums := _sums(pid, fd)) is not None and sums[1] != 0


def go_on(listings: list[Listing]) -> None:
    """Check a restored job's directory positions, and move finished listings to the end of this node's directory.

    Raises `ListingMismatch` if an unfinished listing would continue with other names, or OSError.
    """
    for listing in listings:
        pid, fd = listing.pid, listing.fd
        here = _sums(pid, fd)
        if here is None or here[0] == listing.directory or here[1] == listing.names:
            continue
        if listing.names:
            path = os.readlink(f"/proc/{pid}/fd/{fd}")
            raise ListingMismatch(f"it is in the middle of listing {path}, whose names come in another order here")
        theirs = pod_processes.borrow(pid, fd)
        syscalls.skip_names(theirs)
        os.close(theirs)


def _sums(pid: int, fd: int) -> tuple[int, int] | None:
    """Return checksums of an open directory's identity and next names; None unless a listing has begun."""
    try:
        if not stat.S_ISDIR((info := os.stat(f"/proc/{pid}/fd/{fd}")).st_mode):
            return None
        position = int(procfs.fdinfo(pid, fd)["pos"])
        if not position:
            return None
        own = os.open(f"/proc/{pid}/fd/{fd}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.lseek(own, position, os.SEEK_SET)
            with os.scandir(own) as entries:
                names = [os.fsencode(entry.name) for entry in islice(entries, _NAMES)]
            which = b"%d %d" % (os.fstatvfs(own).f_fsid, info.st_ino)
            return zlib.crc32(which), 1 + zlib.crc32(b"/".join(names)) if names else 0
        finally:
            os.close(own)
    except OSError:
        return None  # closed or removed meanwhile
