"""Ends a node's access to this home's files when its copy of a job is obsolete; see docs/design/file-service.md.

A job is fenced *before* the journal says that it is lost.  So no restart can precede the fence, whoever crashes when.
A fence without that entry only loses the job: its runner asks about a grant for which it waits, and kills the copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable

from omcore.files.service.server_calls import Grant
from omcore.handoff.records import Epoch, How, Journal
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.moves.driver.home_files import HomeFiles
from omcore.protocol.messages import FilesAwaited, GrantsEnded
from omcore.runtime.handlers import Handlers
from omcore.types import JobId, NodeId

log = logging.getLogger(__name__)

LOOK_S = 2.0
HEARD_S = 10.0
"""A job counts as waiting for this long after its runner has said so."""
_GIVEN_UP = (How.LOST, How.DROPPED, How.SUPERSEDED)


class FileGrants:
    """The home's side of its jobs' grants.  `is_moving` also knows the moves that are still in their checks."""

    def __init__(self, jobs: Jobs, files: HomeFiles, is_moving: Callable[[JobId], object]) -> None:
        self._jobs, self._context, self._files, self._is_moving = jobs, jobs.context, files, is_moving
        self._servers = files.servers
        self._fences: dict[tuple[JobId, Epoch], asyncio.Task[bool]] = {}
        self._heard: dict[JobId, tuple[NodeId, float]] = {}  # who has said that a job waits, and when
        self._look_at = 0.0

    def handlers(self) -> Handlers:
        return Handlers(nodes={FilesAwaited: self._awaited})

    # -- fences

    def is_fenced(self, job: JobId, journal: Journal) -> bool:
        """Return whether the copies that this journal gives up cannot write any more.  If they can, begin to fence."""
        key = job, journal.epoch
        if (fence := self._fences.get(key)) is not None:
            return fence.done() and self._fences.pop(key).result()
        lost, node = journal.end is not None and journal.end.how in _GIVEN_UP, _replaced(journal)
        if not (lost or node) or not self._files.has_leases(job):
            return True
        self._fences[key] = asyncio.create_task(self._fence(job, journal.epoch, lost, node))
        return False

    async def _fence(self, job: JobId, epoch: Epoch, lost: bool, node: NodeId | None) -> bool:
        try:
            await (self._servers.fence(job, epoch) if lost else self._servers.fence_node(job, node))
        except OSError as error:
            log.error("not fenced job=%s error=%s", job[:8], error)
            return False
        return True

    # -- grants that nobody needs

    def tick(self, now: float) -> None:
        """Once a second, forget waits that are no longer reported, and look for grants that have outlived a copy."""
        for job in [job for job, (_, at) in self._heard.items() if now > at + HEARD_S]:
            self._note(job, None)
        if self._files.serving and now >= self._look_at:
            self._look_at = float("inf")
            self._context.spawn(self._end_unused())

    async def _end_unused(self) -> None:
        """A move ends its own grants, unless it ends in doubt, or its engine ends first."""
        try:
            with contextlib.suppress(OSError):
                for given in (await self._servers.grants()).values():
                    if not self._is_used(given.grant):
                        await self._servers.end(given)
        finally:
            self._look_at = self._context.now() + LOOK_S

    def _is_used(self, grant: Grant) -> bool:
        home = self._jobs.homes.get(JobId(grant.job))
        if not self._context.cluster.number(NodeId(grant.node)):
            return False
        if home is None or home.moving or home.launching or self._is_moving(home.id):
            return True
        if home.end is not None or home.hearing.silent_s is not None:  # a restart may be in preparation
            return not home.suspended
        return grant.node in (home.runner, home.machine.book.owner)

    # -- jobs that wait

    async def _awaited(self, runner: NodeId, said: FilesAwaited) -> GrantsEnded:
        for job in [job for job, (node, _) in self._heard.items() if node == runner and job not in said.grants]:
            self._note(job, None)
        for job in said.grants:
            if (home := self._jobs.homes.get(job)) is not None and home.runner == runner and home.end is None:
                self._note(job, runner, stalled=job in said.stalled)
        return GrantsEnded(await self._servers.ended(said.grants))

    def _note(self, job: JobId, runner: NodeId | None, stalled: bool = False) -> None:
        if runner is None:
            del self._heard[job]
        else:
            self._heard[job] = runner, self._context.now()
        home: HomeJob | None = self._jobs.homes.get(job)
        wait = f"it waits for the files of its home {self._context.info.name}" if runner else ""
        if home is not None and (home.files_wait, home.files_stall) != (wait, stalled):
            home.files_wait, home.files_stall = wait, stalled
            self._context.changed()


def _replaced(journal: Journal) -> NodeId | None:
    """Return the node whose work a user has chosen to repeat from the freeze of a move in doubt."""
    if (move := journal.move) is None:
        return None
    return {move.epoch.undone: move.dest, move.epoch: move.source}.get(journal.out_floor)
