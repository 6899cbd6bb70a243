"""`make bench-balance`: what balancing achieves in virtual time, beside published and reference figures.

Some minutes on two free cores.
python -m tools.bench balance [identical] [random] [fork] [herd] [still] [tails] [memory]    only these

Sources: "arithmetic" is the optimum that free moves would reach; "reference" an independent simulation of the same
rules (MOSIX margin, age rule); "promised" this project's own bound.  Nodes have one core of speed 1.
"""

from __future__ import annotations

import sys
from functools import partial
from random import Random
from statistics import fmean

from omcore.decisions.config import BalanceConfig
from omcore.simulator.balancing_cluster import BalanceSim, NodeSpec, Outcome, Policy
from omcore.simulator.workload import SimulatedJob as Work
from omcore.simulator.workload import arriving, lengths, together
from tools.bench.judge import Number
from tools.bench.lab import Part, chosen
from tools.bench.rows import Job, as_parts, between, least, most, near

CONFIG = BalanceConfig()
GIB = 1 << 30


def sized(cost_s: float) -> int:
    """Bytes of a job whose move takes so long."""
    return int((cost_s - CONFIG.fixed_s) * CONFIG.bandwidth)


def run(jobs: list[Work], nodes: int, policy: Policy = Policy.BALANCE, seed: int = 1) -> Outcome:
    """Run them to their ends."""
    return BalanceSim([NodeSpec()] * nodes, policy=policy, seed=seed).run(jobs)


def identical(count: int, optimal: float, moves: int) -> list[Number]:
    """Check 11: jobs of 300 s on 16 nodes, a table of MOSIX's kind."""
    jobs = [Work(300.0, node=index % 16, rss_bytes=sized(1.0)) for index in range(count)]
    found = [run(jobs, 16, seed=seed) for seed in range(5)]
    return [
        most(
            11, f"{count} jobs of 300 s on 16 nodes: last ends, s", max(one.makespan for one in found), 1.025 * optimal
        ),
        near(11, "  the same with free moves", run(jobs, 16, Policy.OPTIMAL).makespan, optimal, 1e-4, "arithmetic"),
        most(11, "  moves", max(one.migrations for one in found), 2 * moves),
        most(11, "  moves back", max(one.moves_back for one in found), 0),
    ]


def drawn(count: int) -> list[Number]:
    """Check 12: lengths drawn from 0 to 600 s."""
    gained, lost, moves = [], [], []
    for seed in range(10):
        jobs = together(count, lengths("uniform:0:600"), "all", 16, Random(seed), sized(1.0))
        found = run(jobs, 16)
        gained.append(run(jobs, 16, Policy.STATIC).makespan / found.makespan)
        lost.append(found.makespan / run(jobs, 16, Policy.OPTIMAL).makespan)
        moves.append(found.migrations / count)
    return [
        least(12, f"{count} random jobs on 16 nodes: static/ours", fmean(gained), 1.25, "reference"),
        most(12, "  ours/free moves", fmean(lost), 1.06),
        most(12, "  moves per job", fmean(moves), 0.6),
    ]


def fork(nodes: int, cost_s: float, limit: float, reference: float) -> list[Number]:
    """Check 13: as many jobs of 300 s as nodes, all born on one."""
    found = run([Work(300.0, rss_bytes=sized(cost_s))] * nodes, nodes)
    return [
        between(13, f"{nodes} jobs born on one node, {cost_s} s a move", found.makespan, reference, 300, limit),
        most(13, "  moves per job", found.migrations / nodes, 2),
        most(13, "  moves of one job", found.moves_most, 3),
    ]


def herd() -> list[Number]:
    """Check 14: an idle node joins 128 with two jobs each."""
    sim, peak = BalanceSim([NodeSpec()] * 129, joins={128: 20.0}), 0

    def watch(t: float, sim: BalanceSim) -> None:
        nonlocal peak
        peak = max(peak, sim.jobs_at(128) + sim.balancers[128].coming)

    sim.watch = watch
    found = sim.run([Work(600.0, node=index % 128, rss_bytes=sized(1.0)) for index in range(256)], until=80.0)
    return [
        most(14, "newcomer among 128: jobs there, at most", peak, 2),
        most(14, "  moves in a minute", found.migrations, 3),
    ]


def still(noise: float, limit: float) -> list[Number]:
    """Check 15: loads that differ by one job, with noise."""
    jobs = [Work(1e7, node=index % 16, rss_bytes=sized(1.0)) for index in range(24)]
    span, runs = 600.0 if not noise else 4000.0, 3
    moves = sum(
        BalanceSim([NodeSpec()] * 16, noise=noise, seed=seed).run(jobs, until=span).migrations for seed in range(runs)
    )
    return [most(15, f"loads differ by one job, noise +-{noise}: moves per s", moves / (16 * span * runs), limit)]


def tails(busy: float, slowdown: float, tolerance: float, stale_s: float = 0.0) -> list[Number]:
    """Check 17: heavy-tailed jobs arriving unevenly."""
    rng, count = Random(3), 100_000
    jobs = arriving(count, lengths("pareto"), "uneven", 16, busy, rng, lambda rng: int(rng.expovariate(1.0) * 110e6))
    sim = BalanceSim([NodeSpec()] * 16, seed=2, stale_s=stale_s)
    found = sim.run(jobs)
    news = f", news {stale_s:.0f} s old" if stale_s else ""
    rows = [
        near(17, f"heavy tails, {busy} busy{news}: slowdown", found.mean_slowdown, slowdown, tolerance),
        most(17, "  moves per job", found.migrations / count, 0.10),
    ]
    if not stale_s:
        static = run(jobs, 16, Policy.STATIC, seed=2)
        rows.append(most(17, "  delay, of that without moves", fmean(found.delays) / fmean(static.delays), 0.35))
        rows.append(least(18, "  youngest that moved, CPU s", found.youngest_s, 0.3 / 16, "age rule"))
    return rows


def memory() -> list[Number]:
    """Check 19: a node filled to 105 %, the only other one with more load."""
    crowded = [Work(400.0, rss_bytes=int(1.05 * GIB)) for _ in range(10)]
    busy = [Work(400.0, node=1, rss_bytes=GIB // 10) for _ in range(12)]
    sim, fill = BalanceSim([NodeSpec(mem_bytes=10 * GIB)] * 2), list[tuple[float, float]]()
    sim.watch = lambda t, sim: fill.append((t, sum(work.rss_bytes for work in sim.cpus[0]) / (10 * GIB)))
    found = sim.run([*crowded, *busy], until=300.0)
    below = next(t for t, used in fill if t >= 0 and used < 0.9)
    return [
        most(19, "memory 105 % full: under 90 % after, s", below, 3 + CONFIG.cost_s(int(1.05 * GIB)) + 1),
        most(19, "  moves back", found.moves_back, 0),
    ]


GROUPS: dict[str, list[Job]] = {
    "tails": [partial(tails, 0.5, 1.50, 0.08), partial(tails, 0.5, 1.50, 0.09, 30.0)],
    "fork": [
        partial(fork, 128, 2.0, 335, 326),
        partial(fork, 128, 0.5, 320, 312),
        partial(fork, 16, 2.0, 318, 308),
    ],
    "identical": [
        *(
            partial(identical, *row)
            for row in (
                (16, 300, 0),
                (17, 450, 1),
                (20, 450, 4),
                (24, 450, 8),
                (25, 525, 9),
                (28, 525, 12),
                (32, 600, 0),
                (33, 700, 2),
                (36, 700, 8),
                (40, 750, 18),
            )
        ),
    ],
    "random": [partial(drawn, count) for count in (20, 28, 40, 64)],
    "herd": [herd],
    "still": [partial(still, 0.0, 0.0), partial(still, 0.3, 1e-5), partial(still, 0.5, 1e-3)],
    "memory": [memory],
}


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    return chosen(as_parts(GROUPS), sys.argv[1:])
