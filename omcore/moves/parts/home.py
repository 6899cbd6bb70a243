"""Parts as their home sees them.  A part is a job of its own, and has the home of the job that it left.

Home records the new job, has the runner hold the process as that job (`runner.py`), and moves it as any other.  If
the process stays, the new job ends without ever having run, and is forgotten (`deputy_watch.py`).
"""

from __future__ import annotations

import asyncio
import secrets
import time

from omcore.common import file_server
from omcore.common.text import clean
from omcore.errors import NotMovable, OmError, PeerUnreachable, PodError, Refused, UsageError
from omcore.jobs.guests import refuse_job
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.info import About, checked_about
from omcore.jobs.processors import kinds
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Meta, new_job_id, valid_job_id
from omcore.moves.driver.home_files import HomeFiles
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.retry import MOST_TRIES, with_retries
from omcore.moves.parts.deputy_watch import DeputyWatch
from omcore.protocol.codec import unpack
from omcore.protocol.messages import MOST_PARTS, BeginPart, ExaminePart, PartBegun, PartExamined
from omcore.protocol.requests import Migrate, MovePart
from omcore.types import Check, Files, JobId, MovePlan, MoveResult, Pace, PlaceTable, replace
from omcore.types.ids import policy_of

ASK_S = 20.0


class Parts:
    """The parts of the jobs whose home is here."""

    def __init__(self, jobs: Jobs, migrator: Migrator, home_files: HomeFiles) -> None:
        self._home_files = home_files
        self._jobs = jobs
        self._migrator = migrator
        self._context = jobs.context
        self.watch = DeputyWatch(jobs)

    async def gather(self, request: Migrate, by: str) -> MoveResult:
        """Move a job and all its parts home.  If a move fails, its error is raised after the others have finished."""
        job, began, here = request.job, self._context.now(), self._context.info.name
        away = [one for one in self._jobs.family(job) if one.runner != self._context.me]
        if not away:
            raise Refused(f"{self._jobs.home_of(job).meta.name} and its parts already run on {here}.")
        source = self._context.cluster.name(away[0].runner)
        moves = (self._migrator.migrate(replace(request, job=one.id), by) for one in away)
        results = await asyncio.gather(*moves, return_exceptions=True)
        for one, result in zip(away, results, strict=True):
            if isinstance(result, BaseException) and one.end is None:
                raise result
        moved = [result for result in results if isinstance(result, MoveResult)]
        frozen_s = max((result.freeze_s or 0.0 for result in moved), default=0.0)
        size = sum(result.bytes for result in moved)
        losses = dict.fromkeys(loss for one in moved for loss in zip(one.losses, one.loss_codes, strict=True))
        whole = MoveResult(
            job, source, dest=here, ok=True, freeze_s=frozen_s, total_s=self._context.now() - began, bytes=size
        )
        return replace(whole, losses=tuple(text for text, _ in losses), loss_codes=tuple(code for _, code in losses))

    def _whole(self, job: JobId, pid: int) -> HomeJob:
        """Return the job that `pid` is to leave; raises OmError for a bad PID or an ended job."""
        whole = self._jobs.home_of(job)
        name = whole.meta.name
        if not 0 < pid < 1 << 31:
            raise UsageError(f"{name} has no process {pid}.", "omview ps")
        if whole.end is not None:
            raise NotMovable(f"{name} has ended.")
        return whole

    def _obstacle(self, whole: HomeJob) -> Check | None:
        """Return the check that currently prevents any process from leaving this job, or None."""
        name = whole.meta.name
        if (locked := self._jobs.locker(whole)) is not None:
            return Check.refusal("locked", f"{locked} is locked", f"omview unlock {locked}")
        if whole.moving:
            return Check.refusal("moving", f"{name} is moving already", "Wait until that move has ended.")
        if whole.meta.ties.own_net:
            text = f"{name} has a network of its own, which cannot be on two nodes"
            return Check.refusal("own_net", text, "Move all of the job.")
        if whole.meta.checkpoints:
            text = f"{name} has checkpoints, which hold its processes on one node only"
            return Check.refusal("checkpoints", text, "Move all of the job.")
        if whole.meta.trapped:
            text = f"{name} runs a second time or has an undo log, which holds its processes on one node"
            return Check.refusal("checkpoints", text, "Move all of the job.")
        if len(self._jobs.parts_of(whole.id)) >= MOST_PARTS:
            return Check.refusal("parts", f"{name} has {MOST_PARTS} parts", "Wait until one has ended.")
        try:
            refuse_job(self._jobs, whole.meta.uid)
        except Refused as error:
            return Check.refusal("share", error.text.rstrip("."), error.hint)
        return None

    def _live_everywhere(self, job: HomeJob) -> bool:
        """Return whether parts mount their job's /tmp by default.  That is permanent, so all nodes must support it."""
        able = all(info.live_tmp for info in self._context.cluster.infos.values()) and len(kinds(self._context)) < 2
        return able and self._files_of(job) != "home"

    def _files_of(self, job: HomeJob) -> Files:
        return "home" if self._home_files.rooted(job) and job.meta.files != "auto" else job.meta.files

    async def plan(self, job: JobId, pid: int) -> MovePlan:
        """Return what would happen if a process left its job; touches nothing."""
        whole = self._whole(job, pid)
        question = ExaminePart(job, pid, live_tmp=self._live_everywhere(whole))
        told = await self._context.ask(whole.runner, question, PartExamined, ASK_S)
        targets = await self._migrator.forecast_process(told.examined, whole)
        checks = (*filter(None, [self._obstacle(whole)]), *told.examined.checks)
        number, name, files = self._context.cluster.number(whole.runner), clean(told.name, 64), self._files_of(whole)
        plan = MovePlan(
            JobId(""),
            number,
            rss_bytes=told.examined.rss_bytes,
            targets=targets,
            checks=checks,
            name=name,
            pid=told.pid,
            part_of=job,
        )
        return plan.with_policy(files)

    async def part(self, request: MovePart, by: str = "you", name: JobId | None = None) -> MoveResult:
        """Move a job's process with its descendants; on OmError the process keeps running where it was.

        `name` is the job ID that the process gets, or None for a new one.  A failure uses up an ID, so the move is
        retried only if `name` is None.
        """
        tries = 1 if name else MOST_TRIES
        return await with_retries(lambda _: self._try(request, by, name or new_job_id()), Pace(), tries)

    async def _try(self, request: MovePart, by: str, name: JobId) -> MoveResult:
        job, pid, to = request.job, request.pid, request.to
        whole = self._whole(job, pid)
        if (self._context.me if to == "home" else self._context.cluster.find(to)) == whole.runner:
            raise Refused(f"Process {pid} already runs on {self._context.cluster.name(whole.runner)}.")
        if (obstacle := self._obstacle(whole)) is not None:
            raise Refused(f"{obstacle.text}.", obstacle.hint, code=obstacle.error_code)
        if by != "you" and whole.meta.wishes.together:
            raise Refused(f"{whole.meta.name} stays together.", f"omview job {whole.meta.name} together off")
        if not valid_job_id(name) or self._jobs.is_stored(name):
            raise UsageError("That part cannot be started twice.")
        if self._home_files.rooted(whole) and request.files == "check":
            text = f"{whole.meta.name} works on the files of its home: its processes cannot run with other files."
            raise Refused(text, "Move it home first, or leave --files out.")
        part, token = self._create_part(whole, name, request.files)
        live, unasked = self._live_everywhere(part), by != "you"
        order = BeginPart(
            job, pid, name, token, request.allow_unknown, live_tmp=live, unasked=unasked, accept=request.accept
        )
        return await self._part(whole, part, order, to, by)

    def _create_part(self, whole: HomeJob, job: JobId, files: Files | None) -> tuple[HomeJob, bytes]:
        of, token = whole.meta, secrets.token_bytes(16)
        meta = Meta(
            id=job,
            name=of.name,
            command=(),
            user=of.user,
            uid=of.uid,
            cwd=of.cwd,
            started=time.time(),
            tty=(),
            gid=of.gid,
            part_of=of.id,
        )
        meta = replace(meta, ties=of.ties, files=policy_of(files or self._files_of(whole)), wishes=of.wishes)
        try:
            self._jobs.homes_store.save(meta)
            part = self._jobs.new_home(meta, whole.runner, token)
        except OSError as error:
            self._jobs.homes_store.forget(job)
            raise _not_written(error) from error
        self.watch.leaving.add(job)
        return part, token

    async def _begin(self, whole: HomeJob, part: HomeJob, order: BeginPart) -> None:
        try:
            if self._home_files.rooted(whole):
                order = replace(order, home=await self._home_files.serve(part, part.runner, PlaceTable()))
            begun = await self._context.ask(part.runner, order, PartBegun, ASK_S)
        except OmError as error:
            if not isinstance(error, PeerUnreachable):  # else the runner may hold it, and will tell
                self._jobs.forget_home(part)
            raise
        finally:
            part.launching = False
        about, name = checked_about(unpack(begun.about, About)), f"{whole.meta.name}/{begun.pid}"
        meta = replace(part.meta, name=name, command=about.command, cwd=about.cwd, tty=about.tty, deputy=begun.pid)
        try:  # synced: without the deputy's PID, a restarted home would kill the part
            await asyncio.to_thread(self._jobs.homes_store.save, meta, True)
        except OSError as error:
            raise _not_written(error) from error
        part.meta, part.streams.started = meta, True

    async def _part(self, whole: HomeJob, part: HomeJob, order: BeginPart, to: str, by: str) -> MoveResult:
        try:
            await self._begin(whole, part, order)
            request = Migrate(part.id, to, allow_unknown=order.allow_unknown, accept=order.accept)
            result = await self._migrator.migrate(request, by, tries=1)
        except OmError:
            self.watch.leaving.discard(part.id)
            await self.watch.ask(whole.id)  # so that it can be tried again at once
            raise
        finally:
            self.watch.leaving.discard(part.id)
        self._context.audit.note("parted", job=part.id, pid=part.meta.deputy, of=whole.id)
        return result


def _not_written(error: OSError) -> PodError:
    return PodError(f"The part cannot be recorded: {error.strerror}.", file_server.hint())
