"""Manages a process that is leaving its job, until a deputy has replaced it.

It moves as every job does, with two differences.  It is saved alone (`shim/part.py`).  And when all of it has been
sent, just before the destination may restore it, it becomes its deputy by one execve().  Before that call the process
is the job, and every failure lets it resume where it is.  After it the images are the job.

A streamed process is replaced only after the commit, by `jobs/runner/held_part.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from omcore.adoption import image
from omcore.adoption.deputy_registry import is_deputy_in_place
from omcore.adoption.inspection import Inspection, stand
from omcore.adoption.part_rules import STOPPED, shares_input
from omcore.common import faults
from omcore.common.stored import replace_file
from omcore.errors import IN_A_MOMENT, NEEDS_CRIU, TRANSIENT, CheckpointFailed, NotMovable, PodError
from omcore.handoff.records import FIRST, CopyState, Record
from omcore.handoff.source_restart import part_record
from omcore.host import injected
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.frozen_check import Frozen, lasting, losses_of
from omcore.jobs.store import RecordStore
from omcore.pods.control.part import Departure, Streams
from omcore.pods.control.pod import DumpReport
from omcore.preflight.steps import Look, Seen
from omcore.preflight.surroundings import Surroundings
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages.parts import BeginPart
from omcore.shim.protocol import Scratch
from omcore.types import Check, replace

log = logging.getLogger(__name__)

ORIGIN = "origin"

Objection = Callable[[Surroundings, Iterable[Check]], str]
"""Returns why a process must stay although it could leave, or ""."""


class Origin(msgspec.Struct, frozen=True):
    """The process from which a part was made; stored beside the part's record."""

    pid: int
    start: int  # clock ticks since boot
    gone: bool = False  # its deputy has replaced it


class Leaver:
    """A process that is leaving its job; `jobs/runner/source.py` has it saved and replaced during its move."""

    def __init__(
        self,
        jobs: Jobs,
        order: BeginPart,
        question: Look,
        inspection: Inspection,
        line: Departure,
        objection: Objection | None,
    ) -> None:
        self._jobs = jobs
        self._job = order.part
        self._question = question
        self._inspection = inspection
        self._line = line
        self._objection = objection
        self._lock = asyncio.Lock()  # it is replaced or let go, never both
        self.whole = order.job
        self.pid = inspection.standing.pid
        self.shim_pid = line.shim_pid
        self.began = jobs.context.now()
        self.worker = inspection.standing.worker
        self.gone = False
        self.over = False

    def seen(self) -> Seen:
        """Return the preflight result for the process; raises NotMovable if it is no longer leaving."""
        if self.over or self._inspection.seen is None:
            raise NotMovable("It stays in its job.")
        return self._inspection.seen

    def write_down(self) -> None:
        """Store the process's PID, start time and whether it was replaced, for a restarted engine; raises OSError."""
        origin = Origin(self.pid, self._inspection.standing.start, self.gone)
        replace_file(self._jobs.records.root / self._job / ORIGIN, pack(origin), sync=False)

    async def save(self, images: Path, timeout: float, scratch: Scratch | None, streamed: bool = False) -> DumpReport:
        """Stop the process and write its images; on OmError it keeps running."""
        criu, records, surroundings = self._jobs.criu, self._jobs.records, self._inspection.standing
        if criu is None:
            raise CheckpointFailed("There is no CRIU here.", "omview doctor --fix", code=NEEDS_CRIU)
        if scratch is not None:  # should it be restored here after all, then with the files that it took along
            records.write_files(self._job, replace(records.files(self._job), apart=scratch.elsewhere))
        key = surroundings.ends[surroundings.tty_fds[0]].key if surroundings.tty_fds else surroundings.tty_key
        streams = Streams(
            tty=surroundings.tty_fds,
            key=key,
            names=tuple(image.names(surroundings)),
            shared=shares_input(surroundings),
            relayed=surroundings.relayed,
            trapped=surroundings.trapped,
            in_turns=surroundings.in_turns,
        )
        async with self._lock:
            self.seen()
            done = await self._line.save(
                criu, images, streams, scratch, first=self._jobs.first_number(), timeout=timeout, streamed=streamed
            )
        log.info("part saved pid=%d parent_ms=%.1f ms=%.1f", self.pid, done.parent / 1e3, done.took / 1e3)
        faults.point("source.part.saved")
        return DumpReport(done.bytes, done.tasks, done.took / 1e6, 0.0)

    async def look_again(self, terms: MoveTerms) -> Frozen:
        """Judge the stopped process; raises CheckpointFailed for an obstacle, or if its ties have changed."""
        owner = self._jobs.permissions.as_user(self._jobs.records.owner(self._job))
        inspection = await owner.do(stand, self._question)
        checks = [check for check in inspection.checks if check.code != STOPPED]
        seen = inspection.seen
        losses = losses_of([*checks, *lasting(seen.checks if seen else ())], terms)
        before, now = self._inspection.standing, inspection.standing
        if _ties(now) != _ties(before):
            raise CheckpointFailed("it has just changed what it is connected to", IN_A_MOMENT, code=TRANSIENT)
        if self._objection is not None and (why := self._objection(now, checks)):
            raise CheckpointFailed(why)
        return Frozen(losses, seen.needs if seen else None)

    def _deputy(self) -> tuple[bytes, list[str]]:
        """Return the deputy's program and its arguments."""
        surroundings = self._inspection.standing
        digits = "".join(map(str, surroundings.tty_fds)), "".join(map(str, surroundings.pipe_fds))
        witness = "+witness" if surroundings.has_children else ""
        words = [self._job, *digits, ("shared" if shares_input(surroundings) else "own") + witness]
        return injected.deputy(), words

    async def keep(self) -> None:
        """Have the process held until its verdict, even if this engine dies; raises OmError."""
        async with self._lock:
            self.seen()
            faults.point("source.part.armed")
            await self._line.replace(*self._deputy(), on_verdict=True)
            await self._line.close()

    async def replace(self) -> None:
        """Replace the process with its deputy; on OmError the process is unchanged."""
        surroundings = self._inspection.standing
        program, words = self._deputy()
        async with self._lock:
            self.seen()
            faults.point("source.part.armed")
            try:
                await self._line.replace(program, words)
            except CheckpointFailed, PodError:
                await self._line.close()  # rules out a late execve(), so the kernel's answer is final
                self.over = not await asyncio.to_thread(is_deputy_in_place, self.pid, surroundings.start, self._job)
                if self.over:
                    raise
            self.gone = self.over = True
            faults.point("source.part.execed")
            with contextlib.suppress(OSError):  # a starting engine then asks the kernel
                self.write_down()

    async def let_go(self) -> None:
        """Resume the process unless it was replaced or awaits its verdict."""
        async with self._lock:
            await self._line.close()
            self.over = True


def _ties(surroundings: Surroundings) -> tuple[object, ...]:
    as_worker = surroundings.worker, surroundings.for_files, surroundings.relayed, bool(surroundings.regions)
    kept = surroundings.trapped, surroundings.in_turns
    return surroundings.start, surroundings.ends, as_worker, kept, shares_input(surroundings)


def recovered(records: RecordStore, record: Record) -> Record:
    """After a restart, update a leaving part's record by whether a deputy has replaced its process.  Blocking."""
    path = records.root / record.job / ORIGIN
    if record.pod != FIRST or record.move is None or record.part or not path.exists():
        return record
    origin = unpack(path.read_bytes(), Origin)
    if origin.gone or record.state is CopyState.SEALED or is_deputy_in_place(origin.pid, origin.start, record.job):
        with contextlib.suppress(OSError):
            replace_file(path, pack(replace(origin, gone=True)), sync=False)
        return part_record(record)
    shutil.rmtree(records.images(record.job, record.move), ignore_errors=True)  # they would make a second copy
    return record
