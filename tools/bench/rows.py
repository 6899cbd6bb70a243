"""Tables of numbers that a bench prints beside what they are held against."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass
from itertools import chain
from math import inf


@dataclass(frozen=True, slots=True)
class Row:
    """One number: what was measured, what it is held against, and the bounds it must keep."""

    check: int  # of the project's list of acceptance checks; 0: none
    what: str
    value: float
    reference: float
    low: float
    high: float
    source: str

    @property
    def kept(self) -> bool:
        """Whether it is within its bounds."""
        return self.low <= self.value <= self.high


def near(check: int, what: str, value: float, reference: float, part: float, source: str = "reference") -> Row:
    """Within this part of the reference."""
    return Row(check, what, value, reference, reference * (1 - part), reference * (1 + part), source)


def most(check: int, what: str, value: float, limit: float, source: str = "promised") -> Row:
    """Not over the limit."""
    return Row(check, what, value, limit, -inf, limit, source)


Job = Callable[[], list[Row]]


def found_by(jobs: list[Job]) -> Iterator[Row]:
    """The rows of all jobs, as they come; as many at once as there are cores."""
    with ProcessPoolExecutor(max(1, os.cpu_count() or 1)) as pool:
        for future in as_completed([pool.submit(job) for job in jobs]):
            yield from future.result()


def report(groups: Mapping[str, Sequence[Job]], alone: Sequence[str] = ()) -> int:
    """Measure what was asked for on the command line, print the table; 1 if a number is out of its bounds.

    Groups in `alone` measure the machine itself: their jobs run one after the other, when nothing else does.
    """
    chosen = sys.argv[1:] or list(groups)
    if unknown := [name for name in chosen if name not in groups]:
        print(f"there is no {unknown[0]!r}; there are: {' '.join(groups)}", file=sys.stderr)
        return 2
    print(f"{'':4}  {'check':>5}  {'':48}{'measured':>11}{'beside':>11}{'allowed':>22}  source", flush=True)
    last = [job for name in chosen if name in alone for job in groups[name]]  # these measure the machine
    broken = 0
    rows = found_by([job for name in chosen if name not in alone for job in groups[name]])
    for row in chain(rows, (row for job in last for row in job())):
        broken += not row.kept
        low = "" if row.low == -inf else f"{row.low:.6g}"
        allowed = f"{low} .. {'' if row.high == inf else f'{row.high:.6g}'}"
        verdict, check = "ok" if row.kept else "OUT", row.check or ""
        print(
            f"{verdict:4}  {check:>5}  {row.what:48}{row.value:11.5g}{row.reference:11.5g}{allowed:>22}  {row.source}",
            flush=True,
        )
    print(f"{broken} out of bounds" if broken else "all within bounds")
    return 1 if broken else 0
