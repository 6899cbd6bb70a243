"""Monitoring messages between nodes: load boards, hardware, sessions and logs."""

from __future__ import annotations

import msgspec

from omcore.types import (
    Actor,
    DecisionView,
    EventView,
    Gauges,
    HardwareView,
    MoveView,
    NodeThen,
    ProcKey,
    SessionEvent,
    SessionView,
)


class AskBoard(msgspec.Struct, frozen=True):
    """Requests a node's load board, with the age of each entry."""


class BoardRows(msgspec.Struct, frozen=True):
    """A node's load board, by column so that 10,000 nodes fit.  Loads are in hundredths; age -1: never heard from."""

    numbers: tuple[int, ...]
    states: bytes  # one each, index into `NodeState`
    ages_ms: tuple[int, ...]
    loads: tuple[int, ...]
    window: int
    stale_after_s: float


class AskHardware(msgspec.Struct, frozen=True):
    """Requests a node's per-core usage, swap, disk I/O and temperature."""


class Hardware(msgspec.Struct, frozen=True):
    """A node's per-core usage, swap, disk I/O and temperature.  Answers `AskHardware`."""

    view: HardwareView


class AskThen(msgspec.Struct, frozen=True):
    """Requests a node's busiest programs during the `span_s` seconds that ended `age_s` ago."""

    age_s: float
    span_s: float


class Then(msgspec.Struct, frozen=True):
    """A node's busiest programs during a past period.  Answers `AskThen`."""

    view: NodeThen


class AskSessions(msgspec.Struct, frozen=True):
    """Requests a node's login sessions."""


class Sessions(msgspec.Struct, frozen=True):
    """A node's login sessions, and its logins and logouts, newest first.  Answers `AskSessions`."""

    sessions: tuple[SessionView, ...]
    events: tuple[SessionEvent, ...]


class TellTerminal(msgspec.Struct, frozen=True):
    """Asks a node to write a line to a session's terminal, as the engine's user or, on a system engine, as `actor`."""

    key: ProcKey
    text: str
    actor: Actor | None = None
    receipt: bytes = b""  # see `omcore.runtime.receipts`


class Told(msgspec.Struct, frozen=True):
    """Confirms, in text for the user, that a line was written to a terminal.  Answers `TellTerminal`."""

    text: str


class AskMoveCount(msgspec.Struct, frozen=True):
    """Asks a node how often its jobs that run this program have moved."""

    program: str


class MoveCount(msgspec.Struct, frozen=True):
    """How often jobs of one program moved or failed to; `reason` explains one failure.  Answers `AskMoveCount`."""

    moved: int
    failed: int
    reason: str


class AskNews(msgspec.Struct, frozen=True):
    """Requests a node's gauges and its log lines after number `after`; with `programs` also its busiest programs."""

    after: int
    programs: bool = False


class News(msgspec.Struct, frozen=True):
    """A node's gauges, and its log lines up to number `last` that the asker may see.  Answers `AskNews`."""

    gauges: Gauges | None
    last: int
    events: tuple[EventView, ...] = ()  # `serial` is the number of the line
    moves: tuple[tuple[int, MoveView], ...] = ()
    decisions: tuple[tuple[int, DecisionView], ...] = ()
