"""Lists the frozen copies of jobs that unfinished moves left here, and lets the user resolve them without the home."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import time
from collections.abc import AsyncIterator
from pathlib import Path

from omcore.errors import OmError, RemoteProtocolError, UsageError
from omcore.handoff.inputs import Carried, Carry
from omcore.handoff.records import AS_DEST, CopyState, Record
from omcore.host.sensors.job_usage import tree_figures
from omcore.jobs.ownership import check_holder
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.protocol import messages, requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import JobId, NodeId, StoppedCopy, StoppedView

ANSWER_S = 3.0
MOST_TOLD = 500
"""The maximum number of copies in one answer; any more are omitted, but there are never that many."""
SHOWN = 12
"""Length of the confirmation code that a destination prints when the user voids its copy."""
PARKED = "parked"
AS_SOURCE = (CopyState.FROZEN, CopyState.SEALED)


def confirmation_code(record: Record) -> str:
    """Return a code, short enough to dictate, that proves to the source which move the destination gave up."""
    said = f"{record.job} {record.move}".encode() + (record.session or b"")
    return hashlib.sha256(said).hexdigest()[:SHOWN]


class StoppedCopies:
    """The frozen copies of jobs that unfinished moves have left on one node."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskStopped: self._answer},
            front_ends={requests.AskStopped: lambda _, __: self.everywhere(), requests.Carry: self._carry},
        )

    async def _answer(self, _: NodeId, __: messages.AskStopped) -> messages.StoppedHere:
        return messages.StoppedHere(await self.here())

    def _carry(self, caller: Caller, request: requests.Carry) -> str:
        check_holder(self._jobs, request.job, caller.actor)
        return self.carry(request.job, request.word, request.said)

    async def here(self) -> tuple[StoppedCopy, ...]:
        """Return the stopped copies on this node."""
        copies = [one for one in self._jobs.copies.values() if one.machine.state in AS_SOURCE + AS_DEST or parked(one)]
        return tuple([await self._copy(one) for one in copies[:MOST_TOLD]])

    async def _copy(self, copy: LocalCopy) -> StoppedCopy:
        record = copy.machine.held
        epoch = record.pod if record.state in AS_DEST else record.move or record.epoch
        size, written = await asyncio.to_thread(_size_and_mtime, self._jobs.records.images(copy.id, epoch))
        figures = tree_figures(copy.pod.root_pid) if copy.pod is not None and copy.pod.root_pid else None
        return StoppedCopy(
            job=copy.id,
            state=PARKED if parked(copy) else record.state.value,
            home=record.authority,
            peer=record.peer or NodeId(""),
            epoch=record.move or record.epoch,
            images_bytes=size,
            rss_bytes=figures.rss_bytes if figures else 0,
            age_s=max(0.0, time.time() - written) if written else None,
        )

    async def everywhere(self) -> AsyncIterator[StoppedView]:
        """Yield this node's stopped copies, then those of the other nodes as they answer."""
        yield StoppedView(self._context.info.number, self._context.info.name, await self.here())
        context, question = self._context, messages.AskStopped()
        async for node, told in context.ask_each(context.others(), question, messages.StoppedHere, ANSWER_S):
            number, name = context.cluster.number(node), context.cluster.name(node)
            try:
                if isinstance(told, OmError):
                    raise told
                yield StoppedView(number, name, checked(told.copies))
            except OmError as error:
                yield StoppedView(number, name, error=error.text)

    # -- the user's decisions

    def carry(self, job: JobId, word: str, said: str = "") -> str:
        """Apply `omview resolve JOB void|voided|drop` to the job's frozen copy here; return a message for the user.

        Raises `UsageError` if there is no such copy or the choice does not apply to it.
        """
        copy = self._jobs.copies.get(job)
        record = copy.record if copy else None
        if copy is None or record is None or not (record.state in AS_SOURCE + AS_DEST or parked(copy)):
            raise UsageError("This node holds no stopped copy of that job.", "See: omview ps --stopped")
        match Carry(word) if word in tuple(Carry) else None:
            case Carry.VOID if record.state in AS_DEST:
                return self._void(copy, record)
            case Carry.VOIDED if record.state is CopyState.SEALED:
                return self._voided(copy, record, said)
            case Carry.DROP if record.state is not CopyState.FROZEN:
                copy.feed(Carried(Carry.DROP))
                return "The stopped copy on this node is deleted."
            case Carry.VOID:
                raise UsageError(
                    "This node is the source of that move.", "On its destination, run: omview resolve JOB void."
                )
            case Carry.VOIDED:
                raise UsageError("This node is not the source of that move, or resumes the job automatically.")
            case _:
                raise UsageError(f"{word} is not a valid choice for a stopped copy.", "void, voided or drop")

    def _void(self, copy: LocalCopy, record: Record) -> str:
        copy.feed(Carried(Carry.VOID))
        source = self._context.cluster.name(record.peer) if record.peer else "the source"
        text = f"omview resolve {copy.id[:8]} voided {confirmation_code(record)}"
        return f"The copy on this node will never run. Now on {source}: {text}"

    def _voided(self, copy: LocalCopy, record: Record, said: str) -> str:
        if said and said.strip().lower() != confirmation_code(record):
            raise UsageError(
                "That code does not match this move.", "Get it on the destination: omview resolve JOB void"
            )
        copy.feed(Carried(Carry.VOIDED, record.session if said else None))
        return "The job has resumed on this node, from the freeze."


def parked(copy: LocalCopy) -> bool:
    """Return True if images are all that is left of the job, and could not be restored so far."""
    return bool(copy.machine.parked) and copy.machine.state is CopyState.RUNNING


def _size_and_mtime(images: Path) -> tuple[int, float]:
    """Return the size of an image directory and the Unix time of its newest file (0 if it is empty)."""
    size, newest = 0, 0.0
    with contextlib.suppress(OSError):
        for path in images.iterdir():
            found = path.stat()
            size, newest = size + found.st_size, max(newest, found.st_mtime)
    return size, newest


def checked(copies: tuple[StoppedCopy, ...]) -> tuple[StoppedCopy, ...]:
    """Validate the stopped copies that another node reported; raises `RemoteProtocolError`."""
    states = {state.value for state in AS_SOURCE + AS_DEST} | {PARKED}
    for one in copies:
        if one.state not in states or min(one.images_bytes, one.rss_bytes) < 0 or len(one.job) != 32:
            raise RemoteProtocolError("an invalid stopped copy")
    return copies
