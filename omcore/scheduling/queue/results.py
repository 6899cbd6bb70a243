"""Keeps the results of queued and detached jobs after they have left the cluster view, which has room for few."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import AsyncIterator, Sequence

from omcore.common.file_server import stalled
from omcore.errors import Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.output_files import files_of, with_files
from omcore.jobs.ownership import as_owner
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.keys.passes import Role
from omcore.protocol import messages, requests
from omcore.protocol.frames import STREAMS
from omcore.runtime.handlers import Caller, Handlers
from omcore.scheduling.queue import batch_store, large_output, result_store
from omcore.scheduling.queue.entries import Entries
from omcore.scheduling.queue.lists import shelf
from omcore.scheduling.queue.queued import Queued
from omcore.scheduling.queue.store import Chunk, QueueStore
from omcore.types import Actor, JobId, JobOutput, JobView, NodeId
from omcore.users.rules import owns
from omcore.users.visibility import FIGURES

KEEP_S = 30 * 86400.0
USER_BYTES = 1 << 30
"""Each user's quota for results in the database, on a system engine."""
ANSWER_S, DISK_S = 3.0, 60.0
PAGE_ENTRIES = 200
MOST_DELETED = 200


class Results:
    """The results of this home's single jobs that were queued or detached."""

    def __init__(self, jobs: Jobs, store: QueueStore, entries: Entries[Queued]) -> None:
        self._jobs, self._context, self._store, self._entries = jobs, jobs.context, store, entries
        self._of_others: dict[JobId, JobView] = {}  # the latest, since `logs` asks for each task of a list
        self._taken: set[JobId] = set()
        self._deleted: deque[JobView] = deque(maxlen=MOST_DELETED)
        self._writing = asyncio.Lock()  # so that the output of only one job is in memory

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.FindResults: self._answer},
            front_ends={requests.AskResults: self._ask, requests.AskWaiting: self._unlisted},
        )

    def take(self, home: HomeJob) -> None:
        """Store the result of an ended job, and only then forget the job."""
        if home.id not in self._taken:
            self._taken.add(home.id)
            self._context.spawn(self._take(home))

    async def _take(self, home: HomeJob) -> None:
        try:
            async with self._writing:
                output = await large_output.keep(home, large_output.place_of(self._context.paths.state, home.id))
                await self.keep(home.meta.uid, home.view(), output)
            if home.ended.is_set() and not home.needed:
                self._jobs.forget_home(home)
        except Refused, OSError:
            await asyncio.sleep(DISK_S)
        finally:
            self._taken.discard(home.id)

    async def keep(self, uid: int, view: JobView, output: Sequence[Chunk] = ()) -> None:
        """Store a result; raises `Refused`."""
        is_shared = self._jobs.permissions.system
        await result_store.keep(self._store, uid, view, output, USER_BYTES if is_shared else None)

    def remember(self, view: JobView) -> None:
        """Keep the last view of a list that is deleted at its end, for those who wait for it by its id."""
        self._deleted.append(view)

    @property
    def kept_s(self) -> float:
        """How long results and lists are kept."""
        return max(KEEP_S, self._context.config.keep_log_hours * 3600)

    async def expire(self) -> None:
        """Delete the results whose time is over."""
        if self._store.is_open:
            kept_s = self.kept_s
            with contextlib.suppress(Refused):
                await result_store.expire(self._store, time.time() - kept_s)
                await batch_store.expire(self._store, time.time() - kept_s)
                async with self._writing:
                    await result_store.sweep_files(self._store)

    async def view_of(self, job: JobId) -> JobView | None:
        """Return the kept result of a job, or None; raises `Refused`."""
        found = await self._stored((job,)) if self._store.exists else ()
        return next((view for view in (*found, *self._deleted) if view.id == job), None)

    async def kept(self, words: Sequence[str]) -> list[JobView]:
        """Return the kept results with these names or ids."""
        return await self._stored(words) if self._store.is_open and not stalled() else []

    async def _stored(self, words: Sequence[str]) -> list[JobView]:
        return [*await result_store.named(self._store, words), *await shelf.named(self._store, _with_lists(words))]

    async def elsewhere(self, job: JobId) -> JobView | None:
        """Return an ended job or list that another home keeps, or None."""
        if job not in self._of_others:
            async for page in self._of_other_homes((job,)):
                self._of_others = {view.id: view for view in page if view.id == job} or self._of_others
        return self._of_others.get(job)

    async def _named(self, words: Sequence[str]) -> list[JobView]:
        """Return the jobs with these names or ids that a view of the cluster may lack."""
        queued = self._jobs.views_of(*_with_lists(words))
        waiting = (view for view in queued if view.queue and (view.status is None or view.queue.is_list))
        deleted = [view for view in self._deleted if view.id in words]
        return [*waiting, *deleted, *await self.kept(words)]

    async def _unlisted(self, caller: Caller, _: requests.AskWaiting) -> AsyncIterator[requests.Results]:
        entries = self._entries.unlisted()
        for at in range(0, len(entries), PAGE_ENTRIES):
            yield requests.Results(caller.sight.jobs(entry.view() for entry in entries[at : at + PAGE_ENTRIES]))
            await asyncio.sleep(0)

    async def _answer(self, asker: NodeId, question: messages.FindResults) -> messages.Jobs:
        works = self._context.role(asker) is Role.WORK and self._context.config.share == "work"
        sight = self._jobs.permissions.sight(None) if works else FIGURES
        return messages.Jobs(sight.jobs(await self._named(question.words)), (), ())

    async def _ask(self, caller: Caller, request: requests.AskResults) -> AsyncIterator[requests.Results]:
        async for page in self._everywhere(request.words) if request.words else self._all_here():
            yield requests.Results(caller.sight.jobs(page))

    async def _all_here(self) -> AsyncIterator[Sequence[JobView]]:
        for listed in (result_store.listed, shelf.listed):
            after = JobId("")
            while self._store.is_open and not stalled() and (page := await listed(self._store, after)):
                yield page
                after = page[-1].id

    async def _everywhere(self, words: tuple[str, ...]) -> AsyncIterator[Sequence[JobView]]:
        yield (ours := await self._named(words))
        known = {word for job in ours for word in (job.id, job.name)}
        if missing := tuple(word for word in words if word not in known):
            async for page in self._of_other_homes(missing):
                yield page

    async def _of_other_homes(self, words: tuple[str, ...]) -> AsyncIterator[Sequence[JobView]]:
        context = self._context
        nodes = set(context.others()) - context.lost()
        answers = await context.ask_all(nodes, messages.FindResults(words), messages.Jobs, ANSWER_S)
        for answer in answers.told.values():
            yield answer.homes

    async def send_output(self, caller: Caller, request: requests.AskLogs) -> bool:
        """Send what a job has printed.  Return False if its result is not kept here."""
        job = request.job
        if not await self._keeps(job, caller.actor):
            return False
        stream, offset = 0, -1
        while piece := await result_store.output_after(self._store, job, stream, offset):
            stream, offset, data = piece
            await caller.channel.send(requests.Output(STREAMS[stream], offset, data))
        place = large_output.place_of(self._context.paths.state, job)
        for stream, name in enumerate(STREAMS):
            offset = 0
            while (found := large_output.read(place, job, stream, offset, max(0, request.last_bytes))) and found[1]:
                await caller.channel.send(requests.Output(name, *found[:2]))
                offset = found[0] + len(found[1])
        return True

    async def output(self, question: messages.ReadOutput, actor: Actor) -> JobOutput | None:
        """Return the next piece of what a job has printed, or None if its result is not kept here."""
        job, last_bytes = question.job, question.last_bytes
        if not await self._keeps(job, actor):
            return None
        pieces, more = await result_store.output_from(self._store, job, question.offsets, last_bytes)
        place = large_output.place_of(self._context.paths.state, job)
        for stream, offset in enumerate(question.offsets):
            if found := large_output.read(place, job, stream, max(0, offset), last_bytes):
                pieces[stream], more = found[:2], more or found[2]
        view = await self.view_of(job)
        kept = JobOutput((pieces[0], pieces[1], pieces[2]), more, True, view.status if view else None)
        if view is None or not view.output or (uid := await result_store.owner(self._store, job)) is None:
            return kept
        owner = as_owner(self._jobs, uid, view.user)
        return await with_files(kept, files_of("/", view.output), owner, question.offsets, last_bytes)

    async def _keeps(self, job: JobId, actor: Actor) -> bool:
        """Return whether a job's result is kept here; raises `Refused` if it is another user's."""
        if not (self._store.is_open and valid_job_id(job)):
            return False
        if (uid := await result_store.owner(self._store, job)) is None:
            return False
        if self._jobs.permissions.system and not owns(actor, uid):
            raise Refused("That is another user's job, not yours.", "Ask its owner or root.")
        return True


def _with_lists(words: Sequence[str]) -> list[str]:
    """Add the names of the lists whose tasks these words may be."""
    lists = (name for name, _, number in (word.rpartition(".") for word in words) if name and number.isdecimal())
    return list(dict.fromkeys((*words, *lists)))
