"""Requests about moves: plans, the move itself, doubts after it, and what balancers decided."""

from __future__ import annotations

import msgspec

from omcore.types import NO_CHOICE, DecisionView, Files, JobId, MoveChoice, MoveView, Pace
from omcore.types.losses import Accepted


class AskPlan(msgspec.Struct, frozen=True):
    """Ask where a job could move and what would happen; answers one `MovePlan`."""

    job: JobId
    choice: MoveChoice = NO_CHOICE
    drains: bool = False  # forecast the move that a drain would make


class AskProcess(msgspec.Struct, frozen=True):
    """Send one `MovePlan` for a process of this machine, of a job or not."""

    pid: int
    container: bool = False


class Migrate(msgspec.Struct, frozen=True):
    """Move a job; answers one `MoveResult` when it ended.

    `tcp`, `files` and `lazy`: for this move only; "" and None: as the job was started.
    """

    job: JobId
    to: str
    tcp: str = ""
    files: Files | None = None
    pace: Pace = Pace()
    lazy: bool | None = None
    park: bool = False  # home's disk keeps its images while no copy of it lives
    allow_unknown: bool = False  # it may hold what preflight does not know
    undrain: bool = False  # requested by an undrain, not by the user
    accept: Accepted = ()  # the losses that the user has accepted


class Adopt(msgspec.Struct, frozen=True):
    """Make a process of this machine a job that moves to `to`, with a deputy in its place; answers one `MoveResult`.

    `container`: allow processes inside a container.
    """

    pid: int
    to: str
    files: Files | None = None
    container: bool = False
    allow_unknown: bool = False  # it may hold what preflight does not know
    accept: Accepted = ()  # the losses that the user has accepted


class MovePart(msgspec.Struct, frozen=True):
    """Move a process of a job, with its descendants; answers one `MoveResult`.

    `pid`: its number in the job, as that itself sees it, or on the node that runs the job.
    """

    job: JobId
    pid: int
    to: str
    files: Files | None = None
    allow_unknown: bool = False  # it may hold what preflight does not know
    accept: Accepted = ()  # the losses that the user has accepted


class AskPart(msgspec.Struct, frozen=True):
    """Ask what moving one process apart from its job would do; answers one `MovePlan`."""

    job: JobId
    pid: int


class CancelMove(msgspec.Struct, frozen=True):
    """Cancel a job's move in progress; answers one `Text`."""

    job: JobId


class Resolve(msgspec.Struct, frozen=True):
    """Resolve a job in doubt; answers one `Text`.

    `choice`: "rerun", "salvage", "drop", "off" (`node` is off, or has rebooted since the freeze), or "takeover" for a
    job whose home is gone (`node` "anyway": even if the home responds).
    """

    job: JobId
    choice: str
    node: str = ""


class Carry(msgspec.Struct, frozen=True):
    """Settle a job in doubt by acting on its frozen copy on *this* node; answers one `Text`.

    "void" gives up the destination's copy and returns a confirmation code.  "voided", with that code in `said`,
    resumes the job on the source.  "drop" deletes the copy on either node.
    """

    job: JobId
    word: str
    said: str = ""


class AskStopped(msgspec.Struct, frozen=True):
    """Request the frozen copies of jobs that await a decision: one `StoppedView` per node, this node's first."""


class AskCriuLog(msgspec.Struct, frozen=True):
    """What CRIU said when a move of this job failed, on each node where one did; answers one `Text`."""

    job: JobId


class AskRebalance(msgspec.Struct, frozen=True):
    """Request all moves that would improve the load balance now, as one `RebalanceView`."""


class AskDecisions(msgspec.Struct, frozen=True):
    """What did the balancers decide lately, here or on all nodes?  Answers one `Decisions`."""

    everybody: bool = True
    job: str = ""  # only about the job with this name or id
    age_s: float = 0.0  # only decisions at least this old


class Decisions(msgspec.Struct, frozen=True):
    """Decisions, newest first, and the nodes that did not answer."""

    decisions: tuple[DecisionView, ...]
    silent: tuple[str, ...] = ()
    moves: tuple[MoveView, ...] = ()  # ended ones of that job and time, whoever asked for them
