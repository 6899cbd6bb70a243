"""What is said of each job when one of them is chosen to leave, or none."""

from __future__ import annotations

import pytest

from omcore.decisions.config import BalanceConfig
from omcore.decisions.explain import MOST, weigh
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.types import JobId, Rule, replace

CONFIG = BalanceConfig()
HERE = Here(0, mem_total_bytes=1000, mem_free_bytes=50)
THERE = (Seen(1, 0.0, 1.0, mem_total_bytes=1000, mem_free_bytes=900),)


def job(number: int, **facts: object) -> Candidate:
    return replace(Candidate(JobId(f"{number:032x}"), cpu_s=100.0), **facts)  # type: ignore[arg-type]


def words(rule: Rule, chosen: Candidate | None, *others: Candidate, busy: dict[JobId, str] | None = None) -> list[str]:
    jobs = others if chosen is None else (*others, chosen)
    return [one.why for one in weigh(HERE, 3.0, jobs, THERE, CONFIG, rule, chosen, busy)]


def test_the_chosen_job_comes_first_and_each_other_one_says_what_kept_it() -> None:
    others = (
        job(2, cpu_s=50.0, load=0.9),
        job(3, priority=-1, load=0.8),
        job(4, cpu_s=0.1, load=0.7),
        job(5, pinned="it is locked", load=0.6),
        job(6, moved_s=2.0, load=0.5),
        job(7, load=0.1),
    )
    said = words(Rule.BALANCE, job(1), *others, busy={others[0].id: "it is about to leave"})
    assert said == [
        "it would gain most",
        "it is about to leave",
        "its priority is lower",
        "it would gain nothing elsewhere",
        "it is locked",
        "it has just arrived and stays 3 s more",
        "it seldom runs: a move cannot help",
    ]


def test_only_what_would_gain_has_a_gain() -> None:
    chosen, less, none = weigh(HERE, 3.0, [job(1), job(2, cpu_s=50.0), job(3, cpu_s=0.1)], THERE, CONFIG, Rule.BALANCE)
    assert chosen.gain_s == pytest.approx(100.0 * (3.0 - 1.0) - CONFIG.cost_s(0))
    assert less.gain_s == pytest.approx(50.0 * (3.0 - 1.0) - CONFIG.cost_s(0))
    assert none.gain_s is None


def test_where_memory_is_short_the_sizes_decide() -> None:
    said = words(
        Rule.USHER,
        job(1, rss_bytes=100),
        job(2, rss_bytes=800),
        job(3, rss_bytes=300),
        job(4, rss_bytes=200, priority=1),
        job(5, rss_bytes=20),
    )
    assert said == [
        "its size fits the need best",
        "it fits nowhere else",
        "it is larger than needed",
        "its priority is higher",
        "it frees less",
    ]


def test_of_many_jobs_the_busiest_are_told() -> None:
    many = [job(number, load=number / 100) for number in range(40)]
    found = weigh(HERE, 3.0, many, THERE, CONFIG, Rule.BALANCE, many[0])
    assert [one.job for one in found] == [many[0].id, *(one.id for one in reversed(many[-MOST + 1 :]))]
