"""Event and metric history, from minutes to days."""

from __future__ import annotations

import msgspec

from omcore.types.ids import JobId
from omcore.types.moves import MoveView


class EventView(msgspec.Struct, frozen=True):
    """A cluster event, such as a move or a lost node, for the app's "Now" list and the log."""

    serial: int
    age_s: float
    kind: str  # "moved" "taken back" "refused" "joined" "lost" "back" "started" "ended" "failed" "error"
    subject: str
    text: str
    node: int = 0  # the other node that told of it; 0: the viewing node
    private: bool = False  # it may name any user's jobs or processes


class Series(msgspec.Struct, frozen=True):
    """Load history of one node for a chart: oldest first, one value per `step_s`; None is a gap."""

    node: int
    step_s: float
    values: tuple[float | None, ...] = ()


class PastEvent(msgspec.Struct, frozen=True):
    """A recorded cluster event; `at` is in Unix seconds by the engine's clock."""

    at: float
    kind: str
    subject: str
    text: str
    node: int = 0  # as in `EventView`
    private: bool = False  # as in `EventView`


class PastSeries(msgspec.Struct, frozen=True):
    """A node's peak load in each time step, None without a report.  The other metrics are means, sent on request."""

    node: int
    loads: tuple[float | None, ...]
    cpu_percent: tuple[float | None, ...] = ()
    mem_percent: tuple[float | None, ...] = ()
    jobs: tuple[float | None, ...] = ()  # running there whose home it is
    guests: tuple[float | None, ...] = ()
    gpu_percent: tuple[float | None, ...] = ()  # always told, of a node with GPUs


class PastProgram(msgspec.Struct, frozen=True, array_like=True):
    """What all processes of one program of one user, or of one job, used of a node over some time."""

    name: str  # the program's name without arguments; for a job, that of its first process
    user: str
    cpu_percent: float  # of one core, with children that ended meanwhile
    rss_bytes: int
    job: JobId | None = None


class NodeThen(msgspec.Struct, frozen=True):
    """The busiest programs that a node recorded for a period."""

    node: int
    programs: tuple[PastProgram, ...] | None  # the busiest first; None: nothing is kept of it


class PastView(msgspec.Struct, frozen=True):
    """The cluster's history over hours or days as this engine saw it: a value per step, oldest first; None is a gap."""

    start: float  # of the first column, Unix seconds
    step_s: float
    nodes: tuple[PastSeries, ...]
    mem_percent: tuple[float | None, ...]  # mean of all nodes
    jobs: tuple[float | None, ...]  # running in the cluster
    guests: tuple[float | None, ...]
    events: tuple[PastEvent, ...]  # newest first
    oldest: float | None  # since when there is anything; None: there is nothing yet
    moves: tuple[MoveView, ...] = ()  # the last ones until its end; told only with all figures
