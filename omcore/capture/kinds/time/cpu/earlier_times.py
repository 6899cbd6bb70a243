"""The table of earlier CPU times in a process, and how the times of several nodes add up.  Pure.

The source saves *totals*: the table plus what its kernel has counted.  The destination takes off what its own kernel
has counted by then, which is the cost of the restore, and so gets the next table.  `clocks.c` reads it.
"""

from __future__ import annotations

import struct

import msgspec

from omcore.capture.stored import RelayEntry, Row, Unsigned

OWN, THREAD, REAPED, CHILD = range(4)
"""Whose time a row has.  That of a child includes all below it.  `clocks.c` gives a reaped child a higher kind."""
KINDS = 8
BYTES = 256 << 10
HEAD, ROW = struct.Struct("3q40x"), struct.Struct("q8x6q")  # moves, owner, further rows; key, `Times`
MOST_ROWS = (BYTES - HEAD.size) // ROW.size
_LONGEST = 1 << 61  # two of them must fit into a long


class Times(msgspec.Struct, frozen=True):
    """CPU times in nanoseconds, and the peak of memory in KiB.

    /proc rounds user and system time, so they may be estimates.  No reading has been above `least_user` and
    `least_system`, and no later one may be below them.
    """

    user: int = 0
    system: int = 0
    exact: int = 0
    peak: int = 0
    least_user: int = 0
    least_system: int = 0

    def after(self, before: Times) -> Times:
        """Return these counts of a kernel as a process reads them that has the row `before`."""
        return Times(
            user=self.user + before.user,
            system=self.system + before.system,
            exact=self.exact + before.exact,
            peak=max(self.peak, before.peak),
            least_user=max(self.least_user + before.user, before.least_user),
            least_system=max(self.least_system + before.system, before.least_system),
        )

    def without(self, restore: Times) -> Times:
        """Return the row that makes a kernel's counts continue from this total."""
        user, system, exact = self.user - restore.user, self.system - restore.system, self.exact - restore.exact
        return msgspec.structs.replace(self, user=user, system=system, exact=exact)

    def plus(self, child: Times) -> Times:
        """Return these times with those of a child."""
        user, system, peak = self.user + child.user, self.system + child.system, max(self.peak, child.peak)
        return msgspec.structs.replace(self, user=user, system=system, peak=peak)


Rows = dict[int, Times]
"""The rows of one process, by `key`."""


class SavedTimes(Row):
    """The `Times` with one key in one process, in relay.img."""

    pid: Unsigned
    key: Unsigned
    user: Unsigned
    system: Unsigned
    exact: Unsigned
    peak: Unsigned
    least_user: Unsigned
    least_system: Unsigned


ENTRY = RelayEntry("cpu_times", list[SavedTimes])


def key(kind: int, number: int = 0) -> int:
    """Return the key of a row.  `number`: the ID of a thread or a child."""
    return KINDS * number + kind


def totals(counted: Rows, table: Rows) -> Rows:
    """Return what a process has used on all nodes, given its table and what this kernel has counted."""
    reaped = table.get(key(REAPED), Times())
    for which, times in table.items():
        if which % KINDS >= CHILD and which not in counted:
            reaped = reaped.plus(times)
    before = table | {key(REAPED): reaped}
    return {which: times.after(before.get(which, Times())) for which, times in counted.items()}


def following(total: Rows, counted: Rows) -> Rows:
    """Return the table with which a restored process continues from its totals."""
    return {which: total[which].without(times) for which, times in counted.items() if which in total}


def save(pid: int, total: Rows) -> list[SavedTimes]:
    """Return the totals of a process as rows of relay.img."""
    return [
        SavedTimes(pid, which, *(max(0, one) for one in msgspec.structs.astuple(times)))
        for which, times in total.items()
    ]


def load(saved: list[SavedTimes]) -> dict[int, Rows]:
    """Return the totals of each process; raises ValueError."""
    found: dict[int, Rows] = {}
    for pid, which, *numbers in map(msgspec.structs.astuple, saved):
        if max(numbers) > _LONGEST:
            raise ValueError("a saved CPU time is too long")
        found.setdefault(pid, {})[which] = Times(*numbers)
    return found


def pack(moves: int, owner: int, table: Rows) -> bytes:
    """Return a table as the process has it in its memory."""
    first = key(OWN), key(REAPED)
    further = [which for which in table if which not in first][: MOST_ROWS - len(first)]
    rows = (pack_row(which, table.get(which, Times())) for which in (*first, *further))
    return HEAD.pack(moves, owner, len(further)) + b"".join(rows)


def pack_row(which: int, times: Times) -> bytes:
    """Return one row of a table."""
    return ROW.pack(which, *msgspec.structs.astuple(times))


def unpack(data: bytes) -> Rows:
    """Return the rows that follow the head of a table."""
    return {which: Times(*numbers) for which, *numbers in ROW.iter_unpack(data)}
