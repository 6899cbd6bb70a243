"""The figures of a benchmark, and the one rule by which they fail.  Pure: it measures nothing.

A figure fails if it is clearly worse than the last release's, or than its rival's.  A goal is only printed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass

MARGIN = 0.1  # of the reference
ROUNDS = 4
"""How often a figure must be worse.  Without a margin, noise puts four runs behind four others once in 70 times."""
NOISE = {
    "s": 0.01,
    "ms": 5.0,
    "s of CPU": 0.05,
    "ms of CPU": 0.1,
    "%": 3.0,
    "% of speed": 3.0,
    "% of a core": 0.2,
    "KiB": 8.0,
    "MiB": 1.0,
    "kB/s": 0.2,
}
"""Smaller differences mean nothing, however small the figure is.  Counts and ratios have no entry."""


@dataclass(frozen=True, slots=True)
class Number:
    """One measured figure."""

    what: str  # the same in each run, because figures are matched by it
    value: float
    goal: float | None  # the most that is wished for; never a time that depends on the machine
    unit: str
    why: str
    _: KW_ONLY
    least: float | None = None  # the goal's lower end
    more_is_better: bool = False
    rival: tuple[str, float] | None = None  # name and figure of what it must keep up with, measured beside it
    noise: float | None = None  # where its unit's does not fit


Run = Sequence[Number]
"""What one measurement of a part has given."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """A figure after all rounds so far."""

    number: Number  # of the median round
    released: float | None  # the release's median, if it has this figure
    behind: tuple[str, ...]  # those than which it is clearly worse


def is_worse(number: Number, reference: float) -> bool:
    """Whether a figure is worse than a reference by more than both the margin and the noise."""
    lost = reference - number.value if number.more_is_better else number.value - reference
    noise = NOISE.get(number.unit, 0.0) if number.noise is None else number.noise
    return lost > max(MARGIN * abs(reference), noise)


def judge(today: Sequence[Run], released: Sequence[Run]) -> list[Verdict]:
    """Judge each of today's figures.  Further rounds can clear a figure, but never accuse one.

    It is behind the release if each of its values is worse than each of the release's, and behind its rival if it is
    worse in each round.
    """
    before = _by_name(released)
    verdicts = []
    for name, ours in _by_name(today).items():
        theirs = before.get(name, [])
        behind = []
        if theirs and all(is_worse(one, other.value) for one in ours for other in theirs):
            behind.append("the release")
        if ours[0].rival and all(one.rival and is_worse(one, one.rival[1]) for one in ours):
            behind.append(ours[0].rival[0])
        verdicts.append(Verdict(_median(ours), _median(theirs).value if theirs else None, tuple(behind)))
    return verdicts


def _by_name(runs: Sequence[Run]) -> dict[tuple[str, int], list[Number]]:
    """Namesakes within a run are told apart by their order."""
    found: dict[tuple[str, int], list[Number]] = {}
    for run in runs:
        seen = Counter[str]()
        for number in run:
            seen[number.what] += 1
            found.setdefault((number.what, seen[number.what]), []).append(number)
    return found


def _median(numbers: Sequence[Number]) -> Number:
    return sorted(numbers, key=lambda number: number.value)[len(numbers) // 2]


def line(verdict: Verdict) -> str:
    """Return the row of the table: the figure, the release's, the goal and the remarks."""
    number = verdict.number
    is_judged = verdict.released is not None or number.rival is not None
    word = "WORSE" if verdict.behind else "ok" if is_judged else "-"
    released = "-" if verdict.released is None else f"{verdict.released:.4g}"
    behind = f"clearly worse than {' and '.join(verdict.behind)}" if verdict.behind else ""
    remarks = "; ".join(filter(None, (behind, _goal(number), number.why)))
    return f"{word:6}{number.what:50}{number.value:10.4g} {number.unit:12} release {released:>9}  {remarks}".rstrip()


def _goal(number: Number) -> str:
    ends = {"at least": number.least, "at most": number.goal}
    if not (words := " and ".join(f"{name} {end:.4g}" for name, end in ends.items() if end is not None)):
        return ""
    is_under = number.least is not None and number.value < number.least
    is_over = number.goal is not None and number.value > number.goal
    return f"goal {'missed' if is_under or is_over else 'met'}: {words}"
