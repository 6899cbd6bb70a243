"""Forwards a request about a job from the caller's engine to the job's home, which decides."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeGuard

from omcore.errors import PeerUnreachable, Refused, RemoteProtocolError, UsageError
from omcore.handoff.records import How
from omcore.jobs.ownership import check_holder
from omcore.jobs.registry import Jobs
from omcore.language.signals import ENDING
from omcore.moves.driver.at_home import AtHome
from omcore.moves.driver.takeover import Takeovers
from omcore.protocol import messages, requests
from omcore.protocol.requests import CONTROL
from omcore.runtime.handlers import Handlers
from omcore.runtime.peer_text import marked
from omcore.runtime.receipts import new_receipt
from omcore.types import Actor, JobId, JobView, NodeId, NodeState, replace

MIGRATE_S = 600.0
ANSWER_S = 15.0
"""Timeouts for the home's answer: to a move, suspension or resume, and to any other request."""
SAID_AT_HOME = (
    requests.AskPlan,
    requests.Migrate,
    requests.MovePart,
    requests.AskPart,
    requests.CancelMove,
    requests.Resolve,
    requests.Lock,
    requests.SetJob,
    requests.Signal,
    requests.Suspend,
    requests.Resume,
    requests.AskLife,
    requests.AskTasks,
    requests.AskTaskOutput,
    requests.Retry,
    requests.RetryTask,
    requests.CancelTask,
    requests.CorrectTasks,
)
_OF_LISTS = (requests.AskTasks, requests.AskTaskOutput, requests.Retry, requests.RetryTask)
_QUESTIONS = (requests.AskPlan, requests.AskPart, requests.AskLife, requests.AskTasks, requests.AskTaskOutput)


class KnownJobs(Protocol):
    """What this node has heard of jobs of other homes."""

    def jobs(self) -> tuple[JobView, ...]:
        """Return the known jobs of all homes."""
        ...

    async def ask(self, node: NodeId) -> None:
        """Fetch a home's jobs now."""
        ...

    async def watch_moves(self, home: NodeId) -> None:
        """Poll a home's jobs frequently, until cancelled."""
        ...


class ToHome:
    """Forwards requests to their jobs' homes, and handles those forwarded by other nodes."""

    def __init__(
        self,
        jobs: Jobs,
        at_home: AtHome,
        takeovers: Takeovers,
        known: KnownJobs,
        recall: Callable[[JobId], Awaitable[None]],
        kept_elsewhere: Callable[[JobId], Awaitable[JobView | None]],
    ) -> None:
        """`recall` loads an old list of this home, and `kept_elsewhere` finds one of another home."""
        self._recall, self._kept_elsewhere = recall, kept_elsewhere
        self._context = jobs.context
        self._permissions = jobs.permissions
        self._jobs = jobs
        self._at_home = at_home
        self._takeovers = takeovers
        self._known = known

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.Forward: self._forwarded},
            front_ends=dict.fromkeys(SAID_AT_HOME, lambda caller, request: self.say(request, caller.actor)),
        )

    async def say(self, request: Any, actor: Actor) -> object | None:
        """Have a request about a job carried out at its home, here or elsewhere.  Raises `OmError`."""
        context = self._context
        await self._recall(request.job)
        if self._ends_orphan(request):
            return await self._end_orphan(request, actor)
        takes = isinstance(request, requests.Resolve) and request.choice == "takeover"
        ends = isinstance(request, requests.Signal) and request.signum in ENDING and self._has_no_home(request.job)
        if ends and self._view(request.job).queue:
            await self._end_tasks(request, actor)
            return None
        home = (
            self._runs_at(request.job)
            if takes or ends
            else await self._home_of_old_list(request) or self._home_of(request.job)
        )
        if home == context.me:
            return await self._at_home.obey(request, actor)
        if context.gossip.state(context.cluster.number(home), context.now()) is NodeState.LOST:
            name = context.cluster.name(home)
            raise PeerUnreachable(f"{name}, the home of that job, is not responding.", "See: omview jobs")
        if requests.chooses_files(request):
            context.refuse_other_release(home)
        moves = isinstance(request, requests.Migrate | requests.MovePart | requests.Suspend | requests.Resume)
        watching = asyncio.create_task(self._known.watch_moves(home)) if moves else None
        question = messages.Forward(
            CONTROL.encode(request), actor, b"" if isinstance(request, _QUESTIONS) else new_receipt()
        )
        try:
            answer = await context.ask(home, question, messages.Forwarded, MIGRATE_S if moves else ANSWER_S)
        finally:
            if watching is not None:
                watching.cancel()
                await asyncio.wait({watching})
                context.spawn(self._known.ask(home))
        return marked(CONTROL.decode(answer.answer), context.cluster.name(home)) if answer.answer else None

    async def _home_of_old_list(self, request: Any) -> NodeId | None:
        """Return the home of a list that has left the cluster view."""
        job = request.job
        if not isinstance(request, _OF_LISTS) or job in self._jobs.queued or job in self._jobs.homes:
            return None
        view = None if any(one.id == job for one in self._known.jobs()) else await self._kept_elsewhere(job)
        return self._context.cluster.numbers.get(view.home) if view else None

    def _home_of(self, job: JobId) -> NodeId:
        if job in self._jobs.queued:
            return self._context.me
        ours = self._jobs.homes.get(job)
        if ours is not None and (ours.end is None or ours.end.how is not How.SUPERSEDED):
            return self._context.me
        view = self._view(job)
        if (home := self._context.cluster.numbers.get(view.home)) is None:
            hint = f"To end it: omview kill {view.name}. To keep it: omview resolve {view.name} takeover"
            raise Refused(f"The home of {view.name} is not in the cluster any more.", hint)
        return home

    def _has_no_home(self, job: JobId) -> bool:
        """Return whether a job's or list's home has been removed from the cluster."""
        is_ours = job in self._jobs.queued or job in self._jobs.homes
        return not is_ours and self._view(job).home not in self._context.cluster.numbers

    def _ends_orphan(self, request: object) -> TypeGuard[requests.Signal]:
        """Return whether this is a signal for a guest here that no home can pass on."""
        if not isinstance(request, requests.Signal):
            return False
        homeless = request.signum in ENDING and self._takeovers.has_no_home(request.job)
        return homeless or self._takeovers.can_only_be_killed(request.job)

    async def _end_orphan(self, request: requests.Signal, actor: Actor) -> object | None:
        check_holder(self._jobs, request.job, actor)
        if self._takeovers.can_only_be_killed(request.job):
            await self._takeovers.kill(request.job, request.signum)
            return None
        await self._takeovers.take_over(request.job, anyway=False)
        if (home := self._jobs.homes.get(request.job)) and home.ended.is_set():
            return None
        return await self._at_home.obey(request, actor)

    async def _end_tasks(self, request: requests.Signal, actor: Actor) -> None:
        """End what is left of a list without a home.  A task that refuses does not spare the others."""
        tasks = [view.id for view in self._known.jobs() if view.task_of == request.job]
        orders = (self.say(replace(request, job=task), actor) for task in tasks)
        for answer in await asyncio.gather(*orders, return_exceptions=True):
            if isinstance(answer, BaseException):
                raise answer

    def home_name(self, job: JobId) -> str:
        """Return the name of a job's home; raises `UsageError` for an unknown job."""
        return self._context.cluster.name(self._home_of(job))

    def _runs_at(self, job: JobId) -> NodeId:
        """Return the job's runner, the only node that can take it over."""
        if self._takeovers.holds(job):
            return self._context.me
        view = self._view(job)
        if (runner := self._context.cluster.numbers.get(view.node)) is None:
            raise Refused(f"The node of {view.name} is not in the cluster any more.", "See: omview jobs")
        return runner

    def _view(self, job: JobId) -> JobView:
        for view in self._known.jobs():
            if view.id == job:
                return view
        raise UsageError("There is no such job.", "See: omview jobs")

    async def _forwarded(self, sender: NodeId, question: messages.Forward) -> messages.Forwarded:
        """Handle a request that another node forwarded for a job whose home is here."""
        request = CONTROL.decode(question.request)
        if requests.who_may(type(request)) is not requests.Who.OWNER:
            raise RemoteProtocolError("that is not a request for a job's home")
        cluster = self._context.cluster
        actor = self._permissions.admitted(question.actor, sender, cluster)
        if self._ends_orphan(request):
            await self._end_orphan(request, actor)
            return messages.Forwarded(b"")
        await self._recall(request.job)
        self._at_home.check(request, actor)
        if isinstance(request, requests.CorrectTasks):  # it would let another node choose what runs here
            raise Refused("The commands of a list can be changed only at its home.", f"Run this on {cluster.me.name}.")
        reads = isinstance(request, requests.AskTasks | requests.AskTaskOutput)
        if reads and not self._permissions.may_pull(sender, cluster.number(sender)):
            raise Refused(f"{cluster.me.name} does not show its tasks on other nodes.", f"Look on {cluster.me.name}.")
        moves = isinstance(request, requests.Migrate | requests.MovePart)
        if moves and request.to != "home":
            dest = cluster.find(request.to)
            self._pulled(sender, request.job, dest)
            request = replace(request, to=dest)  # a name may be another node's by the time that the job moves
        answer = await self._at_home.obey(request, actor)
        return messages.Forwarded(b"" if answer is None else CONTROL.encode(answer))

    def _pulled(self, sender: NodeId, job: JobId, dest: NodeId) -> None:
        """Raise `Refused` unless `sender` may move the job to `dest`; posing as the owner, it could steal memory.

        A node that has just drained the job already had that memory, and may have it back.
        """
        meta, cluster = self._jobs.home_of(job).meta, self._context.cluster
        if dest == self._context.me or (dest == sender and meta.lent == (sender, meta.moves)):
            return
        if not self._permissions.may_pull(dest, cluster.number(dest)):
            where = "comes to itself" if dest == sender else f"goes to {cluster.name(dest)}"
            here = self._context.info.name
            raise Refused(
                f"{cluster.name(sender)} may not order that a job of {here} {where}.",
                f'Its owner can, on {here}; or root there adds "{cluster.number(dest)}" to may_host in config.toml.',
            )
