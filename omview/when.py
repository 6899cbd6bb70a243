"""When the commands of `commands.py` can work.  Pure.

Each function returns "" if its command can work now, else the reason in words.  `HIDDEN` means that the command makes
no sense here at all.
"""

# ruff: noqa: D103
from __future__ import annotations

from collections.abc import Callable

import msgspec

from omcore.types import JobState, JobView, NodeSettings, ProcView

HIDDEN = "-"
DECIDE_KEY = "{decide}"  # `commands.why_not` puts the user's key there


class Situation(msgspec.Struct, frozen=True):
    """The state of the app that decides which commands are available."""

    screen: str
    live: bool = True  # the engine answers
    nodes: int = 1
    node_name: str = ""
    job: JobView | None = None  # the job under the cursor
    home_name: str = ""
    proc: ProcView | None = None  # the process under the cursor
    rows: int = 0  # how many rows there are to move in
    filtered: bool = False
    undo: str = ""  # what `U` would bring back, "" nothing
    zoomed: bool = False
    toasts: bool = False
    moving: int = 0
    doubts: int = 0  # jobs that only a person can settle, or that wait for a silent node
    layout: str = ""  # of the nodes on Cluster: "cards", "rows", "bars" or "map"
    cards_fit: bool = False
    typing: bool = False  # letters go into the filter
    heard: bool = True  # the job's node is responding
    settings: NodeSettings = NodeSettings()  # of the node under the cursor
    node_heard: bool = True
    best: bool = False  # there is a move that would help
    tagged: int = 0  # number of processes (on Cluster: nodes) that a bulk action would affect
    view_only: bool = False  # nodes without an engine, watched over plain ssh
    mapped: bool = False  # there is a map of moves
    on_map: bool = False  # and the cursor is on a node of it
    past: bool = False  # a past moment is shown
    aim: str = ""  # the node that is being chosen there for a job
    program: bool = False  # the row under the cursor stands for all processes of a program
    parts_away: bool = False  # the job has parts away from their home
    back: bool = False  # another screen has led here
    adoptable: bool = False  # the process is no job, and known to be able to move
    just_run: bool = False  # the toast about a job started from this app is visible
    restorable: int = 0  # jobs that are lost, or may be, and have checkpoints
    workflow: str = ""  # the row under the cursor is one that is "folded" or "unfolded"
    news: bool = False  # the job under the cursor has failed, and that is not dismissed


When = Callable[[Situation], str]


def always(_: Situation) -> str:
    return ""


def live(now: Situation) -> str:
    return "" if now.live else "the engine does not answer"


def _no_process(job: JobView | None) -> str:
    if job is None or job.queue is None:
        return ""
    return "it is a list of tasks" if job.queue.is_list else "it has not started"


def job(now: Situation) -> str:
    """Return why the job under the cursor cannot be acted on; "" if it can."""
    if now.job is None:
        return HIDDEN
    if not now.live:
        return "the engine does not answer"
    if now.job.state is JobState.ENDED:
        return "it has ended"
    if now.job.queue is not None:
        return _no_process(now.job)
    if now.job.suspended:
        return "it is suspended"
    if now.job.state is JobState.DOUBT:
        unheard = now.job.doubt is not None and now.job.doubt.unheard_s is not None
        return f"it {'may be lost' if unheard else 'is in doubt'}: {DECIDE_KEY} decides"
    if not now.heard:
        return "its node is not responding"
    if now.job.state is JobState.LOST:
        return "it is lost"
    return "it is moving" if now.job.state is JobState.MOVING else ""


def job_there(now: Situation) -> str:
    return HIDDEN if now.job is None else _no_process(now.job)


def output(now: Situation) -> str:
    if now.just_run or now.workflow:
        return live(now)
    if now.job is not None and now.job.queue is not None and now.job.queue.is_list:
        return live(now) if now.screen == "jobs" else "it is a list of tasks"
    if now.job is not None:
        return _no_process(now.job) or live(now)
    return "only the output of jobs is kept" if now.proc is not None else HIDDEN


def news(now: Situation) -> str:
    return "" if now.news else HIDDEN


def failures(now: Situation) -> str:
    queue = now.job.queue if now.job is not None else None
    return "" if queue is not None and queue.is_list and queue.failed and queue.total > 1 else HIDDEN


def job_settings(now: Situation) -> str:
    if now.job is None:
        return HIDDEN
    return "it has ended" if now.job.state is JobState.ENDED else live(now)


def attach(now: Situation) -> str:
    return job_settings(now) or _no_process(now.job)


def retry(now: Situation) -> str:
    if now.job is None or now.job.queue is None or not now.job.queue.is_list:
        return HIDDEN
    return live(now) if now.job.queue.failed or now.job.queue.cancelled else "no task has failed"


def migrate(now: Situation) -> str:
    if now.job is None:  # a process that is not a job: `m` explains, so it stays pressable
        return "" if now.proc is not None and now.live else HIDDEN
    if now.nodes < 2:
        return "there is no other node"
    return "it is locked" if now.job.locked else job(now)


def adopt(now: Situation) -> str:
    return live(now) if now.job is None and now.proc is not None and now.proc.key.pid > 0 else HIDDEN


def cancel(now: Situation) -> str:
    return live(now) if now.job is not None and now.job.state is JobState.MOVING else HIDDEN


def decide(now: Situation) -> str:
    return live(now) if now.doubts else HIDDEN


def checkpoint(now: Situation) -> str:
    return checkpoints(now) or job(now)


def checkpoints(now: Situation) -> str:
    return live(now) if now.job is not None and now.job.checkpoints and now.job.queue is None else HIDDEN


def suspend(now: Situation) -> str:
    return live(now) if now.job is not None and now.job.suspended else job(now)


def restore(now: Situation) -> str:
    return live(now) if now.restorable else HIDDEN


def home(now: Situation) -> str:
    if now.job is not None and now.job.node == now.job.home and not now.parts_away:
        return _no_process(now.job) or "it is at home"
    return migrate(now) if now.job is not None else HIDDEN


def kill(now: Situation) -> str:
    if now.job is None and (now.proc is None or now.proc.key.pid <= 0):
        return HIDDEN
    if now.job is not None and now.job.state is JobState.ENDED:
        return "it has ended"
    if now.job is not None and not now.heard:
        return "its node is not responding"
    return live(now)


def inside(now: Situation) -> str:
    return live(now) if now.proc is not None and now.proc.key.pid > 0 else HIDDEN


def session(now: Situation) -> str:
    return live(now) if now.rows else HIDDEN


def undo(now: Situation) -> str:
    return live(now) if now.undo else "nothing was moved from here yet"


def node(now: Situation) -> str:
    return live(now) if now.node_heard else "it is not responding"


def drain(now: Situation) -> str:
    return node(now) if now.nodes > 1 or now.settings.drain else "there is one node only"


def best(now: Situation) -> str:
    return live(now) if now.best else "no move would improve the balance"


def add(now: Situation) -> str:
    return live(now) if now.view_only else HIDDEN


def many(now: Situation) -> str:
    return "" if now.nodes > 1 else "there is one node only"


def not_on(screen: str) -> When:
    return lambda now: HIDDEN if now.screen == screen else ""


def cards(now: Situation) -> str:
    if now.layout == "cards":
        return HIDDEN
    return "" if now.cards_fit else "the window is too small for cards"


def on_map(now: Situation) -> str:
    return "" if now.layout == "map" else HIDDEN


def as_rows(now: Situation) -> str:
    return HIDDEN if now.layout == "rows" else ""


def there(now: Situation) -> str:
    return "" if now.aim or now.on_map else HIDDEN


def map(now: Situation) -> str:
    return "" if now.mapped else HIDDEN


def past(now: Situation) -> str:
    return "" if now.past or now.screen == "history" else HIDDEN


def escape(now: Situation) -> str:
    return "" if now.aim or now.filtered or now.zoomed or now.toasts or now.back else HIDDEN


def rows(now: Situation) -> str:
    return "" if now.rows else HIDDEN
