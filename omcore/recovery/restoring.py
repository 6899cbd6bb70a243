"""Makes a job again from a checkpoint, on the node that shall run it: rule 3 of this package."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import shutil
import time
from pathlib import Path

from omcore import faults
from omcore.errors import ImageRefused, NotTrusted, OmError, PodError, Refused
from omcore.handoff.records import FORMER, CopyState, Epoch, Record
from omcore.jobs.guests import refuse_guest
from omcore.jobs.info import About, checked_about
from omcore.jobs.network_options import Ties, checked
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import RECORD, PodFiles
from omcore.pod.pod import Pod
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Manifest, PrepareRestart, RestartNow, Said
from omcore.recovery import archive
from omcore.recovery.calls import Once, in_words
from omcore.recovery.keeper import Keeper, holds_copy
from omcore.recovery.rollback import Rollback
from omcore.recovery.saving import new_images
from omcore.runtime.handlers import Handlers
from omcore.shim.scratch_files import PLACES
from omcore.text import clean
from omcore.types import NodeId, replace

SESSION_S = 10.0
"""Home has so long to write its journal."""
MARK = "restarting"
ASIDE = "set-aside"


class Session:
    """A restart that is prepared."""

    def __init__(self, home: NodeId, held: LocalCopy, manifest: Manifest, about: About, images: Path) -> None:
        self.home = home
        self.held = held
        self.manifest = manifest
        self.about = about
        self.images = images
        self.files: Rollback


class Restorer:
    """The restarts on this node."""

    def __init__(self, jobs: Jobs, keeper: Keeper) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._keeper = keeper
        self._once = Once(jobs.context)
        self._sessions: dict[str, Session] = {}
        self.closed = False

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                PrepareRestart: lambda home, order: self._once(order, lambda: self._prepare(home, order)),
                RestartNow: lambda home, order: self._once(order, lambda: self._restart(home, order)),
            }
        )

    async def sweep(self) -> None:
        """Kill copies that an engine before had not finished: they never run, but hold the job's locks and ports."""
        for mark in tuple(self._jobs.records.root.glob(f"*/{MARK}")):
            if not mark.with_name(RECORD).exists():
                for place in mark.parent.glob("*.*/"):
                    with contextlib.suppress(PodError):
                        if pod := await Pod.find(place, lambda _: None):
                            await pod.retire()
                shutil.rmtree(mark.parent, ignore_errors=True)

    async def _prepare(self, home: NodeId, order: PrepareRestart) -> Said:
        jobs, job = self._jobs, order.by.job
        self._keeper.obey(home, order.by)
        manifest, about = self._keeper.entry(order.by, order.serial).manifest, checked_about(unpack(order.about, About))
        await self._check(home, manifest, order.unasked)
        before = jobs.held.get(job)
        if holds_copy(before):
            raise Refused(f"{self._context.info.name} holds a copy of it.", "See: omview ps --stopped")
        session = Session(home, LocalCopy(jobs, job), manifest, about, new_images(jobs))
        jobs.events.dropped(job)
        session.held.beginning, jobs.held[job] = True, session.held
        async with contextlib.AsyncExitStack() as undo:
            undo.push_async_callback(self._end, session)
            if before is not None:
                await before.close()
            await self._unpack(manifest, session.images)
            session.files = Rollback(session.images, jobs.masks(), manifest.disk == self._context.me, order.as_is)
            await asyncio.to_thread(session.files.plan)
            undo.pop_all()
        name = secrets.token_hex(16)
        self._sessions[name] = session
        self._context.spawn(self._expire(name, SESSION_S * self._context.patience(home)))
        faults.point("restart.prepared")
        return Said(name)

    async def _check(self, home: NodeId, manifest: Manifest, unasked: bool) -> None:
        here = self._context.info.name
        if self.closed:
            raise Refused(f"{here} is going down.", "Choose another node with --on.")
        if home != self._context.me:
            refuse_guest(self._jobs)
        why_not = await self._keeper.why_not(manifest, home, now=True, unasked=unasked)
        if why_not or manifest.image_bytes > self._jobs.room():
            raise Refused(f"It cannot go on on {here}: {why_not or 'too little memory'}.", "See: omview checkpoints")

    async def _unpack(self, manifest: Manifest, images: Path) -> None:
        place = self._keeper.store.place(manifest.job, manifest.serial)
        try:
            await asyncio.to_thread(archive.read, place, images, manifest)
        except NotTrusted as error:
            await self._keeper.delete(manifest.job, [manifest.serial])
            text = f"Checkpoint {manifest.serial[1]} is damaged on {self._context.info.name}."
            raise ImageRefused(text, "See the others: omview checkpoints") from error

    async def _expire(self, name: str, after_s: float) -> None:
        try:
            await asyncio.sleep(after_s)
        finally:
            if (session := self._sessions.pop(name, None)) is not None:
                await self._end(session)

    async def _end(self, session: Session) -> None:
        if session.held.beginning:
            await self._keeper.discard(session.held)
        await asyncio.to_thread(shutil.rmtree, session.images, True)

    async def _restart(self, home: NodeId, order: RestartNow) -> Said:
        session, by, here = self._sessions.get(order.session), order.by, self._context.info.name
        if session is None or (session.home, session.held.id) != (home, by.job):
            raise Refused(f"{here} no longer waits for that restart.", "Try again.")
        del self._sessions[order.session]
        epoch = Epoch(by.generation, 1)
        record = Record(by.job, CopyState.RUNNING, epoch, home, by.generation, by.token, epoch)
        aside = self._context.paths.state / ASIDE / f"{by.job[:8]}-{by.generation}"
        try:
            with in_words(self._context):
                self._keeper.obey(home, by)
                await self._make_pod(session, record)
                kept = await asyncio.to_thread(session.files.carry_out, aside, order.unproven)
                faults.point("restart.files_back")
                await session.held.adopt(session.images, replace(record, before=order.before[-FORMER:]), _restored)
        except OmError as error:
            self._jobs.criu_logs.note(by.job, home, error)
            if session.held.beginning:
                await session.held.give_up(record)
                await asyncio.to_thread(session.files.take_back)
            raise
        finally:
            await self._end(session)
        if pod := session.held.pod:
            self._jobs.events.kept_both(by.job, pod.told)
        return Said(f"What it had written since lies on {here} in {clean(str(aside), 300)}." if kept else "")

    async def _make_pod(self, session: Session, record: Record) -> None:
        records, manifest = self._jobs.records, session.manifest
        apart = () if session.home == self._context.me else tuple(one for one in PLACES if one in manifest.apart)
        records.write_about(record.job, replace(session.about, noted=time.time()))
        records.write_files(record.job, PodFiles(apart=apart))
        (records.root / record.job / MARK).touch()
        session.held.starter = session.home
        await session.held.prepare(record, None, checked(unpack(manifest.ties, Ties)))


async def _restored() -> None:
    faults.point("restart.restored")
