"""Coordinates a checkpoint at the job's home: the runner saves it, keepers fetch it, and older ones are deleted."""

from __future__ import annotations

import asyncio
import contextlib
import time

from omcore.checkpoints.recovery.keeper import Keeper
from omcore.checkpoints.recovery.owners import trusted
from omcore.checkpoints.recovery.protected import QUIET_S, Counted, Protected
from omcore.checkpoints.recovery.restart_checks import not_shown, trial_failure
from omcore.checkpoints.recovery.slow_requests import ask_long, refusing_os_errors
from omcore.common import faults
from omcore.common.file_server import Stalled, stalled
from omcore.common.text import clean, mib
from omcore.errors import TRANSIENT, CheckpointFailed, OmError, PeerUnreachable, Refused
from omcore.jobs.home.home_job import FINAL
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.keys.passes import Role
from omcore.keys.private_files import sync_path
from omcore.moves.driver.migrate import Migrator
from omcore.protocol.messages import KeepCheckpoint, Manifest, Nothing, TakeCheckpoint
from omcore.transfer import compression
from omcore.types import NodeId, replace

KEEPERS = 3  # including the home and the runner
ASKED = 5  # other nodes for one checkpoint
RETRY_S = 60.0
TRIAL_FAILED = "trial_failed"


class Taker:
    """Coordinates the checkpoints of the jobs whose home is this node."""

    def __init__(self, jobs: Jobs, settings: JobSettings, migrator: Migrator, keeper: Keeper) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._settings = settings
        self._migrator = migrator
        self._keeper = keeper
        self._mute: dict[NodeId, float] = {}  # unresponsive nodes, with the time at which to try them again

    def obstacle(self, job: Protected) -> str:
        """Return why no checkpoint can begin just now, or ""."""
        home = job.home
        if home.end is not None:
            return "is lost" if job.lost else "is suspended" if home.suspended else "has ended"
        if home.meta.ending or home.meta.cancelled and home.meta.cancelled[0] in FINAL:
            return "has been told to end"
        if home.moving or self._migrator.running(home.id):
            return "is moving"
        # A dump overwrites where the streams of a restarted copy began; home must have heard that.
        if job.restarting or home.launching or not home.streams.heard or home.hearing.silent_s is not None:
            return "is not responding"
        return ""

    def begin(self, job: Protected) -> asyncio.Task[str]:
        """Begin a checkpoint; the task returns a message for the user, or raises `OmError`."""
        task = job.taking = asyncio.create_task(self._take_or_repeat(job))
        self._context.tasks.keep(task)
        task.add_done_callback(lambda _: self._done(job, task))
        return task

    def _done(self, job: Protected, task: asyncio.Task[str]) -> None:
        job.taking, job.due = None, self._context.now() + job.policy.every_s
        job.attempts += 1
        if task.cancelled():
            return
        try:
            task.result()
        except OmError as error:
            if error.code == TRIAL_FAILED:
                job.fail("it is not protected", error)
            else:
                job.due = min(job.due, self._context.now() + RETRY_S)
                if not self.obstacle(job):
                    job.fail("no new checkpoint", error)
        self._context.changed()

    async def _take_or_repeat(self, job: Protected) -> str:
        """The look at a guest's files may be their first use, and then only a second checkpoint is right."""
        try:
            return await self._take(job)
        except OmError as error:
            if error.code != TRANSIENT or self.obstacle(job):
                raise
        return await self._take(job)

    async def _take(self, job: Protected) -> str:
        context, home, by = self._context, job.home, job.by
        runner, at = home.runner, time.time()
        ran_s = home.meta.clock.ran_s_at(at) if home.meta.clock else None
        with refusing_os_errors(context):
            await self._enlist(job, runner)
            job.write(replace(job.ledger, last=job.ledger.last + 1, keepers=job.ledger.keepers | {context.me}))
            take = TakeCheckpoint(by, job.ledger.last, job.about(), compression.known(), shown=job.ledger.shown)
            manifest = await ask_long(context, runner, take, Manifest)
            if (manifest.job, manifest.serial, manifest.about) != (by.job, (by.generation, take.number), take.about):
                raise Refused(f"{context.cluster.name(runner)} answers with another checkpoint.")
            await self._keeper.keep(context.me, KeepCheckpoint(by, manifest, max(0.0, time.time() - at), runner))
            # The image lacks the output that home has acknowledged.
            await asyncio.to_thread(home.terminal.sync, dict.fromkeys(home.terminal.logs, 0))
            await asyncio.to_thread(sync_path, self._jobs.homes_store.root)
            if home.meta.timed_out:  # the image may be of a job that is ending
                raise Refused(f"{home.meta.name} has reached its time limit meanwhile.", "See: omview checkpoints")
            older, new = job.ledger.counted, Counted(manifest.serial, at, tuple(dict.fromkeys((context.me, runner))))
            new = replace(new, input=job.mark_at(manifest.taken + manifest.queued), ran_s=ran_s)
            job.write(replace(job.ledger, counted=(new, *older), restarts=0, shown=manifest.trial == "passed"))
            faults.point("checkpoint.counted")
            job.input.forget(manifest.taken)
            job.trouble = job.trouble if manifest.trial == "failed" else ""
            new, refusal = await self._spread(job, manifest, new)
            job.write(replace(job.ledger, counted=_worth_keeping((new, *older), job.policy.keep)))
        if manifest.trial == "failed":
            text = f"Checkpoint {take.number} is stored, but {trial_failure(manifest)}."
            raise CheckpointFailed(text, f"See: omview logs --criu {home.meta.name}", code=TRIAL_FAILED)
        names = ", ".join(map(context.cluster.name, new.keepers))
        size = mib(manifest.size_bytes) + (" of changes" if manifest.base else "")
        text = f"{home.meta.name} was frozen for {manifest.freeze_s:.2f} s; {size} kept on {names}."
        if manifest.trial != "passed":
            text += f" Note: {not_shown(manifest)}."
        if warning := self._warning(job, manifest, new, refusal):
            text += f" {warning}"
        return text

    def _warning(self, job: Protected, manifest: Manifest, new: Counted, refusal: str) -> str:
        """Return a warning if the job depends on one machine despite its checkpoint, and report it once."""
        here = self._keeper.entry(job.by, manifest.serial).why_not
        alone = len(new.keepers) - bool(here) < 2
        warning = (f"It cannot be restored on {self._context.info.name}: {here}." if here else refusal) if alone else ""
        if alone and not warning and self._context.others():
            warning = "No other node that answers may keep it."
        if warning and not job.alone:
            job.say("error", f"{job.home.meta.name} outlives a reboot, but not the loss of its machine. {warning}")
        job.alone = bool(warning)
        return warning

    async def _enlist(self, job: Protected, node: NodeId) -> None:
        """Record a node as a keeper before sending it data; raises `PeerUnreachable` if it is silent."""
        now = self._context.now()
        if now < self._mute.get(node, 0.0) or not await self._keeper.survey(job.home.id, [node]):
            if stalled():
                raise Stalled
            if now >= self._mute.get(node, 0.0) and node not in job.ledger.keepers:
                self._mute[node] = now + QUIET_S
            text = f"{self._context.cluster.name(node)} does not answer."
            raise PeerUnreachable(text, "See: omview nodes")
        job.write(replace(job.ledger, keepers=job.ledger.keepers | {node}))

    async def _spread(self, job: Protected, manifest: Manifest, new: Counted) -> tuple[Counted, str]:
        """Copy a checkpoint to more nodes, previous keepers first; return the result and the first refusal."""
        context, refusal = self._context, ""
        others = [node for node in context.others() if node not in new.keepers and self._may_keep(job, node)]
        others.sort(key=lambda node: (node not in job.ledger.keepers, hash((node, manifest.job, manifest.serial))))
        for node in others[:ASKED]:
            if len(new.keepers) >= KEEPERS:
                break
            try:
                await self._enlist(job, node)
                await self._have_kept(job, node, manifest, new)
            except OmError as error:
                refusal = refusal or clean(error.text, 400)
            else:
                new = replace(new, keepers=(*new.keepers, node))
                job.confirmed.add(node)
        return new, refusal

    async def _have_kept(self, job: Protected, node: NodeId, manifest: Manifest, new: Counted) -> None:
        """Have a node fetch a checkpoint, from another keeper if possible, to spare the job's busy node."""
        context = self._context

        async def fetch(source: NodeId) -> None:
            order = KeepCheckpoint(job.by, manifest, max(0.0, time.time() - new.at), source)
            await ask_long(context, node, order, Nothing)

        if job.home.runner == context.me != new.keepers[-1]:
            with contextlib.suppress(OmError):  # they need not trust or reach each other
                await fetch(new.keepers[-1])
                return
        await fetch(context.me)

    def _may_keep(self, job: Protected, node: NodeId) -> bool:
        """Return whether a node may be a keeper.  Keepers can read the job's memory, so it must be allowed there."""
        context = self._context
        works = context.is_up(node) and context.role(node) is Role.WORK and not context.other_release(node)
        return works and trusted(self._jobs, node, job.home.meta.uid) and not self._settings.why_not(job.home, node)


def _worth_keeping(counted: tuple[Counted, ...], keep: int) -> tuple[Counted, ...]:
    """Return the newest `keep` checkpoints, plus the newest one that is stored on more than one node."""
    spread = next((one for one in counted if len(one.keepers) > 1), None)
    return tuple(one for index, one in enumerate(counted) if index < keep or one is spread)
