"""All jobs of a node: those whose home is here, and the copies that it holds."""

from __future__ import annotations

import asyncio
import signal
from collections import defaultdict, deque
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from itertools import chain, count
from pathlib import Path
from random import Random
from typing import Protocol

from omcore.common import file_server
from omcore.common.file_server import bounded
from omcore.errors import UNKNOWN_JOB, OmError, UsageError
from omcore.handoff.records import AS_DEST, CopyState, first_journal
from omcore.host.criu import Criu
from omcore.host.linux import procfs
from omcore.host.linux.process_numbers import choose_first, limit, share
from omcore.host.sensors.host import HostSensor
from omcore.jobs.components import JobEvents
from omcore.jobs.context import JobContext
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.unreadable import unreadable_jobs
from omcore.jobs.job_names import name_of
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import Meta
from omcore.language.signals import ENDING
from omcore.pods.control.pod import Pod
from omcore.protocol.codec import MAX_PEER_BYTES, pack
from omcore.protocol.frames import ONLY_OTHERS, OTHERS
from omcore.runtime.context import Context
from omcore.types import JobId, JobView, Life, NodeId, replace
from omcore.users.permissions import Permissions

MAX_VIEWS_BYTES = MAX_PEER_BYTES * 3 // 4
FEW_SUFFIXES = 100
"""A name gets the lowest free suffix below this.  Beyond it they only grow, so that a long queue is not searched."""


class Queued(Protocol):
    """A queued list of tasks, or a job that has not started; see `omcore.scheduling.queue`."""

    @property
    def id(self) -> JobId: ...
    @property
    def name(self) -> str: ...
    @property
    def uid(self) -> int: ...
    @property
    def ended(self) -> bool: ...
    def view(self) -> JobView: ...
    def resuming(self, home: HomeJob) -> AbstractAsyncContextManager[None]: ...


class Queue(Protocol):
    """The queued lists and jobs by id; see `omcore.scheduling.queue.entries`."""

    def __contains__(self, job: object, /) -> bool: ...
    def __getitem__(self, job: JobId, /) -> Queued: ...
    def __len__(self) -> int: ...
    def get(self, job: JobId, /) -> Queued | None: ...
    def named(self, name: str) -> Sequence[Queued]: ...
    def listed(self) -> Sequence[Queued]: ...
    def count_unlisted(self) -> int: ...


class Jobs(JobContext):
    """The registry that finds and counts a node's jobs.  Other classes act on them."""

    queued: Queue  # set by the queue

    def __init__(
        self,
        context: Context,
        permissions: Permissions,
        host: HostSensor,
        images: Path,
        criu: Criu | None,
        events: JobEvents,
    ) -> None:
        super().__init__(context, permissions, host, images=images, criu=criu, events=events, busy=self.busy)
        self.homes: dict[JobId, HomeJob] = {}
        self.copies: dict[JobId, LocalCopy] = {}
        self.series: Container[JobId] = ()  # jobs that may yet take another task of their list
        self._suffix = FEW_SUFFIXES
        self._unreadable = {view.id: view for view in unreadable_jobs(self.homes_store)}
        self._recent_first_pids: deque[int] = deque(maxlen=64)  # first PIDs of recent jobs, some still starting

    # -- at home here

    def home_of(self, job: JobId) -> HomeJob:
        """Return a job whose home is here; raises `UsageError`."""
        home = self.homes.get(job)
        if home is None and job in self._unreadable:
            raise UsageError(f"That job is {self._unreadable[job].note}.", "omview ps shows its processes, if any")
        if home is None and job in self.queued:
            raise self.has_no_process(self.queued[job].view(), UsageError)
        if home is None:
            raise UsageError("That job is not known here.", "See: omview jobs", code=UNKNOWN_JOB)
        return home

    def is_queued(self, job: JobId) -> bool:
        """Return whether the queue handles this id.  A single job keeps its id when it starts."""
        return job in self.queued and (job not in self.homes or self.homes[job].launching)

    @staticmethod
    def has_no_process(view: JobView, kind: type[OmError]) -> OmError:
        """Return the error for a request that needs a running job."""
        if view.queue and view.queue.is_list:
            return kind(f"{view.name} is a list of tasks.", f"Name one of them: omview tasks {view.name}")
        return kind(f"{view.name} has not started.", f"See: omview why {view.name}")

    def is_stored(self, job: JobId) -> bool:
        """Return whether this home stores anything for a job, even if it is unreadable."""
        return job in self.homes or bounded((self.homes_store.root / job).exists)()

    def new_home(self, meta: Meta, runner: NodeId, token: bytes) -> HomeJob:
        """Register a new job of this home, which is `launching` until it runs.  Raises OSError."""
        home = self.homes[meta.id] = HomeJob(self, meta, first_journal(meta.id, runner, token), new=True)
        return home

    def forget_home(self, home: HomeJob) -> None:
        """Remove a job from its home, with its kept output."""
        home.close()
        self.homes.pop(home.id, None)
        self.homes_store.forget(home.id)

    def parts_of(self, job: JobId) -> list[HomeJob]:
        """Return the parts whose deputies run in this job."""
        return [home for home in self.homes.values() if home.meta.part_of == job and home.terminal.awaited]

    def all_parts(self, home: HomeJob) -> list[HomeJob]:
        """Return all that has left this job or its parts and is still known, even if its deputy has ended."""
        return [one for one in self.homes.values() if one.meta.part_of and self.ancestry(one)[-1] is home]

    def part_known_as(self, job: JobId, name: JobId) -> HomeJob | None:
        """Return the part that a deputy in this job knows by the id `name`."""
        if resumed := next((one for one in self.parts_of(job) if one.meta.known_as == name), None):
            return resumed
        return part if (part := self.homes.get(name)) and part.meta.part_of == job else None

    def family(self, job: JobId) -> list[HomeJob]:
        """Return the job, its running parts, and theirs."""
        found = [self.home_of(job)]
        for one in found:  # grows
            found += [part for part in self.parts_of(one.id) if part.listed]
        return found

    def signal_all(self, home: HomeJob, signum: int, cancels: bool = True) -> bool:
        """Send a user's signal to all processes of a job and its parts.  Return False if too many are pending."""
        before = home.meta
        if cancels and signum in ENDING:
            home.note_cancel(signum)
        if not home.signal(signum if signum == signal.SIGKILL else signum | OTHERS):
            home.write_down(before)
            return False
        for part in self.family(home.id)[1:] if signum != signal.SIGKILL else ():
            part.signal(signum | ONLY_OTHERS)  # its first group gets the signal from its deputy
        return True

    def ancestry(self, home: HomeJob) -> list[HomeJob]:
        """Return this job, the one of which it is a part, and so on up to the one that somebody started."""
        whole = self.homes.get(home.meta.part_of)
        return [home] if whole is None else [home, *self.ancestry(whole)]

    def sum_up_use(self, home: HomeJob) -> None:
        """Add a job's latest reading to its course, and to those of the jobs of which it is a part."""
        part = None
        for one in self.ancestry(home):
            parts = self.parts_of(one.id) if part or one.use.has_parts else ()
            one.use.sum_up([each.use for each in parts], part)
            part = one.use

    def life_of(self, job: JobId) -> Life:
        """Return the course of a job, or of the latest task of a list."""
        tasks = (one for one in self.homes.values() if one.meta.task_of == job and not one.meta.part_of)
        home = self.homes.get(job) or max(tasks, key=lambda one: one.meta.started, default=None)
        return home.use.life if home else Life()

    def locker(self, home: HomeJob) -> str | None:
        """Return the name of the locked job that forbids moving this one: itself, or one of which it is a part."""
        return next((one.meta.name for one in self.ancestry(home) if one.meta.locked), None)

    def is_taken(self, name: str, uid: int) -> bool:
        """Return whether a user has a running or queued job of this name at this home."""
        return name in self._running_names(uid) or self._is_queued_name(name, uid)

    def _running_names(self, uid: int) -> set[str]:
        return {job.meta.name for job in self.homes.values() if job.meta.uid == uid and not job.ended.is_set()}

    def _is_queued_name(self, name: str, uid: int) -> bool:
        return any(entry.uid == uid and not entry.ended for entry in self.queued.named(name))

    def free_name(self, program: str, uid: int) -> str:
        """Return a job name derived from the program that a user does not use at this home."""
        wanted, running = name_of(program), self._running_names(uid)
        self._suffix = max(self._suffix, FEW_SUFFIXES) if len(self.queued) >= FEW_SUFFIXES else FEW_SUFFIXES
        for suffix in chain(range(1, FEW_SUFFIXES), count(self._suffix)):
            name = f"{wanted}-{suffix}" if suffix > 1 else wanted
            if name not in running and not self._is_queued_name(name, uid):
                break
        self._suffix = max(self._suffix, suffix)
        return name

    def _listed(self) -> Iterator[HomeJob | Queued]:
        """Yield the jobs to list.  Ended tasks and those in a series appear only in the counts of their list."""
        yield from (entry for entry in self.queued.listed() if entry.id not in self.homes)
        yield from filter(self._is_listed, self.homes.values())

    def _is_listed(self, job: HomeJob) -> bool:
        return job.listed and not (job.meta.task_of and (job.ended.is_set() or job.id in self.series))

    async def until_ended(self, awaited: Iterable[JobId], seconds: float) -> None:
        """Return when all these jobs and lists have ended or are not known here, but after `seconds` at the latest."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                for job in awaited:
                    while job not in self.homes and (entry := self.queued.get(job)) is not None and not entry.ended:
                        await self.context.news.wait()
                    if home := self.homes.get(job):
                        await home.ended.wait()

    def views_of(self, *words: str) -> list[JobView]:
        """Return the jobs and lists of this home that have one of these ids or names."""
        wanted = set(words)
        named = (job for job in self.homes.values() if job.meta.name in wanted and self._is_listed(job))
        found: dict[JobId, HomeJob | Queued] = {job.id: job for job in named}
        for word in words:
            found |= {entry.id: self.homes.get(entry.id) or entry for entry in self.queued.named(word)}
            if job := self.homes.get(JobId(word)) or self.queued.get(JobId(word)):
                found[job.id] = job
        return [job.view() for job in found.values()]

    def home_views(self) -> tuple[JobView, ...]:
        """Return the jobs whose home is here."""
        here = self.context.info.number
        unread = [view for job, view in self._unreadable.items() if job not in self.homes and self.is_stored(job)]
        views = (job.view() for job in self._listed())
        return (*views, *(replace(view, home=here, node=here) for view in unread))

    def views_for_peers(self) -> tuple[JobView, ...]:
        """Return as many of this home's jobs as fit one message; those that ended longest ago are left out."""
        ordered = sorted(self._listed(), key=lambda job: _rank(job)[:2])
        turns: defaultdict[int, Iterator[int]] = defaultdict(count)
        ordered.sort(key=lambda job: (_rank(job)[0], next(turns[_rank(job)[2]])))  # no user fills it alone
        room, views = MAX_VIEWS_BYTES, []
        for job in ordered:
            view = job.view()
            room -= len(pack(view))
            if room < 0:
                break
            views.append(view)
        return tuple(views)

    def lock(self, job: JobId, locked: bool) -> None:
        """Forbid or allow moves of a job whose home is here; raises `UsageError`."""
        home = self.home_of(job)
        meta = replace(home.meta, locked=locked)
        try:
            self.homes_store.save(meta)
        except OSError as error:
            text = f"{meta.name} stays as it was: {self.context.paths.state} cannot be written: {error.strerror}."
            raise UsageError(text, file_server.hint()) from error
        home.meta = meta
        self.components.job_settings.tell_runner(job)
        self.context.changed()

    # -- here

    def new_copy(self, job: JobId, undo: AsyncExitStack | None = None) -> LocalCopy:
        """Register a job that is about to start here, so that no node is told that there is no copy.

        `undo` drops the copy again, unless the caller commits with `pop_all()`.
        """
        copy = self.copies[job] = LocalCopy(self, job)
        copy.beginning = True
        if undo is not None:
            undo.callback(self.events.dropped, job)
        return copy

    def first_number(self) -> int:
        """Choose a new job's first PID, far from the PIDs of other jobs on this and other nodes."""
        cluster = self.context.cluster
        numbers = sorted(cluster.numbers)
        ours = share(numbers.index(cluster.me.number), len(numbers), limit())
        roots = [pod.inner_root for copy in self.copies.values() for pod in copy.pods.values()]
        taken = (*procfs.pids(), *roots, *self._recent_first_pids)
        self._recent_first_pids.append(choose_first(taken, ours, Random()))
        return self._recent_first_pids[-1]

    def running_pod(self, job: JobId) -> Pod | None:
        """Return the pod in which a job runs here; None while it moves, or if it is not here."""
        copy = self.copies.get(job)
        pod = copy.pod if copy is not None and copy.machine.state is CopyState.RUNNING else None
        return pod if pod is not None and pod.phase == "running" else None

    def busy(self) -> bool:
        """Return whether a job is on its way from here or to here."""
        return any(copy.streaming for copy in self.copies.values())

    def coming(self) -> Iterator[JobId]:
        """Return the guests that are on their way here."""
        return (job for job, copy in self.copies.items() if copy.machine.state in AS_DEST)

    def roots(self) -> dict[int, JobId]:
        """Map the root PIDs of the jobs on this node to their ids."""
        return {pid: job for job, copy in self.copies.items() if (pid := copy.root_pid())}

    def held_roots(self) -> tuple[list[int], list[int]]:
        """Return the root PIDs of the jobs running here: this home's own, and guests."""
        own: list[int] = []
        guests: list[int] = []
        for copy in self.copies.values():
            if (pid := copy.root_pid()) and copy.record and copy.part is None:  # else it counts in its job
                (own if copy.record.authority == self.context.me else guests).append(pid)
        return own, guests

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of own jobs running here, of guests, and of own jobs running elsewhere."""
        own, guests = self.held_roots()
        return len(own), len(guests), self.away()

    def away(self) -> int:
        """Count the jobs of this home that run elsewhere."""
        me = self.context.me
        return sum(job.end is None and job.runner != me for job in self.homes.values())


def _rank(job: HomeJob | Queued) -> tuple[bool, float, int]:
    """Return a job's sort key: ended or not, then running before queued and recent before old, then its uid."""
    if isinstance(job, HomeJob):
        return job.ended.is_set(), -job.meta.ended, job.meta.uid
    return job.ended, 1.0, job.uid
