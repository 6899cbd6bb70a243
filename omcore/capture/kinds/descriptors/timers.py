"""Carries timerfd timers, which CRIU restores inexactly.

A periodic timer with an unread expiration would never fire again, which hangs Haskell programs.  An absolute timer
could fire up to a second early.  So the shim reads the timers while the job is stopped and rearms them before it
resumes, through borrowed descriptors.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from omcore.capture.clocks import Clock
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.open_files import borrow_each, borrow_rows
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs, syscalls

_NAMES = ("anon_inode:[timerfd]", "anon_inode:timerfd")
_REALTIME = 0
_READINGS = 8  # a very fast timer expires during each
_CANCELLED_WHEN_SET = 2  # TFD_TIMER_CANCEL_ON_SET: it ends, too, when somebody sets the machine's clock


class Timer(FileRow):
    """A timerfd."""

    clock: Unsigned
    flags: Unsigned
    expires_ns: Unsigned  # on its clock; 0: never
    interval_ns: Unsigned
    unread: Unsigned  # expirations


ENTRY = RelayEntry("timers", list[Timer])


class Timers(StateKind):
    """The timerfd timers of a tree."""

    def __init__(self) -> None:
        self._fds: list[tuple[int, int]] = []
        self._timers: list[Timer] = []

    def collect(self, tree: ProcessTree) -> None:
        """Find the timerfd descriptors of the tree."""
        self._fds = find(tree.living)

    def save(self, tree: ProcessTree) -> None:
        """Save when each timer expires."""
        ENTRY.write(tree.saved, look(self._fds, tree.clock))

    def load(self, tree: ProcessTree) -> None:
        """Load the state of each timerfd from relay.img."""
        self._timers = ENTRY.read(tree.saved)

    def before_resume(self, tree: ProcessTree) -> None:
        """Rearm the timers."""
        set_again(self._timers, tree.clock)


def find(pids: Iterable[int]) -> list[tuple[int, int]]:
    """Return the PID and descriptor of every timerfd that these processes hold."""
    return [(pid, fd) for pid, fd, target in procfs.descriptors(pids) if target in _NAMES]


def look(found: Iterable[tuple[int, int]], clock: Clock) -> list[Timer]:
    """Read the state of a stopped job's timers; closed ones are left out."""
    timers = []
    for (pid, number), fd in borrow_each(found):
        try:
            timers.append(_read(pid, number, fd, clock))
        except OSError, KeyError:
            continue
    return timers


def _read(pid: int, number: int, fd: int, clock: Clock) -> Timer:
    """Read a timer until it has not expired meanwhile.  Such an expiry would count as past and as still to come."""
    fields = procfs.fdinfo(pid, number)
    kind = int(fields["clockid"])
    ticks = int(fields["ticks"])
    for _ in range(_READINGS):
        left, every = syscalls.timer(fd)  # the kernel counts here what ran out unread, as it does in a read()
        now = _now(kind, clock)
        before, ticks = ticks, int(procfs.fdinfo(pid, number)["ticks"])
        if ticks == before:
            break
    if every and ticks and not left:  # not disarmed, which clears the ticks: it ran out while we asked
        left = every
    flags, expires = int(fields["settime flags"], 8), now + left if left else 0
    return Timer(pid, number, clock=kind, flags=flags, expires_ns=expires, interval_ns=every, unread=ticks)


def set_again(timers: list[Timer], clock: Clock) -> None:
    """Rearm the timers of a restored job before it resumes."""
    for timer, fd in borrow_rows(timers):
        every, ticks = timer.interval_ns, timer.unread
        try:
            if timer.expires_ns and timer.flags & _CANCELLED_WHEN_SET:
                syscalls.set_timer(fd, timer.flags, timer.expires_ns, every)
            elif timer.expires_ns:
                left = timer.expires_ns - _now(timer.clock, clock)
                if left <= 0 and every:  # it ran out meanwhile
                    missed = 1 + -left // every
                    left, ticks = left + missed * every, ticks + missed
                syscalls.set_timer(fd, 0, max(1, left), every)
            if ticks:
                syscalls.set_ticks(fd, ticks)
        except OSError:
            continue  # the timer stays as CRIU has restored it


def _now(kind: int, clock: Clock) -> int:
    return time.time_ns() if kind == _REALTIME else clock.now()
