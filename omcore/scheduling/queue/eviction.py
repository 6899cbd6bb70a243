"""Evicts jobs from this node by asking their homes, to free resources for a queued job or for the machine's owner."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.decisions.admission import enough
from omcore.errors import OmError
from omcore.jobs.registry import Jobs
from omcore.jobs.reservations import Reservations
from omcore.protocol.messages import MakeWay, Nothing
from omcore.runtime.receipts import new_receipt
from omcore.types import JobId, replace

MOVE_AFTER_S = 5.0  # short jobs make room by ending
AGAIN_S, AGAIN_MOST_S, LEAVE_S = 10.0, 600.0, 3600.0
AT_ONCE = 3


class Evictions:
    """Chooses jobs to evict from this node, and backs off from those that failed to leave."""

    def __init__(self, jobs: Jobs, reservations: Reservations) -> None:
        self._jobs, self._context, self._reservations = jobs, jobs.context, reservations
        self._leaving: set[JobId] = set()
        self._failed: dict[MakeWay, tuple[float, float]] = {}  # when to ask again, and after how long

    def tick(self, now: float) -> None:
        """Evict jobs if that lets a queued job start for which this node holds resources; called once a second."""
        self._failed = {asked: when for asked, when in self._failed.items() if self._jobs.running_pod(asked.job)}
        admission, settings = self._reservations.admission, self._context.settings
        if self._leaving or admission.grants or admission.moving() or not self._could_help():
            return
        if settings.stay or not settings.takes_part:
            return
        usage = self._reservations.usage()
        for ticket, lack in admission.lacks(usage).items():
            if not (lack and (want := admission.wants[ticket]).holds):
                continue
            smaller = [one for one in self._reservations.movable(usage) if want.request - one[1]]
            ways = {True: self._reservations.outranked(want, usage), False: smaller * (now - want.since > MOVE_AFTER_S)}
            for suspend, candidates in ways.items():
                able = (one for one in candidates if not (settings.lstay and one[0] in self._jobs.homes))
                if chosen := enough(lack, (one for one in able if self._may_ask(MakeWay(one[0], suspend)))):
                    self.ask(MakeWay(job, suspend) for job in chosen)
                    return

    def _could_help(self) -> bool:
        """Return True if a job here is smaller or of lower priority than a queued one.  Avoids measuring usage."""
        wants, known = (
            [want for want in self._reservations.admission.wants.values() if want.holds],
            self._jobs.settings.of,
        )
        claims = self._reservations.claims().items() if wants else ()
        return any(
            want.request - one.request or known(job).priority < want.priority for job, one in claims for want in wants
        )

    def _may_ask(self, asked: MakeWay) -> bool:
        return asked.job not in self._leaving and self._failed.get(asked, (0.0, 0.0))[0] <= self._context.now()

    def ask(self, wanted: Iterable[MakeWay]) -> None:
        """Start the requested evictions, up to `AT_ONCE` at a time."""
        for asked in wanted:
            if len(self._leaving) < AT_ONCE and self._may_ask(asked):
                self._leaving.add(asked.job)
                self._context.spawn(self._ask(asked))

    async def _ask(self, asked: MakeWay) -> None:
        try:
            if (copy := self._jobs.copies.get(asked.job)) and (home := copy.home()):
                if not (home == self._context.me or self._context.is_up(home)):
                    return
                await self._context.ask(home, replace(asked, receipt=new_receipt()), Nothing, LEAVE_S)
        except OmError as error:
            if asked.may_suspend and asked not in self._failed:
                name = self._jobs.records.about(asked.job).name or asked.job[:8]
                self._context.cluster.event("refused", name, f"cannot make way: {error.text}")
            pause_s = min(AGAIN_MOST_S, 2 * self._failed.get(asked, (0.0, AGAIN_S / 2))[1])
            self._failed[asked] = self._context.now() + pause_s, pause_s
        finally:
            self._leaving.discard(asked.job)
