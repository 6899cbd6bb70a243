"""Load board and failure detector behind one interface, for the engine.

    for output in gossip.receive(data, sender, now): ...     # whenever a message came
    gossip.refresh(sample, now); gossip.tick(now)            # at `gossip.deadline`, and once a second with a sample

The first byte of a message tells which half it is for.  `receive` also does what is due, so an engine that is too busy
to call `tick` is still on time.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

from omcore.errors import RemoteProtocolError
from omcore.gossip import codec, messages
from omcore.gossip.board import Board
from omcore.gossip.config import GossipConfig
from omcore.gossip.failure_detection import Members
from omcore.gossip.member_numbers import MemberNumbers, cast_with
from omcore.gossip.messages import Status
from omcore.gossip.outputs import NodeBack, NodeJoined, Output
from omcore.gossip.roster import Roster
from omcore.types import LoadSample, NodeState

UNHEARD_S = 10.0  # a member never heard of counts as lost after this
PULL_PAUSE_S = 5.0

Row = tuple[int, NodeState, LoadSample | None, float | None]


class Gossip:
    """One node's side of the gossip protocol: load samples and failure detection.

    `me` and all other numbers are those of the roster (u32).  `rng` decides phases and targets.  `incarnation` must
    grow with each restart of the node; seconds since 1970 will do.
    """

    def __init__(
        self, me: int, config: GossipConfig, rng: Random, incarnation: int = 1, roster: Roster | None = None
    ) -> None:
        self.me = me
        roster = Roster() if roster is None else roster
        self.board = Board(me, config, rng, roster)
        self.members = Members(me, config, rng, incarnation, roster)
        self._pull_ready = float("-inf")

    @property
    def deadline(self) -> float:
        """When `tick` next has work, in the caller's time."""
        return min(self.board.deadline, self.members.deadline)

    def set_members(self, numbers: Iterable[int] | MemberNumbers) -> None:
        """Set who belongs to the cluster, with or without this node.  Call it again when the roster changes."""
        cast = cast_with(self.me, numbers)
        self.members.set_members(cast)
        self.board.set_members(cast)

    def refresh(self, sample: LoadSample, now: float) -> None:
        """Store the load that this node just measured; about once a second, best right before a tick that is due."""
        self.board.refresh(sample, now)

    def unread(self, since: float | None) -> None:
        """Record since when (in the caller's time) messages have been waiting unread; None if none are."""
        self.members.unread(since)

    def tick(self, now: float) -> list[Output]:
        """Return the gossip messages and events that are due; there are none before `deadline`."""
        return self.board.tick(now) + self.members.tick(now)

    def receive(self, data: bytes, sender: int, now: float) -> list[Output]:
        """Process a message from the authenticated node `sender`.

        Raises RemoteProtocolError, and changes nothing, if the message is invalid.  Messages of nodes that are no
        members are dropped.
        """
        if data[:1] == bytes((messages.KIND,)):
            outputs = self.members.receive(data, sender, now)
            outputs += self._pull_from(sender, outputs, now)
            return outputs + self.board.tick(now)
        if data[:1] == bytes((codec.KIND,)):
            outputs = self.board.receive(data, sender, now)
            return outputs + self.members.heard(sender, now) + self.tick(now)
        raise RemoteProtocolError(f"gossip: unknown kind {data[:1]!r}")

    def failed(self, number: int, now: float) -> list[Output]:
        """Note that the transport could not connect or send to `number`."""
        return self.board.failed(number, now) + self.members.failed(number, now)

    def arrive(self, now: float) -> list[Output]:
        """Tell others at once that this node runs; else they learn it from its first probes."""
        return self.members.arrive(now)

    def leave(self, now: float) -> list[Output]:
        """Announce that this node leaves.  Keep calling `tick` for a second if possible, so that the news spreads."""
        return self.members.leave(now)

    def state(self, number: int, now: float) -> NodeState:
        """Return whether a node runs, as far as this one knows."""
        if number == self.me:
            return NodeState.UP
        return self._state(number, self.board.age(number, now), self.board.stale_after_s, now)

    def view(self, now: float) -> tuple[Row, ...]:
        """Return (number, state, latest sample, its age in seconds) for this node, then for the others by number."""
        known = {number: (sample, age_s) for number, sample, age_s in self.board.entries(now)}
        stale_after_s = self.board.stale_after_s
        rows: list[Row] = []
        for number in self.board.numbers:
            sample, age_s = known.get(number, (None, None))
            state = NodeState.UP if number == self.me else self._state(number, age_s, stale_after_s, now)
            rows.append((number, state, sample, age_s))
        return tuple(rows)

    def lost(self, now: float) -> set[int]:
        """Return the nodes that were declared dead."""
        return {number for number, state, _, _ in self.view(now) if state is NodeState.LOST}

    def _state(self, number: int, age_s: float | None, stale_after_s: float, now: float) -> NodeState:
        status = self.members.status(number)
        if status in (Status.DEAD, Status.LEFT):
            return NodeState.LOST
        fresh = age_s is not None and age_s <= stale_after_s
        if status is None:
            waiting = fresh or self.members.waited_s(number, now) < UNHEARD_S
            return NodeState.STALE if waiting else NodeState.LOST
        return NodeState.UP if fresh and status is Status.ALIVE else NodeState.STALE

    def _pull_from(self, sender: int, outputs: list[Output], now: float) -> list[Output]:
        """Ask a node that was thought down for its board, because ours knows little of its part of the cluster."""
        met = any(isinstance(out, NodeJoined | NodeBack) and out.number == sender for out in outputs)
        if not met or 0 < self._pull_ready - now <= PULL_PAUSE_S:
            return []
        self._pull_ready = now + PULL_PAUSE_S
        return self.board.pull(sender)
