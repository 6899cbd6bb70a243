"""Decides whether a move copies memory ahead, and forecasts how much that saves in the freeze.  Pure."""

from __future__ import annotations

import math

import msgspec

from omcore.common.text import clean
from omcore.moves.driver.past_times import Learned
from omcore.protocol.messages import Examined, NeedsChecked
from omcore.transfer import rounds
from omcore.types import replace

BYTES_PER_S = 600e6
"""Throughput of dump, encryption, transfer and restore on one machine.  Measured freezes correct for networks."""


class Outlook(msgspec.Struct, frozen=True):
    """A forecast of copying a job's memory ahead; `tried` says whether a move would attempt it.

    It is attempted even with no `spared_bytes`, because a job that seems to write too fast may only be reading.
    """

    tried: bool = False
    copied_bytes: int = 0  # by all rounds
    spared_bytes: int = 0  # that need not travel in the freeze
    why_not: str = ""  # "" also where nobody would expect it: the job is small


PLAIN = Outlook()
_LEAST_DRAINED_BYTES = 256 << 20


def in_a_drain(examined: Examined) -> Examined:
    """Leave a small job nothing to copy ahead.  Its rounds would delay the other jobs by more than they save it."""
    return replace(examined, memory=None) if examined.rss_bytes < _LEAST_DRAINED_BYTES else examined


def outlook(examined: Examined, answer: NeedsChecked, dest: str, learned: Learned, limit: int = 0) -> Outlook:
    """Forecast copying ahead to `dest`, at the speed of earlier moves, capped at `limit` bytes per second."""
    use = examined.memory
    if use is None:
        return PLAIN
    if use.why_not:
        return Outlook(why_not=clean(use.why_not, 200))
    if not answer.ahead:
        return Outlook(why_not="" if answer.ahead is None else f"{dest} is short of memory")
    whole = min(use.private_bytes, examined.rss_bytes)
    speed = min(rate for rate in (BYTES_PER_S / math.exp(learned.total.size), limit, examined.rate) if rate > 0)
    foreseen = rounds.foresee(whole, use.hot_bytes, use.bytes_per_s, speed)
    if foreseen is None:
        return Outlook(True, why_not="it touches its memory faster than that can be sent")
    return Outlook(True, foreseen[0], whole - foreseen[1])
