"""The caller's files that a job has itself, because its node could open the very same ones by name.

To the job and to a move they are ordinary open files.  Where the caller keeps one open, the shim shares it with the job
in the same way, and tells `omview run` where the job has left it.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Sequence

from omcore.capture import pod_processes
from omcore.capture.saved_streams import SavedNamedFiles
from omcore.host.linux import kcmp, procfs
from omcore.protocol import pieces
from omcore.shim.inherited.repetition import NEVER, Repetition
from omcore.shim.protocol import StartNamedFile

_KEPT_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_SYNC | os.O_NONBLOCK


class NamedFiles:
    """Those of one job, usually none.  `fds` are our copies, by the numbers that they have in the caller."""

    def __init__(self) -> None:
        self.fds: dict[int, int] = {}
        self.unshared: list[int] = []  # those that the caller has opened only for the job
        self._positions: dict[int, int] = {}  # at the last look
        self._holders: list[tuple[int, int, int]] = []  # until a restore has made them
        self._is_announced, self._announcement = True, Repetition()
        self._reported = self._confirmed = b""
        self._report = Repetition()

    def open(self, wanted: Sequence[StartNamedFile]) -> None:
        """Open each of these files that this node has."""
        for one in wanted:
            with contextlib.suppress(OSError):  # the job gets that one forwarded
                self.fds[one.number] = _open_same(one)
        self.unshared = [one.number for one in wanted if one.number in self.fds and not one.is_shared]
        self._is_announced = not any(one.number <= 2 for one in wanted)
        self._reported = self._confirmed = self._packed_positions()

    def close_unshared(self) -> None:
        """Leave those files to the job, so that its close() releases their locks."""
        while self.unshared:
            if (fd := self.fds.pop(self.unshared.pop(), None)) is not None:
                os.close(fd)

    def number_of(self, pid: int, fd: int) -> int | None:
        """Return the caller's descriptor for which this one of the job stands, if any."""
        return next((number for number, ours in self.fds.items() if kcmp.same_file(os.getpid(), ours, pid, fd)), None)

    def _packed_positions(self) -> bytes:
        for number, fd in self.fds.items():
            self._positions[number] = _position(fd)
        return b"".join(pieces.POSITION.pack(*one) for one in sorted(self._positions.items()))

    def report_now(self) -> None:
        """Have the next `look` send the positions, if they have changed."""
        if (positions := self._packed_positions()) != self._reported:
            self._reported = positions
            self._report.hurry()

    def look(self, now: float, ended: bool, send: Callable[[bytes], None]) -> float:
        """Send what is due, and return when to look again."""
        due = NEVER
        if ended:
            self.report_now()
            self.close()  # the end of a job means that its files are closed, and its locks free
        elif not self._is_announced:
            announcement = pieces.pack(pieces.HAS_INPUT, sum(1 << fd for fd in self._positions if fd <= 2))
            due = self._announcement.send_if_due(now, lambda: send(announcement))
        if self._reported != self._confirmed:
            report = pieces.pack(pieces.POSITIONS, 0, data=self._reported)
            due = min(due, self._report.send_if_due(now, lambda: send(report)))
        return due

    def answered(self, subject: int, offset: int, flag: int, data: bytes) -> None:
        """Handle a piece from the job's home."""
        if subject == pieces.HAS_INPUT:
            self._is_announced = True
        elif subject == pieces.POSITIONS:
            self._confirmed = data

    def owes(self) -> bool:
        """Return whether the job's home has yet to learn a position."""
        return self._packed_positions() != self._confirmed

    def save(self) -> SavedNamedFiles:
        """Return the state for relay.img; the job is frozen."""
        self._packed_positions()
        opened = list(procfs.descriptors(pod_processes.pids())) if self.fds else []
        holders = []
        for number, ours in self.fds.items():
            same = ((number, pid, fd) for pid, fd, _ in opened if kcmp.same_file(os.getpid(), ours, pid, fd))
            if holder := next(same, None):
                holders.append(holder)
        return SavedNamedFiles(list(self._positions.items()), holders, self._is_announced)

    def load(self, saved: SavedNamedFiles) -> None:
        """Continue a saved state; raises ValueError if it is damaged."""
        self._positions, self._holders, self._is_announced = dict(saved.positions), saved.holders, saved.is_announced
        if len(saved.holders) > pieces.MOST_DESCRIPTORS + 1:
            raise ValueError("it has too many of its caller's files")

    def share_again(self) -> None:
        """Take copies from the restored job; raises ValueError.  A file that it has closed keeps its last position."""
        while self._holders:
            number, pid, fd = self._holders.pop()
            if (ours := pod_processes.borrow(pid, fd)) < 0:
                raise ValueError(f"its descriptor {number} cannot be shared with its caller")
            self.fds[number] = ours

    def close(self) -> None:
        """Close our copies."""
        while self.fds:
            os.close(self.fds.popitem()[1])


def _position(fd: int) -> int:
    try:
        return int(procfs.fdinfo("self", fd)["pos"])  # lseek() would wait while the job reads from a disk that hangs
    except PermissionError:  # before Linux 5.14, because the shim is undumpable
        return os.lseek(fd, 0, os.SEEK_CUR)


def _open_same(wanted: StartNamedFile) -> int:
    """Open a file of the caller; raises OSError, also if its name leads to another."""
    name = os.open(wanted.path, os.O_PATH | os.O_CLOEXEC)
    try:
        # A link in /proc could lead through one of our descriptors, and so out of the pod.
        is_direct = os.readlink(link := f"/proc/self/fd/{name}") == wanted.path
        if not (is_direct and stat.S_ISREG(os.fstat(name).st_mode)):
            raise FileNotFoundError
        fd = os.open(link, wanted.flags & _KEPT_FLAGS | os.O_NONBLOCK | os.O_CLOEXEC)  # a lease must not stop us
    finally:
        os.close(name)
    try:
        found = os.fstat(fd)  # only to open it makes NFS ask its server
        has_its_time = wanted.changed_ns in (0, found.st_ctime_ns) or 0 < wanted.grows_since_ns <= found.st_ctime_ns
        if found.st_ino != wanted.inode or not has_its_time:
            raise FileNotFoundError
        os.set_blocking(fd, not wanted.flags & os.O_NONBLOCK)
        os.lseek(fd, wanted.position, os.SEEK_SET)
    except OSError:
        os.close(fd)
        raise
    return fd
