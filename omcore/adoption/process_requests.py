"""Handles requests to check or move a local process, adopting it if it is not a job yet."""

from __future__ import annotations

import asyncio

from omcore.adoption.adopt import Adoptions
from omcore.adoption.deputy_registry import DeputyRegistry, part_behind
from omcore.cluster.protocol import requests
from omcore.engine.runtime.handlers import Caller, Handlers
from omcore.errors import Refused, UsageError
from omcore.host.linux.proc import stat, tree
from omcore.host.users.rules import ProcessAction
from omcore.jobs.registry import Jobs
from omcore.moves.driver.to_home import ToHome
from omcore.types import Check, JobId, MovePlan


class ProcessRequests:
    """Routes a request about a PID to the job that the process belongs to, or to adoption."""

    def __init__(self, jobs: Jobs, deputies: DeputyRegistry, adopting: Adoptions, to_home: ToHome) -> None:
        self._jobs = jobs
        self._permissions = jobs.permissions
        self._deputies = deputies
        self._adopting = adopting
        self._to_home = to_home

    def handlers(self) -> Handlers:
        return Handlers(
            front_ends={
                requests.AskProcess: self._plan,
                requests.Adopt: self._adopt,
                requests.AskAdoptable: self._check,
            }
        )

    async def _check(self, caller: Caller, request: requests.AskAdoptable) -> MovePlan:
        """Run only the local checks.  Process lists ask for many rows, so a refusal is returned, not raised."""
        key = request.key
        try:
            await self._permissions.may(caller.actor, ProcessAction.ADOPT, key.pid, key.start)
            look = await self._adopting.look(key.pid, False, caller.channel.pid)
            if look.standing.start != key.start:
                raise UsageError(f"Process {key.pid} has ended.")
            await self._permissions.may(caller.actor, ProcessAction.ADOPT, key.pid, key.start)
            checks = look.checks
        except (Refused, UsageError) as error:
            checks = (Check.refusal("unreadable", error.text.rstrip("."), error.hint),)
        return MovePlan(JobId(""), key.node, 0, (), checks, pid=key.pid)

    async def _adopt(self, caller: Caller, request: requests.Adopt) -> object:
        """Move a PID: its whole job if it is a root or deputy, as a part if it is within a job, else by adoption."""
        pid, asker, allow = request.pid, caller.channel.pid, request.allow_unknown
        job = await self._job_of(pid)
        if job is not None and self._is_part(pid):
            return await self._to_home.say(requests.MovePart(job, pid, request.to, request.files, allow), caller.actor)
        if job is not None:
            return await self._to_home.say(
                requests.Migrate(job, request.to, "", request.files, allow_unknown=allow), caller.actor
            )
        start = now.start if (now := stat(pid)) is not None else 0
        if self._permissions.system:
            await self._permissions.may(caller.actor, ProcessAction.ADOPT, pid, start)
        return await self._adopting.adopt(
            pid, request.to, request.files, request.container, asker, start, allow_unknown=allow
        )

    async def _plan(self, caller: Caller, request: requests.AskProcess) -> object:
        """Return the move plan for a process: that of its job, of a part, or of an adoption."""
        pid, asker = request.pid, caller.channel.pid
        job = await self._job_of(pid)
        if job is not None and self._is_part(pid):
            return await self._to_home.say(requests.AskPart(job, pid), caller.actor)
        if job is not None:
            return await self._to_home.say(requests.AskPlan(job), caller.actor)
        if not self._permissions.system:
            return await self._adopting.plan(pid, request.container, asker)
        start = now.start if (now := stat(pid)) is not None else 0
        await self._permissions.may(caller.actor, ProcessAction.EXAMINE, pid, start)
        plan = await self._adopting.plan(pid, request.container, asker)
        # The PID may have been reused meanwhile; reveal nothing about the new process.
        await self._permissions.may(caller.actor, ProcessAction.EXAMINE, pid, start)
        return plan

    def _is_part(self, pid: int) -> bool:
        """Test if a process of a job could leave it: it is neither the job's root nor a deputy."""
        return not (self._deputies.job_of(pid) or part_behind(pid) or pid in self._jobs.roots())

    async def _job_of(self, pid: int) -> JobId | None:
        """Return the local job that contains this process or has it as its deputy."""
        if (job := self._deputies.job_of(pid)) is not None:
            return job
        for root, job in self._jobs.roots().items():
            if pid in await asyncio.to_thread(tree, root):
                return part_behind(pid) or job
        return None
