"""Takes a job's saved copies of files along: those that are mounted in its pod, and exist at their paths nowhere.

They go from the store of its node to that of its destination (`omcore/files/copy_store.py`), on a stream of their own
and while the job runs.  The move then names them by a digest.  A system engine resumes no saved job, and takes none.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Awaitable
from pathlib import Path

from omcore.errors import IN_A_MOMENT, TRANSIENT, NotMovable, OmError, Refused, UsageError
from omcore.files.copies import check_files, digest_of, size_of
from omcore.files.copy_store import FileStore, in_place
from omcore.files.placement import CopyMounts, place
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import PodFiles
from omcore.protocol.messages import FilesDoor, FilesSent, SendFiles, TakeFiles
from omcore.runtime.handlers import Handlers
from omcore.transfer.stream import ImageReceiver
from omcore.types import JobId, NodeId, PlaceTable, ShippedFile

COMING_MOST, _REMEMBERED = 4, 64
_ASK_S = 70.0  # for hashing two gigabytes on a slow disk
_WAIT_S = 5.0  # then an answer says that the transfer goes on


def store_of(jobs: Jobs) -> FileStore:
    """Return this node's store of saved copies."""
    return FileStore(jobs.store_of(None), jobs.context.config.keep_files_bytes)


def copies_of(jobs: Jobs, job: JobId) -> tuple[ShippedFile, ...]:
    """Return the saved copies that are mounted in a job's pod on this node."""
    return () if jobs.permissions.system else store_of(jobs).describe(jobs.records.files(job).places.binds)


async def send_along(
    jobs: Jobs, home: HomeJob, dest: NodeId, files: tuple[ShippedFile, ...], table: PlaceTable | None
) -> bytes:
    """At home: have the copies sent that the job needs on `dest`, and return their digest or b"".  Raises `OmError`."""
    context = jobs.context
    served = [file for file in files if dest == context.me or (table and table.is_at_home(file.path))]
    needless = await asyncio.to_thread(lambda: set(filter(in_place, served)))
    if not (files := tuple(file for file in files if file not in needless)):
        return b""
    served = [file for file in served if file not in needless]
    places = await asyncio.to_thread(place, served, (), jobs.masks())

    async def take(source: NodeId | None) -> FilesDoor:
        question = TakeFiles(
            home.id, files, (), source, served=tuple(file.path for file in served), covers=places.covers
        )
        while (answer := await context.ask(dest, question, FilesDoor, _ASK_S)).busy:
            pass
        return answer

    if (answer := await take(home.runner)).address:
        lacking = tuple({file.name: file for file in files if file.name in answer.lacking}.values())
        order = SendFiles(home.id, lacking, answer.address, answer.key, dest)
        while not (await context.ask(home.runner, order, FilesSent, _ASK_S)).finished:
            pass
        answer = await take(None)
    if answer.lacking:
        raise Refused("Its saved copies of files did not arrive completely.", "Try again.")
    return digest_of(files)


class SavedCopies:
    """Both ends of the transfer."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs, self._context = jobs, jobs.context
        store_of(jobs).sweep()
        self._placed: OrderedDict[bytes, tuple[tuple[ShippedFile, ...], CopyMounts]] = OrderedDict()  # by digest
        self._coming: dict[tuple[NodeId, JobId], asyncio.Future[OmError | None]] = {}
        self._going: dict[bytes, asyncio.Future[OmError | None]] = {}  # by the stream's key

    def handlers(self) -> Handlers:
        return Handlers(nodes={TakeFiles: self._take, SendFiles: self._send})

    def _begin(self, transfer: Awaitable[object]) -> asyncio.Future[OmError | None]:
        """Run one end of a transfer.  The result is its error, which the next question gets."""
        result = asyncio.Future[OmError | None]()

        async def run() -> None:
            failure: OmError | None = Refused("Its saved copies of files were not transferred.", "Try again.")
            try:
                await transfer
                failure = None
            except OmError as error:
                failure = error
            except TimeoutError:
                pass
            finally:
                result.set_result(failure)

        self._context.spawn(run())
        return result

    # -- the destination

    async def _take(self, home: NodeId, question: TakeFiles) -> FilesDoor:
        if self._jobs.permissions.system or not self._context.config.keep_files_bytes:
            text = f"{self._context.info.name} takes no saved copies of files."
            raise Refused(text, "Choose a node that runs an engine of your own, with keep_files_bytes above 0.")
        files, key = check_files(question.files, question.covers), (home, question.job)
        if coming := self._coming.get(key):
            if not (await asyncio.wait({coming}, timeout=_WAIT_S))[0]:
                return FilesDoor(busy=True)
            self._coming.pop(key, None)
            if error := coming.result():
                raise error
        own = [file for file in files if file.path not in question.served]
        places = await asyncio.to_thread(place, own, question.working, self._jobs.masks())
        served = ((file.name, file.path) for file in files if file.path in question.served)
        covers = sorted({*places.covers, *question.covers}, key=lambda path: (path.count("/"), path))
        self._placed[digest_of(files)] = files, CopyMounts(tuple(covers), (*places.binds, *served))
        while len(self._placed) > _REMEMBERED:
            self._placed.popitem(last=False)
        lacking = await asyncio.to_thread(store_of(self._jobs).lacking, files)
        names = tuple(file.name for file in lacking)
        if not lacking or question.source is None:
            return FilesDoor(names)
        address, secret = await self._listen(key, question.source, lacking, files)
        return FilesDoor(names, address=address, key=secret)

    async def _listen(
        self, key: tuple[NodeId, JobId], source: NodeId, lacking: tuple[ShippedFile, ...], all_: tuple[ShippedFile, ...]
    ) -> tuple[str, bytes]:
        jobs, store = self._jobs, store_of(self._jobs)
        self._coming = {one: coming for one, coming in self._coming.items() if not coming.done()}
        if len(self._coming) >= COMING_MOST or key in self._coming:
            text = f"{self._context.info.name} is already receiving files for {len(self._coming)} jobs."
            raise Refused(text, IN_A_MOMENT, code=TRANSIENT)
        starting = self._coming[key] = asyncio.get_running_loop().create_future()
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(starting.set_result, None)
            keep = {name for job in jobs.copies for name in jobs.records.files(job).names}
            await asyncio.to_thread(store.make_room, lacking, keep | {file.name for file in all_})
            directory = await asyncio.to_thread(store.coming)
            undo.push_async_callback(asyncio.to_thread, store.discard, directory)
            receiver = jobs.transfers.receiver(source, directory, size_of(lacking), account=None)
            undo.push_async_callback(receiver.close)
            address = await receiver.listen()
            undo.pop_all()
        self._coming[key] = self._begin(self._receive(receiver, directory, lacking))
        starting.set_result(None)
        return address, receiver.secret

    async def _receive(self, receiver: ImageReceiver, place: Path, files: tuple[ShippedFile, ...]) -> None:
        store = store_of(self._jobs)
        try:
            await receiver.connected()
            await receiver.sealed()
            await asyncio.to_thread(store.take, place, files)
        finally:
            await receiver.close()
            await asyncio.to_thread(store.discard, place)

    async def unpack(self, digest: bytes) -> PodFiles:
        """Return the copies that a move's digest refers to; raises `Refused`."""
        files, places = self._placed.get(digest, ((), CopyMounts()))
        if not files or not await asyncio.to_thread(all, map(store_of(self._jobs).holds, files)):
            raise Refused("its saved copies of files are not here", "Move it again.")
        return PodFiles(tuple(file.name for file in files), places)

    # -- the source

    async def _send(self, home: NodeId, order: SendFiles) -> FilesSent:
        copy = self._jobs.copies.get(order.job)
        if copy is None or copy.record is None or copy.record.authority != home:
            raise NotMovable("The job does not run here.")
        if not set(order.files) <= set(copies_of(self._jobs, order.job)) or len(order.key) != 48:
            raise UsageError("That file does not belong to the job.")
        if (going := self._going.get(order.key)) is None:
            self._going = {key: one for key, one in self._going.items() if not one.done()}
            dest = order.dest if order.dest in self._context.cluster.infos else None
            store, patience = str(store_of(self._jobs).directory), self._context.patience(home)
            stream = self._jobs.transfers.sender(dest, store, order.address, order.key, account=None, patience=patience)
            going = self._going[order.key] = self._begin(
                stream.send_all([(file.name, f"/{file.name}") for file in order.files])
            )
        if (await asyncio.wait({going}, timeout=_WAIT_S))[0] and (error := going.result()):
            raise error
        return FilesSent(0, size_of(order.files), going.done())
