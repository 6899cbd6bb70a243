"""A simulated cluster that balances itself: the engine's own board and balancer, jobs that share cores in virtual time.

Each node measures, gossips and decides once a second at a phase of its own, as the engine does.  Beside it the same
jobs are run without any move (static), and with moves that cost nothing and come at once (optimal: whenever a node
could take a job from one with two more).
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from enum import StrEnum
from itertools import count
from random import Random
from statistics import fmean

import msgspec

from omcore.decisions.admission import Admission
from omcore.decisions.balancer import Balancer
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.decisions.offers import Offer, OfferReply
from omcore.decisions.outputs import Ask, Cancel, Decision, Move, Output
from omcore.gossip.board import Board
from omcore.gossip.config import GossipConfig
from omcore.gossip.outputs import Send
from omcore.simulator.cpus import Cpus, RemainingWork
from omcore.simulator.workload import SimulatedJob
from omcore.types import JobId, LoadSample, replace

TICK_S = 1.0
WARM_S = 10.0  # warm-up, plus 4 n/W, until the boards know every node


class Policy(StrEnum):
    """How a simulation places and moves jobs."""

    BALANCE = "balance"  # the engine's balancer
    STATIC = "static"  # nothing moves
    RANDOM = "random"  # each job starts on a node drawn at random, nothing moves
    TWO = "two"  # each job starts on the better of two drawn nodes if it is better than at home
    OPTIMAL = "optimal"  # moves cost nothing and come at once


BACK_S = 60.0
"""A job that returns to a node within this time should have stayed; a later return is an ordinary move."""


class NodeSpec(msgspec.Struct, frozen=True):
    """One node to simulate; `mem_bytes` 0: memory does not matter."""

    cores: float = 1.0
    speed: float = 1.0
    mem_bytes: int = 0


class Outcome(msgspec.Struct):
    """The statistics of one balancing simulation; times in seconds."""

    makespan: float = 0.0
    slowdowns: list[float] = []
    delays: list[float] = []
    migrations: int = 0
    moves_back: int = 0  # moves to a node that the job left less than `BACK_S` before
    moves_most: int = 0  # of one job
    decisions: list[tuple[int, Decision]] = []
    youngest_s: float = float("inf")  # CPU time of the youngest job that was moved by load

    @property
    def mean_slowdown(self) -> float:
        """The mean ratio of a job's elapsed time to its time alone on an idle core of speed 1."""
        return fmean(self.slowdowns) if self.slowdowns else 1.0


class BalanceSim:
    """A balancing simulation.  `watch(t, sim)` is called once a second; `joins` maps late nodes to join times."""

    def __init__(
        self,
        machines: Iterable[NodeSpec],
        *,
        policy: Policy = Policy.BALANCE,
        config: BalanceConfig | None = None,
        gossip: GossipConfig | None = None,
        seed: int = 1,
        noise: float = 0.0,
        joins: dict[int, float] | None = None,
        stale_s: float = 0.0,
    ) -> None:
        self.machines = list(machines)
        self.policy = policy
        self.rng = Random(seed)
        self.noise = noise  # load error, up to this many jobs either way
        self.stale_s = stale_s  # minimum age of load information
        self.t = 0.0
        self.outcome = Outcome()
        self.watch: Callable[[float, BalanceSim], None] | None = None
        self.cpus = [Cpus(machine.cores, machine.speed) for machine in self.machines]
        self.config = BalanceConfig() if config is None else config
        self._joins = {} if joins is None else joins
        self._gossip = GossipConfig() if gossip is None else gossip
        n = len(self.machines)
        self.boards = [Board(number, self._gossip, Random(self.rng.getrandbits(64))) for number in range(n)]
        self._ledgers = [Admission() for _ in range(n)]
        self.balancers = [Balancer(number, self.config, Random(self.rng.getrandbits(64))) for number in range(n)]
        for board in self.boards:
            board.set_members(range(n))
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._count = count()
        self._ends: list[int] = [0] * n  # per node, the serial number of the one valid job-end event
        self._open = 0  # jobs that are not done
        self._old: list[list[tuple[float, tuple[Seen, ...]]]] = [[] for _ in range(n)]
        self._warm_s = WARM_S + 4 * n / self.boards[0].window

    def run(self, jobs: Iterable[SimulatedJob], until: float = float("inf")) -> Outcome:
        """Simulate the jobs until all have ended, or until the time `until`."""
        live = self.policy is Policy.BALANCE or self.policy is Policy.TWO
        for number in range(len(self.machines)):
            start = self._joins.get(number, -self._warm_s) + self.rng.random() * TICK_S
            if live:
                self._at(start, self._ticker(number))
        for index, job in enumerate(jobs):
            self._open += 1
            self._at(job.born_s, self._birth(job, index))
        self.t = -self._warm_s
        while self._heap and self._open and self._heap[0][0] <= until:
            self.t, _, do = heapq.heappop(self._heap)
            do()
        return self.outcome

    def jobs_at(self, number: int) -> int:
        """Return the number of jobs running on a node."""
        return len(self.cpus[number])

    def _at(self, when: float, do: Callable[[], None]) -> None:
        heapq.heappush(self._heap, (when, next(self._count), do))

    def _birth(self, job: SimulatedJob, index: int) -> Callable[[], None]:
        def born() -> None:
            node = self._birthplace(job.node)
            work = RemainingWork(JobId(f"{index:032x}"), job.size_s, self.t, node, job.rss_bytes)
            if node != job.node:  # it starts there, over the network
                self._at(self.t + self.config.fixed_s, lambda: self._put(work, node))
            else:
                self._put(work, node)
            if self.policy is Policy.OPTIMAL:
                self._respread()

        return born

    def _birthplace(self, node: int) -> int:
        n = len(self.machines)
        if self.policy is Policy.RANDOM:
            return self.rng.randrange(n)
        if self.policy is Policy.TWO:
            two = [seen for seen in self._seen(node) if seen.open]
            two = self.rng.sample(two, min(2, len(two)))
            best = min(two, key=lambda seen: seen.load, default=None)
            if best is not None and best.load < self.balancers[node].filters.export:
                return best.number
        return node

    def _put(self, work: RemainingWork, node: int) -> None:
        work.node = node
        self.cpus[node].add(work, self.t)
        self._plan_end(node)

    def _take(self, work: RemainingWork) -> None:
        self.cpus[work.node].take(work, self.t)
        self._plan_end(work.node)

    def _plan_end(self, node: int) -> None:
        self._ends[node] += 1
        plan = self._ends[node]
        if (following := self.cpus[node].next_end()) is not None:
            when, work = following
            self._at(max(when, self.t), lambda: self._end(node, plan, work))

    def _end(self, node: int, plan: int, work: RemainingWork) -> None:
        if plan != self._ends[node]:
            return
        self._take(work)
        work.done = self.t
        self._open -= 1
        self.balancers[node].forget(work.id)
        outcome = self.outcome
        outcome.makespan = max(outcome.makespan, self.t)
        took = self.t - work.born
        outcome.slowdowns.append(took / work.size_s)
        outcome.delays.append(took - work.size_s)
        if self.policy is Policy.OPTIMAL:
            self._respread()

    def _respread(self) -> None:
        """Move jobs at no cost while another node, with the job added, would be less loaded than the busiest."""
        while True:
            loads = [(len(cpus) / (cpus.cores * cpus.speed), at) for at, cpus in enumerate(self.cpus)]
            fullest = max(loads)[1]
            adding = [((len(cpus) + 1) / (cpus.cores * cpus.speed), at) for at, cpus in enumerate(self.cpus)]
            with_it, emptiest = min(adding)
            if with_it >= max(loads)[0] - 1e-9:
                return
            work = max(self.cpus[fullest], key=lambda job: self.cpus[fullest].used_s(job))
            self._take(work)
            self._put(work, emptiest)

    # Once a second on each node

    def _ticker(self, number: int) -> Callable[[], None]:
        def tick() -> None:
            cpus, balancer, board = self.cpus[number], self.balancers[number], self.boards[number]
            runnable = cpus.average(self.t)
            if self.noise:
                runnable = max(0.0, runnable + self.rng.uniform(-self.noise, self.noise))
            capacity = cpus.cores * cpus.speed
            export = balancer.measure(runnable / capacity, {work.id: 1 / capacity for work in cpus})
            used, total = self._memory(number)
            sample = LoadSample(
                load=export, cores=cpus.cores, speed=cpus.speed, mem_used_bytes=used, mem_total_bytes=total
            )
            board.refresh(sample, self.t)
            for output in board.tick(self.t):
                if isinstance(output, Send) and self._here_now(output.to):
                    self.boards[output.to].receive(output.data, number, self.t)
            if self.policy is Policy.BALANCE and self.t >= 0 and len(cpus):
                self._perform(
                    number, balancer.tick(self._here(number), self._seen(number), self._candidates(number), self.t)
                )
            if self.watch is not None and number == 0:
                self.watch(self.t, self)
            self._at(self.t + TICK_S, tick)

        return tick

    def _here_now(self, number: int) -> bool:
        return self.t >= self._joins.get(number, float("-inf"))

    def _memory(self, number: int) -> tuple[int, int]:
        total = self.machines[number].mem_bytes
        return min(total, sum(work.rss_bytes for work in self.cpus[number])) if total else 0, total

    def _here(self, number: int) -> Here:
        machine = self.machines[number]
        used, total = self._memory(number)
        return Here(number, machine.cores, machine.speed, mem_total_bytes=total, mem_free_bytes=total - used)

    def _seen(self, number: int) -> tuple[Seen, ...]:
        board = self.boards[number]
        stale_s = board.stale_after_s
        seen = tuple(
            Seen(
                at,
                sample.load,
                age_s,
                sample.cores,
                sample.speed,
                mem_total_bytes=sample.mem_total_bytes,
                mem_free_bytes=sample.mem_total_bytes - sample.mem_used_bytes,
                open=age_s <= stale_s and self._here_now(at),
            )
            for at, sample, age_s in board.entries(self.t)
            if at != number
        )
        if not self.stale_s:
            return seen
        kept = self._old[number]
        kept.append((self.t, seen))
        while len(kept) > 1 and kept[1][0] <= self.t - self.stale_s:
            kept.pop(0)
        return kept[0][1]

    def _candidates(self, number: int) -> list[Candidate]:
        cpus = self.cpus[number]
        return [
            Candidate(
                work.id,
                cpu_s=cpus.used_s(work),
                rss_bytes=work.rss_bytes,
                moved_s=None if work.moved_at is None else self.t - work.moved_at,
            )
            for work in cpus
        ]

    def _perform(self, number: int, outputs: list[Output]) -> None:
        for output in outputs:
            match output:
                case Ask(offer):
                    self._perform(number, self.balancers[number].answered(self._offer(offer), self.t))
                case Move(job, dest):
                    self._move(number, job, dest)
                case Cancel(job, dest):
                    self._withdraw(job, dest)
                case Decision():
                    self.outcome.decisions.append((number, output))

    def _offer(self, offer: Offer) -> OfferReply:
        balancer, ledger, here = self.balancers[offer.dest], self._ledgers[offer.dest], self._here(offer.dest)
        ledger.expire(self.t)
        here = replace(here, mem_free_bytes=here.mem_free_bytes - ledger.promised_bytes({}, but=offer.job))
        answer = balancer.offered(offer, here, self.t)
        if answer.refusal is None:
            ledger.offered(offer.job, offer.rss_bytes, balancer.holds_until(offer, self.t))
        return answer

    def _withdraw(self, job: JobId, dest: int) -> None:
        self.balancers[dest].cancelled(job)
        self._ledgers[dest].withdrawn(job)

    def _move(self, number: int, job: JobId, dest: int) -> None:
        work = next((work for work in self.cpus[number] if work.id == job), None)
        if work is None:  # it ended meanwhile
            self.balancers[number].ended(job, False, self.t)
            self._withdraw(job, dest)
            return
        outcome = self.outcome
        outcome.youngest_s = min(outcome.youngest_s, self.cpus[number].used_s(work))
        self._take(work)
        outcome.migrations += 1
        work.moves += 1
        outcome.moves_most = max(outcome.moves_most, work.moves)
        outcome.moves_back += self.t - work.left_at.get(dest, float("-inf")) < BACK_S
        work.left_at[number] = self.t

        def arrive() -> None:
            work.moved_at = self.t
            self._put(work, dest)
            self.balancers[number].ended(job, True, self.t)
            self.balancers[dest].arrived(job)
            self._ledgers[dest].withdrawn(job)  # the simulated sample includes it at once

        self._at(self.t + self.config.cost_s(work.rss_bytes), arrive)
