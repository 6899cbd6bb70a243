"""Workers that wait for their job more than they compute go to its node, where a call needs no network."""

from __future__ import annotations

import logging

import msgspec

from omcore.adoption.balancer_rules import CALL_S, RETURNS_ABOVE
from omcore.decisions.balancing_rules import LEAST_LOAD
from omcore.errors import OmError
from omcore.jobs.registry import Jobs
from omcore.moves.parts.call_lines import CallLines
from omcore.protocol import messages
from omcore.runtime.receipts import new_receipt
from omcore.types import JobId, NodeId

log = logging.getLogger(__name__)

COUNT_S, REST_S, MOVE_S = 10.0, 600.0, 600.0
BUSY_FOR_S = 10.0
LEAST_CALLS = 1000
"""Minimum calls per `COUNT_S` for a worker to be moved back.  An idle worker also uses no CPU, but does no harm."""
WHY = "its tasks have become so short that it stays beside its job"


class Count(msgspec.Struct, frozen=True):
    """A worker's call and CPU counters at the start of a measuring period."""

    line: object
    at: float
    calls: int
    cpu_s: float


class TalkingWorkers:
    """Watches the workers that run on this node."""

    def __init__(self, jobs: Jobs, lines: CallLines) -> None:
        self._jobs, self._lines, self._context = jobs, lines, jobs.context
        self._counts: dict[JobId, Count] = {}
        self._rest_until: dict[JobId, float] = {}
        self._busy_at: dict[JobId, float] = {}

    def why_stays(self, job: JobId) -> str:
        """Return why the balancer must not move this worker to an idle node, or ""."""
        return WHY if job in self._rest_until else ""

    def load(self, job: JobId, measured: float, now: float) -> float:
        """Return a job's load; at least 1 for a worker that has just arrived or was busy lately.

        Its node only seems idle while it awaits its job, and that takes longest while its siblings are leaving.
        """
        if (pod := self._jobs.copies[job].pod) is None or not pod.is_worker:
            return measured
        if measured >= LEAST_LOAD or job not in self._busy_at:
            self._busy_at[job] = now
        return busy_load(measured) if now < self._busy_at[job] + BUSY_FOR_S else measured

    def forget(self, job: JobId) -> None:
        """Forget a job that has left this node."""
        self._busy_at.pop(job, None)

    def tick(self, now: float) -> None:
        """Move workers that make too many calls to their job's node; called once a second while balancing."""
        before, self._counts = self._counts, {}
        self._rest_until = {job: until for job, until in self._rest_until.items() if until > now}
        for line, (_, job, node) in self._lines.workers.items():
            count, old = Count(line, now, line.passed, self._jobs.usage.cpu_time_s(job)), before.get(job)
            if old is not None and old.line is line and now - old.at < COUNT_S:
                count = old
            elif old is not None and old.line is line and _talks(count.calls - old.calls, count.cpu_s - old.cpu_s):
                self._rest_until[job] = now + REST_S
                if node != self._context.me:
                    self._context.spawn(self._return(job, node))
            self._counts[job] = count

    async def _return(self, job: JobId, node: NodeId) -> None:
        if (copy := self._jobs.copies.get(job)) is not None and (home := copy.home()) is not None:
            try:
                await self._context.ask(
                    home, messages.AskMove(job, node, receipt=new_receipt()), messages.Nothing, MOVE_S
                )
            except OmError as error:
                log.info("worker stays job=%s error=%s", job[:8], error)


def busy_load(measured: float) -> float:
    """Return the load that a busy worker counts for on another node than its job's."""
    return max(1.0, measured)


def _talks(calls: int, cpu_s: float) -> bool:
    return calls >= LEAST_CALLS and calls * CALL_S > RETURNS_ABOVE * cpu_s
