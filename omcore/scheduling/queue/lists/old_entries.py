"""Keeps a queue's memory bounded: only each user's latest ended entries stay loaded, and the rest is on disk."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Protocol

from omcore.errors import Refused
from omcore.jobs.store import valid_job_id
from omcore.scheduling.queue import batch_store
from omcore.scheduling.queue.lists import shelf
from omcore.scheduling.queue.queued import Queued, QueueServices
from omcore.scheduling.queue.store import Settings, Summary
from omcore.types import JobId, JobView

KEEP_LOADED = 50
"""Of each user's ended lists, and as many of the single jobs, of the batch jobs, and of workflows' failed steps."""


class Results(Protocol):
    """The results of single jobs; see `omcore.scheduling.queue.results`."""

    @property
    def kept_s(self) -> float: ...
    async def keep(self, uid: int, view: JobView) -> None: ...
    async def expire(self) -> None: ...


class OldEntries:
    """Takes ended entries out of memory, loads a list again when it is wanted, and deletes what is too old."""

    def __init__(self, shared: QueueServices, results: Results, add: Callable[[Settings, Summary], object]) -> None:
        self._jobs, self._store, self._entries = shared.jobs, shared.store, shared.entries
        self._results, self._add = results, add
        self._in_use = Counter[JobId]()
        self._turn = asyncio.Lock()  # a list that is on its way to the shelf is found in neither place
        self.shelved_bytes: dict[int, int] = {}  # by uid

    async def recall(self, job: JobId) -> None:
        """Load this list if it is shelved.  It stays loaded until the caller's next `await`.  Raises `Refused`."""
        if job in self._entries or job in self._jobs.homes or not (self._store.is_open and valid_job_id(job)):
            return
        async with self._turn:
            if job not in self._entries and (found := await shelf.load(self._store, job)):
                self._add(*found)

    @contextlib.contextmanager
    def using(self, job: JobId) -> Iterator[None]:
        """Keep an entry loaded."""
        self._in_use[job] += 1
        try:
            yield
        finally:
            self._in_use -= Counter([job])

    async def delete_oldest(self, uid: int) -> bool:
        """Delete a user's oldest ended entry; return False if there is none.  Raises `Refused`."""
        async with self._turn:
            shelved = await shelf.oldest(self._store, uid) if self.shelved_bytes.get(uid) else None
            loaded = next((one for one in self._ended() if one.uid == uid), None)
            if shelved and shelved not in self._in_use:
                await self._delete(shelved)
                self.shelved_bytes = await shelf.sizes(self._store)
            elif loaded is None:
                return False
            else:
                await (self._retire(loaded) if loaded.settings.number else self._delete(loaded.id))
        return True

    async def tidy(self) -> None:
        """Unload and delete entries as their number and age demand."""
        if self._store.is_open:
            with contextlib.suppress(Refused):
                async with self._turn:
                    await self._tidy()
        await self._results.expire()

    async def _tidy(self) -> None:
        before = time.time() - self._results.kept_s
        newer, old = Counter[tuple[int, bool, bool, bool]](), []
        for entry in reversed(self._ended()):
            is_failed_step = bool(entry.workflow and entry.counts["failed"])
            newer[kind := (entry.uid, entry.settings.is_list, bool(entry.settings.number), is_failed_step)] += 1
            if newer[kind] > KEEP_LOADED or entry.settings.ended < before:
                old.append(entry)
        await self._shelve([one for one in old if _is_plain_list(one)])
        for entry in old:
            if entry.ended and entry.id in self._entries and not _is_plain_list(entry):
                await self._retire(entry)
        await shelf.expire(self._store, before, frozenset(self._entries.ended))
        self.shelved_bytes = await shelf.sizes(self._store)
        self._entries.retired_steps = await batch_store.retired_steps(self._store)

    async def _shelve(self, lists: list[Queued]) -> None:
        restorable = {home.meta.task_of for home in self._jobs.homes.values() if home.checkpoints}
        lists = [one for one in lists if one.id not in restorable]
        rows = [(one.uid, one.size_bytes, one.view()) for one in lists]
        for entry in lists:  # first, so that no request changes it meanwhile
            self._entries.remove(entry.id)
        try:
            await shelf.put(self._store, rows)
        except Refused:
            for entry in lists:
                self._entries.add(entry)
            raise
        if lists:
            self._jobs.context.changed()

    def _ended(self) -> list[Queued]:
        ended = (one for one in self._entries.ended.values() if one.settings.ended and not one.settings.reader)
        return sorted((one for one in ended if one.id not in self._in_use), key=lambda one: one.settings.ended)

    async def _retire(self, entry: Queued) -> None:
        """Keep of an ended single job or batch job only its result."""
        await self._results.keep(entry.uid, entry.view())
        if entry.ended and entry.settings.number:
            await batch_store.retire(self._store, entry.settings, self._entries.retire(entry))
        elif entry.ended:
            await self._delete(entry.id)

    async def _delete(self, job: JobId) -> None:
        self._entries.remove(job)
        await self._store.delete(job)


def _is_plain_list(entry: Queued) -> bool:
    return entry.settings.is_list and not entry.settings.number
