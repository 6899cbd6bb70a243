"""Brings home the scratch files of a job that ends on another node, before its end is reported.

`omview run` returns only then, so that the next command finds the results.  The files of a part go to the job that it
left instead, wherever that runs, before its parent sees it exit.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from omcore.common.text import clean
from omcore.errors import CheckpointFailed, NotMovable, OmError, Refused
from omcore.files import scratch
from omcore.handoff.records import Epoch
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.jobs.store import GONE, valid_job_id
from omcore.moves.driver.polled_tasks import PolledTasks
from omcore.moves.driver.scratch_sender import ASK_S, MOVING, ScratchSender
from omcore.protocol import requests
from omcore.protocol.messages import BringFiles, ParkDoor
from omcore.runtime.handlers import Handlers
from omcore.transfer.stream import ImageReceiver, reserve_bytes
from omcore.types import Account, Actor, JobId, NodeId, replace

MOST_TOLD = 40
MOVING_S = 0.2


class ScratchHome:
    """Receives the scratch files of ended jobs from `scratch_sender.py`."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._taking: PolledTasks[scratch.Settled] = PolledTasks()

    def handlers(self) -> Handlers:
        return Handlers(nodes={BringFiles: self._answer})

    # -- where it ended

    async def bring(self, job: JobId, epoch: Epoch) -> None:
        """Send an ended job's private scratch files home, or keep them on this node."""
        await ScratchSender(self._jobs, self._jobs.copies[job], epoch, self._name(job)).run()

    # -- home

    async def _answer(self, sender: NodeId, question: BringFiles) -> ParkDoor:
        """Take the files of a job from the node where it ended; raises `NotMovable` or `Refused`."""
        if question.into:
            copy = self._jobs.copies.get(question.into)
            if copy is None or copy.home() != sender or not valid_job_id(question.job):
                raise NotMovable("That job does not run here.")
            return await self._receive(question, question.source or sender, self._jobs.records.owner(question.into))
        home = self._jobs.homes.get(question.job)
        if home is None or home.runner != sender:
            raise NotMovable("That job does not run there.")
        whole = self._jobs.homes.get(home.meta.part_of)
        if whole is None or whole.given_up:
            account = account_for(self._jobs, self._context.me, Actor(home.meta.uid, home.meta.user), home.id)
            reply = await self._receive(question, sender, account)
        elif whole.migrating:
            await asyncio.sleep(MOVING_S)
            return ParkDoor()
        else:  # sooner than the sender gives up, so that it learns which node is silent
            reply = await self._context.ask(
                whole.runner,
                BringFiles(home.id, question.size, whole.id, sender, question.receipt),
                ParkDoor,
                ASK_S / 2,
            )
        self.tell(home.id, _few(reply.told), reply.conflict)
        return reply

    async def _receive(self, question: BringFiles, source: NodeId, account: Account | None) -> ParkDoor:
        key = question.job, question.into
        if key not in self._taking:
            try:
                return await self._open(question, source, account)
            except OSError as error:
                raise Refused(f"{self._context.info.name} cannot receive them: {error.strerror}.") from error
        if (task := await self._taking.collect(key)) is None:
            return ParkDoor()
        return ParkDoor(done=True, told=_few(task.result().told), conflict=clean(task.result().conflict, 600))

    async def _open(self, question: BringFiles, source: NodeId, account: Account | None) -> ParkDoor:
        size = question.size
        if not 0 <= size <= self._jobs.room():
            raise Refused(f"{self._context.info.name} has no room for {size >> 20} MiB of files.")
        directory = self._jobs.images / f"{question.job}-scratch{question.into}"
        self._discard(directory)
        if account is None:
            directory.mkdir(mode=0o700)
        else:
            await asyncio.to_thread(self._jobs.permissions.directory, account, str(directory))
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(self._discard, directory)
            receiver = self._jobs.transfers.receiver(source, directory, reserve_bytes(size), account=account)
            undo.push_async_callback(receiver.close)
            address = await receiver.listen()
            undo.pop_all()
        taking = asyncio.create_task(self._take(question, receiver, directory, account))
        self._taking.add((question.job, question.into), taking)
        self._context.tasks.keep(taking)
        return ParkDoor(address=address, key=receiver.secret)

    async def _take(
        self, question: BringFiles, receiver: ImageReceiver, directory: Path, account: Account | None
    ) -> scratch.Settled:
        try:
            await receiver.connected()
            await receiver.sealed()
            return await self._settle(question.into, directory, account)
        finally:
            with contextlib.suppress(OmError):
                await receiver.close()
            self._discard(directory)

    async def _settle(self, into: JobId, directory: Path, account: Account | None) -> scratch.Settled:
        """Unpack an ended job's scratch files to their paths on this machine, or in the pod of the job `into`."""
        if not into:
            return await self._jobs.permissions.as_user(account).do(scratch.settle, str(directory))
        if (copy := self._jobs.copies.get(into)) is not None:
            await copy.checkpointed()
        if (pod := self._jobs.running_pod(into)) is None:
            raise Refused(MOVING)
        try:
            return await pod.merge(directory)
        except CheckpointFailed as error:
            raise Refused(error.text if pod.phase == "running" else MOVING) from error

    def _discard(self, directory: Path) -> None:
        """Rename a directory at once and delete it later, because the next attempt reuses its name."""
        gone = directory.with_name(f"{directory.name}-{self._context.now()}{GONE}")
        with contextlib.suppress(FileNotFoundError):
            directory.rename(gone)
            self._jobs.image_cleanup.remove(gone)

    def _name(self, job: JobId) -> str:
        home = self._jobs.homes.get(job)
        return home.meta.name if home else self._jobs.records.about(job).name or job[:8]

    def tell(self, job: JobId, told: tuple[str, ...], conflict: str = "") -> None:
        """Say what became of a job's files: in the events, and on its terminal or on that of the job that it left.

        After a conflict that job fails, since no version of the file is what one machine would have had.
        """
        home = self._jobs.homes.get(job)
        whole = self._jobs.ancestry(home)[-1] if home else None
        if conflict and whole is not None and not whole.meta.spoiled:
            whole.write_down(replace(whole.meta, spoiled=clean(conflict, 400)))
        for sentence in told:
            self._context.cluster.event("kept", self._name(whole.id if whole else job), sentence)
            if whole is not None:
                whole.terminal.tell(requests.Notice(sentence))


def _few(told: tuple[str, ...]) -> tuple[str, ...]:
    """Return these sentences sanitized and shortened to fit a message."""
    if len(told) > MOST_TOLD:
        told = (*told[: MOST_TOLD - 1], f"and likewise for {len(told) - MOST_TOLD + 1} more files")
    return tuple(clean(sentence, 600) for sentence in told)
