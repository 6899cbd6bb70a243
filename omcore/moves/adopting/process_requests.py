"""Handles requests to check or move a process of any node, adopting it if it is not a job yet."""

from __future__ import annotations

import asyncio

from omcore.adoption.deputy_registry import DeputyRegistry, part_behind
from omcore.errors import Refused, UsageError
from omcore.host.linux.proc import stat, tree
from omcore.jobs.registry import Jobs
from omcore.moves.adopting.adopt import Adoptions
from omcore.moves.driver.to_home import ANSWER_S, MIGRATE_S, ToHome
from omcore.protocol import messages, requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.runtime.receipts import new_receipt
from omcore.types import Actor, Check, JobId, MovePlan, MoveResult, NodeId, ProcKey
from omcore.users.rules import ProcessAction


class ProcessRequests:
    """Routes a request about a PID to the job that the process belongs to, or to adoption."""

    def __init__(self, jobs: Jobs, deputies: DeputyRegistry, adopting: Adoptions, to_home: ToHome) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._permissions = jobs.permissions
        self._deputies = deputies
        self._adopting = adopting
        self._to_home = to_home

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.CheckHere: self._check_for, messages.AdoptHere: self._adopt_for},
            front_ends={
                requests.AskProcess: lambda caller, request: self._plan(caller.actor, request, caller.channel.pid),
                requests.Adopt: lambda caller, request: self._adopt(caller.actor, request, caller.channel.pid),
                requests.AskAdoptable: lambda caller, request: self._check_at(caller, request.key, targets=False),
                requests.AskProcessAt: lambda caller, request: self._check_at(
                    caller, request.key, True, request.container
                ),
                requests.AdoptAt: self._adopt_at,
            },
        )

    # -- on any node

    async def _check_at(self, caller: Caller, key: ProcKey, targets: bool, container: bool = False) -> object:
        question = messages.CheckHere(key, targets, caller.actor, container)
        if (node := self._node_of(key)) == self._context.me:
            return await self._check_or_plan(caller.actor, question, caller.channel.pid)
        return await self._context.ask_for_user(node, question, MovePlan, ANSWER_S)

    async def _check_for(self, sender: NodeId, question: messages.CheckHere) -> object:
        return await self._check_or_plan(self._admitted(question.actor, sender), question, 0)

    async def _check_or_plan(self, actor: Actor, question: messages.CheckHere, asker: int) -> object:
        if question.targets:
            return await self._plan(actor, requests.AskProcess(_pid_of(question.key), question.container), asker)
        return await self._check(actor, question.key, asker)

    async def _adopt_at(self, caller: Caller, request: requests.AdoptAt) -> object:
        key, cluster = request.key, self._context.cluster
        if (node := self._node_of(key)) == self._context.me:
            return await self._adopt(caller.actor, _here(request, request.to), caller.channel.pid)
        to = "home" if request.to == "home" else cluster.find(request.to)
        order = messages.AdoptHere(
            key,
            to,
            caller.actor,
            new_receipt(),
            accept=request.accept,
            files=request.files,
            container=request.container,
            allow_unknown=request.allow_unknown,
        )
        return await self._context.ask_for_user(node, order, MoveResult, MIGRATE_S)

    async def _adopt_for(self, sender: NodeId, order: messages.AdoptHere) -> object:
        actor, to = self._admitted(order.actor, sender), order.to
        self._permissions.check_runs(actor)
        if to != "home":
            self._check_trusted(to := self._context.cluster.find(to))
        return await self._adopt(actor, _here(order, to), 0)

    def _node_of(self, key: ProcKey) -> NodeId:
        cluster = self._context.cluster
        if (node := cluster.numbers.get(key.node)) is None:
            raise UsageError(f"There is no node {key.node}.", "See: omview nodes")
        return node

    def _admitted(self, actor: Actor | None, sender: NodeId) -> Actor:
        self._check_trusted(sender)
        return self._permissions.admitted(actor, sender, self._context.cluster)

    def _check_trusted(self, node: NodeId) -> None:
        """Raise `Refused` for a node that could steal a program's memory by posing as its owner."""
        cluster = self._context.cluster
        if node != self._context.me and not self._permissions.may_pull(node, cluster.number(node)):
            here = cluster.me.name
            text = f"{here} does not adopt programs for other nodes unless may_host names {cluster.name(node)}."
            raise Refused(text, f"Run omview on {here}.")

    # -- on this node

    async def _check(self, actor: Actor, key: ProcKey, asker: int) -> MovePlan:
        """Run only the local checks.  Process lists ask for many rows, so a refusal is returned, not raised."""
        try:
            await self._permissions.may(actor, ProcessAction.ADOPT, key.pid, key.start)
            look = await self._adopting.look(key.pid, False, asker)
            if look.standing.start != key.start:
                raise UsageError(f"Process {key.pid} has ended.")
            await self._permissions.may(actor, ProcessAction.ADOPT, key.pid, key.start)
            checks = look.checks
        except (Refused, UsageError) as error:
            checks = (Check.refusal("unreadable", error.text.rstrip("."), error.hint),)
        return MovePlan(JobId(""), key.node, 0, (), checks, pid=key.pid)

    async def _adopt(self, actor: Actor, request: requests.Adopt, asker: int) -> object:
        """Move a PID: its whole job if it is a root or deputy, as a part if it is within a job, else by adoption."""
        pid, allow, accept = request.pid, request.allow_unknown, request.accept
        job = await self._job_of(pid)
        if job is not None and self._is_part(pid):
            return await self._to_home.say(requests.MovePart(job, pid, request.to, request.files, allow, accept), actor)
        if job is not None:
            return await self._to_home.say(
                requests.Migrate(job, request.to, "", request.files, allow_unknown=allow, accept=accept), actor
            )
        start = now.start if (now := stat(pid)) is not None else 0
        if self._permissions.system:
            await self._permissions.may(actor, ProcessAction.ADOPT, pid, start)
        return await self._adopting.adopt(
            pid, request.to, request.files, request.container, asker, start, allow_unknown=allow, accept=accept
        )

    async def _plan(self, actor: Actor, request: requests.AskProcess, asker: int) -> object:
        """Return the move plan for a process: that of its job, of a part, or of an adoption."""
        pid = request.pid
        job = await self._job_of(pid)
        if job is not None and self._is_part(pid):
            return await self._to_home.say(requests.AskPart(job, pid), actor)
        if job is not None:
            return await self._to_home.say(requests.AskPlan(job), actor)
        if not self._permissions.system:
            return await self._adopting.plan(pid, request.container, asker)
        start = now.start if (now := stat(pid)) is not None else 0
        await self._permissions.may(actor, ProcessAction.EXAMINE, pid, start)
        plan = await self._adopting.plan(pid, request.container, asker)
        # The PID may have been reused meanwhile; reveal nothing about the new process.
        await self._permissions.may(actor, ProcessAction.EXAMINE, pid, start)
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


def _here(order: requests.AdoptAt | messages.AdoptHere, to: str) -> requests.Adopt:
    return requests.Adopt(_pid_of(order.key), to, order.files, order.container, order.allow_unknown, order.accept)


def _pid_of(key: ProcKey) -> int:
    """Return the PID of a local process; raises UsageError if another one has it by now."""
    if (now := stat(key.pid)) is None or now.start != key.start:
        raise UsageError(f"Process {key.pid} has ended.")
    return key.pid
