"""Answers `omview suspend` and `omview resume JOB`.

The saved job is stored beside its journal, which records it as ended with the cause "suspended", so no node waits for
the job.  Resuming reopens the journal with the next generation, as a restart from a checkpoint does.
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path

from omcore.checkpoints.recovery.keeper import holds_copy
from omcore.checkpoints.recovery.protected import Protected
from omcore.checkpoints.recovery.slow_requests import Once, refusing_os_errors
from omcore.checkpoints.saved import workspace
from omcore.checkpoints.saved.file_format import Label, SavedFile, view_of
from omcore.checkpoints.saved.from_file import input_mark
from omcore.checkpoints.saved.gathering import SETTLE_S
from omcore.checkpoints.saved.order import Order
from omcore.checkpoints.saved.restoring import Choices, FileRestorer
from omcore.checkpoints.saved.saving import FileSaver, check_own_engine
from omcore.common import file_server
from omcore.common.paths import ASIDE
from omcore.common.text import mib
from omcore.errors import IN_A_MOMENT, TRANSIENT, OmError, Refused, UsageError
from omcore.handoff.records import CopyState, Duty, End, Epoch, How, Record
from omcore.jobs.home.exit_messages import SAVED_IN
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.input_marks import input_sentence
from omcore.jobs.registry import Jobs
from omcore.jobs.waiting import until
from omcore.moves.driver.migrate import Migrator, not_moved
from omcore.protocol.requests import Migrate, Notice, Resume, Save, Suspend
from omcore.types import JobId, JobWishes, NodeId, replace
from omcore.types.saved import FOR_ROOM

FILE = "suspended.omview"
UNASKED = ("for lack of memory", FOR_ROOM)


class Suspensions:
    """The suspended jobs of this home.  The methods return a message for the user, or raise `OmError`."""

    def __init__(
        self,
        jobs: Jobs,
        saver: FileSaver,
        restorer: FileRestorer,
        migrator: Migrator,
        place: Callable[[str, int, JobWishes], NodeId],
        protect: Callable[[HomeJob], Awaitable[None]],
    ) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._saver = saver
        self._restorer = restorer
        self._migrator = migrator
        self._place = place
        self._protect = protect
        self._once = Once(jobs.context)

    def file_of(self, job: JobId) -> Path:
        """Return the path of a suspended job's file."""
        return self._jobs.homes_store.root / job / FILE

    def rescue(self) -> None:
        """When the engine starts: keep the files of jobs that the last one was just suspending or resuming."""
        for path in tuple(self._jobs.homes_store.root.glob(f"*/{FILE}")):
            if (home := self._jobs.homes.get(JobId(path.parent.name))) and not home.suspended:
                with contextlib.suppress(OSError):
                    (aside := self._context.paths.state / ASIDE).mkdir(0o700, exist_ok=True)
                    kept = path.replace(aside / f"{home.id[:8]}.omview")
                    text = f"the engine ended while suspending or resuming it; if it is lost: omview resume {kept}"
                    self._context.cluster.event("error", home.meta.name, text)

    async def suspend(self, request: Suspend) -> str:
        """Write a job to the disk, and free its memory."""
        check_own_engine(self._jobs)
        home = self._jobs.home_of(request.job)
        await self._protect(home)  # its file goes when it resumes
        path = await asyncio.to_thread(self.file_of(home.id).resolve)
        save = Save(home.id, str(path), tcp=request.tcp, accept=request.accept)
        order = Order(home, save, request.reason, unasked=request.reason in UNASKED)
        view = await self._once(object(), lambda: self._saver.save(order))
        return f"{view.name} is suspended: {mib(view.size_bytes)} on the disk of {view.node}. {view.note}".rstrip()

    async def resume(self, request: Resume) -> str:
        """Resume a job here, and move it to the chosen or the best node."""
        return await self._once(object(), lambda: self._resume(request))

    async def discard(self, job: JobId) -> None:
        """End a suspended job as SIGKILL would."""
        home = await self._suspended(job)
        if home.checkpoints:
            with refusing_os_errors(self._context):
                home.checkpoints.discard()
        home.reopen(replace(home.machine.book, end=End(How.KILLED, -signal.SIGKILL, text="discarded")))
        await self._written(home)
        await asyncio.to_thread(self.file_of(job).unlink, True)

    async def _suspended(self, job: JobId) -> HomeJob:
        home = self._jobs.home_of(job)
        if home.suspended and not home.launching:
            await self._written(home)  # an engine answers before it has synced the journals that it found
        if home.end is not None and home.end.cause == "saved":
            hint = f"To resume it, name that file: omview resume {shlex.quote(home.end.text.removeprefix(SAVED_IN))}"
            raise UsageError(f"{home.meta.name} was {home.end.text}.", hint)
        if not home.suspended:
            raise UsageError(f"{home.meta.name} is not suspended.", "See: omview jobs --all")
        if home.launching or holds_copy(self._jobs.copies.get(job)):
            raise Refused(f"{home.meta.name} is being suspended or resumed.", IN_A_MOMENT, code=TRANSIENT)
        return home

    async def _resume(self, request: Resume) -> str:
        if isinstance(job := self._jobs.home_of(request.job).checkpoints, Protected):
            await job.tell()  # a keeper may have taken it over while this node was away
        home = await self._suspended(request.job)
        name, path = home.meta.name, self.file_of(home.id)
        with (
            home.relaunching(),
            workspace.failing_as(f"{name} stays suspended", path),
            contextlib.closing(await asyncio.to_thread(lambda: SavedFile(path.resolve()))) as saved,
        ):
            command = shlex.join(("omview", "resume", name, *(("--on", request.on) if request.on else ())))
            choices = Choices(command, request.as_is, request.put_back, suspended=True)
            async with self._restorer.unpacked(saved, choices) as unpacked:
                if request.dry:
                    return f"{name} can resume. Nothing was changed. {unpacked.note}".rstrip()
                node = self._choose(home, request.on, view_of(saved.label, 0).memory_bytes)
                record = await self._next_record(home)
                note = await self._restorer.restore(
                    unpacked, home.meta, record, lambda: self._reopen(home, record, saved.label)
                )
        with contextlib.suppress(OSError):  # it is then deleted with the job's directory
            await asyncio.to_thread(path.unlink)
        self._context.audit.note("resumed", job=home.id, program=name)
        self._context.cluster.event("back", name, f"resumed on {self._context.info.name} after being suspended")
        home.terminal.tell(Notice(f"{name} has resumed", routine=True))
        stays = await self._move(home, node, asked=bool(request.on))
        resumed = f"{name} has resumed on {self._context.cluster.name(home.runner)}."
        return " ".join(filter(None, (resumed, stays, note, input_sentence(home))))

    def _choose(self, home: HomeJob, on: str, size: int) -> NodeId:
        if on not in ("", "home"):
            return self._place(on, size, home.meta.wishes)
        with contextlib.suppress(Refused):
            if not (on or home.meta.locked):
                return self._place("best", size, home.meta.wishes)
        return self._context.me

    async def _next_record(self, home: HomeJob) -> Record:
        if (old := self._jobs.copies.get(home.id)) is not None:
            await old.pods.buried()
            await old.close()
            self._jobs.events.dropped(home.id)
        book = home.machine.book
        epoch = Epoch(book.generation + 1, 1)
        record = Record(
            job=home.id,
            state=CopyState.RUNNING,
            epoch=epoch,
            authority=self._context.me,
            generation=epoch.generation,
            token=book.token,
            pod=epoch,
        )
        return replace(record, before=book.before)

    async def _reopen(self, home: HomeJob, record: Record, label: Label) -> None:
        book = home.machine.book
        if isinstance(job := home.checkpoints, Protected):
            job.due = self._context.now()
        left = tuple(one for one in book.leftovers if one.node != self._context.me or one.duty is Duty.DEPOSE)
        mark = input_mark(label)
        # It is behind the terminal if it was suspended while a restart replayed its input.
        home.continue_input(mark, forget=mark is not None and label.input_bytes < home.terminal.forgotten)
        book = replace(book, generation=record.generation, owner=self._context.me, epoch=record.epoch)
        home.reopen(replace(book, last=0, leftovers=left, end=None))
        # With a time limit the job would be lost if the disk answered after all.
        while not await until(self._context, lambda: home.durable, SETTLE_S):
            home.note = "it waits for the disk of its home"

    async def _written(self, home: HomeJob) -> None:
        if not await until(self._context, lambda: home.durable, SETTLE_S):
            raise Refused(
                f"{self._context.info.name} could not record the change.", file_server.hint("Is its disk full?")
            )

    async def _move(self, home: HomeJob, node: NodeId, asked: bool) -> str:
        """Move a resumed job to `node`.  Return the reason for a failure if the user chose that node, else ""."""
        if node == self._context.me:
            return ""
        try:
            await self._migrator.migrate(Migrate(home.id, node), by="you" if asked else "balancer")
        except OmError as error:
            return not_moved(error) if asked else ""
        return ""
