"""Drains and undrains this node: requests the moves and reports their progress.

The node drives its own drain, because it knows what runs on it.  As always, each job's home determines the possible
destinations and carries out the move, so locks and the home's other checks still apply.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import Any

from omcore.checkpoints.recovery.supervisor import Supervisor
from omcore.decisions.drain import AT_ONCE, TO_ONE, takes_s
from omcore.errors import OmError, Refused, RemoteProtocolError, UsageError
from omcore.jobs.home.dependence import dependent_jobs
from omcore.jobs.registry import Jobs
from omcore.jobs.runner import daemons
from omcore.monitor.overview import Overview
from omcore.moves.driver.at_home import AtHome
from omcore.moves.driver.home_files import HomeFiles
from omcore.moves.driver.takeover import Takeovers
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.receipts import new_receipt
from omcore.scheduling.driver import arrived, job_fates
from omcore.scheduling.driver.bound_jobs import BoundJobs
from omcore.scheduling.driver.departed_jobs import Departed, Gone, Stayed
from omcore.scheduling.driver.drain_plan import EMPTIES, MOVED_SINCE, DrainPlan
from omcore.scheduling.driver.end_all import end_all
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.scheduling.driver.node_settings import NodeSettingsStore
from omcore.scheduling.driver.seen_nodes import seen_nodes
from omcore.scheduling.driver.shutdown import Evacuation
from omcore.types import DrainRow, DrainView, JobId, Leaving, NodeId, NodeSettings, replace
from omcore.types.balance import DependentJob
from omcore.types.losses import ANY_LOSS, Accepted

log = logging.getLogger(__name__)

MOVE_S = 600.0
ASK_S = 60.0
LOOK_S = 0.3
CANCEL_S = 10.0
LOCATE_S = 3.0  # for the homes to say where jobs have gone, after the deadline
ROUNDS = 3  # attempts per job; after a failed move another node is tried
LONGEST_S = 7 * 86400.0
MOST_ROWS = 400  # sent to another node; the answer must fit in one message
OPERATIONS = ("drain", "shutdown", "expel", "bring", "isolate", "undrain", "rejoin")
WITH_LOGIN = "its engine ran in a login session, whose processes systemd ends all at once"
PEER_POLLS = 100  # an interrupted drain polls this many times for an available node before it resumes


class Draining:
    """Runs operations on all jobs of this node: drain, undrain, shutdown, expel, bring, isolate and rejoin."""

    def __init__(
        self,
        context: Context,
        jobs: Jobs,
        home_files: HomeFiles,
        takeovers: Takeovers,
        at_home: AtHome,
        overview: Overview,
        settings: NodeSettingsStore,
        recovery: Supervisor,
    ) -> None:
        self._context = context
        self._jobs = jobs
        self._takeovers = takeovers
        self._overview = overview
        self._settings = settings
        self._recovery = recovery
        self._what = ""
        self._going: dict[JobId, LeavingJob] = {}
        self._began = 0.0
        self._late = False
        self._task: asyncio.Task[None] | None = None
        self._starting = asyncio.Lock()  # held during planning, when `running` is still false
        self._limit: asyncio.Timeout | None = None
        self._departed = Departed(context.paths.state)
        self._departed.load()
        self._plan = DrainPlan(context, jobs, at_home, overview, self._departed)
        self._bound = BoundJobs(jobs, home_files)

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskDrain: self._answer},
            front_ends={requests.Drain: lambda caller, request: self.follow(request, caller.actor.uid)},
        )

    async def take_up(self) -> None:
        """Resume a drain or similar operation after an engine restart, or report that its deadline has passed.

        A shutdown is not resumed, since the machine is up again; only `undrain` brings its jobs back.
        """
        context, what, until = self._context, self._departed.what, self._departed.until
        if not what:
            return
        if what == "shutdown":
            self._departed.end()
            job_fates.tell(context, self._departed)
            return
        for _ in range(PEER_POLLS):
            if any(seen.open for seen in seen_nodes(context)):
                break
            await asyncio.sleep(LOOK_S)
        if self._what:  # another operation has started meanwhile
            return
        rest_s = until - time.time() if until else 0.0
        if until and rest_s <= 0:
            self._departed.end()
            text = f"{what}: the engine stopped, and the deadline has passed; run it again"
            context.cluster.event("error", context.info.name, text)
            return
        context.cluster.event("set", context.info.name, f"{what}: continues after a restart of the engine")
        await self.do(what, rest_s, self._departed.accept)

    @property
    def running(self) -> bool:
        """Whether a drain or another of the `OPERATIONS` is in progress."""
        return self._task is not None and not self._task.done()

    # -- requests

    async def follow(self, message: requests.Drain, uid: int) -> AsyncIterator[DrainView]:
        """Start a front end's drain request on any node, and yield its progress until it ends."""
        context = self._context
        key = context.cluster.find(message.node)
        if key == context.me:
            self._settings.check_local(uid)
        context.refuse_lost(key)  # only now: the drain outlives a restart of that engine
        view = await self._ask(key, message.what, message.deadline_s, message.accept)
        yield view
        while view.running and message.what != "plan":
            until = context.now() + LOOK_S
            yield (view := await self._ask(key, "look", LOOK_S))
            if view.running:
                await asyncio.sleep(until - context.now())

    async def _ask(self, key: NodeId, what: str, deadline_s: float, accept: Accepted = ()) -> DrainView:
        context = self._context
        if key == context.me:
            return await self.do(what, deadline_s, accept)
        question = messages.AskDrain(what, deadline_s, accept)
        return (await context.ask(key, question, messages.Drained, ASK_S)).view

    async def _answer(self, sender: NodeId, question: messages.AskDrain) -> messages.Drained:
        """Handle a drain request from another node."""
        if question.what != "look":
            self._settings.check_sender(sender)
        view = await self.do(question.what, question.deadline_s, question.accept)
        return messages.Drained(replace(view, rows=view.rows[:MOST_ROWS]))

    async def do(self, what: str, deadline_s: float, accept: Accepted = ()) -> DrainView:
        """Start `what`, one of `OPERATIONS`, and return its status.  "plan" previews a drain.

        "look" only reports, after waiting up to `deadline_s` for the operation to end.
        """
        if not 0 <= deadline_s <= LONGEST_S:
            raise UsageError("A deadline is at most seven days away.")
        if what == "look":
            if deadline_s and self._task is not None:
                await asyncio.wait({self._task}, timeout=min(deadline_s, LOOK_S))
            return self.view()
        if what == "plan":
            going = self._plan.leaving("drain", accept)
            await self._plan.find_places(going)
            for one in self._plan.hold_for_files(going):
                one.stays(one.why, one.hint)
            return self._view_of("drain", [*going, *await self._bound.endangered()], running=False)
        if what not in OPERATIONS:
            raise RemoteProtocolError("an unknown node operation")
        async with self._starting:
            return await self._start(what, deadline_s, accept)

    async def _start(self, what: str, deadline_s: float, accept: Accepted) -> DrainView:
        overtakes = self.running and (self._what, what) == ("drain", "shutdown")
        if overtakes and self._limit and not any(row.losses for row in self.view().staying):  # the drain will do
            self._limit.reschedule(self._context.now() + deadline_s)
            self._departed.accept = ANY_LOSS
            for one in self._going.values():
                one.accept = ANY_LOSS
            return self.view()
        if self.running and what in ("undrain", "rejoin", "shutdown"):
            await self._stop()
        if what == "undrain" and not self.running:
            await self._plan.find_sent()
        if self.running:
            if what == self._what:
                return self.view()
            raise Refused(f"{self._context.info.name} is busy: {self._what}.", "Wait, or cancel it: omview undrain")
        self._set(what)
        self._what, self._began, self._late = what, self._context.now(), False
        self._departed.begin(what, time.time() + deadline_s if deadline_s else 0.0, accept)
        going = self._plan.leaving(what, accept)
        self._going = {one.job: one for one in going}
        await self._plan.find_places(going)
        self._task = self._context.spawn(self._run(deadline_s))
        return self.view()

    def _set(self, what: str) -> None:
        old = self._context.settings
        new: dict[str, NodeSettings] = {
            "drain": replace(old, drain=True),
            "shutdown": replace(old, drain=True),
            "undrain": replace(old, drain=False),
            "expel": replace(old, block=True),
            "bring": replace(old, lstay=True),
            "isolate": replace(old, isolated=True),
            "rejoin": replace(old, isolated=False),
        }
        self._settings.put(new[what], keep=what != "shutdown")

    # -- status

    def view(self) -> DrainView:
        """Return the status of the latest drain or similar operation; after an engine restart, its stored result."""
        if not self._what and (before := job_fates.fates(self._departed)):
            return self._view_of("shutdown" if self._departed.stayed else "drain", before, running=False)
        return self._view_of(self._what, self._going.values(), self.running)

    def _view_of(self, what: str, going: Iterable[LeavingJob], running: bool) -> DrainView:
        number = self._context.cluster.number
        going = list(going)
        pausing, bound = self._bound.pausing(going) if what in EMPTIES else ((), 0)
        rows = [
            DrainRow(
                one.job,
                one.name,
                home=number(one.home),
                dest=None if one.dest is None else number(one.dest),
                state=one.state,
                rss_bytes=one.rss_bytes,
                freeze_s=one.freeze_s,
                total_s=one.total_s,
                why=one.why,
                hint=one.hint,
                unseen=one.unseen,
                losses=one.losses,
                away=one.away,
            )
            for one in going
        ]
        open_ones = [one for one in going if one.state in (Leaving.WAITS, Leaving.MOVES) and one.dest is not None]
        goals = {one.job: number(one.dest) for one in open_ones if one.dest is not None}
        return DrainView(
            node=self._context.info.number,
            name=self._context.cluster.name(self._context.me),
            what=what,
            rows=tuple(rows),
            running=running,
            late=self._late,
            expected_s=takes_s({one.job: one.total_s for one in open_ones}, goals),
            began_s=max(0.0, self._context.now() - self._began) if what == self._what and self._began else 0.0,
            away=self._jobs.away(),
            networks=sum(home.meta.ties.at_home and home.end is None for home in self._jobs.homes.values()),
            pausing=pausing[:MOST_ROWS],
            bound=bound,
            daemons=daemons.running(self._context.paths.runtime)[:MOST_ROWS] if what in EMPTIES else (),
            dependent=self._dependent()[:MOST_ROWS] if what == "drain" and not running else (),
        )

    def _dependent(self) -> tuple[DependentJob, ...]:
        queued = (one.view() for one in self._jobs.queued.listed() if not one.ended)
        return dependent_jobs(self._jobs.homes.values(), queued)

    # -- the moves

    async def _run(self, deadline_s: float) -> None:
        name, what = self._context.info.name, self._what
        try:
            self._limit = asyncio.timeout(deadline_s or None)
            async with self._limit:
                await (self._evacuate() if what == "shutdown" else self._move_in_rounds(what))
                if what == "drain":
                    await self._plan.await_files(self._going.values())
        except TimeoutError:
            self._late = True
            await self._cancel_moves("the deadline passed")
        for one in self._going.values():
            if one.state is Leaving.WAITS:
                one.stays(one.why or "its move failed repeatedly", one.hint)
        if what in EMPTIES and not self._late:
            await arrived.look(self._context, self._overview, self._plan, self._going.values())
        if what == "drain":
            self._going |= {one.job: one for one in await self._bound.endangered()}
        self._finish()
        if what == "shutdown":
            self._write_stayed()
        self._context.cluster.event("set", name, job_fates.summary(self.view()))
        self._context.changed()

    async def _move_in_rounds(self, what: str) -> None:
        for turn in range(ROUNDS):
            if turn:
                self._join(self._plan.leaving(what, self._departed.accept))
                await self._plan.find_places(self._going.values())
            await self._move_all()
            if not any(one.state is Leaving.WAITS for one in self._going.values()):
                return

    async def _evacuate(self) -> None:
        """Move jobs away before a shutdown, retrying until the deadline."""
        turn, limit = self._turns(), self._limit
        assert limit is not None

        def left_s() -> float:
            when = limit.when()
            return MOVE_S if when is None else when - self._context.now()

        await Evacuation(
            self._context,
            self._jobs,
            self._takeovers,
            self._going,
            plan=self._plan.find_places,
            move=turn,
            join=lambda: self._join(self._plan.leaving("shutdown")),
            left_s=left_s,
        ).leave()

    def _write_stayed(self) -> None:
        """Record which jobs are still here at shutdown and why, to report them after the next boot."""
        why = self._going if self._what == "shutdown" else {}
        here = [why.get(one.job, one) for one in self._plan.leaving("shutdown") if one.job in self._jobs.copies]
        self._departed.stayed = tuple(Stayed(one.job, one.name, one.home, one.why, one.hint) for one in here)
        self._departed.begin("shutdown", 0.0)

    async def leave(self, limit_s: float) -> None:
        """Move away as many jobs as possible within `limit_s`, ahead of a shutdown."""
        if limit_s:
            await self.do("shutdown", limit_s)
        if self._task is not None:
            await asyncio.wait({self._task})

    async def end_all(self, told: float = math.inf) -> None:
        """End the jobs that are still here, because the machine or the user's session is shutting down.

        `told` is the Unix time at which systemd ended this engine's login; the jobs were signalled at the same moment.
        """
        if self.running:
            await self._stop()
        self._jobs.going_down = True
        saved = await self._recovery.going_down()
        if self._departed.what != "shutdown" or not self._departed.stayed:
            self._write_stayed()
        self._departed.stayed = tuple(one for one in self._departed.stayed if one.job not in saved)
        me = self._context.me
        self._departed.stayed += tuple(
            Stayed(job, home.meta.name, me, WITH_LOGIN, "omview service install")
            for job, home in self._jobs.homes.items()
            if home.runner == me and home.end and home.end.cause == "shutdown" and home.meta.ended > told - 1
        )
        self._departed.write()
        name = self._context.info.name
        farewells = {one.job: job_fates.farewell(name, one.why) for one in self._departed.stayed}
        await end_all(self._jobs, farewells)

    def _join(self, going: list[LeavingJob]) -> None:
        """Add jobs that arrived during the drain, such as a guest whose move had already begun."""
        for one in going:
            self._going.setdefault(one.job, one)

    def _turns(self) -> Callable[[LeavingJob, NodeId], Coroutine[Any, Any, None]]:
        """Return a function that moves a job within the overall and per-destination concurrency limits."""
        overall = asyncio.Semaphore(AT_ONCE)
        to_one: dict[NodeId, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(TO_ONE))

        async def turn(one: LeavingJob, dest: NodeId) -> None:
            async with to_one[dest], overall:
                await self._move(one, dest)

        return turn

    async def _move_all(self) -> None:
        turn = self._turns()
        async with asyncio.TaskGroup() as group:
            for one in self._going.values():
                if one.state is Leaving.WAITS and one.dest is not None:
                    group.create_task(turn(one, one.dest))

    async def _move(self, one: LeavingJob, dest: NodeId) -> None:
        context = self._context
        one.state, one.began = Leaving.MOVES, True
        context.changed()
        started = context.now()
        if self._what in EMPTIES:  # the machine may be off before the answer comes
            self._departed.sent[one.job] = Gone(one.job, one.name, one.home, dest, one.user)
            self._departed.write()
        try:
            if one.back:
                order = requests.Migrate(one.job, context.me, undrain=self._what == "undrain", accept=one.accept)
                await self._plan.at_home(one, order, MOVE_S)
            else:
                why = "drain" if self._what in EMPTIES else self._what
                question = messages.AskMove(
                    one.job, dest, why, one.choice, one.most_freeze_s, receipt=new_receipt(), accept=one.accept
                )
                await context.ask(one.home, question, messages.Nothing, MOVE_S)
        except OmError as error:
            if (node := await self._plan.gone_to(one)) not in (None, dest):  # somebody else has moved it
                one.state, one.dest, one.why, one.hint = Leaving.LEFT, node, "", ""
                self._departed.sent.pop(one.job, None)
                return
            if node is None:  # otherwise only the reply was lost
                one.why, one.hint = error.text.rstrip("."), error.hint
                one.refused.add(context.cluster.number(dest))
                one.dest = None
                one.state = Leaving.WAITS if one.back or one.job in self._jobs.copies else Leaving.ENDED
                return
        finally:
            context.changed()
        one.state, one.why, one.total_s = Leaving.LEFT, "", context.now() - started
        if self._what in EMPTIES:
            self._departed.jobs[one.job] = self._departed.sent.pop(one.job)
            self._departed.write()
        elif self._what == "undrain":
            self._departed.jobs.pop(one.job, None)
            self._departed.write()

    async def _stop(self) -> None:
        """Cancel the running operation: start no more moves, and roll back those in progress where possible."""
        assert self._task is not None
        self._task.cancel()
        await asyncio.wait({self._task})
        await self._cancel_moves("it was rolled back")
        self._finish()

    async def _cancel_moves(self, why: str) -> None:
        """Cancel the moves in progress; jobs whose move has committed count as having left."""
        moving = [one for one in self._going.values() if one.state is Leaving.MOVES]

        async def cancel(one: LeavingJob) -> None:
            try:
                await self._plan.at_home(one, requests.CancelMove(one.job), CANCEL_S)
            except OmError as error:  # the move has committed, or the job has ended
                log.info("not cancelled job=%s error=%s", one.job[:8], error)

        await asyncio.gather(*(cancel(one) for one in moving))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOCATE_S):
                await asyncio.gather(*map(self._locate, self._going.values()))
        for one in self._going.values():
            if one.state not in (Leaving.MOVES, Leaving.WAITS):
                continue
            if one.back or one.job in self._jobs.copies or one.dest is None:
                one.stays(one.why or why, one.hint)
            elif one.began:
                one.state = Leaving.LEFT
                self._departed.jobs[one.job] = Gone(one.job, one.name, one.home, one.dest, one.user)
            else:
                one.state, one.dest = Leaving.ENDED, None

    async def _locate(self, one: LeavingJob) -> None:
        """Record that a job has left, if it has.  `undrain` brings it back only if this operation moved it."""
        if one.state in (Leaving.MOVES, Leaving.WAITS) and (node := await self._plan.gone_to(one)):
            if (sent := self._departed.sent.pop(one.job, None)) and sent.dest == node:
                self._departed.jobs[one.job] = sent
            one.state, one.dest, one.why, one.hint = Leaving.LEFT, node, "", ""

    def _finish(self) -> None:
        if self._what == "undrain":
            gone = [job for job, one in self._going.items() if one.state is not Leaving.STAYS or one.why == MOVED_SINCE]
            for job in gone:  # the others are retried by the next undrain
                self._departed.jobs.pop(job, None)
        if self._what != "shutdown":  # a shutdown ends only when the machine is up again
            self._departed.end()
