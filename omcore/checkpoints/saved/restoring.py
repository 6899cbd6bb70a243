"""Checks whether a saved job can run on this node, and restores its processes and files."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

from omcore.capture.temp_files.home_search import PLACES
from omcore.checkpoints.recovery import node_fit
from omcore.checkpoints.recovery.files import open_files, rollback
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import LIST, SavedFiles, above, some
from omcore.checkpoints.recovery.owners import IN_MEMORY
from omcore.checkpoints.recovery.restart_checks import PASSING
from omcore.checkpoints.recovery.restoring import MARK, report, report_changed
from omcore.checkpoints.recovery.saving import disk_s
from omcore.checkpoints.saved import libraries, marks, parts, tmp_files, workspace
from omcore.checkpoints.saved.file_format import Label, Member, SavedFile, images_of, view_of
from omcore.common.paths import ASIDE, host_tag
from omcore.common.text import clean, mib
from omcore.errors import CheckpointFailed, CopyDiffers, Refused, WrongProcessor
from omcore.files.copy_store import FileStore
from omcore.files.placement import place
from omcore.handoff.records import Record, first_record
from omcore.jobs.network_options import NetworkOptions, checked
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import Meta, PodFiles, new_job_id
from omcore.moves.driver.preflight import Preflight
from omcore.preflight.needs import Needs
from omcore.protocol.codec import pack, unpack
from omcore.types import JobId, ShippedFile, replace


class Choices(NamedTuple):
    """The user's options for files that have changed since the save: `--as-is` and `--put-back`."""

    command: str  # with which to try again
    as_is: bool
    put_back: bool
    records: bool = False  # see `ResumeFile`
    suspended: bool = False  # see `Restart`


class Unpacked(NamedTuple):
    """A saved job that has passed all checks."""

    saved: SavedFile
    files: Restart
    libraries: dict[ShippedFile, Member]  # that have changed here
    note: str = ""  # what the user should know before it resumes


class FileRestorer:
    """Restores saved jobs.  If a method raises `OmError` or OSError, the job's files are unchanged."""

    def __init__(self, jobs: Jobs, preflight: Preflight) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._preflight = preflight

    @contextlib.asynccontextmanager
    async def unpacked(self, saved: SavedFile, choices: Choices) -> AsyncIterator[Unpacked]:
        """Unpack a saved job's images and run all checks, without changing any of the job's files."""
        label, state, hidden = saved.label, self._context.paths.state, self._jobs.masks()
        every = [unpack(packed, Needs) for packed in (label.needs, *(part.needs for part in label.parts))]
        await asyncio.to_thread(saved.verify)
        changed = await asyncio.to_thread(libraries.changed, saved, every[0].directories, hidden)
        beside = await asyncio.to_thread(os.access, saved.path.parent, os.W_OK)
        async with workspace.images_in(saved.path.parent if beside else state, state) as images:
            mounted = {file.path for file in changed}
            resumed = await asyncio.to_thread(marks.resumed, saved)
            rested = beside and not (label.kept_running or resumed)
            listed = await asyncio.to_thread(_lay_out, saved, images, mounted)
            hidden += await asyncio.to_thread(_ours_and_slurms, saved.path, listed)
            for needs in every:
                await self._check_node(saved, node_fit.unplanned(needs, listed, choices.as_is, mounted), choices)
            files = Restart(str(images), hidden, label.host == host_tag(), choices.as_is, put_back=choices.put_back)
            files = replace(
                files, command=choices.command, at_ns=int(label.saved_at * 1e9), rested=rested, image="the save"
            )
            files = replace(files, records=choices.records, suspended=choices.suspended)
            files = await asyncio.to_thread(tmp_files.with_places, files, label, saved.path)
            if not (files.same_node or choices.as_is):
                await asyncio.to_thread(_check_volumes, saved, listed, choices)
            yield Unpacked(saved, files, changed, await asyncio.to_thread(rollback.check, files))

    async def foresee(self, label: Label, images: Path, path: Path) -> None:
        """Raise `Refused` if a job that is frozen for its save to `path` could not resume here, with any option.

        What the job itself still occupies does not count: memory, ports, locks.  Nor does a drain.
        """
        listed = unpack(await asyncio.to_thread((images / LIST).read_bytes), SavedFiles)
        for packed in (label.needs, *(part.needs for part in label.parts)):
            await node_fit.check(
                self._preflight,
                node_fit.unplanned(unpack(packed, Needs), listed, as_is=True),
                self._context.me,
                stops=lambda check: check.fatal and check.code not in PASSING,
                command="",
                elsewhere="",
            )
        hidden = (*self._jobs.masks(), str(images), *await asyncio.to_thread(_ours_and_slurms, path, listed))
        files = Restart(str(images), hidden, same_node=True, as_is=True, put_back=True, running=True, image="the save")
        files = replace(files, at_ns=int(label.saved_at * 1e9))
        await asyncio.to_thread(rollback.check, await asyncio.to_thread(tmp_files.with_places, files, label, path))

    async def _check_node(self, saved: SavedFile, needs: Needs, choices: Choices) -> None:
        here = self._context.info.name
        if self._context.settings.drain:
            raise Refused(f"{here} is drained: nothing starts on it.", f"omview undrain {here}")
        await node_fit.check(
            self._preflight,
            needs,
            self._context.me,
            stops=lambda check: check.fatal and check.code not in IN_MEMORY,
            command=choices.command,
            elsewhere="Resume it on another machine.",
        )
        host, size = self._jobs.host, view_of(saved.label, 0).memory_bytes
        room = self._jobs.room() + host.swap_free() + host.active_cache()
        if size > room:
            text = f"It needs {mib(size)} of memory, and {here} has {mib(room)} free."
            raise Refused(text, f"End something there, then: {choices.command}")

    async def restore(
        self,
        job: Unpacked,
        meta: Meta,
        record: Record,
        commit: Callable[[], Awaitable[None]],
        aside: Path | None = None,
    ) -> str:
        """Roll back an unpacked job's files, restore and resume its processes, and return a notice for the user.

        `commit` is called to write the journal while the restored job is still frozen.  Data that the rollback removes
        from files is kept below `aside`.
        """
        jobs, state = self._jobs, self._context.paths.state
        aside = (aside or state / ASIDE) / f"{record.job[:8]}-{time.strftime('%Y%m%d-%H%M%S')}"
        label, images = job.saved.label, Path(job.files.images)
        records = [record]
        records += [first_record(new_job_id(), self._context.me, secrets.token_bytes(16)) for _ in label.parts]
        metas, told = [meta], list[str]()
        outcome = rollback.Outcome()
        async with contextlib.AsyncExitStack() as undo:
            undo.push_async_callback(asyncio.to_thread, lambda: rollback.take_back(outcome))
            places = (label.apart, *(part.apart for part in label.parts))
            copies = [await self._make_pod(job, *one, undo) for one in zip(records, places, strict=True)]
            outcome = await asyncio.to_thread(rollback.carry_out, replace(job.files, aside=str(aside)))
            for number, copy in enumerate(copies):
                told += await self._restore(job, copy, records[number], images_of(images, number))
            for number, part in enumerate(label.parts, 1):
                undo.callback(forget, jobs, records[number].job)
                metas.append(parts.write_down(jobs, part, records[number], metas[part.of], images_of(images, number)))
            await commit()
            # The job comes last: an engine that ends here must not leave it running without a part.
            for copy, own in reversed(list(zip(copies, records, strict=True))):
                copy.take_restored(own)
            undo.pop_all()
        if not job.files.records:
            await asyncio.to_thread(rollback.end_log, job.files)
            await asyncio.to_thread(marks.prune_logs, job.saved.path, keep_newest=True)
        for copy, own in zip(copies, records, strict=True):
            await copy.run_restored(own)
        for own in records[1:]:
            jobs.homes[own.job].launching = False
        names = some([file.path for file in job.libraries])
        old = f"It uses the saved copies of files that have changed since: {names}." if names else ""
        notes = (f"Note: {clean(one, 300)}." for one in told[-3:])
        changed = await report_changed(outcome.changed)
        return " ".join(filter(None, (old, report(outcome, f"in {clean(str(aside), 300)}"), changed, *notes)))

    async def _make_pod(
        self, job: Unpacked, record: Record, apart: tuple[str, ...], undo: contextlib.AsyncExitStack
    ) -> LocalCopy:
        jobs, label = self._jobs, job.saved.label
        copy = jobs.new_copy(record.job, undo)
        copy.pods.starter = self._context.me
        undo.push_async_callback(copy.give_up, record)
        files = PodFiles(apart=tuple(one for one in PLACES if one in apart))
        if job.libraries:
            store = FileStore(jobs.store_of(None), self._context.config.keep_files_bytes)
            in_use = [name for other in jobs.copies for name in jobs.records.files(other).names]
            await asyncio.to_thread(libraries.unpack_into, store, job.saved, job.libraries, in_use)
            places = await asyncio.to_thread(place, job.libraries, (), jobs.masks())
            files = replace(files, names=tuple(file.name for file in job.libraries), places=places)
        jobs.records.write_files(record.job, files)
        (jobs.records.directory(record.job, record.pod).parent / MARK).touch()
        await copy.prepare(record, None, checked(unpack(label.ties, NetworkOptions)))
        return copy

    async def _restore(self, job: Unpacked, copy: LocalCopy, record: Record, images: Path) -> tuple[str, ...]:
        pod, files = copy.pods[record.pod], job.files
        try:
            await pod.restore(images, disk_s(self._context, job.saved.size), last_copy=files.as_is)
        except WrongProcessor as error:  # these hints are for a move
            raise WrongProcessor(error.text, "Resume it on a machine with the processor that it had.") from error
        except CopyDiffers as error:
            again = files.with_option("--as-is")
            raise CopyDiffers(error.text, f"To resume with that difference: {again}") from error
        except CheckpointFailed as error:
            self._jobs.criu_logs.note(record.job, self._context.me, error)
            raise
        return pod.told


def forget(jobs: Jobs, job: JobId) -> None:
    """Remove a job from this home's registry and disk after it has failed to resume."""
    if job in jobs.homes:
        jobs.forget_home(jobs.homes[job])
    jobs.homes_store.forget(job)


def _lay_out(saved: SavedFile, images: Path, mounted: set[str]) -> SavedFiles:
    """Unpack the images and list the job's files.  Those that are mounted in its pod need no rollback."""
    saved.lay_out(images)
    listed = unpack((images / LIST).read_bytes(), SavedFiles)
    listed = replace(listed, inputs=tuple(file for file in listed.inputs or () if file.path not in mounted))
    (images / LIST).write_bytes(pack(listed))
    return listed


def _ours_and_slurms(saved: Path, listed: SavedFiles) -> tuple[str, ...]:
    """Return omview's and Slurm's files near the job, which could be taken for its own if it listed their directory."""
    found = {str(saved), str(marks.mark_of(saved)), f"{saved}.set-aside", str(marks.logs_of(saved))}
    for directory in map(Path, listed.searched):
        found.update(str(path.parent) for path in directory.glob("*/job.omview"))
        found.update(str(path) for pattern in ("slurm-*.out", "slurm-*.omview") for path in directory.glob(pattern))
    used = {*listed.searched, *(file.path for file in listed.files)}
    return tuple(found - used.union(*map(above, used)))


def _check_volumes(saved: SavedFile, listed: SavedFiles, choices: Choices) -> None:
    if path := open_files.elsewhere(open_files.Volumes(saved.label.volumes, listed.nodes)):
        text = f"It writes to {clean(path, 200)}, which is not the same directory as on {clean(saved.label.node, 64)}."
        raise Refused(text, f"Copy that directory to this machine, then: {choices.command} --as-is")
