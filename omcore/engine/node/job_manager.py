"""Manages a node's jobs, both those whose home it is and those it has a copy of, and the components that move them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.checkpoints.recovery.orders import Orders
from omcore.checkpoints.recovery.supervisor import Supervisor
from omcore.checkpoints.saved import workspace
from omcore.checkpoints.saved.from_file import SavedJobs
from omcore.checkpoints.saved.memory_guard import MemoryGuard
from omcore.checkpoints.saved.restoring import FileRestorer
from omcore.checkpoints.saved.saving import FileSaver
from omcore.checkpoints.saved.suspension import Suspensions
from omcore.common import faults
from omcore.engine.node.log_budget import LogBudget
from omcore.engine.node.spent_records import SpentRecords
from omcore.engine.node.stored_ends import StoredEnds
from omcore.engine.node.view_caches import ViewCaches
from omcore.engine.node.view_watch import ViewWatch
from omcore.errors import RemoteProtocolError
from omcore.handoff import messages as handoff
from omcore.handoff.inputs import EngineRestarted, Received
from omcore.handoff.records import Journal
from omcore.handoff.takeover import receivers
from omcore.host.criu import Criu
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.job_trees import FEW_JOBS
from omcore.jobs.components import Components
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home_networks import HomeNetworks
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.ownership import keep_cgroups
from omcore.jobs.registry import Jobs
from omcore.jobs.reservations import Reservations
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.start import JobStarter
from omcore.jobs.store import JOURNAL, JournalFile, Meta, valid_job_id
from omcore.leases.file_grants import FileGrants
from omcore.leases.holder import GuestLeases
from omcore.leases.home import HomeLeases
from omcore.leases.old_copies import OldCopies
from omcore.leases.witness import Witness
from omcore.moves.adopting.adopt import Adoptions
from omcore.moves.driver.at_home import AtHome
from omcore.moves.driver.files.offers import HomeOffers
from omcore.moves.driver.files.saved_copies import SavedCopies
from omcore.moves.driver.home_files import HomeFiles
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.parked_images import ParkedImages
from omcore.moves.driver.preflight import Preflight
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.resolve import Resolver
from omcore.moves.driver.returns import Returns
from omcore.moves.driver.reverse_connections import ReverseConnections
from omcore.moves.driver.scratch_home import ScratchHome
from omcore.moves.driver.stopped_copies import StoppedCopies
from omcore.moves.driver.stranded import StrandedJobs
from omcore.moves.driver.takeover import Takeovers
from omcore.moves.parts import leaver
from omcore.moves.parts.home import Parts
from omcore.moves.parts.runner import PartRunner
from omcore.pods.control import guest_limits
from omcore.protocol.codec import CHUNK
from omcore.protocol.messages import (
    AskOwner,
    NeedsHome,
    NotOwner,
    Owner,
    PieceOut,
    Progressed,
    RoomFree,
    Stranded,
    StreamOut,
    TaskDone,
    Unreserve,
)
from omcore.runtime.context import Context
from omcore.runtime.handlers import Component
from omcore.runtime.tasks import tick_each
from omcore.scheduling.queue import time_limits
from omcore.scheduling.queue.eviction import Evictions
from omcore.scheduling.queue.queue import Queue
from omcore.types import JobId, JobWishes, NodeId
from omcore.users.permissions import Permissions

log = logging.getLogger(__name__)

KEEP_ENDED = 50  # per user, and as many again for `run --each`
OUTPUT_WAITING = 1024  # pieces of one user; a large one is taken only into the first quarter
FIND_S = 3.0
"""How long a starting engine waits for its pods before it answers front ends and nodes."""
FROM_RUNNER = (StreamOut, PieceOut, Owner, NotOwner, Progressed)
ASKS_HOLDER = (
    handoff.Prepare, handoff.Freeze, handoff.Go, handoff.Abort, handoff.Reclaim, handoff.Ask, handoff.Probe,
    handoff.Adopt, handoff.Drop, handoff.Resumed, handoff.Undone, handoff.Held,
)  # fmt: skip
"""Messages that need an answer even if this node does not know the job (or was rebooted).  Otherwise the home asks
about its leftovers forever, and too many of those block all moves."""


class JobManager:
    """Creates the components that deal with jobs, passes them to the jobs, and tells them of `JobEvents`."""

    def __init__(
        self,
        context: Context,
        permissions: Permissions,
        host: HostSensor,
        images: Path,
        criu: Criu | None,
        reachability: Reachability,
        place: Callable[[str, int, JobWishes], NodeId],
    ) -> None:
        """`place` returns a new job's node: the one that the user named, or the best for its memory and rules."""
        self._context = context
        self._closed = False
        self.on_runs: Callable[[JobId], None] | None = None  # called when a job has begun to run here
        jobs = self.jobs = Jobs(context, permissions, host, images, criu, self)
        self.homes, self.copies, self.records = jobs.homes, jobs.copies, jobs.records
        self.job_settings = JobSettings(jobs)
        self.networks = HomeNetworks(jobs)
        self.reservations = Reservations(jobs)
        self.evictions = Evictions(jobs, self.reservations)
        self.starting = JobStarter(jobs, self.job_settings, self.networks, self.reservations, place)
        self.home_files = HomeFiles(jobs)
        self.reverse_connections = ReverseConnections(jobs)
        self.preflight = Preflight(jobs, reachability)
        self.offers, self._saved_copies = HomeOffers(), SavedCopies(jobs)
        self.migrator = Migrator(jobs, self.job_settings, self.home_files, reachability)
        self._file_grants = FileGrants(jobs, self.home_files, self.migrator.running)
        self._views = ViewWatch(jobs)
        self._view_caches = ViewCaches(context, self._views.doors)
        self._stranded = StrandedJobs(jobs, self.migrator)
        self.parking = ParkedImages(jobs)
        self.scratch_home = ScratchHome(jobs)
        self.resolver = Resolver(jobs, self.migrator, self.parking)
        self.takeovers = Takeovers(jobs, self.job_settings)
        self.recovery = Supervisor(jobs, self.job_settings, self.preflight, self.migrator)
        self._asleep_with: int | None = None  # the number of homes when `asleep` was found true
        self._spent = SpentRecords(jobs)
        self._ends = StoredEnds(jobs)
        self._log_budget = LogBudget(jobs)
        self.stopped = StoppedCopies(jobs)
        self.deputies = DeputyRegistry(jobs)
        self.adopting = Adoptions(jobs, self.deputies, self.preflight, self.migrator)
        self.parting = Parts(jobs, self.migrator, self.home_files)
        self.part_runner = PartRunner(jobs, self.preflight)
        restorer = FileRestorer(jobs, self.preflight)
        saver = FileSaver(jobs, self.preflight, self.migrator, restorer)
        self.saved = SavedJobs(jobs, self.job_settings, saver, restorer)
        self.suspensions = Suspensions(jobs, saver, restorer, self.migrator, place, self.recovery.protect)
        self._time_limits = time_limits.TimeLimits(jobs)
        self.memory_guard = MemoryGuard(jobs, self.suspensions)
        self.queue = Queue(
            jobs, self.job_settings, self.starting, self.suspensions, self.migrator, self.home_files.disks
        )
        self._returns = Returns(jobs, self.job_settings, self.migrator, self.queue.task_returned)
        self.leases = HomeLeases(jobs, self.recovery.why_no_restart)
        self.witness = Witness(context)
        self._old_copies = OldCopies(jobs, self.recovery.keeper.discard, self.queue.judge_old_copy)
        self.holder = GuestLeases(jobs, self._old_copies.end)
        self.recovery.keeper.on_old_copy = lambda copy: self._old_copies.report(self.holder.withdraw(copy.id), copy)
        self.at_home = AtHome(
            jobs=jobs,
            settings=self.job_settings,
            networks=self.networks,
            migrator=self.migrator,
            resolver=self.resolver,
            takeovers=self.takeovers,
            parts=self.parting,
            suspensions=self.suspensions,
            queued=self.queue.obey,
        )
        jobs.components = Components(
            job_settings=self.job_settings,
            home_files=self.home_files,
            file_grants=self._file_grants,
            leases=self.leases,
            holder=self.holder,
            reservations=self.reservations,
            offers=self.offers,
            saved_copies=self._saved_copies,
            reverse_connections=self.reverse_connections,
            reachability=reachability,
            preflight=self.preflight,
            part_runner=self.part_runner,
            parking=self.parking,
            scratch_home=self.scratch_home,
            takeovers=self.takeovers,
        )

    # -- lifecycle

    async def start(self) -> None:
        """Find the jobs that kept running without an engine, and finish or roll back their pending operations."""
        await self.deputies.recover()
        await self.recovery.start()
        await asyncio.to_thread(self.witness.load)
        await asyncio.to_thread(workspace.sweep, self._context.paths.state)
        undelivered = await asyncio.to_thread(self._ends.recover)
        records = await asyncio.to_thread(lambda: [leaver.recovered(self.records, one) for one in self.records.load()])
        self.jobs.grants.sweep()
        guest_limits.sweep()
        self.records.sweep_images({record.job for record in records})
        await asyncio.to_thread(self.jobs.addresses.sweep)
        claiming = {record.job for record in records if self.takeovers.unfinished(record) is not None}
        # Load local copies first: a home must never be told "no copy" just because we have not looked yet.
        for record in records:
            self.copies[record.job] = LocalCopy(self.jobs, record.job, recovered=False)
            self._views.follow(record.job, record.authority)
            if record.end and record.job in undelivered:
                self.copies[record.job].streams.begin_stored(undelivered[record.job])
        self.holder.recover(records)
        self._old_copies.recover()
        self._context.spawn(self.home_files.keep_serving())
        if records and not self.jobs.permissions.system:
            self.reverse_connections.listen()
        # CRIU may be busy in a pod for minutes.  That job does not answer until then, but everything else runs.
        finding = [self._context.spawn(self.copies[record.job].recover(record)) for record in records]
        if finding:
            await asyncio.wait(finding, timeout=FIND_S)
        for meta in self.jobs.homes_store.load():
            journal = None if meta.id in claiming or meta.id in self.homes else self._journal(meta)
            if journal is not None:
                home = self.homes[meta.id] = HomeJob(self.jobs, meta, journal, new=False)
                self.recovery.of(home)
                if home.end and not home.hopeful:
                    self.ended(home.id)
        self.deputies.recovered()
        self.suspensions.rescue()
        await self.queue.start()
        self._forget_old()

    def _journal(self, meta: Meta) -> Journal | None:
        """Load a job's journal, and rewrite and sync it before anything acts on it."""
        try:
            file = JournalFile(self.jobs.homes_store.directory(meta.id) / JOURNAL)
        except OSError as error:
            log.error("journal unreadable job=%s error=%s", meta.id[:8], error)
            return None
        try:
            if file.journal is not None:
                faults.point("home.start.before_resync")
                file.write(file.journal)
                file.sync()
            return file.journal
        except OSError as error:
            log.error("journal not synced job=%s error=%s", meta.id[:8], error)
            return None
        finally:
            file.close()

    async def close(self) -> None:
        """Close all job components; shims and jobs keep running."""
        self._closed = True
        self.holder.sleep.close()
        await self.queue.close()
        await self._ends.close()
        await self.adopting.settle()
        await self.recovery.close()
        await self.part_runner.close()
        self.jobs.addresses.close()
        self.deputies.close()
        for copy in self.copies.values():
            await copy.close()
        for home in self.homes.values():
            home.close()
        if self.jobs.going_down:
            await self.home_files.servers.stop()
        await self.jobs.image_cleanup.close()
        await self.jobs.fork_server.close()
        await asyncio.to_thread(self.jobs.pod_fork_server.close)

    def equip(self, criu: Criu) -> None:
        """Give a newly installed CRIU to existing pods, and check unmovable jobs again."""
        self.jobs.criu = criu
        while self.jobs.probed:  # another version cannot read what the one before has cached about the kernel
            with contextlib.suppress(OSError):
                self.jobs.probed.pop().unlink()
        for copy in self.copies.values():
            for pod in copy.pods.values():
                pod.criu = criu
        self.preflight.again()

    def tick(self, now: float) -> None:
        """Resend unanswered messages, measure local jobs and drop long-ended ones.  Called once a second."""
        tick_each(lambda: self.jobs.usage.turn(now), lambda: self.jobs.memory_kills.look(now))
        homes = self.homes
        # Nothing crosses the network for a job that sleeps at its home, so it can wait for its turn.
        resting = {job for job in self.jobs.usage.resting if job in homes and not homes[job].moving}
        jobs: list[HomeJob | LocalCopy] = [home for name, home in homes.items() if name not in resting]
        jobs += [copy for name, copy in self.copies.items() if name not in resting]
        for job in jobs:
            try:
                job.tick(now)
            except Exception:  # one job's failure must not affect the others
                log.exception("tick failed job=%s", job.id[:8])
        tick_each(
            lambda: self.holder.tick(now),
            lambda: self.leases.tick(now),
            lambda: self._file_grants.tick(now),
            self._views.tick,
            lambda: self._view_caches.tick(now),
            self.deputies.tick,
            self._old_copies.tick,  # before ended parts are forgotten
            self.parting.watch.tick,
            lambda: self.part_runner.tick(now),
            lambda: self.job_settings.tick(now, resting),
            self.networks.tick,
            lambda: self._stranded.tick(now),
            lambda: self._returns.tick(now),
            lambda: self.preflight.tick(now),
            lambda: self.recovery.tick(now),
            lambda: self.memory_guard.tick(now),
            lambda: self.queue.tick(now),
            self._time_limits.tick,
            lambda: self.reservations.tick(now),
            lambda: self.evictions.tick(now),
            self._ends.tick,
            lambda: self._log_budget.tick(now),
            lambda: self.jobs.pod_fork_server.tick(any(copy.pod for copy in self.copies.values())),
            self._forget_old,
            lambda: self._drop_spent(now),
        )
        asleep = len(resting) > FEW_JOBS and all(self._settled(job.id) for job in jobs)
        self._asleep_with = len(homes) if asleep else None

    def _drop_spent(self, now: float) -> None:
        for spent in self._spent.surplus(now):
            self._context.spawn(self.copies[spent].close())
            self.dropped(spent)

    @property
    def asleep(self) -> bool:
        """Whether many jobs sleep here, and none is starting, moving, ending, away or a guest."""
        return self._asleep_with == len(self.homes)

    def _settled(self, job: JobId) -> bool:
        """Return whether a job of this home has ended, or runs here without a move under way."""
        home = self.homes.get(job)
        if home is None:
            return job not in self.copies or not self.copies[job].pods
        return home.ended.is_set() or (not home.moving and self.jobs.running_pod(job) is not None)

    def _forget_old(self) -> None:
        ended = sorted(
            (j for j in self.homes.values() if j.ended.is_set() and j.listed), key=lambda job: job.meta.ended
        )
        old = time.time() - self._context.config.keep_log_hours * 3600
        newer = Counter((job.meta.uid, job.meta.batch) for job in ended)
        for job in ended:
            whose = job.meta.uid, job.meta.batch
            newer[whose] -= 1
            if (newer[whose] >= KEEP_ENDED or job.meta.ended < old) and not job.needed:
                lasts = job.meta.entry == job.id or (job.meta.detached and not job.meta.batch and not job.meta.task_of)
                (self.queue.results.take if lasts else self.jobs.forget_home)(job)

    # -- messages

    def received(self, sender: NodeId, message: Any) -> None:
        """Dispatch a message about a job, from the network or from this node."""
        if isinstance(message, RoomFree):
            self.queue.dispatcher.called(sender, message.ticket)
        elif isinstance(message, Unreserve):
            self.reservations.release(sender, message)
        else:
            self._about_one(sender, message)

    def _about_one(self, sender: NodeId, message: Any) -> None:
        job = getattr(message, "job", None)
        if not isinstance(job, str) or not valid_job_id(job):
            raise RemoteProtocolError("a message without a job")
        home, copy = self.homes.get(JobId(job)), self.copies.get(JobId(job))
        if isinstance(message, handoff.Message):
            self._asleep_with = None
            for_home, for_holder = receivers(message, home.machine.book.generation if home else None)
            if home is None and isinstance(message, handoff.Superseded):
                self._context.post(sender, handoff.Clean(job=message.job, epoch=message.epoch))  # no journal to close
            if home is None and isinstance(message, handoff.Ended):
                with contextlib.suppress(OSError):  # the runner repeats it
                    if not self.jobs.is_stored(message.job):
                        self._context.post(sender, handoff.EndedAck(job=message.job, epoch=message.epoch))
            if copy is None and isinstance(message, handoff.Probe):  # it counts as lost, and must not start late
                self.reservations.release(sender, Unreserve(message.job))
            if home is not None and for_home:
                home.feed(Received(sender, message))
            if for_holder:
                if copy is None and isinstance(message, ASKS_HOLDER):
                    copy = self.copies[JobId(job)] = LocalCopy(self.jobs, JobId(job))
                    copy.feed(EngineRestarted(None))
                if copy is not None:
                    copy.message(sender, message)
                    if copy.empty:
                        self.copies.pop(copy.id, None)
        elif isinstance(message, TaskDone):
            self.queue.task_done(sender, message)
        elif isinstance(message, Stranded):
            if home is not None:
                self._stranded.heard(home, sender, message)
        elif isinstance(message, NeedsHome):
            if home is not None:
                self._returns.heard(home, sender, message)
        elif isinstance(message, FROM_RUNNER):
            if home is not None:
                self._to_home(home, sender, message)
                if isinstance(message, Owner):
                    self._note_use(home, sender, message)
        elif copy is not None:
            copy.received(sender, message)
        elif isinstance(message, AskOwner):
            self._context.post(sender, NotOwner(message.job))

    def _note_use(self, home: HomeJob, sender: NodeId, said: Owner) -> None:
        if said.use and home.end is None and (sender, (said.generation, said.epoch)) == (home.runner, home.epoch):
            home.use.heard(said.use)
            self.jobs.sum_up_use(home)

    def _to_home(self, home: HomeJob, sender: NodeId, message: Any) -> None:
        def hand_over() -> None:
            if self.homes.get(home.id) is home and not self._closed:
                home.received(sender, message)

        share = self._context.cpu.of(home.meta.uid) if isinstance(message, (StreamOut, PieceOut)) else None
        if share is None:
            home.received(sender, message)
        elif len(share.waiting) < OUTPUT_WAITING // (4 if len(message.data) > CHUNK else 1):  # else it is sent again
            share.do(hand_over)

    def parts(self) -> tuple[Component, ...]:
        """Return the job components that answer other nodes or front ends."""
        return (
            self.starting,
            self.networks,
            self.reverse_connections,
            self.preflight,
            self.home_files.disks,
            self.offers,
            self._saved_copies,
            self.parking,
            self.scratch_home,
            self.stopped,
            self.part_runner,
            self.recovery.keeper,
            self.recovery.saver,
            self.recovery.restorer,
            Orders(self.jobs, self.recovery),
            self.saved,
            self.reservations,
            self.queue,
            self.queue.displaced,
            self.queue.results,
            self.queue.batches,
            self.leases,
            self.witness,
            self.holder,
            self._old_copies,
            self._views,
            self._file_grants,
        )

    # -- what jobs report, see `JobEvents`

    def moved(self, job: JobId, by_itself: bool, cpu_s: float) -> None:
        self.job_settings.moved(self.homes[job], by_itself, cpu_s)
        self.recovery.moved(self.homes[job])

    def ended(self, job: JobId) -> None:
        self.home_files.ended(job)
        self.queue.job_ended(job)
        if job in self.homes:
            self.networks.ended(self.homes[job])
            if self.homes[job].meta.part_of:
                self.jobs.sum_up_use(self.homes[job])

    async def cover(self, job: JobId, home: NodeId, directory: Path) -> None:
        if door := self._views.follow(job, home):
            self._view_caches.note(door.door, home)
        await self.holder.cover(job, home, directory)

    def runs(self, job: JobId) -> None:
        self.reservations.settled(job)
        if job in self.homes and self.jobs.permissions.system:
            try:  # an adopted process brings its own control groups
                keep_cgroups(self.jobs, job, self.records.owner(job))
            except OSError as error:
                log.error("control groups not noted job=%s error=%s", job[:8], error)
        if job in self.copies:
            self.preflight.measure(job, self._context.now())
            self.part_runner.listeners.follow(job)
            if self.on_runs:
                self.on_runs(job)

    def dropped(self, job: JobId) -> None:
        self.copies.pop(job, None)
        self.preflight.forget(job)
        self.jobs.usage.forget(job)
        self.jobs.settings.forget(job)
        self.records.drop(job)

    def became_home(self, job: JobId, journal: Journal) -> None:
        self.takeovers.become(self.copies[job], journal)
        self.recovery.became_home(self.homes[job])
