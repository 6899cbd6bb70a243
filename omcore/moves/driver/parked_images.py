"""Parks images at home for a job that must be killed before it is restored (`omview migrate --park-images`).

If a job holds file locks, its stopped copy must die before the new one is restored.  It then exists only in the memory
of two nodes, and is lost if both lose power.  So the source first has home store the images on disk, encrypted, and
until then withholds the destination's HELD from its state machine, as if it were late.  The images are deleted when the
job resumes.  If it is lost, the user can start a new job from them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import shutil
from pathlib import Path

from omcore.capture.criu_images import RELAY
from omcore.common import faults
from omcore.errors import NotMovable, OmError, Refused
from omcore.handoff.inputs import NotParked
from omcore.handoff.messages import Held
from omcore.handoff.records import FIRST, CopyState, Epoch, Phase, first_journal, first_record
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.move_steps import failure_of
from omcore.jobs.store import new_job_id
from omcore.keys.vault import load_images, store_images, vault_key
from omcore.moves.driver.polled_tasks import PolledTasks
from omcore.pods.control.connection import Counters
from omcore.protocol.frames import STREAMS
from omcore.protocol.messages import ParkDoor, ParkImages
from omcore.runtime.handlers import Handlers
from omcore.transfer.stream import ImageReceiver, reserve_bytes
from omcore.types import JobId, NodeId, replace

log = logging.getLogger(__name__)

ASK_S = 20.0
PATIENCE_S = 120.0
"""Roll the move back if home has not parked the images in this time.  The job is frozen meanwhile."""


class ParkedImages:
    """Parks the images of this home's jobs, and asks other homes to park those of guests."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._taking: PolledTasks[None] = PolledTasks()
        self._asking: dict[JobId, asyncio.Task[None]] = {}
        self._done: set[tuple[JobId, Epoch]] = set()
        self._beginning: set[JobId] = set()  # the lost jobs that begin again

    def handlers(self) -> Handlers:
        return Handlers(nodes={ParkImages: self._answer})

    # -- source

    def may_hear(self, job: JobId, message: object) -> bool:
        """Return whether the source's state machine may receive a message now.

        HELD makes it kill the frozen job, so that message starts the parking and is dropped until the parking is done.
        """
        copy = self._jobs.copies[job]
        record = copy.record
        if not isinstance(message, Held) or record is None or record.state is not CopyState.SEALED:
            return True
        if record.killed or record.move != message.epoch or self._jobs.records.parks(copy.id) != message.epoch:
            return True
        if (copy.id, message.epoch) in self._done:
            return True
        if copy.id not in self._asking:
            work = self._asking[copy.id] = self._context.spawn(self._ask(copy, message.epoch, record.authority))
            work.add_done_callback(lambda _: self._asking.pop(copy.id, None))
        return False

    async def _ask(self, copy: LocalCopy, epoch: Epoch, home: NodeId) -> None:
        """Have home park the images of this move, and report a failure to the state machine."""
        images, name = self._jobs.records.images(copy.id, epoch), self._context.cluster.name(home)
        try:
            sizes = await asyncio.to_thread(lambda: {path.name: path.stat().st_size for path in images.glob("*.img")})
            size = sum(sizes.values())
            async with asyncio.timeout(PATIENCE_S + size / 1e6):
                while True:
                    question = ParkImages(copy.id, epoch.generation, epoch.number, size)
                    reply = await self._context.ask(home, question, ParkDoor, ASK_S)
                    if reply.done:
                        break
                    if reply.address:
                        stream = self._jobs.transfers.sender(home, images, reply.address, reply.key)
                        await stream.send_all(sorted(sizes))
        except (OmError, OSError, TimeoutError) as error:
            text, _, _ = failure_of(error)
            copy.feed(NotParked(epoch, f"its images could not be parked on {name}: {text}"))
        else:
            faults.point("source.park.done")
            self._done = {one for one in self._done if one[0] != copy.id} | {(copy.id, epoch)}

    # -- home

    async def _answer(self, sender: NodeId, question: ParkImages) -> ParkDoor:
        """Handle a source's request to park the images of its current move; raises `NotMovable` or `Refused`."""
        epoch = Epoch(question.generation, question.number)
        home = self._jobs.homes.get(question.job)
        move = home.machine.journal.move if home is not None and home.machine.journal is not None else None
        asked = move is not None and (move.source, move.epoch, move.phase) == (sender, epoch, Phase.FREEZE)
        if home is None or not asked:
            raise NotMovable("That job does not move from there.")
        key = question.job, epoch
        if key not in self._taking:
            if home.parked == epoch:
                return ParkDoor(done=True)
            here = self._jobs.records.images(question.job, epoch)
            if (here / RELAY).exists():  # this node is an end of the move itself
                self._taking.add(key, self._context.spawn(self._store(home, epoch, here)))
            else:
                return await self._open(home, epoch, sender, question.size)
        if (task := await self._taking.collect(key)) is None:
            return ParkDoor()
        if (error := task.exception()) is not None:
            if isinstance(error, OSError):
                raise Refused(f"they cannot be written to its disk: {error.strerror}") from error
            raise error
        return ParkDoor(done=True)

    async def _open(self, home: HomeJob, epoch: Epoch, source: NodeId, size: int) -> ParkDoor:
        """Open a listener for the images, which stay in memory until they are on disk."""
        if not 0 <= size <= self._jobs.room():
            raise Refused(f"{self._context.info.name} has no room for {size >> 20} MiB of images.")
        directory = self._jobs.images / f"{home.id}-parking"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(mode=0o700)
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(shutil.rmtree, directory, ignore_errors=True)
            receiver = self._jobs.transfers.receiver(source, directory, reserve_bytes(size))
            undo.push_async_callback(receiver.close)
            address = await receiver.listen()
            undo.pop_all()
        self._taking.add((home.id, epoch), self._context.spawn(self._receive(home, epoch, receiver, directory)))
        return ParkDoor(address=address, key=receiver.secret)

    async def _receive(self, home: HomeJob, epoch: Epoch, receiver: ImageReceiver, directory: Path) -> None:
        try:
            await receiver.connected()
            await receiver.sealed()
            await self._store(home, epoch, directory)
        finally:
            await receiver.close()
            await asyncio.to_thread(shutil.rmtree, directory, True)

    async def _store(self, home: HomeJob, epoch: Epoch, images: Path) -> None:
        key = await asyncio.to_thread(vault_key, self._context.paths.state)
        size = await asyncio.to_thread(store_images, images, home.parking_place(epoch), key, parked_of(home))
        home.parked = epoch
        log.info("images parked job=%s bytes=%d", home.id[:8], size)

    # -- the user's decision about a lost job

    async def settle(self, old: HomeJob, choice: str) -> str:
        """Start a new job from a lost job's parked images, or delete them.  Return a message for the user."""
        name = old.meta.name
        if old.id in self._beginning:
            raise Refused(f"{name} is being brought back already.", "See: omview jobs")
        if choice == "drop":
            old.unpark()
            return f"The images of {name} are deleted."
        if choice != "salvage":
            raise Refused(f"{name} is lost, and its images are parked here.", f"omview resolve {name} salvage or drop")
        self._beginning.add(old.id)
        try:
            new = await self._begin_again(old)
        except OSError as error:
            raise Refused(f"{name} cannot be brought back: {error.strerror}.", "Its images stay parked.") from error
        finally:
            self._beginning.remove(old.id)
        name, here = new.meta.name, self._context.info.name
        return f"{name} has resumed on {here}, from the freeze, as a new job: omview attach {name}"

    async def _begin_again(self, old: HomeJob) -> HomeJob:
        jobs, parked = self._jobs, old.parked
        if parked is None:
            raise Refused(f"Nothing of {old.meta.name} is parked here.")
        job, token, me = new_job_id(), secrets.token_bytes(16), self._context.me
        record, file = first_record(job, me, token), old.parking_place(parked)
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(jobs.homes_store.forget, job)
            name = jobs.free_name(old.meta.name, old.meta.uid)
            meta = replace(old.meta, id=job, name=name, ended=0.0, cut=0.0, vault=parked_of(old))
            jobs.homes_store.save(meta, sync=True)
            copy = jobs.new_copy(job, undo)
            await copy.prepare(record, None, meta.ties)
            undo.push_async_callback(copy.give_up, record)
            images = await copy.pod_options.images(FIRST)
            undo.callback(shutil.rmtree, images, ignore_errors=True)
            key = vault_key(self._context.paths.state)
            await asyncio.to_thread(load_images, file, images, key, parked_of(old))

            async def begin() -> None:
                """Hand the parked images to the new job, which keeps them until it runs."""
                journal = first_journal(job, me, token)
                began = _first_new_output(old, copy.pods[record.pod].counters)
                home = HomeJob(jobs, replace(meta, began=began), journal, new=True)
                home.write_down(home.meta)
                try:
                    file.replace(home.parking_place(FIRST))
                except OSError:
                    home.close()
                    raise
                old.parked, home.parked, old.note = None, FIRST, ""
                jobs.homes[job] = home
                undo.pop_all()

            await copy.adopt(images, record, begin)
        await asyncio.to_thread(shutil.rmtree, images, True)
        home = jobs.homes[job]
        home.launched()
        if copy.pod is not None and copy.pod.phase in ("running", "ended"):
            home.unpark()
        self._context.cluster.event("back", home.meta.name, "has resumed from its parked images")
        self._context.changed()
        return home


def _first_new_output(lost: HomeJob, image: Counters) -> tuple[int, int, int]:
    """Return where a salvaged job's logs begin.  Its image may hold unacknowledged output that the old logs have."""
    out, err, tty = (
        max(image.acked.get(stream, 0), min(image.made.get(stream, 0), lost.terminal.received(stream)))
        for stream in STREAMS
    )
    return out, err, tty


def parked_of(home: HomeJob) -> str:
    """Return the job ID under which this job's parked images are stored."""
    return home.meta.vault or home.id
