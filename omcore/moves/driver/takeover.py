"""Lists guests whose home is gone, and makes this node their home on request (see docs/recovery.md)."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time

from omcore.common import faults
from omcore.common.file_server import patiently
from omcore.errors import PodError, Refused, UsageError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.info import About
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.network_options import NetworkOptions
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import JOURNAL, JournalFile, Meta
from omcore.moves.state_machine.inputs import HomeClaimed, TakeOver
from omcore.moves.state_machine.outputs import ClaimFailed
from omcore.moves.state_machine.records import CopyState, Journal, Record
from omcore.moves.state_machine.takeover import MAY, may_take
from omcore.types import Choice, DoubtView, JobId, JobState, JobView, JobWishes, NodeId, NodeState, replace

log = logging.getLogger(__name__)

ANSWER_S = 10.0
ANYWAY = "anyway"
"""Forces a takeover although the home is responding."""


class Takeovers:
    """Handles this node's guests whose home is gone."""

    def __init__(self, jobs: Jobs, settings: JobSettings) -> None:
        self._jobs = jobs
        self._settings = settings
        self._context = jobs.context
        self._asked: dict[JobId, asyncio.Future[None]] = {}

    # -- orphaned guests

    def orphans(self) -> tuple[JobView, ...]:
        """Return the guests here whose home is not responding."""
        found = [(held, held.record) for held in self._jobs.held.values() if held.record is not None]
        return tuple(self._view(held, record) for held, record in found if self._is_orphan(record))

    def _is_orphan(self, record: Record) -> bool:
        return may_take(record, self._context.me) and self._silent(record.authority)

    def _silent(self, home: NodeId) -> bool:
        """Return whether this home is lost, or is no member any more."""
        return not self._context.cluster.number(home) or self._state(home) is NodeState.LOST

    def _state(self, node: NodeId) -> NodeState | None:
        number = self._context.cluster.number(node)
        return next((state for n, state, _, _ in self._context.gossip.view(self._context.now()) if n == number), None)

    def _view(self, held: LocalCopy, record: Record) -> JobView:
        about, cluster = self._jobs.records.about(held.id), self._context.cluster
        home, me = cluster.name(record.authority), self._context.info.name
        ended = record.state is CopyState.ENDED
        text = f"its home {home} is not responding; it {'has ended' if ended else 'is running'} on {me}"
        if held.ending.waits:
            text = f"its home {home} is not responding; it has ended on {me}, where its files in /tmp wait"
        meaning = f"{me} becomes its home permanently: what it prints from now on is kept there, its terminal is there"
        doubt = DoubtView(
            text,
            (Choice("takeover", meaning),),
            None,
            self._context.info.number,
            cluster.number(record.authority),
            waits=True,
            runs=True,
        )
        return JobView(
            id=held.id,
            name=about.name or held.id[:8],
            command=about.command,
            user=about.user,
            home=cluster.number(record.authority),
            node=self._context.info.number,
            pid=0,
            state=JobState.STOPPED if held.stopped else JobState.RUNNING,
            locked=about.locked,
            moves=about.moves,
            age_s=about.age_s + max(0.0, time.time() - about.noted if about.noted else 0.0),
            stdio="pty" if about.tty == (0, 1, 2) else "mixed" if about.tty else "pipes",
            note=text,
            doubt=doubt,
            generation=record.generation,
        )

    def holds(self, job: JobId) -> bool:
        """Return whether the job runs here, or ended here and nobody was told."""
        held = self._jobs.held.get(job)
        return held is not None and held.record is not None and held.record.state in MAY

    # -- the user's decisions

    async def take_over(self, job: JobId, anyway: bool) -> str:
        """Make this node the home of a guest; return a message.  Raises `UsageError` or `Refused`."""
        held = self._jobs.held.get(job)
        record = held.record if held else None
        me = self._context.info.name
        if held is None or record is None:
            raise UsageError(f"{me} does not run that job.", "Its home can be taken over by the node that runs it.")
        name, home = self._jobs.records.about(job).name or job[:8], self._context.cluster.name(record.authority)
        if record.authority == self._context.me:
            raise UsageError(f"{me} is the home of that job already.")
        if not may_take(record, self._context.me):
            raise Refused(
                f"{name} is moving: only a job that runs here can be taken over.", "Wait until its move is over."
            )
        if self._jobs.records.files(job).home is not None:
            raise Refused(f"{name} works on the files of {home}: without them it cannot run.", "omview ps --stopped")
        if not anyway and not self._silent(record.authority):
            text = f"{home} is responding, and is still the home of {name}."
            raise Refused(text, "Taking over is for a home that is permanently gone.")
        answer = self._asked.setdefault(job, asyncio.get_running_loop().create_future())
        held.feed(TakeOver())
        try:
            async with asyncio.timeout(ANSWER_S):
                await asyncio.shield(answer)
        except TimeoutError:
            return f"{me} is about to become the home of {name}: it is waiting for its disk."
        return f"{me} is the home of {name} now. Its terminal: omview attach {name}"

    # -- what the machine asks for

    @patiently()
    def unfinished(self, record: Record) -> Journal | None:
        """Return a takeover journal that a previous engine wrote but did not enter in the record."""
        journal = self._jobs.homes_store.journal(record.job) if may_take(record, self._context.me) else None
        return journal if journal is not None and journal.generation > record.generation else None

    @patiently()
    def claim(self, held: LocalCopy, journal: Journal) -> None:
        """Write the takeover journal (J5) and the job's metadata to disk."""
        old = self._jobs.homes.pop(held.id, None)
        if old is not None:  # this node was its home once: two must not write one file
            old.close()
        self._context.spawn(self._claim(held, journal, self._meta(held)))

    async def _claim(self, held: LocalCopy, journal: Journal, meta: Meta) -> None:
        written = False
        try:
            await asyncio.to_thread(self._jobs.homes_store.save, meta, True)
            file = await asyncio.to_thread(JournalFile, self._jobs.homes_store.directory(held.id) / JOURNAL)
            with contextlib.closing(file):
                written = True
                faults.point("home.takeover.before_sync")
                await asyncio.to_thread(_write, file, journal)
                faults.point("home.takeover.after_sync")
        except OSError as error:
            known = await asyncio.to_thread(self._jobs.homes_store.journal, held.id)
            nothing = not written and (known is None or known.generation < journal.generation)
            held.feed(HomeClaimed(False, error.strerror or str(error), nothing))
        else:
            held.feed(HomeClaimed(True))

    def _meta(self, held: LocalCopy) -> Meta:
        about = self._jobs.records.about(held.id)
        known = self._jobs.homes_store.meta(held.id)
        if known is not None:
            return replace(known, ended=0.0, began=held.streams.acked, moves=max(known.moves, about.moves))
        meta = meta_of(held.id, about, self._jobs.records.ties(held.id), self._settings)
        if account := self._jobs.records.owner(held.id):
            meta = replace(meta, uid=account.uid, gid=account.gid)
        return replace(meta, began=held.streams.acked)

    @patiently()
    def failed(self, held: LocalCopy, action: ClaimFailed) -> None:
        """Report a takeover that could not be written to disk."""
        name = self._jobs.records.about(held.id).name or held.id[:8]
        again = "; it is tried again" if action.again else ""
        self._context.cluster.event("error", name, f"could not be taken over: {action.error}{again}")
        if not action.again:
            self._reopen(held.id)
        error = PodError(f"{self._context.info.name} could not record the takeover: {action.error}.")
        if (asked := self._asked.pop(held.id, None)) is not None and not asked.done():
            asked.set_exception(error)
            asked.exception()  # mark as retrieved: the caller may be gone

    def _reopen(self, job: JobId) -> None:
        """Reopen the job's state from when this node was previously its home, if any."""
        meta, journal = self._jobs.homes_store.meta(job), self._jobs.homes_store.journal(job)
        if meta is None or journal is None:
            self._jobs.homes_store.forget(job)
        else:
            self._jobs.homes[job] = HomeJob(self._jobs, meta, journal, new=False)

    @patiently()
    def become(self, held: LocalCopy, journal: Journal) -> None:
        """Start acting as the job's home after a takeover."""
        meta = self._meta(held)
        try:
            self._jobs.homes_store.save(meta)
        except OSError as error:
            log.warning("not written down job=%s error=%s", held.id[:8], error)
        home = self._jobs.homes[held.id] = HomeJob(self._jobs, meta, journal, new=True)
        home.launching = False
        held.rehome()
        before = self._context.cluster.name(journal.before[-1]) if journal.before else "?"
        self._context.cluster.event("home", meta.name, f"its home is {self._context.info.name} now; it was {before}")
        self._context.audit.note("taken over", job=held.id, home=before, generation=journal.generation)
        if (asked := self._asked.pop(held.id, None)) is not None and not asked.done():
            asked.set_result(None)
        self._context.changed()


def meta_of(job: JobId, about: About, ties: NetworkOptions, settings: JobSettings) -> Meta:
    """Return the metadata that a new home stores for a job of the engine's own user."""
    try:
        wishes = settings.wishes(about.wishes)
    except UsageError:  # the rules name nodes that no longer exist
        wishes = JobWishes()
    return Meta(
        id=job,
        name=about.name or job[:8],
        command=about.command,
        user=about.user,
        uid=os.getuid(),
        cwd=about.cwd,
        started=(about.noted or time.time()) - about.age_s,
        tty=about.tty,
        locked=about.locked,
        wishes=wishes,
        moves=about.moves,
        ties=replace(ties, home_ports=()),  # they were services of its old home
        files=about.files,
        checkpoints=about.checkpoints,
        request=about.request,
    )


def _write(file: JournalFile, journal: Journal) -> None:
    file.write(journal)
    file.sync()
