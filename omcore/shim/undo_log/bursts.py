"""Spares a job the wait for the disk while it fills a new directory, as `tar x` does.  All methods may raise OSError.

A record is on the disk before its call runs, or a power failure could leave a change that no restart knows of.  In a
burst, one synced record `LAGS` says instead where such changes can be: they are new names in a directory that the job
has made in this segment.  So no old content depends on a record that is lost, and a restart finds the names by looking.

It must then ask about them, since they could be a neighbour's.  That is why a job that makes files at a slower pace
waits for each, and why the lag ends as soon as the job pauses.
"""

from __future__ import annotations

import time

from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record
from omcore.shim.undo_log.segment_writer import SegmentWriter

LEAST_CHANGES = 16
QUICK_S = 0.02  # between two changes of a burst
PAUSE_S = 0.1  # ends it


class Bursts:
    """Adds the records of changes to a segment, and decides when they are synced."""

    def __init__(self, journal: SegmentWriter) -> None:
        self._journal = journal
        self._lagging: set[str] = set()
        self._count, self._last_at = 0, 0.0

    @property
    def is_lagging(self) -> bool:
        """Whether records may be missing on the disk."""
        return bool(self._lagging)

    def add(self, new: list[Record], tree: str = "") -> range:
        """Add records, and return their indexes.  `tree`: the job's new directory, if they only name what it makes."""
        is_quick = self._lagging or time.monotonic() - self._last_at < QUICK_S
        self._count = self._count + 1 if is_quick else 1
        indexes = self._journal.add(*new)
        if not tree or self._count <= LEAST_CHANGES:
            self.sync()
        elif tree not in self._lagging:
            self._lagging.add(tree)
            self._journal.add(Record(records.LAGS, tree, store=new[0].store))
            self._journal.flush()
        self._last_at = time.monotonic()
        return indexes

    def sync(self) -> None:
        """Write all records to the disk, and end the lag.  A log is read only as far as it has no hole."""
        if self._lagging:
            self._lagging.clear()
            self._journal.add(Record(records.CAUGHT_UP))
        self._journal.flush()

    def end(self) -> None:
        """End the lag, if there is one."""
        if self._lagging:
            self.sync()

    def tick(self) -> int | None:
        """End the lag if the job has paused; return the milliseconds until the next call, or None."""
        if (left_s := self._last_at + PAUSE_S - time.monotonic()) <= 0:
            self.end()
        return int(left_s * 1000) + 1 if self._lagging else None
