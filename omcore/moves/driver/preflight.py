"""Checks whether a job can leave this node or run on it: before each move, and for job listings."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterable

import msgspec

from omcore.capture.temp_files.home_search import PLACES, RUN
from omcore.common.text import clean
from omcore.errors import NOT_RUNNING, NotMovable, PodError, Refused
from omcore.files import scratch
from omcore.files.home_mount import mount_checks
from omcore.host.private_criu import note_wanted
from omcore.host.processor.past_processors import new_history
from omcore.jobs.network_options import checked_tcp
from omcore.jobs.ownership import account_for
from omcore.jobs.processors import kinds
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.ahead import has_room
from omcore.jobs.runner.frozen_check import outline
from omcore.jobs.runner.interfaces import Part
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.moves.driver.files.saved_copies import copies_of
from omcore.moves.driver.reachability import Reachability
from omcore.pods.home_network.requirements import tun_checks
from omcore.preflight.file_numbers import changed_numbers
from omcore.preflight.needs import Needs, copied_locks, copied_shared_files, unserved_in_run
from omcore.preflight.obstacles import STAYS
from omcore.preflight.room import SPARE_BYTES, to_arrive
from omcore.preflight.steps import Compare, Look, Seen, compare, look
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import CheckNeeds, Examine, Examined, Figures, NeedsChecked
from omcore.protocol.messages.moves import Counts
from omcore.runtime.handlers import Handlers
from omcore.shim.protocol import Scratch
from omcore.types import Account, Actor, Check, JobId, Machine, Movable, NodeId, PlaceTable, replace

_NOT_HERE = "The job is starting, has just moved, or has ended."
SYSTEM_V_S = 2.0
EXAMINE_AGAIN_S = 10.0
HELD_BACK_S = 60.0
"""Interval for rechecking a job that the balancer may not move; it may have closed a socket."""
LOOK_LATEST_S = 5.0
"""A newly arrived job is checked once no move is active, or after this time at the latest."""


class PreflightResult(msgspec.Struct):
    """A recent preflight result for a job."""

    at: float
    movable: Movable
    checks: tuple[Check, ...]
    needs: Needs
    rss_bytes: int
    tasks: int
    streamed_bytes: int = 0
    counts: Counts = Counts()

    @property
    def why_not(self) -> str:
        """The text of the first check that forbids a move, else of the first that reports a loss, else ""."""
        against = [check for check in self.checks if check.fatal] or [check for check in self.checks if check.loss]
        return against[0].text if against else ""


class Preflight:
    """Runs and caches the checks of whether jobs can leave this node, and checks whether others can run here."""

    def __init__(self, jobs: Jobs, reachability: Reachability) -> None:
        self._jobs = jobs
        self._reachability = reachability
        self._context = jobs.context
        self._looked: dict[JobId, PreflightResult] = {}
        self._beside: dict[JobId, tuple[str, ...]] = {}  # scratch files that programs beside a job use
        self._looking: set[JobId] = set()
        self._leavers: dict[JobId, tuple[Part, ...]] = {}  # the latest always stays, to show that there was one
        self._quiet = 0.0  # the last time at which no move was active

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                Examine: lambda sender, question: self.examine(question, sender),
                CheckNeeds: lambda sender, question: self.check(question, sender),
            }
        )

    # -- metrics

    def tick(self, now: float) -> None:
        """Once a second, measure the jobs here and check those not known to be movable."""
        usage = self._jobs.usage
        due = [job for job in self._jobs.copies if job not in usage.resting]
        for job in due:
            self.measure(job, now)
        jobs = [job for job in due if usage.of(job) and (job not in self._looked or self._looked[job].movable in STAYS)]
        if not jobs or not self._jobs.busy():
            self._quiet = now
        elif now - self._quiet < LOOK_LATEST_S:
            return  # the check would delay active moves, and no move depends on it
        self._look_again(jobs, HELD_BACK_S)

    def measure(self, job: JobId, now: float) -> None:
        """Update the metrics of one job on this node."""
        copy, looked = self._jobs.copies[job], self._looked.get(job)
        movable, why_not = (looked.movable, looked.why_not) if looked else (Movable.UNKNOWN, "")
        if copy.pod is not None and copy.pod.awaited:
            movable, why_not = Movable.NO, _only_background(copy.pod.awaited)
        self._jobs.usage.measure(job, copy.root_pid(), copy.stopped, movable, why_not, now)

    def figures(self, inspect: bool = True) -> tuple[Figures, ...]:
        """Return the metrics of the jobs here for a viewer, and with `inspect` refresh their preflight results."""
        usage = self._jobs.usage
        self._look_again(usage.jobs() if inspect else (), EXAMINE_AGAIN_S)
        paused = {job for job, copy in self._jobs.copies.items() if copy.pods and copy.paused}
        return tuple(replace(one, frozen=True) if one.job in paused else one for one in usage.all())

    # -- can they move?

    def again(self) -> None:
        """Discard all preflight results, which may be out of date."""
        self._looked.clear()
        self._jobs.usage.resting.clear()

    def forget(self, job: JobId) -> None:
        """Forget what was found about a job that has left."""
        self._looked.pop(job, None)
        self._beside.pop(job, None)
        self._leavers.pop(job, None)

    def note_departure(self, part: Part) -> None:
        """Keep no result that overlaps this departure: the process is traced, so its job only seems unable to move."""
        self._leavers[part.whole] = (*self._parting(part.whole), part)

    async def _look(self, job: JobId, tcp: str = "", glance: bool = False, may_stream: bool = True) -> PreflightResult:
        copy = self._jobs.copies.get(job)
        if copy is not None:
            await copy.checkpointed()  # meanwhile it looks traced
        pid = copy.root_pid() if copy else 0
        parting, leavers = self._parting(job), self._leavers.get(job)
        try:
            if not pid:
                raise NotMovable(_NOT_HERE, code=NOT_RUNNING)
            owner = self._jobs.records.owner(job)
            if copy is not None and copy.part is not None:
                seen = copy.part.seen()
                looked = self.answered(seen if may_stream else replace(seen, streamed_bytes=0))
            elif copy is not None and copy.pod is not None and copy.pod.awaited:
                raise NotMovable(_only_background(copy.pod.awaited), "Next time, end the script with `wait`.")
            else:
                network = self._jobs.records.network(job)
                tcp_fate = "keep" if network.at_home else tcp or network.tcp
                before = None if glance else await asyncio.to_thread(outline, pid)
                counts = await self.system_v(copy)
                history = copy.pod.history if copy and copy.pod else ""
                may_stream = may_stream and bool(copy and copy.pod and copy.pod.can_stream)
                looked = await self.look(
                    pid,
                    system_v=counts,
                    tcp=tcp_fate,
                    account=owner,
                    glance=glance,
                    history=history,
                    may_stream=may_stream,
                )
                if copy is not None and not glance:
                    copy.second_look.note(before, looked.checks)
            if job in self._jobs.copies:
                disturbed = parting or self._leavers.get(job) != leavers
                if tcp in ("", self._jobs.records.network(job).tcp) and not disturbed:
                    self._looked[job] = looked
                self._jobs.usage.resting.pop(job, None)  # the next tick reports the result, or checks again
            return looked
        finally:
            self._looking.discard(job)

    async def look(
        self,
        pid: int,
        system_v: tuple[int, int, int] = (0, 0, 0),
        tcp: str = "refuse",
        account: Account | None = None,
        glance: bool = False,
        history: str = "",
        may_stream: bool = False,
    ) -> PreflightResult:
        """Check, as this user, whether a local process tree can move and what it needs elsewhere."""
        question = replace(
            await self.question(pid, system_v, tcp), glance=glance, history=history, may_stream=may_stream
        )
        return self.answered(await self._jobs.permissions.as_user(account).do(look, question))

    async def question(self, pid: int, system_v: tuple[int, int, int] = (0, 0, 0), tcp: str = "refuse") -> Look:
        """Build the preflight request for a process tree, assuming that it has run only on this node's processor."""
        jobs = self._jobs
        version = jobs.criu.version if jobs.criu else ()
        history = new_history(self._context.info.processor, self._context.config.processor)
        mixed = len(kinds(self._context)) > 1
        return Look(pid, tcp, system_v, str(jobs.images), version, await jobs.machine(), history=history, mixed=mixed)

    def answered(self, seen: Seen) -> PreflightResult:
        """Add to a preflight result what this node lacks for the move: CRIU or memory."""
        jobs, here = self._jobs, self._context.info.name
        version = jobs.criu.version if jobs.criu else ()
        movable, checks = seen.movable, seen.checks
        if not version:
            text = f"there is no CRIU on {here}"
            checks = (Check.refusal("criu", text, "Run there: omview doctor --fix"), *checks)
            movable = Movable.FIX if movable in (Movable.YES, Movable.LOSS) else movable
        if (image := seen.rss_bytes - seen.streamed_bytes) > (room := jobs.room() + jobs.host.swap_free()):
            text = f"Its image needs {image >> 20} MiB of memory here while it leaves, {room >> 20} MiB are free"
            checks = (
                Check.refusal("no_memory", text, "End something here, or move a smaller job first."),
                *checks,
            )
            movable = Movable.FIX if movable in (Movable.YES, Movable.LOSS) else movable
        return PreflightResult(
            at=self._context.now(),
            movable=movable,
            checks=checks,
            needs=seen.needs,
            rss_bytes=seen.rss_bytes,
            tasks=seen.tasks,
            streamed_bytes=seen.streamed_bytes,
            counts=seen.counts,
        )

    async def system_v(self, copy: LocalCopy | None) -> tuple[int, int, int]:
        """Have the pod count its System V objects.  A busy or exiting pod is asked again before the dump."""
        pod = copy.pod if copy else None
        try:
            async with asyncio.timeout(SYSTEM_V_S):
                return await pod.system_v() if pod else (0, 0, 0)
        except PodError, TimeoutError:
            return (0, 0, 0)

    def _look_again(self, jobs: Iterable[JobId], old_s: float = math.inf) -> None:
        """Start preflight for those jobs that have no result newer than `old_s` and no check in progress."""
        now = self._context.now()
        for job in jobs:
            known = self._looked.get(job)
            if job not in self._looking and (known is None or now - known.at > old_s) and not self._parting(job):
                self._looking.add(job)
                self._context.spawn(self._look_quietly(job))

    def _parting(self, job: JobId) -> list[Part]:
        """Return the processes that are just leaving a job."""
        return [part for part in self._leavers.get(job, ()) if not part.over]

    async def _look_quietly(self, job: JobId) -> None:
        with contextlib.suppress(NotMovable):
            await self._look(job, glance=True)

    async def examine(self, question: Examine, asker: NodeId) -> Examined:
        """Tell a job's home whether the job can leave, and what it needs; raises `NotMovable`."""
        job, tcp = question.job, question.tcp
        copy = self._jobs.copies.get(job)
        if copy is None or copy.record is None or copy.record.authority != asker:
            raise NotMovable(_NOT_HERE, code=NOT_RUNNING)
        await copy.started()  # its first output can be quicker than that
        looked = await self._look(job, checked_tcp(tcp) if tcp else "", bool(question.since), question.may_stream)
        load = self._jobs.host.runnable(copy.root_pid()) / self._context.sample.cores
        rate = self._context.config.move_rate
        needs = pack(looked.needs)
        checks = looked.checks
        files, found = self._jobs.records.files(job), scratch.Measured()
        apart = files.apart
        if question.since and not looked.needs.worker:  # a worker takes no files along
            about = scratch.Question(
                copy.root_pid(), apart, question.since, forecast=question.forecast, along=question.along
            )
            owner = self._jobs.records.owner(job)
            found = await self._jobs.permissions.as_user(owner).do(scratch.measure, about)
            if not question.forecast:
                self._beside[job] = found.others
        size, streamed = looked.rss_bytes, looked.streamed_bytes
        return Examined(
            looked.movable,
            checks,
            needs,
            rss_bytes=looked.rss_bytes,
            load=load,
            tasks=looked.tasks,
            rate=rate,
            cpu_s=self._jobs.usage.cpu_time_s(job),
            apart=apart,
            scratch_bytes=found.size,
            memory=await copy.source.ahead.use(size, question.sample, bool(streamed)),
            scratch_files=found.files,
            streamed_bytes=streamed,
            short_of_memory=self._is_short(size),
            counts=looked.counts,
            copies=await asyncio.to_thread(copies_of, self._jobs, job) if files.names else (),
            table=files.home.table if files.home else None,
        )

    def _is_short(self, rss_bytes: int) -> bool:
        """Return whether this node lacks room for a job's images beside its restored copy, or its trial copy."""
        return not has_room(self._jobs, rss_bytes, copies=1) or self._jobs.room() < 2 * rss_bytes + SPARE_BYTES

    def leaving(self, job: JobId, terms: Scratch | None) -> Scratch | None:
        """Add to a move's `terms` the scratch files that must stay on this node because other programs use them."""
        return replace(terms, others=self._beside.get(job, ())) if terms else None

    # -- incoming jobs

    async def check(self, question: CheckNeeds, sender: NodeId) -> NeedsChecked:
        """Tell a job's home whether the job could run here."""
        needs = unpack(question.needs, Needs)
        machine = await self._jobs.machine()
        try:
            account = account_for(self._jobs, sender, Actor(needs.uid, needs.user))
        except Refused as no:
            check = Check.refusal("user_refused", no.text.rstrip("."), no.hint)
            return NeedsChecked((check,), self._jobs.room(), ())
        if question.source is None and machine.criu < needs.criu:  # of a saved file or checkpoint: no node may have it
            await asyncio.to_thread(note_wanted, self._context.paths.criu, needs.criu[:4])
        apart = await asyncio.to_thread(scratch.apart, question.places)
        table = PlaceTable() if question.files == "home" else question.table
        apart = scratch.private(apart, table)
        along = (*apart, RUN, *needs.own_in_run) if question.places else apart  # a pod's own /run always goes along
        copied = *copied_locks(needs, along), *copied_shared_files(needs, along)
        losses = copied if question.source is not None else ()
        needs, no_view = scratch.elsewhere(needs, along), tuple[Check, ...]()
        if question.table:
            needs = scratch.on_node(needs, question.table)
        if question.files == "home":
            needs, no_view = replace(needs, files=(), directories=(), left_out=0), mount_checks(self._jobs.criu)
        if sender != self._context.me:
            losses += tuple(unserved_in_run(needs))
        checks, closed = await asyncio.gather(
            asyncio.to_thread(self._check_needs, needs, machine, question, account),
            self._reachability.why_no_stream(question.source or self._context.me),
        )
        checks = (*closed, *checks, *losses, *no_view, *(tun_checks(account) if question.home_net else ()))
        if needs.compared and question.source is not None:  # an image has its own record of these files
            arrival = changed_numbers.Arrival(needs.compared, PLACES if needs.worker else along, table)
            checks += await self._jobs.permissions.as_user(account).do(changed_numbers.check, arrival)
        size, room = needs.rss_bytes, self._jobs.room()
        ahead = has_room(self._jobs, size, copies=1)
        if question.streamed_bytes:  # up to half of the pages may come again in the freeze
            ahead |= to_arrive(size, question.streamed_bytes) + size // 2 + SPARE_BYTES <= room
        return NeedsChecked(checks, room, (), apart, ahead=ahead, short_of_memory=self._is_short(size))

    def _check_needs(
        self, needs: Needs, machine: Machine, asked: CheckNeeds, account: Account | None
    ) -> tuple[Check, ...]:
        address, files = asked.address, asked.files != "home"
        if address:
            reason, hint = self._jobs.addresses.why_not(address)
            if reason:
                text = f"Its address {clean(address, 40)} cannot come along: {reason}"
                return (Check.refusal("own_address", text, hint),)
        criu = self._jobs.criu
        version = criu.version if criu else ()
        images = str(self._jobs.images)
        question = Compare(
            needs=needs,
            criu=version,
            room_bytes=self._jobs.room(),
            images=images,
            machine=machine,
            program=criu,
            files=files,
            streamed_bytes=asked.streamed_bytes,
        )
        return self._jobs.permissions.as_user(account).call(compare, question)


def _only_background(names: str) -> str:
    return f"its first process has ended, and has left programs without a common parent: {clean(names, 100)}"
