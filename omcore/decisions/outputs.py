"""What the balancer returns: actions for the engine, and reasons for people."""

from __future__ import annotations

import msgspec

from omcore.decisions.offers import Offer
from omcore.types import Considered, JobId, Rule, Weighed


class Decision(msgspec.Struct, frozen=True):
    """Why a job moves, or why none does; kept and shown.

    `job` is None if something should have left; `why` then says why nothing could.
    """

    at: float  # the caller's clock
    rule: Rule
    load: float  # local figure of this node
    job: JobId | None
    dest: int | None
    why: str
    gain_s: float | None = None  # expected time saved, after the cost of the move
    considered: tuple[Considered, ...] = ()
    weighed: tuple[Weighed, ...] = ()


class Ask(msgspec.Struct, frozen=True):
    """Send this offer, and pass the answer to `Balancer.answered`."""

    offer: Offer


class Move(msgspec.Struct, frozen=True):
    """Begin the move, as the destination has reserved room.  Pass the result to `Balancer.ended`."""

    job: JobId
    dest: int


class Cancel(msgspec.Struct, frozen=True):
    """Tell the destination that the job is not coming."""

    job: JobId
    dest: int


Output = Ask | Move | Cancel | Decision
