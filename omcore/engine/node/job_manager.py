"""Manages a node's jobs, both those whose home it is and those it has a copy of, and the components that move them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omcore.adoption.adopt import Adoptions
from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.checkpoints.recovery.orders import Orders
from omcore.checkpoints.recovery.supervisor import Supervisor
from omcore.checkpoints.saved import workspace
from omcore.checkpoints.saved.from_file import SavedJobs
from omcore.checkpoints.saved.memory_guard import MemoryGuard
from omcore.checkpoints.saved.restoring import FileRestorer
from omcore.checkpoints.saved.saving import FileSaver
from omcore.checkpoints.saved.suspension import Suspensions
from omcore.cluster.protocol.messages import (
    AskOwner,
    NotOwner,
    Owner,
    PieceOut,
    Progressed,
    RoomFree,
    Stranded,
    StreamOut,
    Unreserve,
)
from omcore.common import faults
from omcore.engine.node.spent_records import SpentRecords
from omcore.engine.runtime.context import Context
from omcore.engine.runtime.handlers import Part
from omcore.errors import RemoteProtocolError
from omcore.host.criu import Criu
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.job_trees import FEW_JOBS
from omcore.host.users.permissions import Permissions
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home_networks import HomeNetworks
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.network_options import MoveTerms
from omcore.jobs.ownership import keep_cgroups
from omcore.jobs.registry import Jobs
from omcore.jobs.reservations import Reservations
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.start import JobStarter
from omcore.jobs.store import JOURNAL, JournalFile, Meta, PodFiles, valid_job_id
from omcore.moves.driver.at_home import AtHome
from omcore.moves.driver.file_transfer import FileTransfer
from omcore.moves.driver.home_files import HomeFiles
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.parked_images import ParkedImages
from omcore.moves.driver.preflight import Preflight
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.resolve import Resolver
from omcore.moves.driver.reverse_connections import ReverseConnections
from omcore.moves.driver.scratch_home import ScratchHome
from omcore.moves.driver.stopped_copies import StoppedCopies
from omcore.moves.driver.stranded import StrandedJobs
from omcore.moves.driver.takeover import Takeovers
from omcore.moves.parts import leaver
from omcore.moves.parts.home import Parts
from omcore.moves.parts.runner import PartRunner
from omcore.moves.state_machine import messages as handoff
from omcore.moves.state_machine.inputs import EngineRestarted, Received
from omcore.moves.state_machine.outputs import ClaimFailed
from omcore.moves.state_machine.records import Epoch, Journal, Record
from omcore.moves.state_machine.takeover import receivers
from omcore.pods.control import limits
from omcore.pods.control.pod import Scratch
from omcore.scheduling.queue.eviction import Evictions
from omcore.scheduling.queue.queue import Queue
from omcore.types import Account, HomeDoor, JobId, JobWishes, NodeId

log = logging.getLogger(__name__)

KEEP_ENDED = 50  # per user, and as many again for `run --each`
OUTPUT_WAITING = 1024  # pieces of one user
FIND_S = 3.0
"""How long a starting engine waits for its pods before it answers front ends and nodes."""
FROM_OWNER = (StreamOut, PieceOut, Owner, NotOwner, Progressed)
ASKS_HOLDER = (
    handoff.Prepare, handoff.Freeze, handoff.Go, handoff.Abort, handoff.Reclaim, handoff.Ask, handoff.Probe,
    handoff.Adopt, handoff.Drop, handoff.Resumed, handoff.Undone, handoff.Held,
)  # fmt: skip
"""Messages that need an answer even if this node does not know the job (or was rebooted).  Otherwise the home asks
about its leftovers forever, and too many of those block all moves."""


class JobManager:
    """Creates the components that deal with jobs, and routes job events (`JobEvents`) to them."""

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
        """`place`: see `JobStarter`."""
        self._context = context
        self._reachability = reachability
        self._closed = False
        jobs = self.jobs = Jobs(context, permissions, host, images, criu, self)
        self.homes, self.held, self.records = jobs.homes, jobs.held, jobs.records
        self.job_settings = JobSettings(jobs)
        self.networks = HomeNetworks(jobs)
        self.reservations = Reservations(jobs)
        self.evictions = Evictions(jobs, self.reservations)
        self.starting = JobStarter(jobs, self.job_settings, self.networks, self.reservations, place)
        self.home_files = HomeFiles(jobs)
        self.door_calls = ReverseConnections(jobs)
        self.examining = Preflight(jobs, reachability)
        self.shipping = FileTransfer(jobs, self.examining)
        self.moving = Migrator(jobs, self.job_settings, self.home_files, reachability)
        self._stranded = StrandedJobs(jobs, self.moving)
        self.parking = ParkedImages(jobs)
        self.scratch_home = ScratchHome(jobs)
        self.deciding = Resolver(jobs, self.moving, self.parking)
        self.heirs = Takeovers(jobs, self.job_settings)
        self.recovery = Supervisor(jobs, self.job_settings, self.examining, self.moving)
        self._asleep_with: int | None = None  # the number of homes when `asleep` was found true
        self._spent = SpentRecords(jobs)
        self.stopped = StoppedCopies(jobs)
        self.deputies = DeputyRegistry(jobs)
        self.adopting = Adoptions(jobs, self.deputies, self.examining, self.moving)
        self.parting = Parts(jobs, self.moving)
        self.part_runner = PartRunner(jobs, self.examining)
        saver, restorer = FileSaver(jobs, self.examining, self.moving), FileRestorer(jobs, self.examining)
        self.saved = SavedJobs(jobs, self.job_settings, saver, restorer)
        self.suspensions = Suspensions(jobs, saver, restorer, self.moving, place)
        self.memory_guard = MemoryGuard(jobs, self.suspensions)
        self.queue = Queue(jobs, self.job_settings, self.starting, self.suspensions, self.moving)
        self.at_home = AtHome(
            jobs,
            self.job_settings,
            self.networks,
            self.moving,
            self.deciding,
            self.heirs,
            self.parting,
            self.suspensions,
            self.queue.obey,
        )

    # -- lifecycle

    async def start(self) -> None:
        """Find the jobs that kept running without an engine, and finish or roll back their pending operations."""
        await self.deputies.recover()
        await self.recovery.start()
        await asyncio.to_thread(workspace.sweep, self._context.paths.state)
        records = await asyncio.to_thread(lambda: [leaver.recovered(self.records, one) for one in self.records.load()])
        self.jobs.grants.sweep()
        limits.sweep()
        self.records.sweep_images({record.job for record in records})
        await asyncio.to_thread(self.jobs.addresses.sweep)
        claiming = {record.job for record in records if self.heirs.unfinished(record) is not None}
        # Load local copies first: a home must never be told "no copy" just because we have not looked yet.
        for record in records:
            self.held[record.job] = LocalCopy(self.jobs, record.job, recovered=False)
        if records and not self.jobs.permissions.system:
            self.door_calls.listen()
        # CRIU may be busy in a pod for minutes.  That job does not answer until then, but everything else runs.
        finding = [self._context.spawn(self.held[record.job].recover(record)) for record in records]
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
        await self.queue.close()
        await self.adopting.settle()
        await self.recovery.close()
        await self.part_runner.close()
        self.jobs.addresses.close()
        self.deputies.close()
        for held in self.held.values():
            await held.close()
        for home in self.homes.values():
            home.close()
        await self.jobs.image_cleanup.close()
        await self.jobs.fork_server.close()
        await asyncio.to_thread(self.jobs.pod_fork_server.close)

    def equip(self, criu: Criu) -> None:
        """Give a newly installed CRIU to existing pods, and check unmovable jobs again."""
        self.jobs.criu = criu
        for held in self.held.values():
            for pod in held.pods.values():
                pod.criu = criu
        self.examining.again()

    def tick(self, now: float) -> None:
        """Resend unanswered messages, measure local jobs and drop long-ended ones.  Called once a second."""
        self.jobs.measuring.turn(now)
        homes = self.homes
        # Nothing crosses the network for a job that sleeps at its home, so it can wait for its turn.
        resting = {job for job in self.jobs.measuring.resting if job in homes and not homes[job].moving}
        jobs: list[HomeJob | LocalCopy] = [home for name, home in homes.items() if name not in resting]
        jobs += [held for name, held in self.held.items() if name not in resting]
        for job in jobs:
            try:
                job.tick(now)
            except Exception:  # one job's failure must not affect the others
                log.exception("tick failed job=%s", job.id[:8])
        self.deputies.tick()
        self.parting.watch.tick()
        self.part_runner.tick(now)
        self.job_settings.tick(now, resting)
        self.networks.tick()
        self._stranded.tick(now)
        self.examining.tick(now)
        self.recovery.tick(now)
        self.memory_guard.tick(now)
        self.queue.tick(now)
        self.reservations.tick(now)
        self.evictions.tick(now)
        self.jobs.pod_fork_server.reap()
        self._forget_old()
        for spent in self._spent.surplus(now):
            self._context.spawn(self.held[spent].close())
            self.dropped(spent)
        asleep = len(resting) > FEW_JOBS and all(self._settled(job.id) for job in jobs)
        self._asleep_with = len(homes) if asleep else None

    @property
    def asleep(self) -> bool:
        """Whether many jobs sleep here, and none is starting, moving, ending, away or a guest."""
        return self._asleep_with == len(self.homes)

    def _settled(self, job: JobId) -> bool:
        """Return whether a job of this home has ended, or runs here without a move under way."""
        home = self.homes.get(job)
        if home is None:
            return job not in self.held or not self.held[job].pods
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
                self.jobs.forget_home(job)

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
        home, held = self.homes.get(JobId(job)), self.held.get(JobId(job))
        if isinstance(message, handoff.Message):
            self._asleep_with = None
            for_home, for_holder = receivers(message, home.machine.book.generation if home else None)
            if home is None and isinstance(message, handoff.Superseded):
                self._context.post(sender, handoff.Clean(job=message.job, epoch=message.epoch))  # no journal to close
            if home is None and isinstance(message, handoff.Ended) and job in self.jobs.forgotten:
                self._context.post(sender, handoff.EndedAck(job=message.job, epoch=message.epoch))
            if held is None and isinstance(message, handoff.Probe):  # it counts as lost, and must not start late
                self.reservations.release(sender, Unreserve(message.job))
            if home is not None and for_home:
                home.feed(Received(sender, message))
            if for_holder:
                if held is None and isinstance(message, ASKS_HOLDER):
                    held = self.held[JobId(job)] = LocalCopy(self.jobs, JobId(job))
                    held.feed(EngineRestarted(None))
                if held is not None:
                    held.message(sender, message)
                    if held.empty:
                        self.held.pop(held.id, None)
        elif isinstance(message, Stranded):
            if home is not None:
                self._stranded.heard(home, sender, message)
        elif isinstance(message, FROM_OWNER):
            if home is not None:
                self._to_home(home, sender, message)
        elif held is not None:
            held.received(sender, message)
        elif isinstance(message, AskOwner):
            self._context.post(sender, NotOwner(message.job))

    def _to_home(self, home: HomeJob, sender: NodeId, message: Any) -> None:
        def hand_over() -> None:
            if self.homes.get(home.id) is home and not self._closed:
                home.received(sender, message)

        share = self._context.cpu.of(home.meta.uid) if isinstance(message, (StreamOut, PieceOut)) else None
        if share is None:
            home.received(sender, message)
        elif len(share.waiting) < OUTPUT_WAITING:  # else its runner sends it again
            share.do(hand_over)

    def parts(self) -> tuple[Part, ...]:
        """Return the job components that answer other nodes or front ends."""
        return (
            self.starting,
            self.networks,
            self.door_calls,
            self.examining,
            self.shipping,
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
        )

    # -- what jobs report, see `JobEvents`

    def moved(self, job: JobId, by_itself: bool, cpu_s: float) -> None:
        self.job_settings.moved(self.homes[job], by_itself, cpu_s)
        self.recovery.moved(self.homes[job])

    def tell_settings(self, job: JobId) -> None:
        self.job_settings.tell(self.homes[job])

    def ended(self, job: JobId) -> None:
        self.home_files.ended(job)
        if job in self.homes:
            self.networks.ended(self.homes[job])

    def arriving(self, home: NodeId, prepare: handoff.Prepare, terms: MoveTerms) -> Account | None:
        return self.reservations.admit_move(home, prepare, terms)

    def home_door(self, job: JobId, token: bytes) -> HomeDoor:
        self.door_calls.listen()
        return self.shipping.offered(job, token)

    async def unpack(self, parcel: bytes, account: Account | None) -> PodFiles:
        return await self.shipping.unpack(parcel, account)

    def scratch(self, job: JobId, terms: Scratch | None) -> Scratch | None:
        return self.examining.leaving(job, terms)

    async def clear_pod(self, job: JobId) -> None:
        await self.part_runner.clear(job)

    async def bring_home(self, job: JobId, epoch: Epoch) -> None:
        await self.scratch_home.bring(self.held[job], epoch)

    def kept_both(self, job: JobId, told: tuple[str, ...]) -> None:
        self.scratch_home.tell(job, told)

    def stream_broke(self, source: NodeId) -> None:
        self._reachability.forget(source)

    def left(self, job: JobId) -> None:
        self.reservations.settled(job)

    def runs(self, job: JobId) -> None:
        self.reservations.settled(job)
        if job in self.homes and self.jobs.permissions.system:
            try:  # an adopted process brings its own
                keep_cgroups(self.jobs, job, self.records.owner(job))
            except OSError as error:
                log.error("control groups not noted job=%s error=%s", job[:8], error)
        if job in self.held:
            self.examining.measure(job, self._context.now())
            self.part_runner.doors.follow(job)

    def may_hear(self, job: JobId, message: handoff.Message) -> bool:
        return self.parking.may_hear(self.held[job], message)

    def dropped(self, job: JobId) -> None:
        self.held.pop(job, None)
        self.examining.forget(job)
        self.jobs.measuring.forget(job)
        self.jobs.settings.forget(job)
        self.records.drop(job)

    async def going_down(self) -> set[JobId]:
        self.jobs.going_down = True
        return await self.recovery.going_down()

    def unfinished_claim(self, record: Record) -> Journal | None:
        return self.heirs.unfinished(record)

    def claim(self, job: JobId, journal: Journal) -> None:
        self.heirs.claim(self.held[job], journal)

    def claim_failed(self, job: JobId, action: ClaimFailed) -> None:
        self.heirs.failed(self.held[job], action)

    def became_home(self, job: JobId, journal: Journal) -> None:
        self.heirs.become(self.held[job], journal)
        self.recovery.became_home(self.homes[job])
