"""The destination and progress of one job in a drain."""

from __future__ import annotations

import msgspec

from omcore.types import NO_CHOICE, Actor, Check, JobId, Leaving, MoveChoice, MovePlan, NodeId
from omcore.types.losses import Accepted, checks_on, unaccepted


class LeavingJob(msgspec.Struct):
    """A job that a drain moves away from this node, or, with `back`, returns to it."""

    job: JobId
    name: str
    home: NodeId
    back: bool = False
    drained: bool = False  # its node is being emptied of all jobs
    accept: Accepted = ()  # the losses with which it may move
    losses: tuple[Check, ...] = ()  # of its planned move; if it stays, those that keep it here
    user: Actor | None = None  # the job's owner, on a multi-user engine
    load: float = 0.0
    from_node: NodeId | None = None  # where it must still be, to be brought back
    dest: NodeId | None = None
    plan: MovePlan | None = None
    state: Leaving = Leaving.WAITS
    rss_bytes: int = 0
    freeze_s: float = 0.0
    total_s: float = 0.0
    why: str = ""
    hint: str = ""
    refused: set[int] = set()
    choice: MoveChoice = NO_CHOICE  # options for the move
    most_freeze_s: float = 0.0  # longest allowed freeze; 0: the home's default
    silent: bool = False  # its home did not answer
    stood: bool = False  # its user had stopped it before
    away: bool = False  # see `DrainRow`
    began: bool = False  # a move was started
    unseen: str = ""  # its state, if it left but was not seen running elsewhere

    @property
    def served_on(self) -> frozenset[int]:
        """The nodes on which the job would depend on its home's files."""
        return frozenset(target.node for target in (self.plan.targets if self.plan else ()) if target.needs_home)

    def losses_on(self, node: int, accept: Accepted = ()) -> tuple[Check, ...]:
        """Return what it would lose on that node beyond `accept`.  A loss that passes may be over by its turn."""
        checks = checks_on(self.plan, node) if self.plan else ()
        return unaccepted((one for one in checks if not one.transient), accept)

    def stays(self, why: str, hint: str = "") -> None:
        """Mark the job as staying, with a reason and a hint."""
        self.state, self.why, self.hint, self.dest, self.losses = Leaving.STAYS, why, hint, None, ()
