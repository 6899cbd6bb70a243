"""The cluster at a past moment, from the engine's history.  Pure.

The history has a row a minute for each node: load, CPU, GPU and memory in percent, number of jobs; and the events.
Everything else is unknown for the past, and never filled in from now.
"""

from __future__ import annotations

from omcore.types import (
    ClusterView,
    EventView,
    Gauges,
    GpuView,
    LoadSample,
    MoveView,
    NodeInfo,
    NodeSettings,
    NodeState,
    NodeView,
    PastEvent,
    PastSeries,
    PastView,
    replace,
)
from omview.model import history as logic
from omview.model.cluster import ENDS, WINDOW_S, Columns, Metric, MetricHistory


def view_then(now: ClusterView, past: PastView, at: float, moves: tuple[tuple[MoveView, float], ...]) -> ClusterView:
    """Return the cluster at the moment `at` (Unix seconds); `moves` are (move, start time) pairs."""
    column = logic.column_of(past, at // 60 * 60)
    known = {series.node: series for series in past.nodes}
    return replace(
        now,
        nodes=tuple(_node(node, known.get(node.number), column) for node in now.nodes),
        jobs=(),
        moves=tuple(
            replace(move, started_age_s=at - start)
            for move, start in moves
            if move.step in ENDS and start + (move.total_s or 0.0) <= at
        ),
        events=tuple(_event(number, event, at) for number, event in enumerate(past.events) if event.at <= at),
        warnings=(),
        best_move=None,
    )


def held(past: PastView, at: float) -> bool:
    """Return True if the history has data for the minute that contains `at`."""
    column = logic.column_of(past, at // 60 * 60)
    return any(logic.at(series.loads, column) is not None for series in past.nodes)


def covers(past: PastView, at: float) -> bool:
    """Return True if the loaded part of the history is enough to draw this moment and a chart before it."""
    return past.start <= at - WINDOW_S - 60 and at < past.start + len(past.mem_percent) * past.step_s


def _node(node: NodeView, series: PastSeries | None, column: int) -> NodeView:
    """Return a node as it was in that minute.  Name and number are those of now, because they never change."""
    load = logic.at(series.loads, column) if series is not None else None
    info = NodeInfo(node.id, node.number, node.name, addresses=(), version="", proto=0, criu=(), kernel="", arch="")
    info = replace(info, settings=NodeSettings())
    gpu = logic.at(series.gpu_percent, column) if series is not None else None
    node = replace(node, gauges=None if gpu is None else Gauges((GpuView("all GPUs", gpu),)))
    if series is None or load is None:
        return replace(node, state=NodeState.LOST, age_s=None, sample=LoadSample(), info=info, locked_jobs=0)
    cpu, mem, jobs, guests = (
        logic.at(values, column) or 0.0
        for values in (series.cpu_percent, series.mem_percent, series.jobs, series.guests)
    )
    sample = LoadSample(
        load=load,
        cpu_percent=cpu,
        mem_used_bytes=round(mem),  # the history stores a percentage, not a size
        mem_total_bytes=100,
        jobs_here=round(jobs),
        jobs_guest=round(guests),
    )
    made = replace(node, state=NodeState.UP, age_s=0.0, sample=sample, info=info, locked_jobs=0)
    return replace(made, can_guest=True, why_not="")


def _event(number: int, event: PastEvent, at: float) -> EventView:
    return EventView(
        serial=number,
        age_s=at - event.at,
        kind=event.kind,
        subject=event.subject,
        text=event.text,
        node=event.node,
        private=event.private,
    )


class PastBook(MetricHistory):
    """Chart data that ends at a past moment, taken from the engine's per-minute history."""

    def __init__(self, past: PastView) -> None:
        super().__init__()
        self._past = past
        self._series = {series.node: series for series in past.nodes}

    def known_s(self, now: float) -> float:
        """Return the longest axis, because a minute is only one value here."""
        return WINDOW_S

    def columns(self, node: int, metric: Metric, count: int, now: float, window_s: float = WINDOW_S) -> Columns:
        """Return columns like `MetricHistory.columns`; nothing for metrics that the history lacks."""
        span, series = window_s / max(1, count), self._series.get(node)
        kept = {} if series is None else {"load": series.loads, "cpu": series.cpu_percent, "mem": series.mem_percent}
        values = kept.get(metric, ())
        last = now // 60 * 60
        moments = (last - (count - 1 - index) * span for index in range(count))
        return Columns(
            span, tuple(logic.at(values, logic.column_of(self._past, moment // 60 * 60)) for moment in moments)
        )

    def _load_before(self, node: int, now: float) -> float | None:
        series = self._series.get(node)
        column = logic.column_of(self._past, now // 60 * 60)
        return logic.at(series.loads, column - 1) if series is not None else None
