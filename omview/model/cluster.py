"""What screens show of the cluster: load histories in columns, sums, jobs with their nodes.  Pure.

Times are Unix seconds given by the caller.  Nodes are named by the numbers that people see.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from omcore.types import (
    ClusterView,
    DoubtView,
    EventView,
    HardwareView,
    JobId,
    JobState,
    JobView,
    Movable,
    MovePlan,
    MoveView,
    NodeState,
    NodeView,
    PastView,
    ProcView,
    Series,
    Step,
    replace,
)
from omview.model.history import at, column_of
from omview.model.seconds import Seconds

Metric = Literal["load", "cpu", "mem", "in", "out", "read", "written", "wait", "swap", "temp", "cores"]
WINDOW_S = 600.0
MOST_STEPS = 120  # in which a value crosses a chart; each step sends most of the chart to the terminal
KEEP_S = 1000
IDLE = 0.25  # below this load there is nothing to balance, and the percentage would be erratic
MANY = 1000  # with more nodes than this, only loads are recorded: 8 MB per thousand nodes
ENDS = frozenset({Step.DONE, Step.BACK, Step.REFUSED})
STEPS = (Step.CHECK, Step.PREPARE, Step.FREEZE, Step.SHIP, Step.RESTORE, Step.COMMIT)
RUNS_THERE = "it runs there"


class Columns(msgspec.Struct, frozen=True):
    """Values for a chart, oldest first, one for each complete `span_s`."""

    span_s: float
    values: tuple[float | None, ...]


def span_for(columns: int) -> float:
    """Return the smallest whole number of seconds per column with which `columns` columns cover the window."""
    return float(max(1, -(-int(WINDOW_S) // max(1, columns))))


def since(then: float, now: float) -> float:
    """Return the seconds from `then` to `now`; infinity if `now` is earlier because the clock was set back."""
    return now - then if now >= then else math.inf


class MetricHistory:
    """The recent metrics of every node, from the app's own samples and the engine's history."""

    def __init__(self, step_s: float = 0.0) -> None:
        """Start with no data. Charts advance every `step_s` seconds, or as their span suggests if it is 0."""
        self._step_s = step_s
        self._began = math.inf  # the time of the oldest load
        self._figures: dict[tuple[int, Metric], Seconds] = {}
        self._cache: dict[tuple[int, Metric, int], tuple[float, Columns]] = {}
        self._history_loaded: set[int] = set()  # nodes whose history has been loaded
        self.hardware: dict[int, HardwareView] = {}  # the latest report of each viewed node, including its cores

    def seed(self, history: Iterable[Series], now: float) -> None:
        """Replace the recorded loads of the nodes in `history` with the engine's series."""
        self._history_loaded.clear()
        for series in history:
            fresh = self._figures[series.node, "load"] = Seconds(KEEP_S)
            start = now - len(series.values) * series.step_s
            for index, value in enumerate(series.values):
                if value is not None:  # one value a second, or narrow columns would have holes
                    self._began = min(self._began, start + index * series.step_s)
                    for offset in range(max(1, int(series.step_s))):
                        fresh.put(int(start + index * series.step_s + offset), value, highest=True)
        self._cache.clear()

    def record(self, view: ClusterView, now: float) -> None:
        """Add the current metrics; a node that is not up leaves a gap."""
        self._began = min(self._began, now)
        for node in view.nodes:
            if node.state is NodeState.UP:
                sample = node.sample
                self._add(node.number, "load", now, sample.load)
                if len(view.nodes) > MANY:
                    continue
                self._add(node.number, "cpu", now, sample.cpu_percent)
                self._add(node.number, "mem", now, float(sample.mem_used_bytes))
                self._add(node.number, "in", now, sample.net_in_bps)
                self._add(node.number, "out", now, sample.net_out_bps)
                if sample.wait_percent is not None:
                    self._add(node.number, "wait", now, sample.wait_percent)

    def look_at(self, node: int, hardware: HardwareView, now: float) -> None:
        """Record a node's hardware report. The first report also fills in the node's recent history."""
        self.hardware[node] = hardware
        past, step = hardware.past_figures, int(hardware.past_step_s)
        if past and node not in self._history_loaded:
            self._history_loaded.add(node)
            start = int(now) - len(past) * step
            self._fill(node, "cpu", start, step, [one.cpu_percent for one in past])
            self._fill(node, "mem", start, step, [one.mem_used_bytes for one in past])
            self._fill(node, "in", start, step, [one.net_in_bps for one in past])
            self._fill(node, "out", start, step, [one.net_out_bps for one in past])
            self._fill(node, "wait", start, step, [one.wait_percent for one in past])
            self._fill(node, "read", start, step, [one.disk_read_bps for one in past])
            self._fill(node, "written", start, step, [one.disk_written_bps for one in past])
            self._fill(node, "swap", start, step, [one.swap_used_bytes for one in past])
            self._fill(node, "temp", start, step, [one.temperature_c for one in past])
        if hardware.disk_read_bps is not None and hardware.disk_written_bps is not None:
            self._add(node, "read", now, hardware.disk_read_bps)
            self._add(node, "written", now, hardware.disk_written_bps)
        if hardware.swap_used_bytes is not None:
            self._add(node, "swap", now, float(hardware.swap_used_bytes))
        if hardware.temperature_c is not None:
            self._add(node, "temp", now, hardware.temperature_c)

    def recall(self, node: NodeView, past: PastView, now: float) -> None:
        """Fill the gaps in a node's last ten minutes of load, CPU and memory from the engine's per-minute history."""
        series = next((one for one in past.nodes if one.node == node.number), None)
        if series is None:
            return
        start = int(now - WINDOW_S) // 60 * 60
        places = [column_of(past, minute) for minute in range(start, int(now) // 60 * 60, 60)]
        used = [at(series.mem_percent, place) for place in places]
        total = node.sample.mem_total_bytes
        loads = [at(series.loads, place) for place in places]
        first = next((index for index, load in enumerate(loads) if load is not None), None)
        if (
            first is not None and first == (self._began - start) // 60
        ):  # its peak would be drawn before the engine had started
            loads[first] = None
        self._fill(node.number, "load", start, 60, loads)
        self._fill(node.number, "cpu", start, 60, [at(series.cpu_percent, place) for place in places])
        if total:
            self._fill(node.number, "mem", start, 60, [None if one is None else one / 100 * total for one in used])

    def _fill(self, node: int, metric: Metric, start: int, step: int, values: Sequence[float | None]) -> None:
        """Store values of `step` seconds each, from the second `start` on, where nothing is known yet."""
        figures = self._figures.setdefault((node, metric), Seconds(KEEP_S))
        for index, value in enumerate(values):
            for second in range(start + index * step, start + (index + 1) * step):
                if value is not None and not figures.between(second, second + 1):
                    figures.put(second, value)
                    if metric == "load":
                        self._began = min(self._began, second)
        self._cache.clear()

    def _add(self, node: int, metric: Metric, now: float, value: float) -> None:
        figures = self._figures.get((node, metric))
        if figures is None:
            figures = self._figures[node, metric] = Seconds(KEEP_S)
        figures.put(int(now), value, highest=metric == "load")

    def known_s(self, now: float) -> float:
        """Return the length of a time axis that holds all loads: whole minutes, from one to ten."""
        return min(WINDOW_S, 60.0 * math.ceil(max(1.0, now - self._began) / 60))

    def end(self, now: float, span_s: float, window_s: float) -> float:
        """Return the time at which the last complete column of a chart ends."""
        step_s = self._step_s or max(1.0, window_s // MOST_STEPS)
        return (now - now % step_s) // span_s * span_s

    def columns(self, node: int, metric: Metric, count: int, now: float, window_s: float = WINDOW_S) -> Columns:
        """Return the last `count` complete chart columns: the maximum of each span for load, otherwise the mean."""
        span = window_s / max(1, count)
        end = self.end(now, span, window_s)
        cached = self._cache.get((node, metric, count))
        if cached is not None and (cached[0], cached[1].span_s) == (end, span):
            return cached[1]
        figures = self._figures.get((node, metric))
        made = Columns(span, figures.columns(end, count, span, metric == "load") if figures else (None,) * count)
        self._cache[node, metric, count] = (end, made)
        return made

    def around(self, node: int, at: float, count: int, now: float) -> Columns:
        """Return up to `count` chart columns of a node's peak load, centred on the time `at`."""
        span = int(span_for(count))
        first = (int(at) // span - count // 2) * span
        figures = self._figures.get((node, "load"))
        starts = range(first, min(first + count * span, int(now) - span + 1), span)
        buckets = [figures.between(start, start + span) if figures else [] for start in starts]
        return Columns(float(span), tuple(max(bucket) if bucket else None for bucket in buckets))

    def direction(self, node: int, load: float, now: float) -> str:
        """Return `↑` or `↓` if the load changed by more than a tenth within a minute, else a blank."""
        before = self._load_before(node, now)
        if before is None or abs(load - before) <= max(0.05, 0.1 * before):
            return " "
        return "↑" if load > before else "↓"

    def _load_before(self, node: int, now: float) -> float | None:
        figures = self._figures.get((node, "load"))
        return next(reversed(figures.between(int(now) - 70, int(now) - 54)), None) if figures else None


class Sums(msgspec.Struct, frozen=True):
    """Sums and means of the whole cluster."""

    load: float
    own: float
    guest: float
    balance_percent: float | None
    mem_used_bytes: int
    mem_total_bytes: int
    up: int
    stale: int
    lost: int
    jobs: int
    home: int
    away: int
    locked: int
    moving: int


def live_jobs(view: ClusterView) -> tuple[JobView, ...]:
    """Return the jobs that have started and not ended, including lost jobs and tasks, but not the tasks' lists."""
    return tuple(job for job in view.jobs if job.queue is None and job.state is not JobState.ENDED)


def live_job(view: ClusterView | None, job_id: object) -> JobView | None:
    """Return the job with this id if it has started and not ended, else None."""
    return next((job for job in live_jobs(view) if job.id == job_id), None) if view is not None else None


def queued_here(view: ClusterView) -> tuple[JobView, ...]:
    """Return the unfinished lists and waiting jobs that only this engine can start."""
    return tuple(job for job in view.jobs if job.queue and job.home == view.number and job.state is not JobState.ENDED)


def doubtful_jobs(view: ClusterView) -> tuple[JobView, ...]:
    """Return the jobs in doubt: first those that the user must resolve, then those waiting for a node to respond."""
    doubts = [job for job in live_jobs(view) if job.doubt is not None]
    return tuple(sorted(doubts, key=lambda job: job.doubt is not None and job.doubt.waits))


def restorable_jobs(view: ClusterView) -> tuple[JobView, ...]:
    """Return the jobs that are lost, may be lost or were cut short, and have a checkpoint."""
    saved = (job for job in view.jobs if job.checkpoints and job.checkpoints.age_s is not None)
    over = (JobState.LOST, JobState.ENDED)
    return tuple(job for job in saved if job.state in over or (job.doubt and job.doubt.unheard_s is not None))


def doubt_word(doubt: DoubtView) -> str:
    """Return a short label for a job in doubt."""
    return "in doubt" if doubt.unheard_s is None else "may be lost"


def sums(view: ClusterView) -> Sums:
    """Add up the metrics of all nodes but lost ones."""
    known = [node for node in view.nodes if node.state is not NodeState.LOST and node.age_s is not None]
    cores = sum(node.sample.cores for node in known) or 1.0
    jobs = [job for job in live_jobs(view) if job.state is not JobState.LOST]
    away = sum(job.node != job.home for job in jobs)
    return Sums(
        load=sum(node.sample.load * node.sample.cores for node in known) / cores,
        own=sum(node.sample.load_own * node.sample.cores for node in known) / cores,
        guest=sum(node.sample.load_guest * node.sample.cores for node in known) / cores,
        balance_percent=balance(known),
        mem_used_bytes=sum(node.sample.mem_used_bytes for node in known),
        mem_total_bytes=sum(node.sample.mem_total_bytes for node in known),
        up=sum(node.state is NodeState.UP for node in view.nodes),
        stale=sum(node.state is NodeState.STALE for node in view.nodes),
        lost=sum(node.state is NodeState.LOST for node in view.nodes),
        jobs=len(jobs),
        home=len(jobs) - away,
        away=away,
        locked=sum(job.locked for job in jobs),
        moving=sum(move.step not in ENDS for move in view.moves),
    )


def balance(nodes: Iterable[NodeView]) -> float | None:
    """Return how even the load is, in percent: the mean load over the highest; None for one node or hardly any load."""
    loads = [node.sample.load for node in nodes]
    if len(loads) < 2 or max(loads) < IDLE:
        return None
    return 100.0 * sum(loads) / len(loads) / max(loads)


def job_sign(job: JobView | None, here: int | None = None) -> tuple[str, str]:
    """Return a job's symbol and colour token. Jobs away from their home `here` get a hollow symbol."""
    if job is None:
        return "·", "faint"
    if job.state is JobState.LOST:
        return "×", "bad"
    if job.state is JobState.DOUBT:
        return "!", "busy"
    if job.state is JobState.MOVING:
        return "»", "move"
    if here is not None and job.home == here and job.node != here:
        return "◇", "own"
    if job.locked:
        return "■", "busy"
    return ("◆", "guest") if job.node != job.home else ("●", "own")


_MOVE_TOKENS = {
    Movable.YES: "accent",
    Movable.LOSS: "busy",
    Movable.FIX: "busy",
    Movable.LOCKED: "busy",
    Movable.MOVING: "move b",
    Movable.NO: "muted",
    Movable.UNKNOWN: "muted",
}


def movable(job: JobView | None) -> tuple[str, str]:
    """Return a job's text and colour token for the `move?` column."""
    if job is None:
        return "no", "faint"
    if job.state is JobState.DOUBT:
        return "doubt", "busy b"
    if job.suspended:
        return "disk", "busy"
    answer = Movable.MOVING if job.state is JobState.MOVING else Movable.LOCKED if job.locked else job.movable
    return str(answer.value), _MOVE_TOKENS[answer]


def job_label(job: JobView) -> str:
    """Return a job's display name: its name if it has one, otherwise its program."""
    return job.name or (job.command[0].rsplit("/", 1)[-1] if job.command else job.id[:8])


def node_sign(node: NodeView, view: ClusterView | None = None) -> tuple[str, str]:
    """Return a node's status symbol and style. With `view`, a node that an alert has marked gets `!`."""
    alerts = view.alerts if view is not None and node.state is NodeState.UP else ()
    if any(alert.node == node.number and not (alert.job or alert.pid) and "mark" in alert.deeds for alert in alerts):
        return "!", "busy b"
    return {NodeState.UP: ("•", "accent"), NodeState.STALE: ("~", "busy"), NodeState.LOST: ("×", "bad")}[node.state]


def node_name(view: ClusterView, number: int) -> str:
    """Return the name of a node, or its number if the name is unknown.  A node that has left has the number 0."""
    return next((node.name for node in view.nodes if node.number == number), f"node {number}" if number else "(left)")


def per_core(view: ClusterView, number: int, load: float) -> float:
    """Convert the balancer's speed-adjusted load to the load per core that users see."""
    speed = next((node.sample.speed for node in view.nodes if node.number == number), 1.0)
    return load * speed


def jobs_on(view: ClusterView, number: int) -> list[JobView]:
    """Return the live jobs that run on a node, busiest first."""
    here = [job for job in live_jobs(view) if job.node == number]
    return sorted(here, key=lambda job: (-(job.cpu_percent or 0.0), job_label(job), job.id))


def jobs_away(view: ClusterView, number: int) -> list[JobView]:
    """Return the live jobs with this home that run elsewhere."""
    return [job for job in live_jobs(view) if job.home == number != job.node]


def running_moves(view: ClusterView) -> list[MoveView]:
    """Return the moves in progress, newest first."""
    return [move for move in view.moves if move.step not in ENDS]


def redraw_state(view: ClusterView) -> object:
    """Return the job and move state whose changes need an immediate redraw. Metrics are redrawn once a second."""
    jobs = [(job.id, job.node, job.state, job.locked, job.movable, job.wishes, job.doubt is None) for job in view.jobs]
    return jobs, [(move.id, move.step, move.bytes_done) for move in view.moves]


def ended_moves(view: ClusterView) -> list[MoveView]:
    """Return the moves that have ended, newest first."""
    return [move for move in view.moves if move.step in ENDS]


def move_share(move: MoveView) -> float | None:
    """Return how much of a move's bytes has arrived, 0..1; None while the size is unknown."""
    return min(1.0, move.bytes_done / move.bytes_total) if move.bytes_total > 0 else None


class Moments(msgspec.Struct):
    """The times of events and moves by this machine's clock, fixed at first sight so that seconds do not flicker."""

    _known: dict[str, float] = {}

    def of_event(self, event: EventView, now: float) -> float:
        """Return the Unix time of an event."""
        return self._known.setdefault(f"e{event.serial}", now - event.age_s)

    def of_move(self, move: MoveView, now: float) -> float:
        """Return the Unix time at which a move started."""
        return self._known.setdefault(f"m{move.id}", now - move.started_age_s)

    def forget_except(self, view: ClusterView) -> None:
        """Forget the times of events and moves that are no longer in `view`."""
        keep = {f"e{event.serial}" for event in view.events} | {f"m{move.id}" for move in view.moves}
        for key in self._known.keys() - keep:
            del self._known[key]


def refusal(view: ClusterView, job: JobView, number: int) -> str:
    """Return why a job cannot go to a node, as far as is known without asking it; "" if it may."""
    node = next((node for node in view.nodes if node.number == number), None)
    if node is None:
        return "it is not in the cluster"
    if job.node == number:
        return RUNS_THERE
    if node.state is NodeState.LOST or node.age_s is None:
        return "it is not responding"
    return (
        ""
        if node.can_guest or (job.home == number and node.info.criu)
        else node.why_not.rstrip(".") or "it takes no guests"
    )


def as_job(proc: ProcView) -> JobView:
    """Return the job that an ordinary process would become if it were adopted."""
    words = tuple(proc.command.split()) or (proc.name,)
    node, pid = proc.key.node, proc.key.pid
    return JobView(
        id=JobId(""),
        name=proc.name,
        command=words,
        user=proc.user,
        home=node,
        node=node,
        pid=pid,
        state=JobState.RUNNING,
        rss_bytes=proc.rss_bytes,
    )


def forbidden(plan: MovePlan) -> MovePlan:
    """Return the plan with all targets refused if the job itself fails a fatal check."""
    fatal = next((check for check in plan.checks if check.fatal), None)
    if fatal is None:
        return plan
    refused = tuple(replace(target, ok=False, reason="", verdict="") for target in plan.targets if target.ok)
    return replace(plan, targets=(*(target for target in plan.targets if not target.ok), *refused))
