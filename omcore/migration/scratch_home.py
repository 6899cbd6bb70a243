"""A job that ends away from home: what it kept in /tmp and its like comes home before anybody hears of the end.

`omview run` returns only then, so that the next command finds the results.  The files of a part go to the
job that it left instead, wherever that runs, before its parent hears of the end.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

from omcore.config import move_ports
from omcore.errors import NotMovable, OmError, Refused
from omcore.files import scratch
from omcore.files.as_user import as_owner
from omcore.handoff.records import Epoch
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import GONE, valid_job_id
from omcore.protocol import requests
from omcore.protocol.messages import BringFiles, ParkDoor
from omcore.runtime.handlers import Handlers
from omcore.shim.scratch_image import FILE
from omcore.text import clean
from omcore.transfer.stream import BulkReceiver, BulkSender, Ticket, new_ticket, reserve_bytes
from omcore.trust.tokens import join_address
from omcore.types import Account, Actor, JobId, NodeId

log = logging.getLogger(__name__)

ASK_S = 20.0
WAIT_S = 5.0
"""How long home's answer waits for its disk before it says "not yet"."""
MOST_TOLD = 40
AGAIN_S, MOVING_S = 2.0, 0.2


class ScratchHome:
    """Both ends of that way."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._taking: dict[tuple[JobId, JobId], asyncio.Task[tuple[str, ...]]] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={BringFiles: self._answer})

    # -- where it ended

    async def bring(self, held: LocalCopy, epoch: Epoch) -> None:
        """Bring home what an ended job left in its own places; tried until home has it, or nobody is asked any more."""
        said = ""
        while (home := held.home()) is not None and (pod := held.pods.get(epoch)) is not None:
            try:
                images = await held.pod_options.images(epoch)
                size = await pod.bring(images)
                await self._send(held, images, size, home)
                if (gone := self._jobs.records.put_away_images(held.id, epoch)) is not None:
                    self._jobs.image_cleanup.remove(gone)
                return
            except (OmError, OSError) as error:
                text = error.text if isinstance(error, OmError) else str(error.strerror)
            if text != said:
                said = text
                log.warning("files of an ended job wait job=%s error=%s", held.id[:8], text)
                self._context.cluster.event(
                    "error", self._name(held.id), f"has ended; its files wait here for its home: {text}"
                )
            await asyncio.sleep(AGAIN_S)

    async def _send(self, held: LocalCopy, images: Path, size: int, home: NodeId) -> None:
        account = self._jobs.records.owner(held.id)
        while True:
            door = await self._context.ask(home, BringFiles(held.id, size), ParkDoor, ASK_S)
            if door.done:
                return
            if not door.address:
                continue
            ticket = Ticket(door.key[:16], door.key[16:])
            way = self._jobs.ways.to(home)
            fork_server = self._jobs.fork_server
            stream = BulkSender(images, door.address, ticket, fork_server=fork_server, account=account, way=way)
            try:
                await stream.start()
                await stream.go([FILE])
                await stream.seal()
                await stream.delivered()
            finally:
                await stream.close()

    # -- home

    async def _answer(self, sender: NodeId, question: BringFiles) -> ParkDoor:
        """Take the files of a job from the node where it ended; raises `NotMovable` or `Refused`."""
        if question.into:
            held = self._jobs.held.get(question.into)
            if held is None or held.home() != sender or not valid_job_id(question.job):
                raise NotMovable("That job does not run here.")
            return await self._receive(question, question.source or sender, self._jobs.records.owner(question.into))
        home = self._jobs.homes.get(question.job)
        if home is None or home.owner != sender:
            raise NotMovable("That job does not run there.")
        whole = self._jobs.homes.get(home.meta.part_of)
        if whole is None or whole.given_up:
            account = account_for(self._jobs, self._context.me, Actor(home.meta.uid, home.meta.user), home.id)
            door = await self._receive(question, sender, account)
        elif whole.moving:
            await asyncio.sleep(MOVING_S)
            return ParkDoor()
        else:
            door = await self._context.ask(
                whole.owner, BringFiles(home.id, question.size, whole.id, sender), ParkDoor, ASK_S
            )
        self.tell(self._jobs.ancestry(home)[-1].id, _few(door.told))
        return door

    async def _receive(self, question: BringFiles, source: NodeId, account: Account | None) -> ParkDoor:
        key = question.job, question.into
        task = self._taking.get(key)
        if task is None:
            return await self._open(question, source, account)
        await asyncio.wait({task}, timeout=WAIT_S)
        if not task.done():
            return ParkDoor()
        self._taking.pop(key, None)
        return ParkDoor(done=True, told=_few(task.result()))

    async def _open(self, question: BringFiles, source: NodeId, account: Account | None) -> ParkDoor:
        size = question.size
        if not 0 <= size <= self._jobs.room():
            raise Refused(f"{self._context.info.name} has no room for {size >> 20} MiB of files.")
        directory = self._jobs.records.image_root / f"{question.job}-scratch{question.into}"
        self._put_away(directory)
        if account is None:
            directory.mkdir(mode=0o700)
        else:
            await asyncio.to_thread(self._jobs.permissions.directory, account, str(directory))
        ticket, host = new_ticket(), self._context.cluster.host_towards(source)
        receiver = BulkReceiver(
            directory,
            ticket,
            reserve_bytes(size),
            host,
            move_ports(self._context.config),
            fork_server=self._jobs.fork_server,
            account=account,
            patience=self._context.patience(source),
        )
        try:
            port = await receiver.start()
        except BaseException:
            await receiver.close()
            raise
        taking = asyncio.create_task(self._take(question, receiver, directory, account))
        self._taking[question.job, question.into] = taking
        self._context.tasks.keep(taking)
        return ParkDoor(address=join_address(host, port), key=ticket.transfer + ticket.key)

    async def _take(
        self, question: BringFiles, receiver: BulkReceiver, directory: Path, account: Account | None
    ) -> tuple[str, ...]:
        try:
            await receiver.connected()
            await receiver.sealed()
            return await self._settle(question.into, directory, account)
        finally:
            with contextlib.suppress(OmError):
                await receiver.close()
            self._put_away(directory)

    async def _settle(self, into: JobId, directory: Path, account: Account | None) -> tuple[str, ...]:
        """Put the files in their places: on this machine, or in the pod of the job `into`."""
        if not into:
            looker = self._jobs.permissions.looker
            return await asyncio.to_thread(as_owner, looker, account, scratch.settle, str(directory), tuple[str, ...])
        if (pod := self._jobs.running_pod(into)) is None:
            raise Refused("its job is moving")
        return await pod.merge(directory)

    def _put_away(self, directory: Path) -> None:
        """Out of sight at once, for the next attempt takes the same name."""
        gone = directory.with_name(f"{directory.name}-{self._context.now()}{GONE}")
        with contextlib.suppress(FileNotFoundError):
            directory.rename(gone)
            self._jobs.image_cleanup.remove(gone)

    def _name(self, job: JobId) -> str:
        home = self._jobs.homes.get(job)
        return home.meta.name if home else self._jobs.records.about(job).name or job[:8]

    def tell(self, job: JobId, told: tuple[str, ...]) -> None:
        """Say of which files there are two now: to who looks at the cluster, and on the job's own terminal."""
        for sentence in told:
            self._context.cluster.event("kept", self._name(job), sentence)
            if (home := self._jobs.homes.get(job)) is not None:
                home.terminal.tell(requests.Notice(sentence))


def _few(told: tuple[str, ...]) -> tuple[str, ...]:
    """Return these sentences as harmless text that fits a message."""
    if len(told) > MOST_TOLD:
        told = (*told[: MOST_TOLD - 1], f"of {len(told) - MOST_TOLD + 1} more files there are two now")
    return tuple(clean(sentence, 600) for sentence in told)
