"""Follows the output of the job under the cursor, for a details pane."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from textual.worker import Worker

from omcore.errors import OmError
from omcore.types import JobId, JobView
from omview.model.output_lines import Printed
from omview.screens.base import OmScreen

TAIL_BYTES, TAIL_S = 4096, 1.0


class OutputTail:
    """Fetches the last lines of one job at a time."""

    def __init__(self, screen: OmScreen) -> None:
        self._screen = screen
        self._following: Worker[None] | None = None
        self._tail: tuple[tuple[JobId, int], Printed] | None = None

    def lines(self, job: JobView | None, may_begin: bool = True, task: int = 0) -> list[str]:
        """Return the last lines of a job's or task's output, and keep fetching more.  Pass None to stop."""
        if self._tail and self._following and (job is None or (job.id, task) != self._tail[0]):
            self._following.cancel()
            self._tail = None
        if self._tail is None and job is not None and may_begin:
            self._tail = (job.id, task), Printed()
            self._following = self._screen.run_worker(partial(self._follow, *self._tail), group="tail")
        return self._tail[1].lines() if self._tail else []

    async def _follow(self, source: tuple[JobId, int], printed: Printed) -> None:
        first = True

        def changed() -> None:
            nonlocal first
            if first:  # later lines wait for the next second
                first = False
                self._screen.redraw()

        with suppress(OmError):  # then none is shown, and `L` says why
            await self._screen.om.feed.output(source[0], printed, TAIL_BYTES, TAIL_S, changed, source[1])
