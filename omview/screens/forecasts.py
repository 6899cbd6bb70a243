"""Fetches move forecasts for the selected job or process on demand."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from textual.worker import Worker

from omcore.errors import OmError
from omcore.language.fields import Seen
from omcore.types import JobId, MovePlan, ProcKey
from omview import format as fmt
from omview.model.cluster import movable, since
from omview.widgets.draw_context import DrawContext

if TYPE_CHECKING:
    from omview.screens.base import OmScreen

PLAN_S = 6.0  # how long a forecast is cached
REST_S = 0.2  # how long the cursor must rest, so that scrolling sends no requests


class Forecasts:
    """Caches the move forecast for the selected row, and redraws the screen when a new forecast arrives."""

    def __init__(self, screen: OmScreen) -> None:
        self._screen = screen
        self._known: dict[JobId | ProcKey, tuple[float, MovePlan | str]] = {}
        self._asking: Worker[None] | None = None

    def of(self, seen: Seen | None, look: DrawContext, moved_at: float, *, full: bool) -> MovePlan | str | None:
        """Return the move forecast or the reason why there is none; None if it is pending or does not apply.

        `full` means that the details fill the screen. Only then are forecasts requested for ordinary processes.
        """
        job = seen.job if seen is not None else None
        wanted: JobId | ProcKey | None = job.id if job is not None else _local_process_key(seen, look) if full else None
        if job is not None and job.suspended:
            return f"It is suspended {job.suspended}, and uses no memory."
        if wanted is None or (job is not None and (job.locked or movable(job)[0] == "moving")):
            return None
        known = self._known.get(wanted)
        old = known is None or since(known[0], look.now) > PLAN_S
        if old and since(moved_at, look.now) >= REST_S and self._screen.om.live:
            self._known[wanted] = (look.now, known[1] if known else "")
            # the coroutine is made by the worker: one that is replaced before it began must not be left unawaited
            self._asking = self._screen.run_worker(partial(self._ask, wanted), group="forecast", exclusive=True)
        answer = self._known.get(wanted)
        return answer[1] if answer and answer[1] else None

    async def _ask(self, wanted: JobId | ProcKey) -> None:
        client = self._screen.om.feed.client
        try:
            answer: MovePlan | str = await (
                client.plan_process(wanted.pid) if isinstance(wanted, ProcKey) else client.plan(wanted)
            )
        except OmError as error:
            answer = fmt.with_hint(error.text, error.hint)
        self._known = {wanted: (self._screen.om.clock(), answer)}
        self._screen.redraw()


def _local_process_key(seen: Seen | None, look: DrawContext) -> ProcKey | None:
    """Return the key of an ordinary process if it can have a forecast, else None. Only local processes can."""
    if seen is None or seen.proc.key.node != look.view.number or seen.proc.key.pid <= 1:
        return None
    return None if seen.proc.command.startswith("[") else seen.proc.key
