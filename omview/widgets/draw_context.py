"""The data that drawing functions need, as one value."""

from __future__ import annotations

import msgspec

from omcore.types import ClusterView, JobView, MoveView, NodeView
from omview.model.cluster import WINDOW_S, Columns, Metric, MetricHistory, Moments
from omview.widgets.sheet import Ink


class Toast(msgspec.Struct, frozen=True):
    """A notification at the bottom right of the screen."""

    key: str  # equal keys replace each other
    lines: tuple[Ink, ...]
    ends: float  # Unix time; 0: until it is replaced or closed
    spec: str = "accent"  # the bar at its left
    times: int = 1


class Hint(msgspec.Struct, frozen=True):
    """A tooltip that shows truncated text in full."""

    text: str
    x: int
    y: int


class Carrying(msgspec.Struct, frozen=True):
    """A job that the mouse drags."""

    job: JobView
    node: int | None  # the node under the mouse
    name: str = ""  # of that node
    why_not: str = ""  # why it cannot go there


class DrawContext(msgspec.Struct, frozen=True):
    """The data needed to draw one frame."""

    view: ClusterView
    book: MetricHistory
    moments: Moments
    now: float
    behind_s: float = 0.0  # since the view arrived
    node: int = 0  # the chosen node
    tagged: frozenset[int] = frozenset()  # nodes tagged for bulk commands
    live: bool = True
    past: bool = False  # showing a past moment, for which less data exists
    window_s: float = WINDOW_S  # how far the charts of one node go back
    load_top: float = 0.0  # the common scale of the nodes' load graphs; 0: each has its own
    pane: str = ""  # which of them has the cursor
    dismissed: frozenset[str] = frozenset()  # the failures that the user has seen

    @property
    def when(self) -> str:
        """The label for the right end of a time axis: "now", or "then" while a past moment is shown."""
        return "then" if self.past else "now"

    @property
    def axis_s(self) -> float:
        """How far charts go back.  Unless the user has chosen another span, that grows with the data."""
        return self.book.known_s(self.now) if self.window_s == WINDOW_S else self.window_s

    def columns(self, node: NodeView, metric: Metric, count: int) -> Columns:
        """Return the values of a node for a chart of this many columns."""
        return self.book.columns(node.number, metric, count, self.now, self.axis_s)

    def node_view(self, number: int) -> NodeView | None:
        """Return the node with this number."""
        return next((node for node in self.view.nodes if node.number == number), None)

    def moves(self) -> list[tuple[MoveView, float]]:
        """Return all known moves, each with the Unix time of its start."""
        return [(move, self.moments.of_move(move, self.now)) for move in self.view.moves]

    def age(self, node: NodeView) -> float | None:
        """Return how old a node's metrics are by now."""
        return None if node.age_s is None else node.age_s + self.behind_s
