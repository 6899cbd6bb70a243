"""Answers `omview save` and `omview resume FILE`.

A resumed job gets a new id, so nothing that an engine remembers of the old one is in its way.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import shlex
from pathlib import Path

from omcore.checkpoints.recovery.slow_requests import Once
from omcore.checkpoints.saved import marks
from omcore.checkpoints.saved.file_format import Label, SavedFile, view_of
from omcore.checkpoints.saved.order import Order
from omcore.checkpoints.saved.restoring import Choices, FileRestorer, Unpacked, forget
from omcore.checkpoints.saved.saving import FileSaver, check_own_engine
from omcore.checkpoints.saved.workspace import failing_as
from omcore.errors import MigrationError, Refused, UsageError
from omcore.handoff.records import first_record
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.input_marks import input_sentence, mark_of_image
from omcore.jobs.info import About, checked_about
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.network_options import NetworkOptions, checked
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Meta, new_job_id
from omcore.jobs.waiting import until
from omcore.moves.driver.takeover import meta_of
from omcore.protocol.codec import unpack
from omcore.protocol.requests import InspectSaved, ResumeFile, Save
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import JobId, SavedView, replace
from omcore.types.input_mark import InputMark

READER_S = 60.0


def input_mark(label: Label) -> InputMark | None:
    """Return where the standard input of a saved job continues; None if that is a terminal."""
    return mark_of_image(unpack(label.about, About), label.input_bytes, label.input_ended)


class SavedJobs:
    """Handles requests to save jobs to files that the user names, and to inspect or resume those files."""

    def __init__(self, jobs: Jobs, settings: JobSettings, saver: FileSaver, restorer: FileRestorer) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._settings = settings
        self._saver = saver
        self._restorer = restorer
        self._once = Once(jobs.context)

    def handlers(self) -> Handlers:
        return Handlers(front_ends=dict.fromkeys((Save, InspectSaved, ResumeFile), self._asked))

    async def _asked(self, caller: Caller, request: Save | InspectSaved | ResumeFile) -> SavedView:
        check_own_engine(self._jobs)
        if not request.path.startswith("/") or "\0" in request.path:
            raise UsageError("The file's path must be absolute.")
        path = await asyncio.to_thread(os.path.realpath, request.path)
        if isinstance(request, Save):
            order = Order(self._jobs.home_of(request.job), replace(request, path=path))
            return await self._once(object(), lambda: self._saver.save(order))
        return await self._once(object(), lambda: self._open(Path(path), request))

    async def _open(self, path: Path, request: InspectSaved | ResumeFile) -> SavedView:
        with failing_as("The job cannot be resumed", path):
            saved = await asyncio.to_thread(SavedFile, path)
            with contextlib.closing(saved):
                view = view_of(saved.label, saved.size)
                if (mark := input_mark(saved.label)) and not mark.ended:
                    view = replace(view, input=mark, skip_input_bytes=mark.offset)
                else:
                    view = replace(view, skip_input_bytes=0)
                if isinstance(request, InspectSaved):
                    return view
                try:
                    return await self._resume(saved, view, request)
                except MigrationError as no:
                    if not request.dry:
                        raise
                    return replace(view, why_not=no.text, hint=no.hint, code=no.code)

    async def _resume(self, saved: SavedFile, view: SavedView, request: ResumeFile) -> SavedView:
        command = request.command or f"omview resume {shlex.quote(str(saved.path))}{' --again' * request.again}"
        if not request.again:
            await asyncio.to_thread(marks.check, saved)
            if (old := self._jobs.homes.get(view.job)) and (old.end is None or old.suspended):
                raise Refused(f"{old.meta.name} has not ended, and would run twice.", f"omview kill {old.meta.name}")
        async with self._restorer.unpacked(
            saved, Choices(command, request.as_is, request.put_back, request.records)
        ) as unpacked:
            if request.dry:
                return replace(view, note=unpacked.note)
            async with contextlib.AsyncExitStack() as undo:
                if await asyncio.to_thread(marks.claim, saved, self._context.info.name, request.again):
                    undo.push_async_callback(asyncio.to_thread, marks.release, saved)
                job, token = new_job_id(), secrets.token_bytes(16)
                undo.callback(forget, self._jobs, job)
                meta = self._meta(job, unpacked)
                note = await self._restorer.restore(
                    unpacked,
                    meta,
                    first_record(job, self._context.me, token),
                    lambda: self._write_down(meta, token, unpacked, request),
                    saved.path.with_name(f"{saved.path.name}.set-aside"),
                )
                undo.pop_all()
            home = self._jobs.homes[job]
            home.launched()
        self._context.spawn(self._await_reader(home))
        self._context.audit.note("resumed", job=job, program=home.meta.name)
        self._context.cluster.event("started", home.meta.name, "resumed from a file")
        self._context.changed()
        cut = view.skip_input_bytes and home.terminal.eof_at is not None
        rest = f"Its standard input ends after {home.terminal.eof_at} bytes." if cut else input_sentence(home)
        return replace(view, job=job, name=home.meta.name, note=f"{note} {rest}".strip())

    def _meta(self, job: JobId, unpacked: Unpacked) -> Meta:
        jobs, label = self._jobs, unpacked.saved.label
        about = replace(checked_about(unpack(label.about, About)), noted=label.saved_at)
        meta = meta_of(job, about, checked(unpack(label.ties, NetworkOptions)), self._settings)
        meta = replace(meta, output=label.output, errors=label.errors)
        return replace(meta, name=jobs.free_name(meta.name, meta.uid), began=label.output_bytes)

    async def _write_down(self, meta: Meta, token: bytes, unpacked: Unpacked, request: ResumeFile) -> None:
        jobs, label = self._jobs, unpacked.saved.label
        meta = replace(meta, name=jobs.free_name(meta.name, meta.uid))  # another job may have taken it meanwhile
        jobs.homes_store.save(meta)
        home = jobs.new_home(meta, self._context.me, token)
        ends = request.detach and not request.keep_input
        if mark := input_mark(replace(label, input_ended=label.input_ended or ends)):
            home.continue_input(mark)
        else:
            home.terminal.typed = home.terminal.taken = label.input_bytes
        home.terminal.awaited = not request.detach  # or a fast writer would outrun the kept output before it is read

    async def _await_reader(self, home: HomeJob) -> None:
        await until(self._context, lambda: home.terminal.attached or not home.terminal.awaited, READER_S)
        home.terminal.abandon()
