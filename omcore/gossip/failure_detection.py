"""Failure detection: SWIM (2002) with Lifeguard (arXiv 1707.00788).  Pure.

The roster says who is a member (`set_members`); this module says which members run.  It promises:
  * a crash is suspected by the first node after about two probe periods, and a node is declared dead no sooner
    than the minimum suspicion timeout after that (`suspicion.least_s`);
  * a node that is frozen or starved for less than that time is never declared dead, since it objects when it wakes;
  * a node that was frozen itself judges nobody by answers it missed: its inner time stands still meanwhile, and as
    long as messages wait to be read (`unread`);
  * a node that was late for long says that it runs, before it has read that it is suspected.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from random import Random

from omcore.errors import LocalProtocolError
from omcore.gossip import messages
from omcore.gossip.config import GossipConfig
from omcore.gossip.local import Local
from omcore.gossip.member_numbers import MemberNumbers, cast_with
from omcore.gossip.messages import INCARNATION_LIMIT, Message, ProbeKind, Status
from omcore.gossip.opinions import Opinions
from omcore.gossip.outputs import Output
from omcore.gossip.prober import Prober
from omcore.gossip.roster import Roster
from omcore.gossip.suspicion import least_s
from omcore.gossip.sync import Sync

TOLD = 16  # nodes notified directly when we join or leave; gossip informs the rest
INSIST_PART = 0.5  # a node late by this fraction of the minimum suspicion timeout refutes suspicion in advance
INSIST_PAUSE_S = 2.0


class Members:
    """The failure detector of one node.

    `incarnation` must be greater than in earlier runs of the node (seconds since 1970 will do).  If it is not, the
    node learns so from the others and raises it.
    """

    def __init__(
        self, me: int, config: GossipConfig, rng: Random, incarnation: int = 1, roster: Roster | None = None
    ) -> None:
        if not 0 <= incarnation < INCARNATION_LIMIT:
            raise LocalProtocolError(f"{incarnation=}")
        self._local = Local(me, config, rng, incarnation)
        self._opinions = Opinions(self._local, Roster() if roster is None else roster)
        self._prober = Prober(self._local, self._opinions)
        self._sync = Sync(self._local, self._opinions, self._prober)
        self._insisted = -inf

    @property
    def deadline(self) -> float:
        """When `tick` next has work, in the caller's time."""
        return self._local.clock.outer(self._local.timers.next)

    @property
    def health(self) -> int:
        """This node's estimate of its own unreliability, 0 to `health_max`; higher values delay suspecting others."""
        return self._local.health

    @property
    def incarnation(self) -> int:
        """This node's incarnation: a counter that it raises to refute reports of its failure."""
        return self._local.incarnation

    @property
    def probes(self) -> int:
        """Probes made so far."""
        return self._prober.probes

    @property
    def accusations(self) -> int:
        """How many probes led to a suspicion."""
        return self._prober.accusations

    @property
    def running(self) -> int:
        """Nodes believed to run, this one included."""
        return self._opinions.roster.running

    def status(self, number: int) -> Status | None:
        """Return whether a node is alive, suspected, dead or gone; None if it is no member or was never heard of."""
        if number == self._local.me:
            return Status.LEFT if self._local.leaving else Status.ALIVE
        member = self._opinions.peek(number)
        return member.status if member else None

    def waited_s(self, number: int, now: float) -> float:
        """Return how long a member has been in the roster, in seconds (0 before the first tick)."""
        member = self._opinions.peek(number)
        return max(0.0, self._local.clock.peek(now) - member.added) if member else 0.0

    def set_members(self, numbers: Iterable[int] | MemberNumbers) -> None:
        """Set the members; new ones count as down until they respond."""
        self._opinions.set_members(cast_with(self._local.me, numbers))
        self._prober.members_changed()

    def fill(self, cast: MemberNumbers) -> None:
        """Start with these members, all known to run.  Only the simulator uses this.

        Call it once, instead of `set_members`; the given roster must hold the others as alive.
        """
        self._opinions.fill(cast)

    def unread(self, since: float | None) -> None:
        """Record since when (in the caller's time) messages have been waiting unread; None if none are.

        While some wait, nobody is judged by a missing answer: it may be among them.
        """
        self._local.clock.unread_since = since

    def tick(self, now: float) -> list[Output]:
        """Run the probes and timeouts that are due; return the resulting messages and events."""
        self._advance(now)
        self._run()
        return self._local.collect()

    def receive(self, data: bytes, sender: int, now: float) -> list[Output]:
        """Process a message of `sender`, then do what is due.

        Raises RemoteProtocolError, and changes nothing, if the message is invalid.
        """
        message = messages.unpack(data)
        self._advance(now)
        if sender in self._opinions.cast and sender != self._local.me:
            self._handle(message, sender)
        self._run()
        return self._local.collect()

    def heard(self, sender: int, now: float) -> list[Output]:
        """Note that `sender` sent a load message, and ping it if it is believed to be down."""
        self._advance(now)
        self._prober.heard(sender)
        return self._local.collect()

    def failed(self, number: int, now: float) -> list[Output]:
        """Have other nodes try `number` at once, because the transport could not reach it."""
        self._advance(now)
        self._prober.failed(number)
        return self._local.collect()

    def arrive(self, now: float) -> list[Output]:
        """Announce this node to members that may still believe it has left."""
        self._advance(now)
        for number in self._opinions.roster.down.draw(self._local.rng, TOLD):
            self._opinions.send(number, ProbeKind.NEWS)
        return self._local.collect()

    def leave(self, now: float) -> list[Output]:
        """Announce that this node leaves, and stop refuting claims.  Keep calling `tick` for a second if possible."""
        self._advance(now)
        local = self._local
        local.leaving = True
        goodbye = messages.LivenessReport(Status.LEFT, local.me, local.incarnation, local.me)
        self._opinions.spread(Status.LEFT, local.me, local.incarnation)
        for number in self._opinions.roster.alive.draw(local.rng, TOLD):
            self._opinions.send(number, ProbeKind.NEWS, records=[goodbye])
        return local.collect()

    def _advance(self, now: float) -> None:
        local = self._local
        first = not local.clock.started
        if local.clock.read(now, local.timers.next):
            local.adjust_health(+1)
        if local.clock.late_s > INSIST_PART * least_s(self.running, local.config):
            self._insist(now)
        if first:
            self._opinions.started()
            self._prober.start()
            self._sync.start()

    def _insist(self, now: float) -> None:
        """Announce that this node is alive, after a stall so long that others may suspect it of having failed."""
        if 0 <= now - self._insisted < INSIST_PAUSE_S or self._local.leaving:
            return
        self._insisted = now
        self._opinions.insist()

    def _run(self) -> None:
        if not self._local.clock.holding:
            self._local.timers.run(self._local.t)

    def _handle(self, message: Message, sender: int) -> None:
        self._opinions.alive(sender, message.incarnation, direct=True)
        if message.kind not in (ProbeKind.DIGEST, ProbeKind.PAGE):
            for record in message.records:
                self._opinions.apply(record)
        self._prober.heard(sender)
        match message.kind:
            case ProbeKind.PING:
                self._opinions.send(sender, ProbeKind.ACK, message.a)
            case ProbeKind.ACK:
                self._prober.acked(sender, message.a)
            case ProbeKind.NACK:
                self._prober.nacked(sender, message.a)
            case ProbeKind.ASK:
                self._prober.asked(sender, message.a, message.b)
            case ProbeKind.DIGEST:
                self._sync.digest_came(sender, message)
            case ProbeKind.PAGE:
                self._sync.page_came(sender, message)
            case ProbeKind.PULL:
                self._sync.pull_came(sender, message)
            case ProbeKind.NEWS:
                pass
