"""Decides once a second what is due for the jobs with checkpoints: the next one, a restart, news for keepers."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter

from omcore.checkpoints.recovery.keeper import Keeper
from omcore.checkpoints.recovery.protected import FIRST_S, QUIET_S, Protected
from omcore.checkpoints.recovery.restart import DRAINED, Restarter
from omcore.checkpoints.recovery.restoring import Restorer
from omcore.checkpoints.recovery.saving import Saver
from omcore.checkpoints.recovery.slow_requests import ASK_S
from omcore.checkpoints.recovery.store import Note
from omcore.checkpoints.recovery.takeover import KeeperTakeover, ledger_of
from omcore.checkpoints.recovery.taking import Taker
from omcore.common.file_server import Stalled
from omcore.errors import OmError, PeerUnreachable
from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import End
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.home_view import HomeView
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.preflight import Preflight
from omcore.protocol.requests import Restore
from omcore.types import JobId, replace

log = logging.getLogger(__name__)

MOST_RESTARTS = 3
"""The limit on automatic restarts from one checkpoint, since the job itself may be crashing its nodes."""
TERMINAL_S = 30.0  # that a terminal waits for a restart that does not succeed
RETRY_S, RETRY_MOST_S = 2.0, 300.0
SWEEP_S = 3600.0
SILENT_S = 5.0  # for which a stopping engine waits for the files of a job's home
LAST_S = 5.0  # for a last checkpoint when the machine goes down


class Supervisor:
    """Creates the checkpoint components, and drives them once a second."""

    def __init__(self, jobs: Jobs, settings: JobSettings, preflight: Preflight, migrator: Migrator) -> None:
        self._jobs = jobs
        self._context = jobs.context
        keeper = self.keeper = Keeper(jobs, preflight)
        self.saver = Saver(jobs, preflight, keeper)
        self.restorer = Restorer(jobs, keeper)
        self.taker = Taker(jobs, settings, migrator, keeper)
        self.restarter = Restarter(jobs, settings, keeper, migrator)
        self.heir = KeeperTakeover(jobs, settings, keeper)
        self._sweep_at = self._context.now() + 60.0

    async def start(self) -> None:
        await asyncio.to_thread(self.keeper.store.load)
        await self.restorer.sweep()

    async def close(self) -> None:
        """Stop starting checkpoints and restores, and wait until no job is frozen for a checkpoint."""
        self.saver.closed = self.restorer.closed = True
        await asyncio.gather(*(self._outlast_freeze(one) for one in self._jobs.copies.values() if one.is_being_saved))

    async def _outlast_freeze(self, copy: LocalCopy) -> None:
        """Wait for a job's freeze, but give it up if it waits for the files of a silent home."""
        view = HomeView.of(self._jobs, copy.id)
        while view and (freezing := copy.checkpoint) and not (await asyncio.wait({freezing}, timeout=1.0))[0]:
            try:
                async with asyncio.timeout(SILENT_S):
                    await view.barrier()
            except TimeoutError:
                freezing.cancel()
                await asyncio.wait({freezing}, timeout=1.0)  # else the next engine resumes the job
                return
        await copy.checkpointed()

    def of(self, home: HomeJob) -> Protected | None:
        """Return the home's checkpoint state for a job; None if checkpoints are off or the state is unreadable."""
        if isinstance(home.checkpoints, Protected):
            home.checkpoints.follow(home.meta.checkpoints)
            return home.checkpoints
        if home.meta.checkpoints is None:
            return None
        try:
            return Protected(self._jobs, home, home.meta.checkpoints)
        except Stalled:
            return None  # until the next tick
        except (OSError, OmError) as error:
            home.note = f"the list of its checkpoints cannot be read: {error}"
            return None

    def _all(self) -> list[Protected]:
        return [job for home in self._jobs.homes.values() if (job := self.of(home))]

    def tick(self, now: float) -> None:
        self._note_ends()
        jobs = [] if self.restorer.closed else self._all()
        reading = Counter(job.home.meta.uid for job in jobs if job.input.end > job.input.start)
        for job in jobs:
            if job.over:
                job.input.forget(job.input.end)
            elif self._jobs.permissions.system:
                job.input.share(reading[job.home.meta.uid])
            if job.taking is None and not job.restarting:
                self._look(job, now)
            if job.home.end is None and job.home.streams.heard:
                job.took_input()
        if now >= self._sweep_at:
            self._sweep_at = now + SWEEP_S
            self._context.spawn(self.keeper.sweep())

    def _look(self, job: Protected, now: float) -> None:
        if job.expired:
            with contextlib.suppress(OSError):  # tried again in a second
                job.discard()
        job.tell_soon()
        if not job.lost:
            if (now >= job.due or (job.input.pressing and not job.trouble)) and not self.taker.obstacle(job):
                self.taker.begin(job)
            return
        is_task = bool(job.home.meta.task_of)  # whoever says that its node is off wants its list to get on
        automatic = job.policy.restart == "auto" and (is_task or not job.home.hopeful)
        if automatic and job.ledger.restarts >= MOST_RESTARTS:
            automatic, job.trouble = False, job.trouble or f"it was restarted {MOST_RESTARTS} times without success"
        if not is_task and (not automatic or now - job.lost_at > TERMINAL_S):
            job.home.ended.set()
        if automatic and now >= job.retry_at and job.home.durable:
            self._context.spawn(self._restart(job))

    async def _restart(self, job: Protected) -> None:
        began = self._context.now()
        try:
            await self.restarter.restart(job, Restore(job.home.id, sure=job.home.hopeful), unasked=True)
        except OmError as error:
            now = self._context.now()
            if error.code == DRAINED:
                job.retry_at = now + RETRY_S
            elif not isinstance(error, PeerUnreachable):  # such as a file system that is not mounted yet
                job.retry_at = now + min(max(RETRY_S, now - job.lost_at), RETRY_MOST_S)
            elif now - began >= ASK_S:  # a node is up and does not answer
                job.retry_at = now + min(now - job.lost_at, QUIET_S)
            if job.lost:
                job.fail("it has not been restored yet", error)

    async def protect(self, home: HomeJob) -> None:
        """Have the first checkpoint of a job with checkpoints taken now.  A failure is reported as usual."""
        if (job := self.of(home)) and not (job.ledger.counted or self.taker.obstacle(job)):
            await asyncio.wait({job.taking or self.taker.begin(job)})

    async def why_no_restart(self, home: HomeJob) -> str:
        """Return why a job would not start again elsewhere if it were lost now, or ""."""
        job = self.of(home)
        if job is None or not job.ledger.counted:
            return "" if home.meta.batch or home.meta.task_of else "it has no checkpoint yet"
        return await self.restarter.why_not_elsewhere(job)

    def _note_ends(self) -> None:
        """Persist exits that the home has not acknowledged; after a reboot this node would only report "no copy".

        A success counts only with all its output.  If a reboot takes that, the job resumes and prints it again.
        """
        for job, copy in self._jobs.copies.items():
            record = copy.record
            if record is None or record.end is None or record.end.cause == "suspended":
                continue
            kind = outcome_of(EndRecord(end=record.end)).kind
            if kind == "interrupted" or (kind == "done" and not _is_delivered(copy, record.end)):
                continue
            if self.keeper.store.of(job) or self._jobs.records.about(job).checkpoints:
                with contextlib.suppress(OSError, OmError):  # tried again in a second
                    known = self.keeper.known(job)
                    if known and known.generation == record.generation and not known.stays:
                        self.keeper.write(job, Note(record.token, record.generation, known.home, record.end.status))

    def moved(self, home: HomeJob) -> None:
        """Give the job's new runner a checkpoint soon: the job may use other files there."""
        if job := self.of(home):
            job.due = min(job.due, self._context.now() + FIRST_S)

    def became_home(self, home: HomeJob) -> None:
        """Continue the checkpoints of a running job that this node has taken over."""
        if job := self.of(home):
            job.restarting = True  # no keeper is told anything before it is known what they keep
            self._context.spawn(self._collect(job))

    async def _collect(self, job: Protected) -> None:
        context = self._context
        try:
            self.keeper.obey(context.me, job.by)
            survey = await self.keeper.survey(job.home.id, self.keeper.workers())
            ledger = ledger_of(survey, set(self.keeper.workers()) - survey.keys())
            job.write(replace(ledger, keepers=ledger.keepers | {context.me}))
        except (OSError, OmError) as error:
            log.warning("checkpoints not taken over job=%s error=%s", job.home.id[:8], error)
        finally:
            job.restarting = False

    async def going_down(self) -> set[JobId]:
        """On shutdown, discard local jobs that have checkpoints, so that they count as lost; return their IDs."""
        self.restorer.closed = True
        own = [job for job in self._all() if job.home.runner == self._context.me and not self.taker.obstacle(job)]
        if own:
            await asyncio.wait([job.taking or self.taker.begin(job) for job in own], timeout=LAST_S)
        await self.close()
        lost = set()
        for job, copy in tuple(self._jobs.copies.items()):
            protected = self.keeper.store.of(job) or self._jobs.records.about(job).checkpoints
            if protected and self._jobs.running_pod(job):
                await self.keeper.discard(copy)
                lost.add(job)
        return lost


def _is_delivered(copy: LocalCopy, end: End) -> bool:
    output = copy.streams.undelivered(end.totals)
    return output is not None and not any(output.data.values())
