"""Opens and guards a job's original shared memory files while its processes map FUSE files in their place.

A process that opened such a file by name would see stale bytes, so the shim takes a write lease.  The kernel grants the
lease only if nobody else has the file open, and then blocks each open() for up to fs.lease-break-time.
"""

from __future__ import annotations

import fcntl
import os
import time

from omcore.capture.kinds.memory import contents, nameless
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.forwarding.memory import regions
from omcore.forwarding.memory.pager import store_whole
from omcore.forwarding.memory.regions import Region
from omcore.host.linux import procfs

_PATIENCE = 2 / 3  # of fs.lease-break-time


def open_real(which: Region, pids: list[int]) -> int:
    """Open a shared memory file of held processes, or a copy if it is only mapped; raises OSError or ValueError."""
    mappings = [(pid, one) for its, pid, one in regions.mappings(pids, flags=True) if its == which]
    paths = [nameless.link_of(pid, fd) for its, pid, fd in regions.descriptors(pids) if its == which]
    file = nameless.find({pid: [one] for pid, one in mappings}).get(nameless.key(mappings[0][1]))
    if file and not (paths or file.name):
        file.mappings = mappings
        return _copy(file)
    with open(paths[0] if paths else file.name if file else which[0], "r+b", buffering=0) as real:
        if os.fstat(real.fileno()).st_ino != which[1]:
            raise ValueError(f"{which[0]} has just been replaced")
        if which[0].startswith(nameless.MEMFD) and fcntl.fcntl(real, fcntl.F_GET_SEALS) & ~fcntl.F_SEAL_SEAL & 31:
            raise ValueError(f"{which[0]} is sealed")
        return os.dup(real.fileno())


def _copy(file: nameless.NamelessFile) -> int:
    with open(os.memfd_create(file.path.removeprefix(nameless.MEMFD)[-60:]), "r+b", buffering=0) as copy:
        reading = contents.PageReader(True, lambda offset, data: store_whole(copy.fileno(), data, offset))
        with Helpers() as helpers:
            reading.read(file, helpers)
        copy.truncate(reading.size)
        return os.dup(copy.fileno())


def passes_descriptors(pids: list[int]) -> bool:
    """Return whether any socket has descriptors in flight, one of which could refer to a shared memory region."""
    for pid, fd in procfs.sockets(pids):
        try:
            if procfs.fdinfo(pid, fd).get("scm_fds", "0") != "0":
                return True
        except FileNotFoundError, ProcessLookupError:
            continue
    return False


class Leases:
    """Write leases that detect any open() of a job's original shared memory files while their content is stale."""

    def __init__(self) -> None:
        self.files: list[int] = []
        self._unbroken_at = time.monotonic()

    def take(self, files: list[int]) -> None:
        """Take a lease on every named file, or on none; raises OSError."""
        before = len(self.files)
        try:
            for fd in (fd for fd in files if os.fstat(fd).st_nlink):
                fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
                self.files.append(fd)
        except OSError:
            self.release(before)
            raise
        if not before:
            self._unbroken_at = time.monotonic()

    def release(self, but: int = 0) -> None:
        """Release all leases except the first `but`."""
        while len(self.files) > but:
            fcntl.fcntl(self.files.pop(), fcntl.F_SETLEASE, fcntl.F_UNLCK)

    def broken(self) -> bool:
        """Return whether any process has tried to open a leased file."""
        now = time.monotonic()
        if any(fcntl.fcntl(fd, fcntl.F_GETLEASE) != fcntl.F_WRLCK for fd in self.files):
            return True
        self._unbroken_at = now
        return False

    def run_out(self) -> bool:
        """Return whether the kernel's lease-break-time is about to expire."""
        limit_s = int(procfs.read("sys/fs", "lease-break-time"))
        return 0 < _PATIENCE * limit_s < time.monotonic() - self._unbroken_at

    def names(self) -> list[str]:
        """Return the paths of the leased files that have not been deleted."""
        return [os.readlink(f"/proc/self/fd/{fd}") for fd in self.files if os.fstat(fd).st_nlink]
