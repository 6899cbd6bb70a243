"""Runs the balancer in the engine: feeds it from sensors, load board and jobs, and carries out its outputs.

A job's runner decides that the job should move, reserves room at the destination before any freeze, and then asks the
job's home.  Only the home moves a job, and it may refuse.  Balancing is off until enabled with `omview node all balance
on`, but other nodes' requests for room are always answered.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections import deque
from collections.abc import Callable
from random import Random
from weakref import WeakValueDictionary

import msgspec

from omcore.decisions.balancer import Balancer
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here
from omcore.decisions.offers import Offer, OfferReply, Refusal
from omcore.decisions.outputs import Ask, Cancel, Decision, Move, Output
from omcore.errors import OmError, Refused
from omcore.handoff.records import CopyState
from omcore.host.linux import inherited_filter
from omcore.host.linux.proc import tree
from omcore.jobs import processors
from omcore.jobs.guests import guests_most
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.monitor.overview import Overview
from omcore.moves.adopting.adopt import Adoptions
from omcore.moves.driver.migrate import Migrator
from omcore.moves.parts.home import Parts
from omcore.moves.parts.runner import PartRunner
from omcore.preflight.obstacles import STAYS
from omcore.preflight.room import streamed_bytes
from omcore.protocol import messages
from omcore.protocol.requests import Migrate, MovePart
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.receipts import new_receipt
from omcore.scheduling.driver.busy_processes import BusyProcesses, Process
from omcore.scheduling.driver.chatty_workers import TalkingWorkers, busy_load
from omcore.scheduling.driver.file_use import FileUses
from omcore.scheduling.driver.node_settings import NodeSettingsStore
from omcore.scheduling.driver.recalled_workers import RecalledWorkers
from omcore.scheduling.driver.seen_nodes import seen_nodes
from omcore.scheduling.driver.staying import StayReasons
from omcore.scheduling.file_reach import FileReach
from omcore.types import Actor, DecisionView, JobId, NodeId, Step, replace
from omcore.types.balance import FileUse

log = logging.getLogger(__name__)

KEPT = 200
TOLD = 50  # decisions sent to another node; the answer must fit in one message
CONSIDERED_TOLD = 12
LOOKED_AT = 64  # nodes considered each second, so that the cost does not grow with the cluster
MOVE_S = 600.0
CANCEL_S = 5.0
LEAST_AT_ONCE = 3
REFUSALS = {refusal.value: refusal for refusal in Refusal}
DRAIN_REASONS = ("drain", "expel", "isolate")
"""Reasons other than balancing for which a node asks to have its jobs moved."""


class Kept(msgspec.Struct):
    """A balancer decision and its outcome."""

    decision: Decision
    name: str
    outcome: str = ""


class Balancing:
    """Drives this node's balancer once a second, and answers the balancers of other nodes."""

    def __init__(
        self,
        context: Context,
        rng: Random,
        jobs: Jobs,
        migrator: Migrator,
        parts: Parts,
        runner: PartRunner,
        adoptions: Adoptions,
        overview: Overview,
        settings: NodeSettingsStore,
        settled: Callable[[DecisionView], None],
        promised_bytes: Callable[[JobId], int],
        reach: FileReach,
    ) -> None:
        """`settled` is called with each decision once its outcome is known.

        `promised_bytes` returns the memory that this node has promised to jobs other than the given one.
        """
        self._promised_bytes = promised_bytes
        self._settled = settled
        self._context, self._rng = context, rng
        self._jobs = jobs
        self._migrator = migrator
        self._overview = overview
        self._settings = settings
        self._balancer = Balancer(context.info.number, BalanceConfig(), rng)
        self._since: dict[JobId, float] = {}  # when each job here was first seen here
        self._parts = parts
        self._turns: WeakValueDictionary[JobId, asyncio.Semaphore] = WeakValueDictionary()
        self._processes = BusyProcesses(jobs, runner, adoptions, self._balancer.forget)
        self._staying = StayReasons(jobs, self._processes)
        self._workers = TalkingWorkers(jobs, runner.listeners.calls)
        self._recalled = RecalledWorkers(jobs, runner, migrator)
        self._files = FileUses(jobs, reach)
        self._kept: deque[Kept] = deque(maxlen=KEPT)
        self._free_bytes = 0
        self._falling_bps = 0.0

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                messages.AskRoom: self._room,
                messages.CancelRoom: self._no_room,
                messages.AskMove: self._move_from_here,
                messages.AskDecisions: self._decided,
                messages.Recall: self._recalled.answer,
                messages.Stays: self._staying.heard,
            }
        )

    def tick(self, now: float) -> None:
        """Feed the current load to the balancer and act on its outputs.  Call after the sensors were read."""
        sample = self._context.sample
        free = max(0, sample.mem_total_bytes - sample.mem_used_bytes)
        self._falling_bps = (self._falling_bps + max(0, self._free_bytes - free)) / 2
        self._free_bytes = free
        self._recalled.tick(now)
        if self._settings.balances:
            self._workers.tick(now)
        self._files.tick(self._settings.balances, now)
        candidates = self._candidates(now)
        capacity = sample.cores * sample.speed
        parts = {candidate.id: candidate.load / capacity for candidate in candidates}
        self._balancer.measure(self._jobs.host.raw_load / sample.speed, parts)
        if self._settings.balances and candidates and self._context.settings.takes_part:
            others = seen_nodes(self._context, LOOKED_AT, self._rng, and_back=True)
            self._perform(self._balancer.tick(self._here(), others, candidates, now))
        self._staying.tick(candidates, self._settings.balances, now)

    def decisions(self, most: int = KEPT) -> tuple[DecisionView, ...]:
        """Return the balancer's recent decisions, newest first."""
        now, number = self._context.now(), self._context.info.number
        return tuple(_view(kept, number, now) for kept in list(reversed(self._kept))[:most])

    # -- requests from other nodes

    def _room(self, sender: NodeId, question: messages.AskRoom) -> messages.Room:
        if question.home is not None and not self._takes(question.home, question.user):
            return messages.Room(self._balancer.filters.export, Refusal.USER.value)
        offer = Offer(
            job=question.job,
            source=self._context.cluster.number(sender),
            dest=self._context.info.number,
            load=question.load,
            rss_bytes=question.rss_bytes,
            left_load=question.left_load,
            usher=question.usher,
            expected_s=question.expected_s,
        )
        now, admission = self._context.now(), self._jobs.admission
        here = replace(self._here(), mem_free_bytes=self._free_bytes - self._promised_bytes(offer.job))
        answer = self._balancer.offered(offer, here, now)
        admission.withdrawn(offer.job)
        if answer.refusal is None:
            admission.offered(offer.job, max(0, offer.rss_bytes), self._balancer.holds_until(offer, now))
            self._context.spawn(self._jobs.fork_server.warm_up())
            self._context.spawn(asyncio.to_thread(self._jobs.pod_fork_server.warm_up))
        return messages.Room(answer.load, "" if answer.refusal is None else answer.refusal.value)

    def _no_room(self, _: NodeId, question: messages.CancelRoom) -> None:
        self._balancer.cancelled(question.job)
        self._jobs.admission.withdrawn(question.job)

    def _decided(self, _: NodeId, __: messages.AskDecisions) -> messages.Decisions:
        told = (replace(view, considered=view.considered[:CONSIDERED_TOLD]) for view in self.decisions(TOLD))
        return messages.Decisions(tuple(told))

    def _takes(self, home: NodeId, user: Actor | None) -> bool:
        """Return True if this node accepts this user's jobs from that home; otherwise a move would fail."""
        try:
            account_for(self._jobs, home, user)
        except Refused:
            return False
        return True

    async def _move_from_here(self, sender: NodeId, question: messages.AskMove) -> None:
        """Move a job whose home is here at its runner's request.  Raises `OmError` on refusal or failure."""
        home = self._jobs.home_of(question.job)
        if home.runner != sender:
            raise Refused(f"{home.meta.name} does not run on {self._context.cluster.name(sender)}.")
        by = question.why if question.why in DRAIN_REASONS else "balancer"
        if question.part is not None:
            name, pid = question.part
            await self._parts.part(MovePart(question.job, pid, question.dest), by=by, name=name)
            return
        choice = question.choice
        request = Migrate(
            question.job, question.dest, choice.tcp, choice.files, lazy=choice.lazy, accept=question.accept
        )
        await self._migrator.migrate(request, by, max_freeze_s=question.max_freeze_s)
        if by in DRAIN_REASONS:
            home.write_down(replace(home.meta, lent=(sender, home.meta.moves)))

    # -- facts

    def _here(self) -> Here:
        context, sample = self._context, self._context.sample
        settings, room = context.settings, guests_most(context)
        return Here(
            number=context.info.number,
            cores=sample.cores,
            speed=sample.speed,
            mem_total_bytes=sample.mem_total_bytes,
            mem_free_bytes=self._free_bytes,
            mem_falling_bps=self._falling_bps,
            image_room_bytes=self._free_bytes + self._jobs.host.swap_free(),
            mem_wait_percent=self._jobs.host.memory_wait(),
            stay=settings.stay,
            lstay=settings.lstay,
            block=not self._can_restore() or bool(settings.guests_why_not) or not settings.takes_part or room == 0,
            guests=sample.jobs_guest,
            guests_most=room,
        )

    def _can_restore(self) -> bool:
        return self._jobs.criu is not None and not self._context.info.forbids_pods and not inherited_filter.is_present()

    def _candidates(self, now: float) -> list[Candidate]:
        jobs = self._jobs
        found: list[Candidate] = []
        weighs, speed = self._settings.balances and self._context.sample.load > 1, self._balancer.config.bandwidth
        resting = () if self._settings.balances else jobs.usage.resting  # without balancing only load matters
        kinds = processors.kinds(self._context) if self._settings.balances else {}
        for job, copy in jobs.copies.items():
            if job in resting and jobs.settings.of(job).hint != "cpu":
                continue
            record, figures = copy.record, jobs.usage.of(job)
            if record is None or record.state is not CopyState.RUNNING or figures is None or figures.stopped:
                continue
            if copy.part is not None:
                continue  # it counts as a process of its job
            since = self._since.setdefault(job, now)
            pinned = figures.why_not or "it cannot move" if figures.movable in STAYS else self._workers.why_stays(job)
            load, known = self._jobs.host.runnable(figures.pid), jobs.settings.of(job)
            size = figures.rss_bytes or 0
            is_streamed = size > self._free_bytes // 2 and copy.pod is not None and copy.pod.can_stream
            found.append(
                Candidate(
                    id=job,
                    load=max(1.0, load) if known.hint == "cpu" else self._workers.load(job, load, now),
                    cpu_s=jobs.usage.cpu_time_s(job),
                    rss_bytes=size,
                    guest=record.authority != self._context.me,
                    pinned=pinned or self._recalled.why_stays(job),
                    moved_s=None if record.epoch.number < 2 else now - since,
                    allowed=known.allowed,
                    forbidden=known.forbidden,
                    unfit=processors.closed_to(copy.pod.history if copy.pod else "", kinds),
                    moves_left=known.moves_left,
                    priority=known.priority,
                    near_files=known.hint == "io",
                    spared_bytes=copy.source.ahead.spared(size, speed) if weighs else 0,
                    streamed_bytes=streamed_bytes(tree(figures.pid), size) if is_streamed else 0,
                    files=jobs.usage.file_use.get(job) or FileUse(),
                )
            )
        for candidate in found:
            self._balancer.arrived(candidate.id)  # a guest that was promised room is here
        for job in [job for job in self._since if job not in jobs.copies]:
            del self._since[job]
            self._workers.forget(job)
            self._balancer.forget(job)
        return self._processes.beside(found, now) if self._settings.balances else found

    # -- actions

    def _perform(self, outputs: list[Output]) -> None:
        for output in outputs:
            match output:
                case Ask(offer):
                    self._context.spawn(self._ask(offer))
                case Move(job, dest):
                    self._context.spawn(self._move(job, dest))
                case Cancel(job, dest):
                    self._context.spawn(self._cancel(job, dest))
                case Decision():
                    self._keep(output)

    def _keep(self, decision: Decision) -> None:
        names = self._overview.job_names()
        about = self._jobs.records.about  # a guest's home may not have reported its name recently

        def name_of(job: JobId) -> str:
            if (process := self._processes.get(job)) is not None:
                own = process.name or str(process.unit.pid)
                return f"{name_of(process.job)}/{own}" if process.job else own
            return names.get(job) or about(job).name or job[:8]

        weighed = tuple(replace(one, name=name_of(one.job)) for one in decision.weighed)
        name = name_of(decision.job) if decision.job else ""
        self._kept.append(Kept(replace(decision, weighed=weighed), name))
        if decision.dest is None:
            self._settle(self._kept[-1])
        log.info("decision rule=%s job=%s dest=%s why=%s", decision.rule.value, name, decision.dest, decision.why)

    def _settle(self, kept: Kept) -> None:
        self._settled(_view(kept, self._context.info.number, self._context.now()))

    async def _ask(self, offer: Offer) -> None:
        key = self._context.cluster.numbers.get(offer.dest)
        answer = OfferReply(offer.job, offer.dest, 0.0, Refusal.SILENT)
        if key is not None:
            process = self._processes.get(offer.job)
            home, user = self._home_and_owner(offer.job)
            question = messages.AskRoom(
                job=offer.job,
                load=busy_load(offer.load) if process and process.child.worker else offer.load,
                rss_bytes=offer.rss_bytes,
                left_load=offer.left_load,
                usher=offer.usher,
                expected_s=offer.expected_s,
                home=home,
                user=user,
            )
            try:
                room = await self._context.ask(key, question, messages.Room, self._balancer.config.answer_s)
                refusal = REFUSALS.get(room.refusal, Refusal.BLOCKED) if room.refusal else None
                answer = OfferReply(offer.job, offer.dest, max(0.0, room.load), refusal)
            except OmError as error:
                log.info("no room told by=%d error=%s", offer.dest, error)
        self._perform(self._balancer.answered(answer, self._context.now()))

    def _home_and_owner(self, job: JobId) -> tuple[NodeId | None, Actor | None]:
        """Return the home and the owner of a job that runs here."""
        if (process := self._processes.get(job)) is not None:
            if process.job is None:
                return self._context.me, self._jobs.permissions.actor(process.uid)
            job = process.job
        jobs, copy = self._jobs, self._jobs.copies.get(job)
        if copy is None or copy.record is None:
            return None, None
        account = jobs.records.owner(job)
        return copy.record.authority, self._jobs.permissions.actor(os.getuid() if account is None else account.uid)

    async def _move(self, job: JobId, dest: int) -> None:
        key = self._context.cluster.numbers.get(dest)
        process, outcome, transient = self._processes.get(job), Step.DONE.value, False
        home, _ = self._home_and_owner(job)
        try:
            if home is None or key is None:
                outcome = "the job has ended"
            elif process is None:
                await self._context.ask(
                    home, messages.AskMove(job, key, receipt=new_receipt()), messages.Nothing, MOVE_S
                )
            else:
                await self._move_process(process, home, key)
        except OmError as error:
            outcome, transient = error.text, error.transient
        self._ended(job, dest, outcome)
        if process is not None:
            self._processes.ended(process, outcome, transient)

    async def _move_process(self, process: Process, home: NodeId, dest: NodeId) -> None:
        process.leaving = True
        if process.job is None:
            await self._processes.adopt(process, dest)
        else:
            self._context.spawn(asyncio.to_thread(self._jobs.pod_fork_server.warm_up))  # for the trial restore
            question = messages.AskMove(process.job, dest, part=(process.id, process.unit.pid), receipt=new_receipt())
            async with self._turns.setdefault(process.job, asyncio.Semaphore(self._at_once())):
                with self._processes.guarded(process):
                    await self._context.ask(home, question, messages.Nothing, MOVE_S)

    def _at_once(self) -> int:
        """Return how many processes may leave a job at once.  More would compete for cores and all arrive late."""
        return max(LEAST_AT_ONCE, round(self._context.sample.cores))

    def _ended(self, job: JobId, dest: int, outcome: str) -> None:
        moved = outcome == Step.DONE.value
        for kept in reversed(self._kept):
            if kept.decision.job == job and kept.decision.dest == dest and not kept.outcome:
                kept.outcome = outcome
                self._settle(kept)
                break
        self._balancer.ended(job, moved, self._context.now())
        if not moved:
            log.info("balancing move failed job=%s error=%s", job[:8], outcome)
            self._context.spawn(self._cancel(job, dest))

    async def _cancel(self, job: JobId, dest: int) -> None:
        key = self._context.cluster.numbers.get(dest)
        if key is not None:
            with contextlib.suppress(OmError):  # the reservation expires anyway
                await self._context.ask(key, messages.CancelRoom(job), messages.Nothing, CANCEL_S)


def _view(kept: Kept, number: int, now: float) -> DecisionView:
    decision = kept.decision
    return DecisionView(
        node=number,
        age_s=max(0.0, now - decision.at),
        rule=decision.rule,
        load=decision.load,
        why=decision.why,
        job=decision.job,
        name=kept.name,
        dest=decision.dest,
        gain_s=decision.gain_s,
        considered=decision.considered,
        outcome=kept.outcome,
        weighed=decision.weighed,
    )
