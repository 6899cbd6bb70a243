"""`omview node NODE lend`: closes this node to guests while its owner uses it, or outside of some hours.

Guests are frozen at once.  They are sent away only if the owner stays, so a short burst of load costs them little.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time

from omcore.errors import OmError
from omcore.host.sensors.owner import OwnerSensor
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.language.node_settings import IDLE, is_within
from omcore.protocol.messages import MakeWay
from omcore.scheduling.driver.node_settings import NodeSettingsStore
from omcore.scheduling.queue.eviction import Evictions
from omcore.types import JobId

LOOK_S, LEAVE_AFTER_S = 0.5, 10.0
FREEZE_S = 30
"""A pod resumes its job automatically unless the freeze request is renewed within this time."""


class Lending:
    """Freezes and evicts guest jobs while the machine's owner is active, or outside the hours of the `lend` setting."""

    def __init__(self, jobs: Jobs, settings: NodeSettingsStore, evictions: Evictions) -> None:
        self._jobs, self._context, self._settings, self._evictions = jobs, jobs.context, settings, evictions
        self._watching: asyncio.Task[None] | None = None
        self._ordered: set[JobId] = set()  # guests with an unanswered request to freeze or resume

    def tick(self) -> None:
        """Start watching for the machine's owner if `lend` is set; called once a second."""
        if self._context.settings.lend and (self._watching is None or self._watching.done()):
            self._watching = self._context.spawn(self._watch())

    async def _watch(self) -> None:
        context, since = self._context, math.inf
        sensor = OwnerSensor(context.config.lend_idle_s, context.sample.cores)
        while (lend := context.settings.lend) or self._ordered or any(copy.paused for copy in self._guests()):
            why = await asyncio.to_thread(sensor.read, context.now()) if lend == IDLE else _outside(lend)
            if lend != context.settings.lend:
                continue
            self._settings.reclaim(why)
            since = min(since, context.now()) if why else math.inf
            freeze = bool(why) and not self._jobs.going_down
            for copy in (guests := self._guests()):
                if (freeze or copy.paused) and not (copy.id in self._ordered or copy.streaming or copy.is_being_saved):
                    self._ordered.add(copy.id)
                    context.spawn(self._order(copy, FREEZE_S * freeze))
            if context.now() - since >= LEAVE_AFTER_S:
                self._evictions.ask(MakeWay(copy.id, True, for_owner=True) for copy in guests)
            await asyncio.sleep(LOOK_S)

    def _guests(self) -> list[LocalCopy]:
        jobs = self._jobs
        return [copy for job, copy in jobs.copies.items() if jobs.running_pod(job) and copy.home() != self._context.me]

    async def _order(self, copy: LocalCopy, seconds: int) -> None:
        try:
            with contextlib.suppress(OmError):  # it has ended
                if pod := self._jobs.running_pod(copy.id):
                    await pod.pause(seconds)
        finally:
            self._ordered.discard(copy.id)


def _outside(hours: str) -> str:
    now = time.localtime()
    return "" if not hours or is_within(hours, now.tm_hour * 60 + now.tm_min) else f"it is lent only {hours}"
