"""The moves of one home's jobs: all that are open, and the latest that have ended."""

from __future__ import annotations

from collections import deque

from omcore.jobs.home.progress import MoveProgress
from omcore.types import JobId, Step

KEEP_ENDED = 50


class Tracks:
    """Remembers a move for as long as it is open, and then until `KEEP_ENDED` others have ended."""

    def __init__(self) -> None:
        self._open: dict[str, MoveProgress] = {}
        self.ended: deque[MoveProgress] = deque(maxlen=KEEP_ENDED)

    def add(self, progress: MoveProgress) -> None:
        """Remember a new move."""
        self._open[progress.ticket] = progress
        progress.done.add_done_callback(lambda _: self.ended.append(self._open.pop(progress.ticket)))

    def all(self) -> list[MoveProgress]:
        """Return the open moves, and then the ended ones; the latest of each come first."""
        return [*reversed(self._open.values()), *reversed(self.ended)]

    def running(self) -> list[MoveProgress]:
        """Return the open moves, the oldest first."""
        return [progress for progress in self._open.values() if progress.running]

    def of(self, job: JobId) -> MoveProgress | None:
        """Return a job's open move.  Several may be in their checks, but only one gets further."""
        moves = (progress for progress in self.running() if progress.job == job)
        return min(moves, key=lambda progress: progress.step is Step.CHECK, default=None)
