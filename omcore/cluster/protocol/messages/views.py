"""Between nodes: what people look at, such as boards, hardware and sessions."""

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
    """What do you know of all nodes, and how old is it?"""


class BoardRows(msgspec.Struct, frozen=True):
    """Answer to `AskBoard`: columns, ten thousand nodes fit.  An age of -1: never heard; loads are hundredths."""

    numbers: tuple[int, ...]
    states: bytes  # one each, index into `NodeState`
    ages_ms: tuple[int, ...]
    loads: tuple[int, ...]
    window: int
    stale_after_s: float


class AskHardware(msgspec.Struct, frozen=True):
    """How are your cores, swap, disks, temperature?"""


class Hardware(msgspec.Struct, frozen=True):
    """Answer to `AskHardware`."""

    view: HardwareView


class AskThen(msgspec.Struct, frozen=True):
    """What was busiest at your place, `span_s` long until `age_s` ago?"""

    age_s: float
    span_s: float


class Then(msgspec.Struct, frozen=True):
    """Answer to `AskThen`."""

    view: NodeThen


class AskSessions(msgspec.Struct, frozen=True):
    """Who is logged in to you?"""


class Sessions(msgspec.Struct, frozen=True):
    """Answer to `AskSessions`; events newest first."""

    sessions: tuple[SessionView, ...]
    events: tuple[SessionEvent, ...]


class TellTerminal(msgspec.Struct, frozen=True):
    """Write a line to the terminal of a session of yours: as your own user, or on a node of all users as that actor."""

    key: ProcKey
    text: str
    actor: Actor | None = None


class Told(msgspec.Struct, frozen=True):
    """Answer to `TellTerminal`: a sentence."""

    text: str


class AskMoveCount(msgspec.Struct, frozen=True):
    """How often did your jobs with this program move?"""

    program: str


class MoveCount(msgspec.Struct, frozen=True):
    """Answer to `AskMoveCount`; `reason` is that of a move that failed."""

    moved: int
    failed: int
    reason: str


class AskNews(msgspec.Struct, frozen=True):
    """How are your gauges, and what is in your log after this line?  `programs`: somebody wants the busiest ones."""

    after: int
    programs: bool = False


class News(msgspec.Struct, frozen=True):
    """Answer to `AskNews`: the lines up to number `last` that the asking node may see."""

    gauges: Gauges | None
    last: int
    events: tuple[EventView, ...] = ()  # `serial` is the number of the line
    moves: tuple[tuple[int, MoveView], ...] = ()
    decisions: tuple[tuple[int, DecisionView], ...] = ()
