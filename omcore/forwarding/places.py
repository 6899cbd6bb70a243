"""A job lends its /tmp, /var/tmp and /dev/shm to a worker on the same node, which mounts them over its server's.

Both then use one kernel's files, so shared memory, futexes and sockets need no help.  The job must not move meanwhile.
A socket pair, the *link*, tracks the loan: the worker's pod closes its end when it unmounts the directories or exits.
"""

from __future__ import annotations

import os
import select

from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.temp_files.home_search import LIVE
from omcore.forwarding import holdings
from omcore.forwarding.memory import worker_memory
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.ptrace import SeizeError

MOST_DESCRIPTORS = 1 + len(LIVE)


def _places() -> list[str]:
    return list(filter(os.path.isdir, LIVE))


class Loans:
    """Lends a job's temporary directories to workers on the same node."""

    def __init__(self, userns: bool) -> None:
        self._userns = userns
        self._links: dict[int, bool] = {}  # whether that worker shares memory

    def lend(self, stream: int) -> None:
        """Send a worker copies of the temporary directories' mounts, and a socket to close after use.

        Raises OSError.
        """
        self.outstanding()
        ours, theirs = syscalls.socketpair()
        self._links[ours] = False
        handed = [theirs]
        try:
            self._allow_copies(True)
            for place in _places():
                handed.append(syscalls.copy_mounts(place))
            syscalls.send_fds(stream, handed)
        finally:
            self._allow_copies(False)
            for fd in handed:
                os.close(fd)

    def _allow_copies(self, allowed: bool) -> None:
        if self._userns:
            _allow_mount_copies(allowed)

    def outstanding(self) -> bool:
        """Return whether a worker still has the job's temporary directories mounted."""
        poll = select.poll()
        for fd in self._links:
            poll.register(fd, 0)
        for fd, _ in poll.poll(0):
            del self._links[fd]
            os.close(fd)
        return bool(self._links)

    def sharers(self) -> list[int]:
        """Return the sockets to returned workers that still map shared memory through FUSE; discards late replies."""
        self.outstanding()
        for link in self._links:
            while worker_memory.hear(link, 0):
                self._links[link] = True
        return [link for link, shares in self._links.items() if shares]


class Borrowed:
    """The job's /tmp, /var/tmp and /dev/shm, mounted directly in the pod of a worker on the same node.

    The worker must be stopped during each change.  The methods raise OSError or ValueError.
    """

    def __init__(self) -> None:
        self.lender = ""  # the job's id
        self.link = -1
        self.for_good = False  # the worker maps its job's real shared memory
        self._mounted: list[str] = []

    def take(self, lender: str, handed: list[int], pids: list[int]) -> None:
        """Mount the job's temporary directories from the descriptors that its shim sent.  The caller closes those."""
        link, *mounts = handed
        directories = holdings.working_directories(pids)
        try:
            for place, mount in zip(_places(), mounts, strict=True):
                syscalls.attach_mounts(mount, place)
                self._mounted.append(place)
            self.lender, self.link = lender, os.dup(link)
        except OSError, ValueError:
            self.drop()
            raise
        for pid, path in directories.items():
            try:
                _change_directory(pid, path)
            except ValueError:
                continue  # the server keeps showing it

    def give_back(self, pids: list[int]) -> None:
        """Return the job's temporary directories and use the server again, unless the worker has files in use there."""
        if self.for_good:
            raise ValueError("it has returned to its job for their shared memory")
        for _, text in holdings.of_borrowed_places(pids):
            raise ValueError(f"it {text}")
        directories = holdings.working_directories(pids)
        if any(path.endswith(procfs.DELETED) for path in directories.values()):
            raise ValueError("it works in a deleted directory")
        for pid, path in directories.items():  # what can fail, fails while nothing has changed
            _change_directory(pid, path)
        self._unmount()
        for pid, path in directories.items():
            _change_directory(pid, path)
        self.drop()

    def _unmount(self) -> None:
        while self._mounted:
            syscalls.unmount(self._mounted.pop())

    def drop(self) -> None:
        """Unmount the job's temporary directories, even if the worker still uses them."""
        self._unmount()
        if self.link >= 0:
            os.close(self.link)
        self.lender, self.link = "", -1


def _change_directory(pid: int, path: str) -> None:
    try:
        with AgentSession(pid) as agent:
            agent.call("chdir", agent.argument(os.fsencode(path) + b"\0"))
    except SeizeError as error:
        raise ValueError(f"its working directory cannot be changed: {error}") from error


def _allow_mount_copies(allowed: bool) -> None:
    """Allow or forbid detached mounts, which count as mount namespaces.  The job has no capability to make one."""
    with open("/proc/sys/user/max_mnt_namespaces", "wb", buffering=0) as limit:
        limit.write(b"64" if allowed else b"0")
