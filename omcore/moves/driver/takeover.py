"""Lists guests whose home is gone, and makes this node their home on request."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import time

from omcore.common import faults
from omcore.common.file_server import patiently
from omcore.errors import PodError, Refused, UsageError
from omcore.handoff.inputs import HomeClaimed, TakeOver
from omcore.handoff.outputs import ClaimFailed
from omcore.handoff.records import CopyState, Journal, Record
from omcore.handoff.takeover import MAY, may_take
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.info import About
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.network_options import NetworkOptions
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.forced_end import force_end
from omcore.jobs.runner.home_view import HomeView, needs_home
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import JOURNAL, JournalFile, Meta
from omcore.jobs.waiting import until
from omcore.types import Choice, DoubtView, JobId, JobState, JobView, JobWishes, NodeId, NodeState, replace
from omcore.types.queue import STALLED

log = logging.getLogger(__name__)

ANSWER_S = 10.0
ANYWAY = "anyway"
"""Forces a takeover although the home is responding."""


def _has_ended(record: Record | None) -> bool:
    return record is not None and record.state is CopyState.ENDED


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
        found = [(copy, copy.record) for copy in self._jobs.copies.values() if copy.record is not None]
        return tuple(self._view(copy, record) for copy, record in found if self._is_orphan(record))

    def _is_orphan(self, record: Record) -> bool:
        return may_take(record, self._context.me) and self._silent(record.authority)

    def _silent(self, home: NodeId) -> bool:
        """Return whether this home is lost, or is no member any more."""
        return not self._context.cluster.number(home) or self._state(home) is NodeState.LOST

    def _state(self, node: NodeId) -> NodeState | None:
        number = self._context.cluster.number(node)
        return next((state for n, state, _, _ in self._context.gossip.view(self._context.now()) if n == number), None)

    def _view(self, copy: LocalCopy, record: Record) -> JobView:
        about, cluster = self._jobs.records.about(copy.id), self._context.cluster
        home, me = cluster.name(record.authority), self._context.info.name
        ended = record.state is CopyState.ENDED
        text = f"its home {home} is not responding; it {'has ended' if ended else 'is running'} on {me}"
        if copy.ending.waits:
            text = f"its home {home} is not responding; it has ended on {me}, where its files in /tmp wait"
        stalled = ended or copy.ending.waits
        if not stalled and copy.pod is not None and copy.pod.output_waits:
            stalled, text = True, f"its home {home} is not responding; it waits on {me} until its output is taken"
        rooted = self._needs_home(copy.id)
        if rooted and not ended and (copy.awaits_files or copy.ending.waits):
            stalled, text = True, f"its home {home} is not responding; it waits on {me} for the files of its home"
        if not ended and self._jobs.components.holder.is_frozen(copy.id):
            stalled, text = (
                True,
                f"its home {home} is not responding; it is frozen on {me} for want of a witness",
            )
        if not cluster.number(record.authority):
            text = text.replace(f"its home {home} is not responding", "its home is not in the cluster any more")
        meaning = f"{me} becomes its home permanently: what it prints from now on is kept there, its terminal is there"
        doubt = DoubtView(
            text,
            () if about.task_of or rooted else (Choice("takeover", meaning),),  # a list would count its task as failed
            None,
            self._context.info.number,
            cluster.number(record.authority),
            waits=True,
            runs=True,
        )
        return JobView(
            id=copy.id,
            name=about.name or copy.id[:8],
            command=about.command,
            user=about.user,
            home=cluster.number(record.authority),
            node=self._context.info.number,
            pid=0,
            state=JobState.STOPPED if copy.stopped else JobState.RUNNING,
            locked=about.locked,
            moves=about.moves,
            age_s=about.age_s + max(0.0, time.time() - about.noted if about.noted else 0.0),
            stdio="pty" if about.tty == (0, 1, 2) else "mixed" if about.tty else "pipes",
            note=text,
            doubt=doubt,
            generation=record.generation,
            task_of=about.task_of,
            stalled=stalled,
            note_about=STALLED if stalled else "",
        )

    def _needs_home(self, job: JobId) -> bool:
        """Return whether a guest worked on its home's files at the latest look."""
        door = self._jobs.records.files(job).home
        return door is not None and (not door.table.independent or job in self._jobs.usage.awaiting_home)

    def holds(self, job: JobId) -> bool:
        """Return whether the job runs here, or has ended here without its home acknowledging that."""
        copy = self._jobs.copies.get(job)
        return copy is not None and copy.record is not None and copy.record.state in MAY

    # -- the user's decisions

    def can_only_be_killed(self, job: JobId) -> bool:
        """Return whether a guest here uses the files of a home that is not responding, so nobody can take it over."""
        record = self._jobs.copies[job].record if self.holds(job) else None
        return record is not None and self._is_orphan(record) and self._needs_home(job)

    def has_no_home(self, job: JobId) -> bool:
        """Return whether the home of a guest here has been removed from the cluster."""
        record = self._jobs.copies[job].record if self.holds(job) else None
        return record is not None and self._is_orphan(record) and not self._context.cluster.number(record.authority)

    async def kill(self, job: JobId, signum: int) -> None:
        """Kill such a guest; raises `OmError`.  Its home numbers all other signals, and learns of the end later."""
        name = self._jobs.records.about(job).name or job[:8]
        if signum != signal.SIGKILL:
            raise Refused(f"The home of {name} is not responding.", f"To end it anyway: omview kill -s KILL {name}")
        copy = self._jobs.copies[job]
        was_running = force_end(copy)
        if self.has_no_home(job):  # nobody else will ever take its end
            await until(self._context, lambda: _has_ended(copy.record), ANSWER_S)
            await self.take_over(job, anyway=False)
        elif not was_running:
            raise UsageError(f"{name} has ended.")

    async def take_over(self, job: JobId, anyway: bool, unasked: bool = False) -> str:
        """Make this node the home of a guest; return a message.  Raises `UsageError` or `Refused`."""
        copy = self._jobs.copies.get(job)
        record = copy.record if copy else None
        me = self._context.info.name
        if copy is None or record is None:
            raise UsageError(f"{me} does not run that job.", "Its home can be taken over by the node that runs it.")
        name, home = self._jobs.records.about(job).name or job[:8], self._context.cluster.name(record.authority)
        if record.authority == self._context.me:
            raise UsageError(f"{me} is the home of that job already.")
        if not may_take(record, self._context.me):
            raise Refused(
                f"{name} is moving: only a job that runs here can be taken over.", "Wait until its move is over."
            )
        if await needs_home(self._jobs, job) and not (_has_ended(record) and self.has_no_home(job)):
            hint = f"It continues when {home} is back. To end it, run on {me}: omview kill -s KILL {name}"
            raise Refused(f"{name} works on the files of {home}: without them it cannot run.", hint)
        if not anyway and not self._silent(record.authority):
            text = f"{home} is responding, and is still the home of {name}."
            raise Refused(text, "Taking over is for a home that is permanently gone.")
        await self._jobs.components.holder.release(job, confirmed=not unasked)
        if view := HomeView.of(self._jobs, job):
            await view.give_up()
        answer = self._asked.setdefault(job, asyncio.get_running_loop().create_future())
        copy.feed(TakeOver())
        try:
            async with asyncio.timeout(ANSWER_S):
                await asyncio.shield(answer)
        except TimeoutError:
            return f"{me} is about to become the home of {name}: it is waiting for its disk."
        return f"{me} is the home of {name} now. Its terminal: omview attach {name}"

    # -- what the machine asks for

    @patiently()
    def unfinished(self, record: Record) -> Journal | None:
        """Return the journal of a takeover that the previous engine began but did not finish, or None."""
        journal = self._jobs.homes_store.journal(record.job) if may_take(record, self._context.me) else None
        return journal if journal is not None and journal.generation > record.generation else None

    @patiently()
    def claim(self, job: JobId, journal: Journal) -> None:
        """Write the job's new journal and its metadata to disk, to make this node its home (write J5)."""
        copy = self._jobs.copies[job]
        old = self._jobs.homes.pop(job, None)
        if old is not None:  # this node was its home once: two must not write one file
            old.close()
        self._context.spawn(self._claim(copy, journal, self._meta(copy)))

    async def _claim(self, copy: LocalCopy, journal: Journal, meta: Meta) -> None:
        written = False
        try:
            await asyncio.to_thread(self._jobs.homes_store.save, meta, True)
            file = await asyncio.to_thread(JournalFile, self._jobs.homes_store.directory(copy.id) / JOURNAL)
            with contextlib.closing(file):
                written = True
                faults.point("home.takeover.before_sync")
                await asyncio.to_thread(_write, file, journal)
                faults.point("home.takeover.after_sync")
        except OSError as error:
            known = await asyncio.to_thread(self._jobs.homes_store.journal, copy.id)
            nothing = not written and (known is None or known.generation < journal.generation)
            copy.feed(HomeClaimed(False, error.strerror or str(error), nothing))
        else:
            copy.feed(HomeClaimed(True))

    def _meta(self, copy: LocalCopy) -> Meta:
        about = self._jobs.records.about(copy.id)
        known = self._jobs.homes_store.meta(copy.id)
        if known is not None:
            meta = replace(known, ended=0.0, moves=max(known.moves, about.moves), leases=())
        else:
            meta = meta_of(copy.id, about, self._jobs.records.network(copy.id), self._settings)
            if account := self._jobs.records.owner(copy.id):
                meta = replace(meta, uid=account.uid, gid=account.gid)
        return replace(meta.with_causes(about.causes, time.time()), began=copy.streams.acked)

    @patiently()
    def failed(self, job: JobId, action: ClaimFailed) -> None:
        """Report a takeover that could not be written to disk."""
        name = self._jobs.records.about(job).name or job[:8]
        again = "; it is tried again" if action.again else ""
        self._context.cluster.event("error", name, f"could not be taken over: {action.error}{again}")
        if not action.again:
            self._reopen(job)
        error = PodError(f"{self._context.info.name} could not record the takeover: {action.error}.")
        if (asked := self._asked.pop(job, None)) is not None and not asked.done():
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
    def become(self, copy: LocalCopy, journal: Journal) -> None:
        """Start acting as the job's home after a takeover."""
        meta = self._meta(copy)
        try:
            self._jobs.homes_store.save(meta)
        except OSError as error:
            log.warning("not written down job=%s error=%s", copy.id[:8], error)
        home = self._jobs.homes[copy.id] = HomeJob(self._jobs, meta, journal, new=True)
        home.launching = False
        copy.rehome()
        before = self._context.cluster.name(journal.before[-1]) if journal.before else "?"
        self._context.cluster.event("home", meta.name, f"its home is {self._context.info.name} now; it was {before}")
        self._context.audit.note("taken over", job=copy.id, home=before, generation=journal.generation)
        if (asked := self._asked.pop(copy.id, None)) is not None and not asked.done():
            asked.set_result(None)
        self._context.changed()


def meta_of(job: JobId, about: About, network: NetworkOptions, settings: JobSettings) -> Meta:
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
        ties=replace(network, home_ports=()),  # they were services of its old home
        files=about.files,
        checkpoints=about.checkpoints,
        request=about.request,
        detached=about.detached,
        restarts=about.restarts and about.checkpoints is not None,
    )


def _write(file: JournalFile, journal: Journal) -> None:
    file.write(journal)
    file.sync()
