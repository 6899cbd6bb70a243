"""Monitoring requests: cluster state, history, sessions, hardware and alerts."""

from __future__ import annotations

import msgspec

from omcore.types import NodeThen, ProcKey, RuleView, Series, SessionEvent, SessionView


class Follow(msgspec.Struct, frozen=True):
    """Send `ClusterView`s: one now, then one on change; `once` ends after the first."""

    once: bool = False


class AskHistory(msgspec.Struct, frozen=True):
    """Request the load of all nodes over the last ten minutes, as one `Histories`."""


class Histories(msgspec.Struct, frozen=True):
    """Load of all nodes over the last minutes."""

    series: tuple[Series, ...]


class AskPast(msgspec.Struct, frozen=True):
    """Send the history up to `age_s` ago as one `PastView`; `figures` includes all metrics of each node."""

    span_s: float
    columns: int
    age_s: float = 0.0
    figures: bool = False


class AskThen(msgspec.Struct, frozen=True):
    """Send these nodes' busiest programs during the `span_s` seconds that ended `age_s` ago, as one `ThenSeen`."""

    nodes: tuple[int, ...]
    age_s: float
    span_s: float


class ThenSeen(msgspec.Struct, frozen=True):
    """Answer to `AskThen`: each node's busiest programs, and the numbers of the nodes that did not answer."""

    nodes: tuple[NodeThen, ...]
    silent: tuple[int, ...] = ()


class AskSessions(msgspec.Struct, frozen=True):
    """Who is logged in to which node?  Answers one `SessionsSeen`, of the node with this number; 0: of all."""

    node: int = 0


class SessionsSeen(msgspec.Struct, frozen=True):
    """Sessions of all nodes; who came and went, newest first; the numbers of the nodes that did not answer."""

    sessions: tuple[SessionView, ...]
    events: tuple[SessionEvent, ...] = ()
    silent: tuple[int, ...] = ()


class TellTerminal(msgspec.Struct, frozen=True):
    """Write a line to the terminal of a session of any node.  Answers one `Text`."""

    key: ProcKey
    text: str


class AskHardware(msgspec.Struct, frozen=True):
    """Each core, swap, disks and temperature of the node with this number.  Answers one `HardwareView`."""

    node: int


class AskAlerts(msgspec.Struct, frozen=True):
    """Send the alert rules and their matches as one `Alerts`; with `rule`, evaluate only that and take no action."""

    rule: str = ""


class Alerts(msgspec.Struct, frozen=True):
    """Alert rules."""

    rules: tuple[RuleView, ...]
