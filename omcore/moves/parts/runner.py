"""The runner's side of parts: examines a process, lets it leave its job, and reports the state of its deputy."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator
from weakref import WeakValueDictionary

from omcore.adoption.inspection import Inspection, stand
from omcore.adoption.part_rules import STOPPED
from omcore.common.text import clean
from omcore.errors import IN_A_MOMENT, TRANSIENT, CheckpointFailed, NotMovable, OmError, PodError, Refused, UsageError
from omcore.files.home_mount import check_door
from omcore.forwarding import fuse
from omcore.forwarding.holdings import MACHINE
from omcore.handoff.records import FIRST, first_record
from omcore.host.linux.proc import tree
from omcore.host.processor.allowed_processors import TRACED_JOB, TRACED_WORKER
from omcore.host.processor.past_processors import history_of
from omcore.jobs.info import About, checked_about
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import valid_job_id
from omcore.moves.driver.preflight import Preflight
from omcore.moves.parts.deputy_listeners import DeputyListeners
from omcore.moves.parts.leaver import Leaver, Objection
from omcore.pods.control.part import Departure, inner_pid
from omcore.pods.control.pod import Pod
from omcore.preflight.needs import NO_FUSE
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.steps import Look
from omcore.protocol.codec import pack
from omcore.protocol.frames import STOPPED_ALONE
from omcore.protocol.messages import (
    AskDeputies,
    BeginPart,
    DeputyStates,
    Examined,
    ExaminePart,
    JoinCalls,
    PartBegun,
    PartExamined,
)
from omcore.runtime.handlers import Handlers
from omcore.types import Check, JobId, NodeId, replace
from omcore.types.losses import ANY_LOSS

PLACES_S = 15.0
UNMOVED_S = 600.0
"""If a part's move has not begun after this long, its home is presumed dead and the process stays."""


class PartRunner:
    """The processes that leave jobs on this node."""

    def __init__(self, jobs: Jobs, preflight: Preflight) -> None:
        self._jobs = jobs
        self._preflight = preflight
        self._context = jobs.context
        self._leavers: dict[JobId, Leaver] = {}
        self._turns: WeakValueDictionary[JobId, asyncio.Lock] = WeakValueDictionary()
        self._objections: dict[JobId, Objection] = {}
        self.listeners = DeputyListeners(jobs)

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                ExaminePart: self._examine,
                BeginPart: self._begin,
                AskDeputies: self._deputies,
                JoinCalls: self.listeners.calls.answer,
            }
        )

    # -- looking

    async def look(self, job: JobId, pid: int) -> Inspection:
        """Examine a local job's process as a candidate for the balancer; raises UsageError if it has ended."""
        question = await self._question(job, pid)
        return await self._inspect(job, replace(question, live_tmp="any", samples=True))

    async def _inspect(self, job: JobId, question: Look) -> Inspection:
        """Run all checks of a possible part; raises UsageError if it has ended."""
        account = self._jobs.records.owner(job)
        inspection = await self._jobs.permissions.as_user(account).do(stand, question)
        if any(check.code == STOPPED for check in inspection.checks):
            async with self._turn(job):  # the first worker that leaves holds all of its pool for a moment
                inspection = await self._jobs.permissions.as_user(account).do(stand, question)
        if inspection.seen is None:
            raise UsageError(f"Process {question.pid} has ended.")
        checks = [*inspection.checks, *self._preflight.answered(inspection.seen).checks]
        if inspection.standing.users != (account.uid if account else os.getuid(),):
            checks.append(Check.refusal("user", "it runs as another user than its job", "Move all of the job."))
        if (history := history_of(question.history)) and history.lacking(history.last):
            checks.append(Check.refusal("traced_job", *TRACED_JOB))
        if any(await self._preflight.system_v(self._jobs.copies.get(job))):
            text = "its job uses System V memory, queues or semaphores"
            checks.append(Check.refusal("sysv", text, "Move all of the job."))
        pod = self._jobs.running_pod(job)
        if (pod is not None and pod.is_worker) or (inspection.seen.needs.worker and not inspection.standing.worker):
            text = "it belongs to a worker, or to a part that sees its job's /tmp live"
            checks.append(Check.refusal("worker_holds", text, "Move all of that part."))
        if inspection.standing.worker and not fuse.may_mount():  # a move that is rolled back may restore it here
            text = f"its calls must be forwarded to its job, which needs /dev/fuse on {self._context.info.name}"
            checks.append(Check.refusal("fuse_missing", text, NO_FUSE))
        if inspection.standing.worker and history and history.hidden(history.last):
            checks.append(Check.refusal("traced_job", *TRACED_WORKER))
        return replace(inspection, checks=tuple(checks))

    async def _question(self, job: JobId, pid: int) -> Look:
        """Build the request to inspect a process."""
        pod = self._jobs.running_pod(job)
        workers = pod is not None and os.uname().machine == MACHINE
        history = pod.history if pod else ""
        return replace(
            await self._preflight.question(pid),
            part=True,
            history=history,
            workers=workers,
            may_stream=pod is not None and pod.can_stream,
            no_live_tmp=self._why_no_worker(workers, history),
        )

    def _why_no_worker(self, possible: bool, history: str) -> str:
        if not possible:
            return "a live /tmp needs x86-64"
        if not fuse.may_mount():
            return f"a live /tmp needs /dev/fuse on {self._context.info.name}"
        return "its job is traced" if (met := history_of(history)) and met.hidden(met.last) else ""

    def _pod(self, job: JobId, asker: NodeId) -> Pod:
        """Return a job's pod; raises Refused unless the job runs here and `asker` is its home."""
        pod = self._jobs.running_pod(job)
        if pod is None or self._jobs.copies[job].home() != asker:
            raise Refused("The job is moving, or has ended.", IN_A_MOMENT, code=TRANSIENT)
        return pod

    async def _examine(self, sender: NodeId, question: ExaminePart) -> PartExamined:
        pid = await asyncio.to_thread(_find, self._pod(question.job, sender).root_pid, question.pid)
        look = await self._question(question.job, pid)
        inspection = await self._inspect(question.job, replace(look, live_tmp="childless" if question.live_tmp else ""))
        seen = inspection.seen
        assert seen is not None
        load = self._jobs.host.runnable_below(pid) / self._context.sample.cores
        files = self._jobs.records.files(question.job)
        examined = Examined(
            seen.movable,
            inspection.checks,
            pack(seen.needs),
            seen.rss_bytes,
            load,
            seen.tasks,
            apart=files.apart,
            table=files.home.table if files.home else None,
            streamed_bytes=seen.streamed_bytes,
            counts=seen.counts,
        )
        return PartExamined(examined, inspection.standing.name, pid)

    # -- leaving

    @contextlib.contextmanager
    def unless(self, part: JobId, objection: Objection) -> Iterator[None]:
        """Within this context, a process does not become this part if `objection` gives a reason against it."""
        self._objections[part] = objection
        try:
            yield
        finally:
            del self._objections[part]

    async def _begin(self, sender: NodeId, order: BeginPart) -> PartBegun:
        pid = await asyncio.to_thread(_find, self._pod(order.job, sender).root_pid, order.pid)
        objection = self._objections.get(order.part)
        if order.unasked and objection is None:
            raise Refused("The balancer is not waiting for this move.")
        async with self._turn(order.job):  # first, because its deputy must know what it writes to
            await self._pod(order.job, sender).forward_outputs()
        question = await self._question(order.job, pid)
        if objection is not None:  # the balancer takes no part whose calls would not be trapped
            question = replace(question, live_tmp="any")
        elif order.live_tmp:  # a parent becomes no worker, so that its children can leave it in turn
            question = replace(question, live_tmp="childless")
        inspection = await self._inspect(order.job, question)
        surroundings, accept = inspection.standing, ANY_LOSS if objection else order.accept  # which judges them itself
        obstacle = first_obstacle(inspection.checks, order.allow_unknown, accept=accept)
        if objection is not None and (why := objection(surroundings, inspection.checks)):
            raise NotMovable(f"{why}.", obstacle.hint if obstacle else "", code=obstacle.error_code if obstacle else "")
        if obstacle is not None:
            name = clean(surroundings.name, 40)
            raise NotMovable(
                f"{name} {pid} cannot leave its job: {obstacle.text}.", obstacle.hint, code=obstacle.error_code
            )
        # Children come and go, so the choice of /tmp is not made again.
        question = replace(question, live_tmp="any" if surroundings.for_files else "")
        about = checked_about(
            About(surroundings.name, surroundings.command, cwd=surroundings.cwd, tty=surroundings.tty_fds)
        )
        async with self._turn(order.job):
            pod = self._pod(order.job, sender)
            if not valid_job_id(order.part) or order.part in self._jobs.copies:
                raise UsageError("That part cannot be started twice.")
            if (order.home is None) != (self._jobs.records.files(order.job).home is None):
                raise Refused("The job has just moved.", IN_A_MOMENT, code=TRANSIENT)
            if order.home:
                check_door(order.home)
            for other in self._leavers.values():
                if not other.over and (other.pid in surroundings.pids or pid in tree(other.pid)):
                    raise Refused(f"Process {other.pid} is moving already.", "Wait a moment.")
            line = await Departure.begin(
                pod, pid, self._context.patience(), surroundings.worker, bool(surroundings.regions)
            )
            try:
                self.listeners.open(order.job, pod)  # or nobody would hear its deputy
                self._hold(sender, order, Leaver(self._jobs, order, question, inspection, line, objection))
            except OSError as error:
                self._jobs.events.dropped(order.part)
                await line.close()
                raise PodError(f"Process {pid} cannot leave its job: {error.strerror}.", "It still runs.") from error
        return PartBegun(line.inner, pack(about))

    def _hold(self, home: NodeId, order: BeginPart, leaver: Leaver) -> None:
        """Record the leaving process as a job that runs here; raises OSError."""
        records = self._jobs.records
        records.write_network(order.part, records.network(order.job))
        records.write_owner(order.part, records.owner(order.job))
        files = records.files(order.job)
        door = replace(order.home, table=files.home.table) if order.home and files.home else None
        records.write_files(order.part, replace(files, home=door))
        leaver.write_down()
        copy = self._jobs.copies[order.part] = LocalCopy(self._jobs, order.part)
        copy.begin_as_part(first_record(order.part, home, order.token), leaver)
        self._leavers[order.part] = leaver
        self._preflight.note_departure(leaver)
        self._jobs.events.runs(order.part)

    async def _finish(self, part: JobId) -> None:
        """Clean up after an attempt to make a part.  If the process has not left, resume it and end the part."""
        if (leaver := self._leavers.get(part)) is None:
            return
        await leaver.let_go()
        copy = self._jobs.copies.get(part)
        if copy is not None and not leaver.gone:
            if self._moves(part):
                return  # its move fails now, and a later tick comes back here
            copy.only_images(FIRST)  # it has no images, so this ends the part
        self._leavers.pop(part, None)

    def _moves(self, part: JobId) -> bool:
        """Return whether this part is in the middle of leaving its job."""
        copy = self._jobs.copies.get(part)
        return copy is not None and copy.part is not None and copy.record is not None and copy.record.move is not None

    async def clear(self, job: JobId) -> None:
        """Make a job's pod fit for a dump: no process is leaving it, no worker has its /tmp, no deputy is connected."""
        async with self._turn(job):
            leaving = [part for part, leaver in self._leavers.items() if leaver.whole == job]
        for part in leaving:
            await self._finish(part)
        await asyncio.gather(*(self._take_back(*one) for one in self.listeners.borrowers(job).items()))
        self.listeners.shut(job)
        if (copy := self._jobs.copies.get(job)) and copy.pod and copy.pod.is_worker:
            await self.listeners.calls.connected(job)  # its job may just have moved

    async def _take_back(self, worker: JobId, pod: Pod) -> None:
        """Withdraw a job's /tmp from a worker; raises CheckpointFailed if it is disconnected, and so cannot stop."""
        if not await self.listeners.calls.connected(worker):
            raise CheckpointFailed("one of its workers is just connecting to it again", IN_A_MOMENT, code=TRANSIENT)
        with contextlib.suppress(OmError, TimeoutError):  # then the job's pod refuses the dump
            async with asyncio.timeout(PLACES_S * self._context.patience()):
                await pod.give_back()

    async def lend_places(self, job: JobId, worker: JobId) -> None:
        """Give a worker the /tmp of its job; raises Refused unless both run here, or another OmError."""
        async with self._turn(job):
            lender, pod = self._jobs.running_pod(job), self._jobs.running_pod(worker)
            if lender is None or pod is None or not self.listeners.same_owner(job, worker):
                raise Refused("The job is moving, or has ended.")
            try:
                async with asyncio.timeout(PLACES_S * self._context.patience()):
                    await pod.borrow(job, lender)
            except OSError as error:
                raise PodError(f"Its job's /tmp cannot be mounted: {error.strerror or 'no answer'}.") from error

    def _turn(self, job: JobId) -> asyncio.Lock:
        """Return a pod's lock.  A pod serves one connection at a time, and a stopped pod must not block others."""
        return self._turns.setdefault(job, asyncio.Lock())

    # -- deputies

    async def _deputies(self, sender: NodeId, question: AskDeputies) -> DeputyStates:
        self._pod(question.job, sender)
        for part, _ in question.parts:
            if part in self._leavers and self._leavers[part].whole == question.job:
                await self._finish(part)
        pids = [pid for _, pid in question.parts]
        states = await self._pod(question.job, sender).deputies(pids, list(question.wake))
        alone = tuple(pid for pid, state in zip(pids, states, strict=False) if state == STOPPED_ALONE)
        return DeputyStates(states.replace(STOPPED_ALONE, "T"), alone)

    def tick(self, now: float) -> None:
        """Clean up departures that are finished or abandoned; called once a second."""
        self.listeners.tick(now)
        for part, leaver in self._leavers.items():
            unwanted = now - leaver.began > UNMOVED_S or self._jobs.running_pod(leaver.whole) is None
            if (leaver.over or unwanted) and not self._moves(part):
                self._context.spawn(self._finish(part))

    async def close(self) -> None:
        """Shut down with the engine; processes that have not left yet stay in their jobs."""
        self.listeners.close()
        for leaver in tuple(self._leavers.values()):
            await leaver.let_go()


def _find(root: int, pid: int) -> int:
    """Return the host PID of a descendant of `root`; `pid` is its PID in the job or on the host.  Raises UsageError."""
    pids = tree(root)
    for one in pids:
        with contextlib.suppress(PodError):
            if inner_pid(one) == pid:
                pid = one
                break
    if pid not in pids:
        hint = "Use the PID that the job sees ($!), or the one that ps shows on its node."
        raise UsageError(f"The job has no process {pid}.", hint)
    if pid == root:
        raise UsageError(f"Process {pid} is the job itself.", "omview migrate JOB NODE")
    return pid
