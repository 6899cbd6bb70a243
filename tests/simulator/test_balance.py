"""Balancing in virtual time, with the engine's own board and balancer, against published and derived figures."""

from __future__ import annotations

from random import Random
from statistics import fmean

import pytest

from omcore.decisions.config import BalanceConfig
from omcore.errors import OmError
from omcore.simulator.balance import BalancePlan, simulate_balance
from omcore.simulator.balancing_cluster import BalanceSim, NodeSpec, Outcome, Policy
from omcore.simulator.workload import SimulatedJob, arriving, lengths, together
from omcore.types import Rule

pytestmark = pytest.mark.usefixtures("no_search_for_cycles")

GIB = 1 << 30
ONE_SECOND = int(0.7 * BalanceConfig().bandwidth)  # the size of a job whose move takes 1 s


def run(jobs: list[SimulatedJob], nodes: int, policy: Policy = Policy.BALANCE, seed: int = 1) -> Outcome:
    return BalanceSim([NodeSpec()] * nodes, policy=policy, seed=seed).run(jobs)


# jobs -> optimal makespan in seconds, moves that were needed
IDENTICAL = {16: (300, 0), 17: (450, 1), 25: (525, 9), 40: (750, 18)}


@pytest.mark.long
@pytest.mark.parametrize("count", IDENTICAL)
def test_identical_jobs_end_within_a_fortieth_of_the_optimum(count: int) -> None:
    optimal, moves = IDENTICAL[count]
    jobs = [SimulatedJob(300.0, node=index % 16, rss_bytes=ONE_SECOND) for index in range(count)]
    found = run(jobs, 16)
    assert optimal <= found.makespan <= 1.025 * optimal
    assert found.moves_back == 0
    assert found.migrations <= 2 * moves
    assert run(jobs, 16, Policy.OPTIMAL).makespan == pytest.approx(optimal, abs=0.01)


@pytest.mark.long
def test_random_lengths_end_almost_as_with_free_moves() -> None:
    jobs = together(40, lengths("uniform:0:600"), "all", 16, Random(0), ONE_SECOND)
    found = run(jobs, 16)
    assert run(jobs, 16, Policy.STATIC).makespan >= 1.25 * found.makespan
    assert found.makespan <= 1.06 * run(jobs, 16, Policy.OPTIMAL).makespan
    assert found.migrations <= 0.6 * len(jobs)


def test_jobs_born_on_one_node_spread_in_seconds() -> None:
    two_seconds = int(1.7 * BalanceConfig().bandwidth)
    found = run([SimulatedJob(300.0, rss_bytes=two_seconds)] * 16, 16)
    assert found.makespan <= 318
    assert found.moves_most <= 2


def test_no_herd_on_a_newcomer() -> None:
    sim = BalanceSim([NodeSpec()] * 33, joins={32: 10.0})
    most = 0

    def watch(t: float, sim: BalanceSim) -> None:
        nonlocal most
        most = max(most, sim.jobs_at(32) + sim.balancers[32].coming)

    sim.watch = watch
    jobs = [SimulatedJob(600.0, node=index % 32, rss_bytes=ONE_SECOND) for index in range(64)]
    found = sim.run(jobs, until=70.0)
    assert 1 <= most <= 2
    assert 1 <= found.migrations <= 3


@pytest.mark.long
def test_a_difference_of_one_job_moves_nothing_in_ten_minutes() -> None:
    jobs = [SimulatedJob(1e6, node=index % 16, rss_bytes=ONE_SECOND) for index in range(24)]
    assert BalanceSim([NodeSpec()] * 16).run(jobs, until=600.0).migrations == 0


def test_ushering_makes_room_before_load_is_looked_at() -> None:
    crowded = [SimulatedJob(400.0, rss_bytes=int(1.05 * GIB)) for _ in range(10)]  # 105 % of 10 GiB
    busy = [SimulatedJob(400.0, node=1, rss_bytes=GIB // 10) for _ in range(12)]
    sim = BalanceSim([NodeSpec(mem_bytes=10 * GIB)] * 2)
    fill: list[tuple[float, float]] = []
    sim.watch = lambda t, sim: fill.append((t, sum(work.rss_bytes for work in sim.cpus[0]) / (10 * GIB)))
    found = sim.run([*crowded, *busy], until=300.0)
    made_room_at = next(t for t, used in fill if t >= 0 and used < 0.9)
    assert made_room_at <= 3 + BalanceConfig().cost_s(int(1.05 * GIB)) + 1
    assert found.moves_back == 0
    first = next(decision for number, decision in found.decisions if number == 0)
    assert first.rule is Rule.USHER
    assert first.dest == 1


@pytest.mark.long
def test_heavy_tailed_jobs_gain_and_the_young_stay() -> None:
    rng = Random(3)
    jobs = arriving(3000, lengths("pareto"), "uneven", 16, 0.5, rng, lambda rng: int(rng.expovariate(1.0) * 110e6))
    found, static = run(jobs, 16), run(jobs, 16, Policy.STATIC)
    assert fmean(found.delays) <= 0.5 * fmean(static.delays)
    assert found.migrations <= 0.1 * len(jobs)
    assert found.youngest_s > 0.3 / 16


def test_lifetimes_halve_with_each_doubling_of_age() -> None:
    rng, length = Random(1), lengths("pareto")
    lives = [length.draw(rng) for _ in range(200_000)]
    for age in (1.0, 4.0):
        older = [life for life in lives if life > age]
        assert sum(life > 2 * age for life in older) / len(older) == pytest.approx(0.5, abs=0.02)


def test_faster_nodes_end_with_more() -> None:
    sim = BalanceSim([NodeSpec(speed=1.0), NodeSpec(speed=3.0)])
    ended: dict[int, int] = {}
    sim.watch = lambda t, sim: ended.update({0: sim.jobs_at(0), 1: sim.jobs_at(1)})
    sim.run([SimulatedJob(1e6, rss_bytes=ONE_SECOND)] * 8, until=60.0)
    assert ended == {0: 2, 1: 6}


def test_one_seed_one_result() -> None:
    plan = BalancePlan(nodes=8, jobs=20, length="uniform:0:60", seed=4)
    first, second = simulate_balance(plan), simulate_balance(plan)
    assert (first.outcome.makespan, first.outcome.migrations) == (second.outcome.makespan, second.outcome.migrations)


def test_a_cluster_of_one() -> None:
    found = simulate_balance(BalancePlan(nodes=1, jobs=3, length="10"))
    assert found.outcome.makespan == found.static.makespan == 30.0


@pytest.mark.parametrize(
    "wrong",
    [
        {"nodes": 0},
        {"jobs": 0},
        {"length": "long"},
        {"length": "uniform:5"},
        {"length": "uniform:9:1"},
        {"length": "-3"},
        {"length": "0"},
        {"born_on": "two"},
        {"busy": 1.0},
        {"speeds": (0.0,)},
        {"speeds": (float("nan"),)},
        {"margin": 0.5},
    ],
    ids=str,
)
def test_nonsense_is_refused(wrong: dict[str, object]) -> None:
    with pytest.raises(OmError):
        BalancePlan(**{"nodes": 4, "jobs": 4, **wrong})  # type: ignore[arg-type]
