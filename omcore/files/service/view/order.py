"""Keeps an answer from overtaking a recall on its way into the kernel.

The notice that takes a name from the kernel needs the lock of its directory, which the request to be answered may hold.
So the kernel may keep a name only for a *term*, and an answer waits until the notice has arrived or that term is over.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Hashable

import msgspec

from omcore.files.service.view.kernel import Notifier
from omcore.files.service.view.loop import Future, Loop, spawn

LONG_TERM_S, SHORT_TERM_S = 2.0, 0.02
"""In an old directory, where a wait is rare, and in a young one, where it must be brief."""
_TICKS_S = 0.02  # the kernel rounds a term up, by two ticks at most
_ON_ITS_WAY_S = LONG_TERM_S + 1.0  # a term begins only when the kernel has the answer


def may_last(since: float) -> bool:
    """Return whether a long term that was given at this time may still run."""
    return time.monotonic() < since + LONG_TERM_S + _ON_ITS_WAY_S


class Stale(msgspec.Struct, frozen=True):
    """Something that the kernel believes until it has had a notice, or until a term is over."""

    notice: int
    term_s: float
    look: Callable[[], Awaitable[object]] | None = None  # for a missing name: raises FileNotFoundError if it still is


class Order:
    """What answers must wait for, among the notices of one `Notifier`."""

    def __init__(self, loop: Loop, notices: Notifier) -> None:
        self._loop, self._notices = loop, notices
        self._stale = defaultdict[int, dict[Hashable, Stale]](dict)  # by volume; no answer has waited for them yet
        self._waits = defaultdict[int, list[Future[bool]]](list)

    def add(self, volume: int, subject: Hashable, stale: Stale) -> None:
        """Have the next answers about a volume wait."""
        self._stale[volume][subject] = stale

    def discard(self, volume: int, subject: Hashable) -> None:
        """Note that the kernel has learned the truth by its own request."""
        self._stale[volume].pop(subject, None)

    def tidy(self) -> None:
        """Forget the notices that have arrived."""
        for volume, stale in self._stale.items():
            self._stale[volume] = {subject: one for subject, one in stale.items() if one.notice in self._notices.due}

    def waits(self, volume: int) -> list[Future[bool]]:
        """Return what must be done before the kernel gets an answer about a volume."""
        if due := [one for one in self._stale.pop(volume, {}).values() if one.notice in self._notices.due]:
            self._waits[volume] += self._begin_waits(due, self._notices.settled(volume))
        if self._waits[volume]:
            self._waits[volume] = [wait for wait in self._waits[volume] if not wait.done]
        return self._waits[volume]

    def _begin_waits(self, due: list[Stale], arrived: Future[None]) -> list[Future[bool]]:
        ends = [(one.term_s, spawn(_unless_missing(one.look, arrived))) for one in due if one.look]
        ends += [(term_s, arrived) for term_s in {one.term_s for one in due if not one.look}]
        return [spawn(self._loop.within(term_s + _TICKS_S, [end])) for term_s, end in ends]


async def _unless_missing(look: Callable[[], Awaitable[object]], arrived: Future[None]) -> None:
    """Home tells only that a directory has changed, and most often the job itself has made another name there."""
    try:
        await look()
    except FileNotFoundError:
        return
    await arrived
