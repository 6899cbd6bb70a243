"""Restores a job from a checkpoint on its new runner.  Files change only after the home has journaled the restart."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import shutil
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from omcore.capture.temp_files.home_search import PLACES
from omcore.checkpoints.recovery import archive
from omcore.checkpoints.recovery.files import rollback
from omcore.checkpoints.recovery.files.open_files import writers
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import some
from omcore.checkpoints.recovery.keeper import Keeper, holds_copy
from omcore.checkpoints.recovery.owners import ON_DISK, about_of, aside_of, check_whose, new_images, owner_of
from omcore.checkpoints.recovery.restart_checks import Prospect
from omcore.checkpoints.recovery.slow_requests import Once, refusing_os_errors
from omcore.checkpoints.recovery.store import open_archives
from omcore.common import faults
from omcore.common.text import clean
from omcore.errors import FILES_CHANGED, CopyDiffers, ImageRefused, OmError, PodError, Refused, WrongProcessor
from omcore.files.home_mount import check_door
from omcore.handoff.records import FORMER, CopyState, Epoch, Record
from omcore.jobs.guests import refuse_guest
from omcore.jobs.info import About
from omcore.jobs.network_options import NetworkOptions, checked
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.pod_options import PodOptions
from omcore.jobs.store import RECORD, PodFiles
from omcore.pods.control.pod import Pod
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Authority, Look, Manifest, PrepareRestart, RestartNow, Said
from omcore.runtime.handlers import Handlers
from omcore.types import HomeDoor, JobId, NodeId, replace
from omcore.users.run_as import UserRunner

SESSION_S = 10.0
"""How long a prepared restart waits for the home to write its journal."""
MARK = "restarting"
MOST_NAMED = 50


class Session(NamedTuple):
    """A restart from a checkpoint that this node has prepared as the job's new runner."""

    home: NodeId
    copy: LocalCopy
    manifest: Manifest
    about: About
    owner: UserRunner
    files: Restart

    @property
    def images(self) -> Path:
        return Path(self.files.images)


class Restorer:
    """Restores jobs from checkpoints on this node."""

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
        """Kill copies that a previous engine left half restored: they never run, but hold locks and ports."""
        await asyncio.to_thread(shutil.rmtree, self._context.paths.state / ON_DISK, True)
        for mark in tuple(self._jobs.records.root.glob(f"*/{MARK}")):
            if not mark.with_name(RECORD).exists():
                for place in mark.parent.glob("*.*/"):
                    with contextlib.suppress(PodError):
                        if pod := await Pod.find(place, lambda _: None):
                            PodOptions(self._jobs, JobId(mark.parent.name)).tie_to_owner(pod)
                            await pod.retire()
                shutil.rmtree(mark.parent, ignore_errors=True)

    async def _prepare(self, home: NodeId, order: PrepareRestart) -> Said:
        jobs, job = self._jobs, order.by.job
        entry, about = self._keeper.entry(order.by, order.serial), about_of(order)
        manifest = entry.manifest
        check_whose(jobs, manifest, about.uid)
        owner = owner_of(jobs, home, manifest)
        self._keeper.obey(home, order.by)
        await self._check(home, manifest, owner, order.unasked)
        images = await new_images(jobs, owner, 2 * manifest.image_bytes)
        before = jobs.copies.get(job)
        if holds_copy(before):
            shutil.rmtree(images, ignore_errors=True)
            raise Refused(f"{self._context.info.name} holds a copy of it.", "See: omview ps --stopped")
        look = Look(as_is=order.as_is, put_back=order.put_back, lost_s=order.lost_s)
        files = self._keeper.prospects.files_of(entry, look, str(images), home)
        jobs.events.dropped(job)
        session = Session(home, jobs.new_copy(job), manifest, about, owner, files)
        async with contextlib.AsyncExitStack() as undo:
            undo.push_async_callback(self._end, session)
            if before is not None:
                await before.close()
            await self._unpack(session)
            await _check_files(owner, files)
            undo.pop_all()
        name = secrets.token_hex(16)
        self._sessions[name] = session
        self._context.spawn(self._expire(name, SESSION_S * self._context.patience(home)))
        faults.point("restart.prepared")
        return Said(name)

    async def _check(self, home: NodeId, manifest: Manifest, owner: UserRunner, unasked: bool) -> None:
        here = self._context.info.name
        if self.closed:
            raise Refused(f"{here} is going down.", "Choose another node with --on.")
        if home != self._context.me:
            refuse_guest(self._jobs, manifest.job, about_of(manifest).user)
        try:
            await self._keeper.prospects.check_node(manifest, home, owner, Look(), unasked)
        except Refused as no:
            raise Refused(f"It cannot be restored on {here}: {no.text}", no.hint, code=no.code) from no

    async def _unpack(self, session: Session) -> None:
        store, manifest = self._keeper.store, session.manifest
        try:
            archives = open_archives(store.place(manifest.job, manifest.serial), manifest)
        except FileNotFoundError:
            damaged = archive.ARCHIVE
        else:
            unpacking = archive.Unpacking(session.files.images, manifest)
            damaged = await session.owner.do(archive.read, unpacking, *archives)
        if damaged:
            alone = manifest.base is not None and damaged == archive.ARCHIVE
            spoilt = [manifest.serial] if alone else store.users_of(manifest.job, manifest.whole)
            await self._keeper.delete(manifest.job, spoilt)
            text = f"Checkpoint {manifest.serial[1]} is damaged on {self._context.info.name}."
            raise ImageRefused(text, "See the others: omview checkpoints")

    async def _expire(self, name: str, after_s: float) -> None:
        try:
            await asyncio.sleep(after_s)
        finally:
            if (session := self._sessions.pop(name, None)) is not None:
                await self._end(session)

    async def _end(self, session: Session) -> None:
        if session.copy.beginning:
            await self._keeper.discard(session.copy)
        await asyncio.to_thread(shutil.rmtree, session.images, True)

    async def _restart(self, home: NodeId, order: RestartNow) -> Said:
        session, by, here = self._sessions.get(order.session), order.by, self._context.info.name
        if session is None and self._has_restarted(home, by):  # the answer was lost
            return Said("")
        if session is None or (session.home, session.copy.id) != (home, by.job):
            raise Refused(f"{here} no longer waits for that restart.", "Try again.")
        del self._sessions[order.session]
        epoch = Epoch(by.generation, 1)
        record = Record(
            job=by.job,
            state=CopyState.RUNNING,
            epoch=epoch,
            authority=home,
            generation=by.generation,
            token=by.token,
            pod=epoch,
        )
        outcome, failed = rollback.Outcome(), self._keeper.prospects.failed
        failed.pop((by.job, session.manifest.serial), None)
        try:
            with refusing_os_errors(self._context):
                self._keeper.obey(home, by)
                await self._make_pod(session, record, order.home)
                aside = await asyncio.to_thread(aside_of, self._jobs, session.owner) / f"{by.job[:8]}-{by.generation}"
                files = replace(session.files, aside=str(aside))
                outcome = await session.owner.do(rollback.carry_out, files)
                faults.point("restart.files_back")
                await self._restore(session, replace(record, before=order.before[-FORMER:]))
        except OmError as error:
            self._jobs.criu_logs.note(by.job, home, error)
            if session.copy.beginning:
                failed[by.job, session.manifest.serial] = Prospect(
                    "remediable" if isinstance(error, CopyDiffers) else "refused",
                    f"the last restart failed: {error.text.rstrip('.')}. {error.hint}".rstrip(". "),
                )
                await session.copy.give_up(record)
                await session.owner.do(rollback.take_back, outcome)
            raise
        finally:
            await self._end(session)
        if pod := session.copy.pod:
            self._jobs.components.scratch_home.tell(by.job, pod.told)
        accepted = "".join(f"Note: {clean(one, 300)}. " for one in pod.told[-1:]) if pod else ""
        return Said(
            (accepted + report(outcome, f"on {here} in {clean(str(aside), 300)}")).rstrip(),
            tuple(clean(path, 1000) for path in outcome.changed[:MOST_NAMED]),
        )

    def _has_restarted(self, home: NodeId, by: Authority) -> bool:
        copy = self._jobs.copies.get(by.job)
        if copy is None or (record := copy.record) is None or record.state is not CopyState.RUNNING:
            return False
        return not copy.beginning and (record.authority, record.generation) == (home, by.generation)

    async def _restore(self, session: Session, record: Record) -> None:
        try:
            await session.copy.adopt(session.images, record, _restored, session.files.as_is)
        except WrongProcessor as error:  # its hint is for a move
            hint = "Resume it on a node with the processor and kernel that it had, or from another checkpoint."
            raise WrongProcessor(error.text, hint) from error
        except CopyDiffers as error:  # its hint is for a move
            again = session.files.with_option("--as-is")
            raise CopyDiffers(error.text, f"To resume with that difference: {again}") from error

    async def _make_pod(self, session: Session, record: Record, door: HomeDoor | None) -> None:
        if door:
            check_door(door)
            self._jobs.components.reverse_connections.listen()
        records, manifest = self._jobs.records, session.manifest
        apart = () if session.home == self._context.me else tuple(one for one in PLACES if one in manifest.apart)
        records.write_about(record.job, replace(session.about, noted=time.time()))
        records.write_files(record.job, PodFiles(home=door, apart=apart))
        (records.root / record.job / MARK).touch()
        session.copy.pods.starter = session.home
        await session.copy.prepare(record, session.owner.account, checked(unpack(manifest.ties, NetworkOptions)))


async def _check_files(owner: UserRunner, files: Restart) -> None:
    try:
        await owner.do(rollback.check, files)
    except Refused as no:
        if no.code or not files.same_node:
            raise
        raise Refused(no.text, no.hint, code=FILES_CHANGED) from no


def report(outcome: rollback.Outcome, aside: str) -> str:
    """Describe what a rollback did to the files; `aside` says where the removed data is kept."""
    kept = [f"What was written to its files since is kept {aside}."] if outcome.has_kept else []
    return " ".join((*kept, *outcome.notes))


async def report_changed(paths: Sequence[str]) -> str:
    """Name the closed files that a restart has left as they are.  Only the job's home knows where its output goes."""
    changed = [clean(path, 4096) for path in paths[:MOST_NAMED]]
    busy = await asyncio.to_thread(writers, changed)  # such as the file that `omview run` cuts back
    names = some([path for path in changed if path not in busy])
    return f"Files that it did not have open stay as they are, and these have changed since: {names}." if names else ""


async def _restored() -> None:
    faults.point("restart.restored")
