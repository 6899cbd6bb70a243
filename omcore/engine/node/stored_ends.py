"""Stores the end and the last output of a guest whose home is silent, so that a reboot does not run the task again.

A starting engine puts the job's record back on tmpfs.  The job is then one that has ended here and has no pod, and its
home hears of it in the usual way.  An end that is confirmed in time never touches the disk.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import time

import msgspec

from omcore.common import stored
from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import CopyState, Record
from omcore.jobs.info import About
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.streams import Undelivered
from omcore.jobs.store import RECORD, valid_job_id
from omcore.keys.private_files import sync_path
from omcore.types import Account, JobId

log = logging.getLogger(__name__)

KEEP_S = 30 * 24 * 3600.0
MOST_BYTES, MOST_OF_A_JOB = 256 << 20, 4 << 20
BLOCK_BYTES = 4096  # the least that a file takes


class StoredEnd(msgspec.Struct, frozen=True):
    """The file of one job.  `about` and `owner` are needed to list the job, and to take it over."""

    record: Record
    output: Undelivered
    about: About
    owner: Account | None


class StoredEnds:
    """Keeps one file for each ended guest with a reservation or checkpoints, until its home confirms the end."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._root = jobs.context.paths.state / "ended"
        self._sizes: dict[JobId, int] = {}  # of the files on disk
        self._seen: set[JobId] = set()  # unconfirmed at the last tick
        self._unwanted: set[JobId] = set()
        self._failed: set[JobId] = set()
        self._working: asyncio.Task[None] | None = None

    def recover(self) -> dict[JobId, Undelivered]:
        """Put back the records that a reboot has removed, and return those jobs' output.  Call this in a thread."""
        records, found = self._jobs.records, {}
        for path in self._root.glob("*"):
            job = JobId(path.name)
            try:
                stat, has_record = path.stat(), (records.root / job / RECORD).exists()
                if path.suffix == ".new" or (not has_record and stat.st_mtime < time.time() - KEEP_S):
                    path.unlink()
                elif valid_job_id(job) and (end := stored.read(path, StoredEnd)) and end.record.job == job:
                    if not has_record:
                        records.write_about(job, end.about)
                        records.write_owner(job, end.owner)
                        records.write(end.record)
                    found[job], self._sizes[job] = end.output, max(stat.st_size, BLOCK_BYTES)
            except OSError as error:
                log.error("stored end not recovered job=%s error=%s", job[:8], error)
        return found

    def tick(self) -> None:
        """Once a second, store the ends that were already unconfirmed at the last tick, and delete confirmed ones."""
        before, self._seen = self._seen, self._unconfirmed()
        self._unwanted &= self._seen
        self._failed &= self._seen
        late = (before & self._seen) - self._unwanted
        if (late or self._confirmed()) and (self._working is None or self._working.done()):
            self._working = asyncio.create_task(self._update(late))

    async def close(self) -> None:
        """Store every unconfirmed end: the machine may be going down."""
        if self._working is not None:
            await asyncio.wait({self._working})
        await self._update(self._unconfirmed())

    def _unconfirmed(self) -> set[JobId]:
        ended = (copy for copy in self._jobs.copies.values() if copy.machine.state is CopyState.ENDED)
        return {copy.id for copy in ended if copy.home() != self._jobs.context.me and copy.id not in self._sizes}

    def _confirmed(self) -> list[JobId]:
        copies = ((job, self._jobs.copies.get(job)) for job in self._sizes)
        # A copy without a record is still looking for its pod.
        return [job for job, copy in copies if not copy or (copy.record and copy.record.state is not CopyState.ENDED)]

    async def _update(self, late: set[JobId]) -> None:
        for job in self._confirmed():
            with contextlib.suppress(OSError):  # tried again in a second
                await asyncio.to_thread((self._root / job).unlink, missing_ok=True)
                del self._sizes[job]
        for copy in filter(None, map(self._jobs.copies.get, late)):
            try:
                await self._store(copy)
            except OSError as error:
                if copy.id not in self._failed:
                    log.error("end not stored job=%s error=%s", copy.id[:8], error)
                self._failed.add(copy.id)

    async def _store(self, copy: LocalCopy) -> None:
        records, record = self._jobs.records, copy.record
        if record is None or record.end is None:
            return
        about, owner = records.about(copy.id), records.owner(copy.id)
        unfinished = copy.ending.files_lost or outcome_of(EndRecord(end=record.end)).kind == "interrupted"
        if (about.request is None and not about.checkpoints) or unfinished:
            self._unwanted.add(copy.id)
        elif output := copy.streams.undelivered(record.end.totals):
            room = min(MOST_OF_A_JOB, MOST_BYTES - sum(self._sizes.values()))
            self._sizes[copy.id] = await asyncio.to_thread(self._write, StoredEnd(record, output, about, owner), room)

    def _write(self, end: StoredEnd, room_bytes: int) -> int:
        data = stored.encode(end)
        if (size := max(len(data), BLOCK_BYTES)) > room_bytes:
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
        self._root.mkdir(mode=0o700, exist_ok=True)
        stored.replace_file(self._root / end.record.job, data, sync=True)
        sync_path(self._root)
        sync_path(self._root.parent)
        return size
