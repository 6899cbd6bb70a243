"""Routes users' checkpoint requests from any node to the job's home, or to a keeper if the home is gone."""

from __future__ import annotations

import asyncio
from collections import defaultdict

from omcore.checkpoints.recovery import verdict
from omcore.checkpoints.recovery.owners import about_of
from omcore.checkpoints.recovery.protected import Protected
from omcore.checkpoints.recovery.restart import choose
from omcore.checkpoints.recovery.slow_requests import ASK_S, Once, ask_long
from omcore.checkpoints.recovery.supervisor import Supervisor
from omcore.common.text import clean
from omcore.errors import PeerUnreachable, Refused, RemoteProtocolError, UsageError
from omcore.handoff.records import How
from omcore.host.linux.user_name import user_name
from omcore.jobs.ownership import check_owner
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.jobs.waiting import until
from omcore.protocol import messages, requests
from omcore.protocol.requests import CONTROL, Checkpoint, Restore
from omcore.runtime.handlers import Caller, Handlers
from omcore.runtime.receipts import new_receipt
from omcore.types import Actor, CheckpointView, JobId, NodeId, RestorePlan, replace
from omcore.users.rules import ROOT, owns

MOST_LOST = 2000  # job IDs that fit into one request


def _by_job(told: dict[NodeId, messages.Standings]) -> dict[JobId, dict[NodeId, messages.Standing]]:
    surveys: defaultdict[JobId, dict[NodeId, messages.Standing]] = defaultdict(dict)
    for node, one in told.items():
        for standing in one.jobs:
            surveys[standing.job][node] = standing
    return surveys


def _refuses(kept: messages.Kept) -> bool:
    return kept.prospect not in ("good", "warning")


class Orders:
    """Answers `omview checkpoint`, `checkpoints` and `restore`."""

    def __init__(self, jobs: Jobs, supervisor: Supervisor) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._supervisor = supervisor
        self._once = Once(jobs.context)

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.CheckpointOrder: self._ordered},
            front_ends={Checkpoint: self._route, Restore: self._route, requests.ListCheckpoints: self._list},
        )

    async def _list(self, caller: Caller, request: requests.ListCheckpoints) -> requests.Checkpoints:
        own = self._jobs.permissions.system and caller.actor.uid != ROOT
        question = messages.AskStandings(user=user_name(caller.actor.uid) if own else "")
        context = self._context
        nodes = [context.me] if request.here else self._supervisor.keeper.workers()
        answers = await context.ask_all(nodes, question, messages.Standings, ASK_S)
        told = answers.told
        if not request.here:
            lost = [job for job, survey in _by_job(told).items() if not any(one.holds for one in survey.values())]
            question = replace(question, look=messages.Look(running=True), lost=tuple(lost[:MOST_LOST]))
            told = await self._supervisor.keeper.look(told, question)
        found = [view for survey in _by_job(told).values() for view in self._views(survey)]
        return requests.Checkpoints(tuple(sorted(found, key=lambda view: view.age_s)))

    def _views(self, survey: verdict.Survey) -> list[CheckpointView]:
        last, name = verdict.latest(survey), self._context.cluster.name
        if last is None or last.status is not None:
            return []
        return [
            CheckpointView(
                job=last.job,
                name=clean(last.name, 64),
                number=serial[1],
                age_s=min(kept.age_s for kept in keepers.values()),
                size_bytes=max(kept.size_bytes for kept in keepers.values()),
                freeze_s=max(kept.freeze_s for kept in keepers.values()),
                kept_on=tuple(sorted(map(name, keepers))),
                goes_on=tuple(sorted(name(node) for node, kept in keepers.items() if not _refuses(kept))),
                why_not=self._why_not(keepers),
            )
            for serial, keepers in verdict.keepers(survey).items()
        ]

    def _why_not(self, keepers: dict[NodeId, messages.Kept]) -> str:
        """Return one keeper's warning and one's reason against a restart, preferring a reason that can be overcome."""
        said = sorted(keepers.items(), key=lambda one: one[1].prospect != "remediable")
        warnings = [one for one in said if one[1].prospect == "warning"]
        refusals = [one for one in said if _refuses(one[1])]
        if any(kept.prospect == "good" for kept in keepers.values()):  # then nothing needs a remedy
            refusals = [one for one in refusals if one[1].prospect != "remediable"]
        name = self._context.cluster.name
        return "; ".join(f"on {name(node)}: {clean(kept.why_not, 800)}" for node, kept in warnings[:1] + refusals[:1])

    async def _route(self, caller: Caller, request: Checkpoint | Restore) -> object:
        self._check(request)
        node = self._context.me if self._at_home(request.job) else await self._responsible_node(request)
        if node == self._context.me:
            return await self._execute(request, caller.actor)
        order = messages.CheckpointOrder(CONTROL.encode(request), caller.actor, new_receipt())
        return CONTROL.decode((await ask_long(self._context, node, order, messages.Forwarded)).answer)

    def _check(self, request: Checkpoint | Restore) -> None:
        if not valid_job_id(request.job):
            raise UsageError("There is no such job.", "See: omview jobs")

    def _at_home(self, job: JobId) -> bool:
        home = self._jobs.homes.get(job)
        return home is not None and (home.end is None or home.end.how is not How.SUPERSEDED)

    async def _responsible_node(self, request: Checkpoint | Restore) -> NodeId:
        """Return the job's home, or if the home does not answer a restore, the keeper that would replace it."""
        context = self._context
        survey = await self._supervisor.keeper.survey(request.job, self._supervisor.keeper.workers())
        if (last := verdict.latest(survey)) is None:
            raise UsageError("No node that answers knows that job.", "See: omview checkpoints")
        if last.status is not None:
            raise UsageError("That job has ended, and cannot be restored.", "See: omview jobs --all")
        if last.home in survey:
            return last.home
        if isinstance(request, Checkpoint):
            raise PeerUnreachable(f"Its home {context.cluster.name(last.home)} does not answer.", "See: omview jobs")
        keepers = choose(verdict.keepers(survey), request.number).keepers
        return min(keepers, key=lambda node: (node != context.me, context.other_release(node) is not None))

    async def _ordered(self, sender: NodeId, order: messages.CheckpointOrder) -> messages.Forwarded:
        request = CONTROL.decode(order.request)
        if not isinstance(request, Checkpoint | Restore):
            raise RemoteProtocolError("that is not a request about checkpoints")
        self._check(request)
        cluster, permissions = self._context.cluster, self._jobs.permissions
        actor = permissions.admitted(order.actor, sender, cluster)
        if isinstance(request, Restore) and request.on not in ("", "home"):
            node = cluster.find(request.on)
            if node != self._context.me and not permissions.may_pull(node, cluster.number(node)):
                text = f"{cluster.name(sender)} may not request a restore on {cluster.name(node)}."
                raise Refused(text, f"Leave out --on, or run this on {self._context.info.name}.")
            request = replace(request, on=node)
        return messages.Forwarded(CONTROL.encode(await self._execute(request, actor)))

    async def _execute(self, request: Checkpoint | Restore, actor: Actor) -> object:
        self._check_owner(request.job, actor)
        if isinstance(request, Restore):
            return await self._once(request, lambda: self._restore(request))
        return await self._once(request, lambda: self._take(request.job))

    def _check_owner(self, job: JobId, actor: Actor) -> None:
        if job in self._jobs.homes:
            check_owner(self._jobs, job, actor)
        for entry in self._supervisor.keeper.store.of(job).values() if self._jobs.permissions.system else ():
            if not owns(actor, (about := about_of(entry.manifest)).uid):
                raise Refused(f"{about.name} is a job of {about.user}, not yours.", "Ask its owner or root.")

    def _protected(self, job: JobId) -> Protected:
        home = self._jobs.home_of(job)
        if (found := self._supervisor.of(home)) is None:
            text = f"{home.meta.name} has no checkpoints."
            raise UsageError(text, f"To give it some: omview job {home.meta.name} --checkpoint 10m")
        return found

    async def _take(self, name: JobId) -> requests.Text:
        job, taker = self._protected(name), self._supervisor.taker
        await until(self._context, lambda: job.home.end is not None or not taker.obstacle(job), ASK_S)
        while job.taking is not None:  # a checkpoint in progress predates this request
            await asyncio.wait({job.taking})
        if obstacle := taker.obstacle(job):
            raise Refused(f"{job.home.meta.name} {obstacle}.", "See: omview jobs")
        task = taker.begin(job)
        await asyncio.wait({task})
        if task.cancelled():
            raise Refused(f"{job.home.meta.name} has ended or was lost meanwhile.", "See: omview jobs --all")
        await job.tell()
        return requests.Text(task.result())

    async def _restore(self, request: Restore) -> RestorePlan:
        if request.on not in ("", "home"):
            self._context.refuse_lost(node := self._context.cluster.find(request.on))
            self._context.refuse_other_release(node)
        if not self._at_home(request.job):
            plan = await self._supervisor.heir.inherit(request)
            if request.dry:
                return plan
        job = self._protected(request.job)
        if job.restarting:  # an automatic attempt, which may only be waiting for a silent node
            job.retry_at = self._context.now() + 2 * ASK_S
            await until(self._context, lambda: not job.restarting, 2 * ASK_S)
        return await self._supervisor.restarter.restart(job, request)
