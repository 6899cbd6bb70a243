"""Simulates jobs under a balancing policy, and compares the result with no moves and with free moves.

The policy `balance` is the engine's balancer, including its load reports, move offers and reservations.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from statistics import fmean

import msgspec

from omcore.decisions.config import BalanceConfig
from omcore.simulator.balancing_cluster import BalanceSim, NodeSpec, Outcome, Policy
from omcore.simulator.ranges import within
from omcore.simulator.workload import SimulatedJob, StartNodes, arriving, lengths, together

MOST_NODES = 1024
MOST_JOBS = 1_000_000
DEFAULT = BalanceConfig()

Say = Callable[[str, float], None]


class BalancePlan(msgspec.Struct, frozen=True):
    """The parameters of a balancing simulation; raises UsageError for invalid values."""

    nodes: int
    jobs: int
    length: str = "300"
    born_on: str = "all"
    busy: float = 0.0  # 0: all jobs are born at once; else they arrive, and keep the cores busy for this share
    speeds: tuple[float, ...] = (1.0,)  # of the nodes, in turn
    cores: float = 1.0
    rss_bytes: int = 64 << 20
    policy: Policy = Policy.BALANCE
    margin: float = DEFAULT.margin
    bandwidth: float = DEFAULT.bandwidth
    seed: int = 1

    def __post_init__(self) -> None:
        within("--nodes", self.nodes, 1, MOST_NODES)
        within("--jobs", self.jobs, 1, MOST_JOBS)
        within("--busy", self.busy, 0.0, 0.95)
        within("--cores", self.cores, 0.1, 1024)
        within("--mem", self.rss_bytes >> 20, 0, 1 << 20)
        for speed in self.speeds:
            within("--speeds", speed, 0.05, 100)
        lengths(self.length)
        StartNodes(self.born_on, self.nodes, Random(0))
        BalanceConfig(margin=self.margin, bandwidth=self.bandwidth)


class BalanceReport(msgspec.Struct, frozen=True):
    """The result of a balancing simulation, with the static and optimal baselines; times in seconds."""

    plan: BalancePlan
    outcome: Outcome
    static: Outcome
    optimal: Outcome


def simulate_balance(plan: BalancePlan, say: Say = lambda what, part: None) -> BalanceReport:
    """Simulate jobs under the plan's policy, without moves, and with free moves.  `say` gets stage and progress."""
    config = BalanceConfig(margin=plan.margin, bandwidth=plan.bandwidth)
    return BalanceReport(plan, *run_with_baselines(_machines(plan), _jobs(plan), plan.policy, config, plan.seed, say))


def run_with_baselines(
    machines: list[NodeSpec], jobs: list[SimulatedJob], policy: Policy, config: BalanceConfig, seed: int, say: Say
) -> tuple[Outcome, Outcome, Outcome]:
    """Simulate the same jobs three times: under `policy`, without moves, and with moves that cost nothing."""
    last = max(job.born_s for job in jobs)

    def run(which: Policy) -> Outcome:
        sim = BalanceSim(machines, policy=which, config=config, seed=seed)
        sim.watch = lambda t, sim: say(f"{which.value}: {t:.0f} s", min(1.0, t / last) if last else 0.0)
        return sim.run(jobs)

    return run(policy), run(Policy.STATIC), run(Policy.OPTIMAL)


def _machines(plan: BalancePlan) -> list[NodeSpec]:
    return [NodeSpec(plan.cores, plan.speeds[at % len(plan.speeds)]) for at in range(plan.nodes)]


def _jobs(plan: BalancePlan) -> list[SimulatedJob]:
    rng, length = Random(plan.seed), lengths(plan.length)
    if plan.busy:
        capacity = fmean(machine.cores * machine.speed for machine in _machines(plan))
        busy = plan.busy * capacity  # `arriving` assumes that each node has one core of speed 1
        return arriving(
            plan.jobs,
            length=length,
            born_on=plan.born_on,
            nodes=plan.nodes,
            busy=busy,
            rng=rng,
            rss_bytes=lambda rng: plan.rss_bytes,
        )
    return together(plan.jobs, length, plan.born_on, plan.nodes, rng, plan.rss_bytes)
