"""Requests about nodes: what they do, where there is room, how they reach each other."""

from __future__ import annotations

import msgspec

from omcore.types import ClusterView, JobId, Place
from omcore.types.balance import Price
from omcore.types.losses import Accepted


class SetNode(msgspec.Struct, frozen=True):
    """Change what a node does: words of `omcore.language.node_settings`, such as "stay", "on"; answers one `Text`."""

    node: str
    words: tuple[str, ...]


class Drain(msgspec.Struct, frozen=True):
    """Empty a node ("drain"), send its guests away ("expel"), bring its own jobs home ("bring"), both ("isolate"), or
    undo that ("undrain", "rejoin"); "plan" and "look" only report.  Sends `DrainView`s until it is over.
    """

    node: str
    what: str
    deadline_s: float = 0.0  # 0: none
    accept: Accepted = ()  # the losses that the user has accepted


class AskMatrix(msgspec.Struct, frozen=True):
    """Ask between which of these nodes (default: all) jobs can move; answers one `MatrixView`."""

    nodes: tuple[int, ...] = ()


class AskBest(msgspec.Struct, frozen=True):
    """Send the best nodes for a job that needs `mem_bytes` of memory, as one `Places`."""

    mem_bytes: int = 0
    count: int = 1


class Places(msgspec.Struct, frozen=True):
    """Answer to `AskBest`: candidate nodes, best first."""

    places: tuple[Place, ...]


class AskLocal(msgspec.Struct, frozen=True):
    """Request the nodes and this node's move costs as one `Local`.  Only with `jobs` are other nodes asked."""

    jobs: bool = False


class Local(msgspec.Struct, frozen=True):
    """Answer to `AskLocal`: nodes and jobs, plus this node's move costs and local PIDs."""

    view: ClusterView
    prices: tuple[Price, ...] = ()  # of a move to each other node
    stand_ins: dict[int, JobId] = {}  # attached processes and deputies
    members: dict[int, JobId] = {}  # the processes of jobs that run here


class AskMap(msgspec.Struct, frozen=True):
    """Send the `NodeMap` that is in use."""


class NodeMap(msgspec.Struct, frozen=True):
    """An openmosix.map, and the file that it came from; both are "" if there is none."""

    source: str = ""
    text: str = ""


class SetMap(msgspec.Struct, frozen=True):
    """Use this openmosix.map until the engine stops."""

    map: NodeMap


class AskBoards(msgspec.Struct, frozen=True):
    """Send this node's `BoardView`; with `everybody` also those of all others, as they come."""

    everybody: bool = False


class AskNet(msgspec.Struct, frozen=True):
    """Request traffic counters as one `NetView`; `ways` also tests if others reach this node, which takes seconds."""

    ways: bool = False


class Stop(msgspec.Struct, frozen=True):
    """Stop the engine; jobs keep running under their shims."""


class AskMovesOf(msgspec.Struct, frozen=True):
    """Count the successful and failed moves of jobs started with this program; answers one `MovesCounted`."""

    program: str


class MovesCounted(msgspec.Struct, frozen=True):
    """Move counts of all nodes; `silent` nodes did not answer, and `reason` explains one failed move."""

    moved: int
    failed: int
    reason: str
    silent: int
