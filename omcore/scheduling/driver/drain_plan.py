"""Plans a drain: which jobs must leave or return, and to which of the destinations that their homes allow."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable

from omcore.decisions.config import BalanceConfig
from omcore.decisions.drain import Leaver, spread
from omcore.errors import UNKNOWN_JOB, NotMovable, OmError, PeerUnreachable, RemoteProtocolError
from omcore.handoff.records import CopyState
from omcore.jobs.registry import Jobs
from omcore.monitor.overview import Overview
from omcore.moves.driver.at_home import AtHome
from omcore.protocol import messages, requests
from omcore.protocol.requests import CONTROL
from omcore.runtime.context import Context
from omcore.runtime.receipts import new_receipt
from omcore.scheduling.driver.departed_jobs import Departed
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.scheduling.driver.seen_nodes import seen_nodes
from omcore.types import Actor, Check, JobId, JobState, Leaving, MovePlan, NodeId
from omcore.types.losses import ANY_LOSS, Accepted, for_job

PLAN_S = 15.0
PLANS_AT_ONCE = 8
MOST_LOSSES = 8  # named for one job; the next question names the rest
FILES_S = 0.3
CONFIRMS_S = 60.0  # a home that has forgotten a job never confirms its end
UNCONFIRMED = "it has ended, and its home has not confirmed that yet"
MOVED_SINCE = "it has been moved since"
EMPTIES = ("drain", "shutdown")
"""Operations that move all jobs away.  A drain lasts until `undrain`, a shutdown until the machine is up again."""


def _means_ended(error: OmError) -> bool:
    """Return whether a home has refused a plan because the job is over."""
    return isinstance(error, NotMovable) or error.code == UNKNOWN_JOB


class DrainPlan:
    """Selects the jobs of a drain and their destinations, without moving anything."""

    def __init__(self, context: Context, jobs: Jobs, at_home: AtHome, overview: Overview, departed: Departed) -> None:
        self._context = context
        self._jobs = jobs
        self._at_home = at_home
        self._overview = overview
        self._departed = departed
        self._config = BalanceConfig()

    # -- selecting jobs

    def leaving(self, what: str, accept: Accepted = ()) -> list[LeavingJob]:
        """Return the jobs that `what` moves.  A job that stays at a shutdown ends, so no loss keeps it then."""
        jobs, me = self._jobs, self._context.me
        going: list[LeavingJob] = []
        if what in (*EMPTIES, "expel", "isolate"):
            for job, copy in jobs.copies.items():
                record = copy.record
                if record is None or record.state is CopyState.GONE or (what not in EMPTIES and record.authority == me):
                    continue  # the record of a job that has left does not count
                one = LeavingJob(job, self._name(job), record.authority, user=self._owner(job), stood=copy.stopped)
                one.drained = what in EMPTIES
                if record.state is CopyState.ENDED:
                    one.state = Leaving.ENDED
                elif record.state is not CopyState.RUNNING:
                    one.stays(f"it is in the middle of a move ({record.state.value})", "omview ps --stopped")
                figures = jobs.usage.of(job)
                one.load = jobs.host.runnable(figures.pid) if figures else 0.0
                going.append(one)
        if what in ("bring", "isolate"):
            going += [
                LeavingJob(job, home.meta.name, me, back=True)
                for job, home in jobs.homes.items()
                if home.end is None and home.runner != me
            ]
        if what == "undrain":
            going += [
                LeavingJob(one.job, one.name, one.home, back=True, user=one.user, from_node=one.dest)
                for one in self._departed.jobs.values()
            ]
        for one in going:
            one.accept = ANY_LOSS if what == "shutdown" else for_job(one.job, accept)
        return going

    async def find_sent(self) -> None:
        """Ask the jobs' homes about drain moves with an unknown result, and record those that arrived for `undrain`."""
        departed, gate = self._departed, asyncio.Semaphore(PLANS_AT_ONCE)
        asked = [
            LeavingJob(one.job, one.name, one.home, user=one.user, from_node=one.dest) for one in departed.sent.values()
        ]
        await asyncio.gather(*(self._ask_home(one, gate) for one in asked))
        for one in asked:
            if not one.silent and (sent := departed.sent.pop(one.job, None)) and one.plan is not None:
                departed.jobs[one.job] = sent

    async def gone_to(self, one: LeavingJob) -> NodeId | None:
        """Return the node where a job runs according to its home, if it was to leave and no copy of it is left here."""
        context, copy = self._context, self._jobs.copies.get(one.job)
        if one.back or (copy is not None and copy.record is not None and copy.record.state is not CopyState.GONE):
            return None
        if one.home != context.me and not context.is_up(one.home):
            return None
        try:
            number = await self._listed_elsewhere(one) or (await self._home_plan(one)).source
        except OmError:
            return None
        node = context.cluster.numbers.get(number)
        return None if node == context.me else node

    async def _listed_elsewhere(self, one: LeavingJob) -> int:
        """Return the other node on which its home lists a job, or 0.  A plan waits for busy nodes; this does not."""
        if one.home != self._context.me:
            await self._overview.poll_one(one.home)
        view = next((view for view in self._overview.jobs() if view.id == one.job), None)
        is_there = view is not None and view.state in (JobState.RUNNING, JobState.STOPPED)
        return view.node if view and is_there and view.node != self._context.info.number else 0

    async def has_ended(self, one: LeavingJob) -> bool:
        """Return whether a job's home says that it has ended, or has forgotten it."""
        try:
            await self._home_plan(one)
        except OmError as error:
            return _means_ended(error)
        return False

    def hold_for_files(self, going: Iterable[LeavingJob]) -> list[LeavingJob]:
        """Make a drain wait for ended jobs whose files or exit status have not reached their home; return them."""
        waiting = []
        for one in going:
            copy = self._jobs.copies.get(one.job)
            if copy is None or copy.record is None or copy.record.state not in (CopyState.RUNNING, CopyState.ENDED):
                continue
            if copy.record.state is CopyState.ENDED:
                one.why, one.hint = UNCONFIRMED, "Try again in a moment."
            elif copy.ending.waits or (one.state is Leaving.ENDED and self._jobs.records.files(one.job).apart):
                one.why = f"it {copy.ending.note or 'has ended; its output and its files in /tmp have not left yet'}"
                one.hint = f"To keep the files on this node's disk: omview kill -s KILL {one.name}"
            else:
                continue
            if not self._context.is_up(one.home):
                one.hint = f"Start its home again, or do without it: omview resolve {one.name} takeover"
            one.state, one.dest = Leaving.WAITS, None
            waiting.append(one)
        return waiting

    async def await_files(self, going: Iterable[LeavingJob]) -> None:
        """Wait until no ended job has files that exist only in this node's memory, unless its home is silent."""
        waiting = self.hold_for_files(going)
        until = self._context.now() + CONFIRMS_S
        while waiting and self._context.now() < until:
            await asyncio.sleep(FILES_S)
            for one in waiting:
                one.state, one.why, one.hint = Leaving.ENDED, "", ""
            waiting = self.hold_for_files(waiting)
            if any(one.why != UNCONFIRMED for one in waiting):
                until = self._context.now() + CONFIRMS_S
            if not any(self._context.is_up(one.home) for one in waiting):
                return

    def _owner(self, job: JobId) -> Actor | None:
        account = self._jobs.records.owner(job)
        return None if account is None else self._jobs.permissions.actor(account.uid)

    def _name(self, job: JobId) -> str:
        listed = next((view.name for view in self._overview.jobs() if view.id == job), "")
        return listed or self._jobs.records.about(job).name or job[:8]

    # -- choosing destinations

    async def find_places(self, going: Iterable[LeavingJob]) -> None:
        """Get a move plan from each job's home, then spread the movable jobs over the available nodes."""
        gate = asyncio.Semaphore(PLANS_AT_ONCE)
        waiting = [one for one in going if one.state is Leaving.WAITS]
        await asyncio.gather(*(self._ask_home(one, gate) for one in waiting))
        number, known = self._context.cluster.number, self._jobs.settings.of
        leavers = [
            Leaver(
                job=one.job,
                load=one.load,
                rss_bytes=one.rss_bytes,
                home=number(one.home),
                goals=self._goals(one),
                priority=known(one.job).priority,
                total_s=one.total_s,
                pauses_on=one.served_on if one.drained and one.home == self._context.me else frozenset(),
            )
            for one in waiting
            if one.state is Leaving.WAITS and not one.back and one.plan is not None
        ]
        nodes = [seen for seen in seen_nodes(self._context) if seen.open]
        found = spread(leavers, nodes, self._config)
        for one in waiting:
            if one.state is not Leaving.WAITS or one.plan is None:
                continue
            dest = self._context.info.number if one.back else found.get(one.job)
            forecast = next((target for target in one.plan.targets if target.node == dest and target.ok), None)
            if losses := self._losses_everywhere(one):
                one.stays(losses[0].text, self._how_to_accept(one, losses[0]))
                one.losses = losses
                continue
            if dest is None or forecast is None:
                one.stays(*self._why_nowhere(one))
                continue
            one.losses = one.losses_on(dest)
            one.dest = self._context.cluster.numbers[dest]
            one.freeze_s, one.total_s = forecast.freeze_s, forecast.total_s

    async def _ask_home(self, one: LeavingJob, gate: asyncio.Semaphore) -> None:
        context = self._context
        async with gate:
            try:
                plan = await self._home_plan(one)
            except OmError as error:
                if _means_ended(error):
                    one.state, one.why = Leaving.ENDED, error.text if isinstance(error, NotMovable) else ""
                    return
                one.stays(error.text.rstrip("."), error.hint)
                one.silent = isinstance(error, PeerUnreachable)
                return
        one.silent = False
        if one.from_node is not None and plan.source != context.cluster.number(one.from_node):
            one.stays(MOVED_SINCE)
            return
        fatal = next((check for check in plan.checks if check.fatal and not check.ok), None)
        one.plan, one.name, one.rss_bytes = plan, plan.name or one.name, plan.rss_bytes
        if fatal is not None:
            one.stays(fatal.text, fatal.hint)
        else:
            one.total_s = max((target.total_s for target in plan.targets if target.ok), default=0.0)

    async def at_home(self, one: LeavingJob, message: object, patience_s: float) -> object:
        """Send a request to a job's home on behalf of its owner, and return the answer.  Raises `OmError`."""
        context = self._context
        if one.home == context.me:
            return await self._at_home.obey(message, one.user or self._jobs.permissions.actor(os.getuid()))
        receipt = b"" if isinstance(message, requests.AskPlan) else new_receipt()
        question = messages.Forward(CONTROL.encode(message), one.user, receipt)
        answer = await context.ask(one.home, question, messages.Forwarded, patience_s)
        return CONTROL.decode(answer.answer) if answer.answer else None

    async def _home_plan(self, one: LeavingJob) -> MovePlan:
        plan = await self.at_home(one, requests.AskPlan(one.job, one.choice, one.drained), PLAN_S)
        if not isinstance(plan, MovePlan) or plan.job != one.job:
            raise RemoteProtocolError("a plan of something else")
        return plan

    def _able(self, one: LeavingJob) -> list[int]:
        """Return the nodes that could take a job, whatever it would lose there; the best first."""
        assert one.plan is not None
        able = (target.node for target in one.plan.targets if target.ok)
        return [node for node in able if not one.back or node == self._context.info.number]

    def _goals(self, one: LeavingJob) -> frozenset[int]:
        return frozenset(node for node in self._able(one) if not one.losses_on(node, one.accept)) - one.refused

    def _losses_everywhere(self, one: LeavingJob) -> tuple[Check, ...]:
        """Return the fewest unaccepted losses with which a job could move; none if it needs none, or cannot move."""
        return min((one.losses_on(node, one.accept) for node in self._able(one)), key=len, default=())[:MOST_LOSSES]

    def _how_to_accept(self, one: LeavingJob, loss: Check) -> str:
        if not one.drained:
            return f"To accept that: omview migrate {one.name} {self._context.info.name if one.back else 'best'} --yes"
        drain = f"omview drain {self._context.info.name}"
        if one.home == self._context.me and one.plan and loss not in one.plan.checks:  # its own disk loses nothing
            return f"To keep it on this disk: {drain} --suspend; to accept the loss: --yes"
        return f"To accept that: {drain} --yes"

    def _why_nowhere(self, one: LeavingJob) -> tuple[str, str]:
        """Return the reason and a hint for a job that no node accepts."""
        assert one.plan is not None
        if one.why and one.refused:
            return one.why, one.hint
        number = self._context.info.number
        others = [
            target
            for target in one.plan.targets
            if (target.node == number if one.back else target.node not in (number, one.plan.source))
        ]
        if not others:
            return "there is no other node", ""
        closed = next((target for target in others if target.reason), None)
        if closed is None:
            return "no other node has room for it", ""
        name = self._context.cluster.name(closed.node)
        return (
            f"{name}: {closed.reason}" if len(others) == 1 else f"no node takes it; {name}: {closed.reason}"
        ), closed.hint
