"""Keeps a job's ledger at its home, and on disk.  A short job needs no file: its end in the journal has all."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from pathlib import Path

from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.errors import RemoteProtocolError
from omcore.jobs.home.interfaces import JobAtHome
from omcore.jobs.home.ledger import Ledger
from omcore.protocol.codec import pack, unpack
from omcore.types import JobId, Life
from omcore.types.use import Reading

FILE = "use"
SHORT_S = 3.0
WRITE_S = 60.0
"""A crash of the home loses this much of a job's course, but none of its CPU time: each reading is a total."""


class UseRecord:
    """What a job of this home has used."""

    def __init__(self, home: JobAtHome, directory: Path, new: bool) -> None:
        self._home, self._path = home, directory / FILE
        self._ledger = Ledger()
        self._written_at = time.monotonic()
        self._is_changed = False
        with contextlib.suppress(OSError, RemoteProtocolError):  # it is not synced, so a power failure may tear it
            self._ledger = self._ledger if new else unpack(self._path.read_bytes(), Ledger)
        if home.end and home.end.use:
            self._ledger.read(home.end.use, is_final=True)

    @property
    def cpu_s(self) -> float | None:
        """The CPU time of the job and its parts, on all nodes; None if nothing was measured."""
        return self._ledger.cpu_s

    @property
    def peak_bytes(self) -> int | None:
        """The most memory that the job and its parts have had at one time."""
        return self._ledger.peak_bytes or None

    @property
    def life(self) -> Life:
        """The job's course."""
        return self._ledger.life

    @property
    def has_parts(self) -> bool:
        """Whether a part of the job has ever reported."""
        return bool(self._ledger.parts)

    @property
    def _name(self) -> JobId:
        return self._home.meta.known_as or self._home.id  # which a part keeps through a suspension

    @property
    def _age_s(self) -> float:
        return max(0.0, (self._home.meta.ended or time.time()) - self._home.meta.started)

    def heard(self, reading: Reading) -> None:
        """Take a reading of the running job.  `sum_up` must follow."""
        before = self._ledger.closed_s
        self._ledger.read(reading)
        if self._ledger.closed_s > before:
            self._written_at = -WRITE_S

    def sum_up(self, parts: Sequence[UseRecord], reporter: UseRecord | None) -> None:
        """Add a point to the job's course.  `parts`: all that run; `reporter`: the one that has news, if any."""
        if reporter:
            self._ledger.credit(reporter._name, reporter._ledger, {part._name for part in parts})
        own, news = self._ledger.rss_bytes, (reporter or self)._ledger.last
        age_s = self._age_s - (news.age_s if news else 0.0)
        self._ledger.note(age_s, own + sum(part._rss_bytes() for part in parts if part._home.end is None))
        self._is_changed = True
        if time.monotonic() - self._written_at > WRITE_S or (reporter and reporter._home.end):
            self.write()

    def _rss_bytes(self) -> int:
        return self._ledger.points[-1].rss_bytes if self._ledger.points else 0

    def moved(self, node: str) -> None:
        """Mark a move."""
        self._ledger.mark(self._age_s, node)
        self._is_changed = True
        self.write()

    def resumed(self, node: str) -> None:
        """Mark that the job continues from an image."""
        self._ledger.resume(self._age_s, node)
        self._is_changed = True
        self.write()

    def ended(self, reading: Reading | None) -> None:
        """Take the last reading of a copy, if its runner could make one."""
        ledger = self._ledger
        if reading:
            ledger.read(reading, is_final=True)
        if reading or self._home.suspended:
            ledger.note(self._age_s, ledger.rss_bytes or self._rss_bytes() or ledger.peak_bytes)
        self._is_changed = ledger.last is not None
        if self._age_s > SHORT_S or ledger.parts or ledger.marks or not reading:
            self.write()
        self._is_changed = False

    def write(self) -> None:
        """Store what has changed.  A full disk costs only the course."""
        if self._is_changed:
            self._is_changed, self._written_at = False, time.monotonic()
            with contextlib.suppress(OSError):
                deferred(replace_file)(self._path, pack(self._ledger), sync=False)
