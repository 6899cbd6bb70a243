"""The graph of the selected job on screen 8: its CPU and its memory over its life, with its moves marked."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache, partial

from textual.geometry import Region
from textual.worker import Worker

from omcore.errors import OmError
from omcore.types import JobId, JobState, JobView, Life
from omview import format as fmt
from omview.model.cluster import since
from omview.model.use import course
from omview.screens.base import OmScreen
from omview.widgets.bars import nice_top
from omview.widgets.charts.area import LEFT, Axes, area_chart
from omview.widgets.charts.lines import MoveMark, draw_marks
from omview.widgets.dots import ACROSS
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Sheet

LEAST_ROWS = 4  # a title, two rows of values and the times
_STACKED_FROM, _MOST_ROWS = 14, 26
_READINGS, _SOONEST_S, _LATEST_S = 40, 1.9, 30.0


class LifeReader:
    """Holds the course of one job, and reads it again about as often as it changes visibly."""

    def __init__(self, screen: OmScreen) -> None:
        self._screen = screen
        self._of: tuple[JobId, int, float] | None = None
        self._life, self._read_at, self._span_s = Life(), 0.0, 0.0
        self._reading: Worker[None] | None = None

    def life(self, job: JobView, look: DrawContext) -> tuple[Life, float]:
        """Return the course that was read last, and how long it is.  Of lists, only those of one task have one."""
        if not job.started_at or (job.queue and not (job.queue.is_list and job.queue.total == 1)):
            return Life(), 0.0
        if self._of is None or self._of[0] != job.id:
            self._of, self._life = None, Life()
        pause_s = min(max(_SOONEST_S, job.age_s / _READINGS), _LATEST_S)
        is_idle = self._reading is None or self._reading.is_finished
        is_outdated = is_idle and job.state is not JobState.ENDED and since(self._read_at, look.now) >= pause_s
        if look.live and (self._of != (job.id, job.moves, job.ended_at) or is_outdated):
            self._of, self._read_at = (job.id, job.moves, job.ended_at), look.now
            self._reading = self._screen.run_worker(partial(self._read, job), group="life", exclusive=True)
        return self._life, self._span_s

    async def _read(self, job: JobView) -> None:
        with suppress(OmError):  # another user's job, or its home is off
            life = await self._screen.om.feed.client.life(job.id)
            last_s = life.points[-1].age_s if life.points else 0.0
            sleeps = job.queue is None and job.cpu_percent == 0
            self._life, self._span_s = life, max(last_s, job.age_s * sleeps)
            self._screen.redraw()


def draw_graph(sheet: Sheet, area: Region, life: Life, span_s: float) -> bool:
    """Draw two charts, side by side in a low area.  Return False if there is no room, or nothing to draw."""
    if len(life.points) < 2 or span_s <= 0 or area.height < LEAST_ROWS or area.width < 4 * LEFT + 24:
        return False
    height = min(area.height, _MOST_ROWS)
    if height >= _STACKED_FROM:
        upper = Region(area.x, area.y, area.width, height // 2 - 1)
        lower = Region(area.x, upper.bottom + 1, area.width, upper.height)
    else:
        upper = Region(area.x, area.y, area.width // 2 - 1, height)
        lower = Region(upper.right + 2, area.y, upper.width, height)
    cpu, memory = _course(life, span_s, (upper.width - LEFT) * ACROSS)
    top = nice_top([0.95 * value for value in cpu], 100.0)  # a sample is exact to a tick only
    _chart(
        sheet,
        area=upper,
        life=life,
        span_s=span_s,
        title="CPU %",
        values=cpu,
        labels=((0, "0"), (top, f"{top:.0f}" if top < 1e4 else fmt.short_rate(top))),
        colour="own",
    )
    unit = 1 << 30 if max(memory) > 800 << 20 else 1 << 20
    most = nice_top([value / unit for value in memory], 1.0) * unit
    _chart(
        sheet,
        area=lower,
        life=life,
        span_s=span_s,
        title="Memory",
        values=memory,
        labels=((0, "0"), (most, fmt.mem(int(most)))),
        colour="mem",
    )
    return True


_course = lru_cache(maxsize=2)(course)  # keys and new figures redraw the screen more often than a life changes


def _chart(
    sheet: Sheet,
    area: Region,
    life: Life,
    span_s: float,
    title: str,
    values: tuple[float, ...],
    labels: tuple[tuple[float, str], ...],
    colour: str,
) -> None:
    sheet.put(area.x, area.y, title, "muted")
    parts = 4 if area.width >= 70 else 1
    times = ("start", *(fmt.age(span_s * part / parts) for part in range(1, parts + 1)))
    chart = Region(area.x, area.y + 1, area.width, area.height - 1)
    rows = area_chart(sheet, chart, values, Axes(labels, times), colour)
    marks = [
        MoveMark(min(1.0, one.age_s / span_s), "", fmt.cut_middle(one.node, 12), "move") for one in life.marks[::-1]
    ]
    draw_marks(sheet, area.x + LEFT, area.y, area.width - LEFT, rows + 1, marks)
