"""Moves jobs off a machine that is shutting down, retrying with different options until time runs out.

A job that stays ends with the machine, so one failure or timeout is no reason to give up.  Only lasting obstacles, such
as a lock, a device or the lack of another node, do not delay the shutdown.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from omcore.decisions.before_shutdown import may_change, most_freeze_s, ways
from omcore.errors import OmError
from omcore.handoff.records import CopyState
from omcore.handoff.takeover import may_take
from omcore.jobs.registry import Jobs
from omcore.moves.driver.takeover import Takeovers
from omcore.runtime.context import Context
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.types import JobId, Leaving, NodeId, NodeState

log = logging.getLogger(__name__)

LOOK_S = 0.5
PAUSE_S = 1.0  # before a job tries again
HOME_LOST_S = 1.0  # interval between checks that the home that moves a job is still up
LONG_LOST_S = 600.0
"""A node that has not responded for this long is taken to be off rather than rebooting, and is not waited for."""


class Evacuation:
    """Evacuates the jobs in `going` before a shutdown, on behalf of `Draining`.

    `plan` finds destinations, `move` moves one job, and `join` adds newly arrived jobs to `going`.
    """

    def __init__(
        self,
        context: Context,
        jobs: Jobs,
        takeovers: Takeovers,
        going: dict[JobId, LeavingJob],
        plan: Callable[[Iterable[LeavingJob]], Awaitable[None]],
        move: Callable[[LeavingJob, NodeId], Awaitable[None]],
        join: Callable[[], None],
        left_s: Callable[[], float],
    ) -> None:
        self._context = context
        self._jobs = jobs
        self._takeovers = takeovers
        self._going = going
        self._plan = plan
        self._move = move
        self._join = join
        self._left_s = left_s

    async def leave(self) -> None:
        """Move jobs away until each has left, has ended or cannot leave.  The caller enforces the deadline."""
        at_work: dict[JobId, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                self._join()
                for job, one in self._going.items():
                    if job not in at_work:
                        at_work[job] = group.create_task(self._retry_move(one))
                if all(task.done() for task in at_work.values()):
                    return
                await asyncio.wait(at_work.values(), timeout=LOOK_S, return_when=asyncio.ALL_COMPLETED)

    async def _retry_move(self, one: LeavingJob) -> None:
        tries = 0
        while await self._may_go(one, tries):
            if one.dest is None:  # it may have somewhere to go soon
                await asyncio.sleep(PAUSE_S)
                continue
            one.most_freeze_s = most_freeze_s(self._left_s())
            await self._move_while_home_is_up(one, one.dest)
            if one.state is not Leaving.WAITS:
                return
            tries += 1
            log.info("stays for now job=%s tries=%d why=%s", one.job[:8], tries, one.why)
            await asyncio.sleep(PAUSE_S)
            one.dest = None

    async def _may_go(self, one: LeavingJob, tries: int) -> bool:
        """Choose a job's next destination.  Return False if it has left, has ended or can never leave."""
        if one.dest is not None and one.state is Leaving.WAITS:
            return True  # it was planned with all others
        copy = self._jobs.copies.get(one.job)
        record = copy.record if copy else None
        if record is None or record.state in (CopyState.GONE, CopyState.ENDED):
            await self._record_departure(one)
            return False
        if record.state is not CopyState.RUNNING:
            one.stays("it is in the middle of a move")
            return True
        if self._home_lost(one):
            await self._take_over(one)
        for choice in ways(tries):
            one.choice, one.state = choice, Leaving.WAITS
            await self._plan([one])
            if one.dest is not None or one.silent or one.state is Leaving.ENDED:
                break
        if one.state is Leaving.ENDED:
            return False
        if one.dest is not None:
            return True
        if one.refused:
            one.refused = set()  # all have been tried: once more
            return True
        return one.silent or (
            one.plan is not None and may_change(one.plan, self._context.info.number, self._long_lost())
        )

    async def _record_departure(self, one: LeavingJob) -> None:
        """Find out whether a job that is no longer here has moved or ended."""
        one.state, one.plan = Leaving.WAITS, None
        await self._plan([one])
        if one.plan is None or one.plan.source == self._context.info.number:
            one.state, one.dest = Leaving.ENDED, None
        else:
            one.state, one.dest = Leaving.LEFT, self._context.cluster.numbers.get(one.plan.source)

    async def _move_while_home_is_up(self, one: LeavingJob, dest: NodeId) -> None:
        """Move a job, but stop waiting if its home, which alone can move it, is lost."""
        moving = asyncio.ensure_future(self._move(one, dest))
        try:
            while not (await asyncio.wait({moving}, timeout=HOME_LOST_S))[0]:
                record = copy.record if (copy := self._jobs.copies.get(one.job)) else None
                if self._home_lost(one) and record is not None and may_take(record, self._context.me):
                    one.state, one.silent = Leaving.WAITS, True
                    return
        finally:
            moving.cancel()
            await asyncio.gather(moving, return_exceptions=True)

    async def _take_over(self, one: LeavingJob) -> None:
        """Become the home of a job whose home is lost; otherwise nobody could move it and it would end here."""
        try:
            await self._takeovers.take_over(one.job, anyway=True, unasked=True)
        except OmError as error:
            one.why, one.hint = error.text.rstrip("."), error.hint
            return
        home = self._jobs.homes.get(one.job)
        if home is not None and home.end is None:
            one.home, one.silent = self._context.me, False

    def _home_lost(self, one: LeavingJob) -> bool:
        return one.home != self._context.me and self._context.cluster.number(one.home) in {
            number for number, state, _, _ in self._seen() if state is NodeState.LOST
        }

    def _long_lost(self) -> set[int]:
        return {
            number
            for number, state, _, age_s in self._seen()
            if state is NodeState.LOST and (age_s is None or age_s > LONG_LOST_S)
        }

    def _seen(self) -> Iterable[tuple[int, NodeState, object, float | None]]:
        return self._context.gossip.view(self._context.now())
