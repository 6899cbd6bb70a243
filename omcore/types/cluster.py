"""A snapshot of the whole cluster."""

from __future__ import annotations

import msgspec

from omcore.types.alerts import AlertView
from omcore.types.balance import ProposedMove
from omcore.types.ids import NodeId
from omcore.types.jobs import JobView
from omcore.types.moves import MoveView
from omcore.types.nodes import NodeView
from omcore.types.past import EventView


class ClusterView(msgspec.Struct, frozen=True):
    """Everything a front end shows, at one moment, as one node sees it."""

    me: NodeId
    number: int  # of the node that answers
    cluster: str  # name of the cluster; "" when alone
    engine: str  # "embedded" | "user" | "system"
    nodes: tuple[NodeView, ...]
    jobs: tuple[JobView, ...]
    moves: tuple[MoveView, ...]  # newest first; running ones included
    events: tuple[EventView, ...]  # newest first
    serial: int = 0
    warnings: tuple[str, ...] = ()  # e.g. "no CRIU here: omview doctor --fix"
    best_move: ProposedMove | None = None  # the one that helps most now
    alerts: tuple[AlertView, ...] = ()  # current matches of this engine's alert rules
    unlisted: int = 0  # waiting jobs of this node that are not among `jobs`; see `Client.with_waiting`
