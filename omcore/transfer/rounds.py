"""When to stop copying ahead, and what that leaves for the freeze.  Pure: the same rules run a move and forecast it."""

from __future__ import annotations

LEAST_BYTES = 64 << 20
"""Jobs smaller than this gain too little from copying ahead."""
MOST_ROUNDS = 10
LEAST_LEFT_S = 0.005
"""A remainder that takes this long to send is always accepted: another round would stop the job just as long."""
_SHRINKS = 0.8


def hopeless(left: float, whole: float) -> bool:
    """Return whether the job changes so much of its memory during a round that a plain move is better."""
    return 2 * left >= whole


def looks_hopeless(left: float, whole: float, writes_per_s: float, rest_s: float) -> bool:
    """Return whether a round would end as `hopeless`, if the job went on writing at this rate for its `rest_s`."""
    return hopeless(left + writes_per_s * rest_s, whole)


def enough(rounds: int, copied: float, left: float, fits: float) -> bool:
    """Return whether to stop copying ahead: the bytes `left` fit in the freeze, or more rounds would not help."""
    return left <= fits or left > _SHRINKS * copied or rounds >= MOST_ROUNDS


def foresee(whole: int, hot: int, writes_per_s: float, sends_per_s: float) -> tuple[int, int] | None:
    """Return the bytes that copying ahead would send and leave for the freeze, or None if it is not worthwhile.

    The job changes `hot` bytes all the time, and `writes_per_s` further ones.
    """
    rounds, total, copied = 0, 0, whole
    while True:
        rounds, total = rounds + 1, total + copied
        left = int(hot + writes_per_s * copied / sends_per_s)
        if hopeless(left, whole):
            return None
        if enough(rounds, copied, left, sends_per_s * LEAST_LEFT_S):
            return total, left
        copied = left
