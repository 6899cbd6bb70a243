"""What the process screen asks about single rows: whether they could be adopted, and a job's last output."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial

from textual.worker import Worker

from omcore.errors import OmError
from omcore.types import JobView, ProcKey
from omview.model.cluster import since
from omview.model.process_list import ProcList
from omview.screens.base import OmScreen
from omview.screens.forecasts import REST_S
from omview.screens.output_tail import OutputTail
from omview.widgets.draw_context import DrawContext

CREDIT_S, SHARE = 2.0, 0.01  # engine time for unselected rows: the initial budget, and the share of each second


class RowQuestions:
    """Fetches adoption verdicts and job output for visible rows, with one request of each kind at a time."""

    def __init__(self, screen: OmScreen, shown: ProcList) -> None:
        self._screen, self._list = screen, shown
        self._checking: Worker[None] | None = None
        self._spent_until = float("-inf")  # monotonic: until then the share is used up
        self._tail = OutputTail(screen)

    def check_rows(self, look: DrawContext, *, column: bool) -> None:
        """Check whether the selected row can be adopted; with `column`, also visible busy or terminal processes.

        One check costs as much as running the app for a second, so idle daemons are skipped.
        """
        idle = self._checking is None or self._checking.is_finished
        if idle and look.live and self._next(look, column):
            self._checking = self._screen.run_worker(partial(self._check, look, column), group="adoptable")

    def _next(self, look: DrawContext, column: bool) -> ProcKey | None:
        shown, at = self._list, self._list.current()
        key = shown.adoptable.due([at.proc] if at else [], look.view, look.now, cursor=True)
        if key is None and column and self._spent_until < time.monotonic():
            rows = (
                seen.proc
                for seen, _ in shown.rows(shown.top, shown.room)
                if seen.proc.tty or seen.proc.cpu_percent >= 1
            )
            return shown.adoptable.due(rows, look.view, look.now, cursor=False)
        return key

    async def _check(self, look: DrawContext, column: bool) -> None:
        while self._screen.is_current and (key := self._next(look, column)) is not None:
            began, checks = time.monotonic(), None
            with suppress(OmError):  # it stays unknown
                checks = await self._screen.om.feed.client.adoptable(key)
            self._list.adoptable.take(key, checks, look.now, self._list.book.procs)
            if key == self._list.key:
                self._screen.redraw()
            else:
                self._spent_until = (
                    max(self._spent_until, began - CREDIT_S / SHARE) + (time.monotonic() - began) / SHARE
                )
        self._screen.redraw()

    def tail(self, job: JobView | None, now: float) -> list[str]:
        """Return the last lines of a job's output, and keep fetching more.  Pass None to stop fetching."""
        return self._tail.lines(job, since(self._list.moved_at, now) >= REST_S)
