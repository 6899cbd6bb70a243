"""One job of a drain: where it goes, and how far it is."""

from __future__ import annotations

import msgspec

from omcore.types import NO_CHOICE, Actor, JobId, Leaving, MoveChoice, MovePlan, NodeId


class Going(msgspec.Struct):
    """One job on its way; `back`: to this node."""

    job: JobId
    name: str
    home: NodeId
    back: bool = False
    user: Actor | None = None  # its owner, where users are told apart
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
    choice: MoveChoice = NO_CHOICE  # in what way it goes
    most_freeze_s: float = 0.0  # that it may stand still; 0: as its home says
    silent: bool = False  # its home did not answer
    stood: bool = False  # its user had stopped it before
    began: bool = False  # a move of it did
    unseen: str = ""  # how it is, where it left and was not seen running elsewhere

    def stays(self, why: str, hint: str = "") -> None:
        """It does not go."""
        self.state, self.why, self.hint, self.dest = Leaving.STAYS, why, hint, None
