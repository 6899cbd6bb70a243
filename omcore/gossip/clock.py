"""A clock that neither runs backwards nor jumps over a stall, and timers that use it."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count

EPSILON_S = 1e-6  # a caller that wakes exactly at a deadline must find it due, whatever float rounding did
STALL_S = 0.25  # any later, and the process was frozen or starved, so the silence of other nodes proves nothing
BEHIND_MOST_S = 10.0  # a permanent message backlog delays failure detection by at most this much


class InnerClock:
    """The gossip protocol's own (inner) time, which never decreases and excludes stalls of this process.

    `t` is the inner time; it starts at the first `now`.  A stall is a reading that comes more than STALL_S after `due`,
    the time at which the caller wanted to read again.  Inner time then goes on to `due` only and stands there for
    STALL_S (`holding`), so that messages of the meantime are read before anybody is judged.

    Inner time also stands still while messages wait to be read (`unread_since`): the missing answer may be among them.
    """

    __slots__ = ("_hold", "_seen", "late_s", "t", "unread_since")

    def __init__(self) -> None:
        self.t = float("-inf")
        self.unread_since: float | None = None  # in the caller's time
        self.late_s = 0.0  # how far behind the caller was at the last reading
        self._seen = 0.0
        self._hold = 0.0

    @property
    def started(self) -> bool:
        """Whether the clock was ever read."""
        return self.t != float("-inf")

    @property
    def holding(self) -> bool:
        """True while time stands still after a stall; due timers must wait."""
        return self._hold > 0

    def read(self, now: float, due: float = float("inf")) -> bool:
        """Advance the clock to `now`; return True if the process stalled, waking over STALL_S after `due`."""
        if not self.started:
            self.t = self._seen = now
            return False
        read = now if self.unread_since is None else max(min(now, self.unread_since), now - BEHIND_MOST_S)
        step = max(0.0, read - self._seen)
        self.late_s = max(now - read, step - max(0.0, due - self.t))
        self._seen = max(read, self._seen) if read < now else now
        if self._hold > 0:  # do not count a second stall at once: a process that is always late must progress
            used = min(self._hold, step)
            self._hold = 0.0 if used >= self._hold - EPSILON_S else self._hold - used
            self.t += min(step - used, max(0.0, due - self.t))
            return False
        ahead = max(0.0, due - self.t)
        stalled = step > ahead + STALL_S
        if stalled:
            self._hold = STALL_S
        self.t += ahead if stalled else step
        return stalled

    def peek(self, now: float) -> float:
        """Return this clock's time, which excludes stalls, at the caller's time `now`, without advancing it."""
        return self.t + max(0.0, now - self._seen) if self.started else now

    def outer(self, t: float) -> float:
        """Convert this clock's time `t` to the caller's time; minus infinity before the first reading."""
        behind = 0.0 if self.unread_since is None else BEHIND_MOST_S
        return self._seen + self._hold + max(0.0, t - self.t) + behind if self.started else self.t


class Timers:
    """Callbacks scheduled in the time of a `InnerClock`.  Each callback must check whether it is still needed."""

    __slots__ = ("_count", "_heap")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Callable[[int], None], int]] = []
        self._count = count()

    def at(self, when: float, call: Callable[[int], None], key: int = 0) -> None:
        """Schedule `call(key)` for the time `when`."""
        heapq.heappush(self._heap, (when, next(self._count), call, key))

    @property
    def next(self) -> float:
        """The time of the earliest scheduled callback; infinity if there is none."""
        return self._heap[0][0] if self._heap else float("inf")

    def run(self, t: float) -> None:
        """Make all calls due at `t`, including those that these calls add."""
        while self._heap and self._heap[0][0] <= t + EPSILON_S:
            _, _, call, key = heapq.heappop(self._heap)
            call(key)
