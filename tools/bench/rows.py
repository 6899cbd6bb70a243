"""The figures of simulations, each with the bounds that are its goal, and the jobs that find them."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tools.bench.judge import Number
from tools.bench.lab import Part

Job = Callable[[], list[Number]]


def between(
    check: int, what: str, value: float, reference: float, low: float, high: float, source: str = "reference"
) -> Number:
    """A figure with two bounds.  `check` is its number in the project's list of acceptance checks."""
    return Number(what, value, high, "", f"check {check}, {source} {reference:.5g}", least=low)


def near(check: int, what: str, value: float, reference: float, part: float, source: str = "reference") -> Number:
    """Within this part of the reference."""
    return between(check, what, value, reference, reference * (1 - part), reference * (1 + part), source)


def most(check: int, what: str, value: float, goal: float, source: str = "promised") -> Number:
    """Not over the goal."""
    return Number(what, value, goal, "", f"check {check}, {source}")


def least(check: int, what: str, value: float, goal: float, source: str = "promised") -> Number:
    """Not under the goal; more is better."""
    return Number(what, value, None, "", f"check {check}, {source}", least=goal, more_is_better=True)


def as_parts(groups: Mapping[str, Sequence[Job]], alone: Collection[str] = ()) -> dict[str, Part]:
    """Make a part of each group.  Those in `alone` measure the machine itself, so their jobs run one at a time."""
    return {name: partial(_in_turn if name in alone else _at_once, jobs) for name, jobs in groups.items()}


def _in_turn(jobs: Sequence[Job]) -> Iterator[Number]:
    for job in jobs:
        yield from job()


def _at_once(jobs: Sequence[Job]) -> Iterator[Number]:
    """The figures keep the order of the jobs, by which namesakes are matched."""
    with ProcessPoolExecutor(os.cpu_count()) as pool:
        for future in [pool.submit(job) for job in jobs]:
            yield from future.result()
