"""Decides when the job of an allocation is saved.  Pure."""

from __future__ import annotations

import math

FIRST_S = 10.0
"""The first save comes early, so that the user soon hears if the job cannot be saved."""
RETRY_S, LAST_RETRY_S = 60.0, 2.0
LEAST_LEAD_S = 20.0
ASSUMED_RATE = 30 << 20  # bytes a second, until a save has been timed that was large enough to tell
_TELLING_BYTES = 256 << 20
PART_S = 2.0  # to bring a part home and freeze it
_MARGIN = 3
_RUN_PER_SAVE = 10  # the job runs this many times as long as it is being saved


class Schedule:
    """The schedule of saves in one allocation.  Times are monotonic seconds."""

    def __init__(self, now: float, every_s: float, resumed: bool) -> None:
        self.end = math.inf  # of the allocation
        self.parts = 0
        self._began = now
        self._every_s = every_s
        self._next = now + (every_s if resumed else min(FIRST_S, every_s))
        self._not_before = now
        self._took_s, self._rate = 0.0, float(ASSUMED_RATE)

    def _save_s(self, size: int) -> float:
        return max(self._took_s, size / self._rate + PART_S * self.parts)

    def last_at(self, size: int) -> float:
        """Return when the final save of a job of this size must begin; never in the allocation's first half."""
        lead_s = min(LEAST_LEAD_S + _MARGIN * self._save_s(size), (self.end - self._began) / 2)
        return max(self.end - lead_s, self._not_before)

    def is_due(self, now: float, size: int) -> bool:
        """Return whether a periodic save is due and would not delay the final one."""
        return self._next <= now < self.last_at(size) - self._save_s(size)

    def saved(self, now: float, took_s: float, size: int) -> None:
        """Record a successful save and schedule the next."""
        self._took_s = took_s
        if size >= _TELLING_BYTES:
            self._rate = size / took_s
        self._next = now + max(self._every_s, _RUN_PER_SAVE * took_s)

    def failed(self, now: float) -> None:
        """Schedule a retry after a failed save."""
        self._next, self._not_before = now + min(RETRY_S, self._every_s), now + LAST_RETRY_S
