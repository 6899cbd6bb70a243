"""The balancer of one node: decides once a second which jobs should leave, and answers other nodes' balancers.

Pure: it takes facts and `now`, and returns outputs.  A destination is asked before anything is frozen.  Pending offers
are kept in `_leaving` until they are answered or time out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from math import ceil
from random import Random
from statistics import fmean

import msgspec

from omcore.decisions import balancing_rules, choose_node
from omcore.decisions.balancing_rules import MoveProposal
from omcore.decisions.config import BalanceConfig
from omcore.decisions.explain import weigh
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.decisions.load import LastingLoad, LoadFilters
from omcore.decisions.offers import Offer, OfferReply, Refusal
from omcore.decisions.outputs import Ask, Cancel, Decision, Move, Output
from omcore.decisions.reservations import Reservations
from omcore.types import Considered, JobId, Rule, Thought, Weighed, replace

MEASURED_OVER_S = 1.0  # averaging period of a load sample
TOLD_S = 30.0  # the load in a node's answer is used this long, or until the board has a newer one
NEVER = float("-inf")
LASTING = (Refusal.BLOCKED.value, Refusal.LIMIT.value, Refusal.USER.value)
"""Refusals that an immediate retry would only repeat."""
SAY_AGAIN_S = 60.0  # interval before repeating the same reason why no job can leave


class _Leaving(msgspec.Struct):
    """A job that has been offered to another node, or is moving there."""

    wish: MoveProposal
    offer: Offer
    asked_at: float
    left: list[Seen]  # remaining acceptable destinations
    refused: dict[int, str]
    weighed: tuple[Weighed, ...]
    moving: bool = False


class Balancer:
    """The state of one balancer.  `rng` chooses among equal nodes; the same seed gives the same choices."""

    def __init__(self, me: int, config: BalanceConfig, rng: Random) -> None:
        self.me = me
        self.config = config
        self.filters = LoadFilters()
        self.others = LastingLoad()  # of programs that are no jobs
        self._rng = rng
        self._reserved = Reservations()
        self._leaving: dict[JobId, _Leaving] = {}
        self._rest = 0.0  # load that is not of jobs, rising slowly
        self._parts: dict[JobId, float] = {}  # each job's share of the last load sample
        self._parted: dict[JobId, float] = {}  # shares of the jobs that left between the last two samples
        self._told: dict[int, tuple[float, float]] = {}  # node -> (load, when) of its last answer
        self._pauses: dict[JobId, tuple[float, float]] = {}  # job -> (until, length), after failures
        self._said: tuple[str, float] = ("", NEVER)

    @property
    def coming(self) -> int:
        """The number of guests on their way to this node."""
        return self._reserved.coming

    @property
    def leaving(self) -> int:
        """The number of jobs offered to other nodes or already moving there."""
        return len(self._leaving)

    def measure(self, load: float, parts: Mapping[JobId, float]) -> float:
        """Store the average load of the last second and each job's part of it; return the figure to gossip.

        Both in runnable tasks per core and speed.
        """
        jobs = sum(parts.values())
        rest = max(0.0, load - jobs)
        if self._reserved.coming or any(leaving.moving for leaving in self._leaving.values()):
            rest = min(rest, self._rest)  # the load caused by moves is transient and must not trigger more moves
        self._rest = rest if rest <= self._rest else (7 * self._rest + rest) / 8
        parted = {job: part for job, part in self._parts.items() if job not in parts}
        # This sample still partly includes jobs that just left, so they count as gone in the next one too.
        gone = sum(parted.values()) + sum(self._parted.values())
        self.filters.feed(jobs + rest, gone, passing=self.others.passing(rest))
        self._parts, self._parted = dict(parts), parted
        self._reserved.pass_figure()
        return self.filters.export

    def tick(self, here: Here, seen: Sequence[Seen], jobs: Sequence[Candidate], now: float) -> list[Output]:
        """Decide which jobs to offer to other nodes.  Call about once a second, after `measure`."""
        self._reserved.expire(now)
        outputs = self._give_up(now)
        staying = [job for job in jobs if job.id not in self._leaving and self._pauses.get(job.id, (now,))[0] <= now]
        nodes = self._corrected(seen, now)
        count = self._most(here, nodes)
        for _ in range(count):
            wish = self._wish(here, nodes, staying)
            if wish is None:
                break
            outputs += self._ask(here, wish, self._weighed(here, nodes, jobs, wish.rule, now, wish.job), now)
            staying = [job for job in staying if job.id != wish.job.id]
            self._count_in(nodes, self._leaving[wish.job.id].offer)
        if not outputs and not self._leaving:
            outputs += self._why_none(here, nodes, staying, jobs, now)
        return outputs

    def answered(self, answer: OfferReply, now: float) -> list[Output]:
        """Process the answer of a node that was asked to take a job."""
        leaving = self._leaving.get(answer.job)
        if leaving is None or leaving.moving or leaving.offer.dest != answer.dest:
            return [Cancel(answer.job, answer.dest)] if answer.refusal is None else []
        self._told[answer.dest] = (answer.load, now)
        if answer.refusal is not None:
            return self._refused(leaving, answer.refusal.value, now)
        leaving.moving = True
        return [self._decided(leaving, now), Move(answer.job, answer.dest)]

    def ended(self, job: JobId, moved: bool, now: float) -> None:
        """Note how a move went.  After each failure the job is left alone for longer."""
        self._leaving.pop(job, None)
        if moved:
            self._pauses.pop(job, None)
        else:
            self._pause(job, now)

    def forget(self, job: JobId) -> None:
        """Forget a job that ended."""
        self._leaving.pop(job, None)
        self._pauses.pop(job, None)
        self._reserved.release(job)

    def offered(self, offer: Offer, here: Here, now: float) -> OfferReply:
        """Answer a node that wants to send a job here; a yes reserves room.  A repeated question changes nothing.

        The free memory of `here` must exclude what is promised to other jobs.  After a yes the caller promises this
        job's, until `holds_until`.
        """
        self._reserved.expire(now)
        if self._reserved.get(offer.job) == offer:
            return OfferReply(offer.job, self.me, self._live(here))
        self._reserved.release(offer.job)
        refusal = self._refusal(offer, here)
        if refusal is None:
            self._reserved.hold(offer, self.holds_until(offer, now))
        return OfferReply(offer.job, self.me, self._live(here), refusal)

    def holds_until(self, offer: Offer, now: float) -> float:
        """Return the time until which room is kept for an accepted guest."""
        return now + max(self.config.reserve_s, 2 * offer.expected_s)

    def cancelled(self, job: JobId) -> None:
        """Release the room of a guest that does not come."""
        self._reserved.release(job)

    def arrived(self, job: JobId) -> None:
        """Note that a guest is here."""
        self._reserved.arrived(job)

    # Choosing a job

    def _wish(self, here: Here, nodes: list[Seen], jobs: list[Candidate]) -> MoveProposal | None:
        freeing = sum(leaving.offer.rss_bytes for leaving in self._leaving.values())
        if balancing_rules.is_short(here, freeing, self.config):
            return balancing_rules.by_memory(here, freeing, jobs, nodes, self.config)
        return balancing_rules.by_load(here, self._local(here), jobs, nodes, self.config)

    def _local(self, here: Here) -> float:
        """Return the local load without the jobs that are leaving: until they are frozen they still run here."""
        counted = self._parts.keys() | self._parted.keys()
        going = sum(
            leaving.offer.load for job, leaving in self._leaving.items() if not leaving.moving or job in counted
        )
        return max(0.0, self.filters.local - going / here.capacity)

    def _most(self, here: Here, nodes: list[Seen]) -> int:
        """Return how many jobs may leave in this second: half of the excess load, but at least one."""
        free = self.config.out_most - len(self._leaving)
        others = [node.load for node in nodes if node.open]
        if not others or free <= 0:
            return 0
        excess = (self._local(here) - fmean(others)) * here.capacity
        return min(free, max(1, ceil(excess / 2)))

    def _corrected(self, seen: Sequence[Seen], now: float) -> list[Seen]:
        """Return the other nodes with loads from their latest answers, and with the jobs offered to them just now."""
        self._told = {number: told for number, told in self._told.items() if now - told[1] <= TOLD_S}
        nodes = list(seen)
        awaiting = {leaving.offer.dest for leaving in self._leaving.values() if leaving.moving}  # gossip lacks those
        for at, node in enumerate(nodes):
            load, when = self._told.get(node.number, (0.0, NEVER))
            if node.number in awaiting or now - node.age_s < when + MEASURED_OVER_S:
                nodes[at] = replace(node, load=max(node.load, load))
        for leaving in self._leaving.values():
            if not leaving.moving:  # else it is in the answer
                self._count_in(nodes, leaving.offer)
        return nodes

    @staticmethod
    def _count_in(nodes: list[Seen], offer: Offer) -> None:
        for at, node in enumerate(nodes):
            if node.number == offer.dest:
                nodes[at] = replace(
                    node,
                    load=node.load + offer.load / node.capacity,
                    mem_free_bytes=max(0, node.mem_free_bytes - offer.rss_bytes),
                )

    # Asking

    def _ask(self, here: Here, wish: MoveProposal, weighed: tuple[Weighed, ...], now: float) -> list[Output]:
        options = list(wish.options)
        if wish.rule is Rule.BALANCE:
            if self.config.opportunity:
                most = max(node.load for node in options) + self.filters.local
                options = choose_node.by_opportunity(wish.job, options, len(wish.considered) + 1, most)
            else:
                coming = Counter(leaving.offer.dest for leaving in self._leaving.values())
                options = choose_node.at_random(wish, self._local(here), coming, self._rng)
        first, *others = options[: self.config.asks_most]
        offer = Offer(
            job=wish.job.id,
            source=self.me,
            dest=first.number,
            load=wish.job.load,
            rss_bytes=wish.job.rss_bytes,
            left_load=self._local(here),
            usher=wish.rule is Rule.USHER,
            # The move shares the processor with all that runs here, and with the moves of as many others.
            expected_s=self.config.cost_s(wish.job.rss_bytes, first.price)
            + self.config.fixed_s * 2 * self.filters.local,
        )
        self._leaving[wish.job.id] = _Leaving(wish, offer, now, others, {}, weighed)
        return [Ask(offer)]

    def _give_up(self, now: float) -> list[Output]:
        outputs: list[Output] = []
        for leaving in list(self._leaving.values()):
            if not leaving.moving and now - leaving.asked_at >= self.config.answer_s:
                outputs.append(Cancel(leaving.offer.job, leaving.offer.dest))  # it may have said yes
                outputs += self._refused(leaving, Refusal.SILENT.value, now)
        return outputs

    def _refused(self, leaving: _Leaving, why: str, now: float) -> list[Output]:
        leaving.refused[leaving.offer.dest] = why
        if leaving.left:
            following = leaving.left.pop(0)
            leaving.offer, leaving.asked_at = replace(leaving.offer, dest=following.number), now
            return [Ask(leaving.offer)]
        del self._leaving[leaving.offer.job]
        if all(said in LASTING for said in leaving.refused.values()):
            self._pause(leaving.offer.job, now)
        reasons = ", or ".join(sorted(set(leaving.refused.values())))
        return [self._decided(leaving, now, f"each node that was asked refused: {reasons}")]

    def _pause(self, job: JobId, now: float) -> None:
        _, length = self._pauses.get(job, (0.0, 0.0))
        length = min(self.config.again_most_s, 2 * length or self.config.again_s)
        self._pauses[job] = (now + length, length)

    # Answering

    def _live(self, here: Here) -> float:
        return self.filters.export + self._reserved.load / here.capacity

    def _refusal(self, offer: Offer, here: Here) -> Refusal | None:
        if here.block:
            return Refusal.BLOCKED
        if here.guests_most is not None and here.guests + self._reserved.coming >= here.guests_most:
            return Refusal.LIMIT
        if self._reserved.coming >= self.config.in_most:
            return Refusal.FULL
        if not balancing_rules.has_room(here, offer.rss_bytes, self.config):
            return Refusal.MEMORY
        adds = self.config.margin * offer.load / here.capacity
        if not offer.usher and offer.left_load <= self._live(here) + adds:
            return Refusal.LOAD
        return None

    # Explaining decisions

    def _decided(self, leaving: _Leaving, now: float, why: str = "") -> Decision:
        wish, offer = leaving.wish, leaving.offer
        thoughts = tuple(
            Considered(one.node, one.load, one.age_s, Thought.REFUSED, leaving.refused[one.node])
            if one.node in leaving.refused
            else replace(one, thought=Thought.ACCEPTED)
            if one.node == offer.dest and leaving.moving
            else one
            for one in wish.considered
        )
        dest = offer.dest if leaving.moving else None
        if not why:
            why = "this node is short of memory" if offer.usher else "it is less loaded there"
        return Decision(
            at=now,
            rule=wish.rule,
            load=offer.left_load,
            job=offer.job,
            dest=dest,
            why=why,
            gain_s=wish.gain_s,
            considered=thoughts,
            weighed=leaving.weighed,
        )

    def _weighed(
        self,
        here: Here,
        nodes: list[Seen],
        jobs: Sequence[Candidate],
        rule: Rule,
        now: float,
        chosen: Candidate | None = None,
    ) -> tuple[Weighed, ...]:
        """Return the reasons for and against moving each local job, for display."""
        busy = {
            job: f"it could not move; next attempt in {until - now:.0f} s"
            for job, (until, _) in self._pauses.items()
            if until > now
        }
        busy |= dict.fromkeys(self._leaving, "it is about to leave")
        return weigh(
            here, load=self._local(here), jobs=jobs, seen=nodes, config=self.config, rule=rule, chosen=chosen, busy=busy
        )

    def _why_none(
        self, here: Here, nodes: list[Seen], jobs: list[Candidate], every: Sequence[Candidate], now: float
    ) -> list[Output]:
        """Report why no job can leave this overloaded node; the same reason is repeated only after `SAY_AGAIN_S`."""
        usher = balancing_rules.is_short(here, 0, self.config)
        others = [node.load for node in nodes if node.open]
        least = min(others, default=0.0)  # if no node takes guests, compare with an idle one
        over = bool(nodes) and self.filters.local > least + self.config.margin
        why = self._obstacle(here, nodes, jobs, usher) if usher or over else ""
        said, when = self._said
        if not why or (why == said and now - when < SAY_AGAIN_S):  # load near the threshold must not flood the log
            return []
        self._said = (why, now)
        rule = Rule.USHER if usher else Rule.BALANCE
        weighed = self._weighed(here, nodes, every, rule, now)
        return [Decision(now, rule, self.filters.local, None, None, why, weighed=weighed)]

    @staticmethod
    def _obstacle(here: Here, nodes: list[Seen], jobs: list[Candidate], usher: bool) -> str:
        if here.stay:
            return "this node keeps what runs on it (stay)"
        if not jobs:
            return "no omview job runs here, and other programs cannot be moved"
        if not any(node.open for node in nodes):
            return "no other node takes guests"
        reasons = sorted({job.pinned for job in jobs if job.pinned})
        if len(reasons) and all(job.pinned for job in jobs):
            return "no job may leave: " + "; ".join(reasons)
        if usher and not any(balancing_rules.has_image_room(here, job, 0) for job in jobs if not job.pinned):
            return "too little memory is left for the image of any job: a move needs a second copy here"
        if usher:
            return "no other node has memory for any of the jobs"
        return "no job gains enough by leaving"
