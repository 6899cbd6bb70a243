"""Transfers parcels (bundles of a job's files): the source sends them, the destination stores and places them.

A parcel has its own stream and is sent before the freeze, while the job runs.  The move then names it by digest.  What
the pod needs is stored beside the job's record, so that a recreated pod gets the same files.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import OrderedDict
from pathlib import Path
from typing import Any

import msgspec

from omcore.common.paths import IMAGES_MODE, RUNTIME_MODE, make_public
from omcore.errors import IN_A_MOMENT, TRANSIENT, NotMovable, OmError, Refused, RemoteProtocolError, UsageError
from omcore.files import arrivals
from omcore.files.arrivals import IncomingFiles, Parcel, StoreSpec
from omcore.files.checksums import sum_files
from omcore.files.home_mount import check_door
from omcore.files.parcel import MAX_BYTES, check_parcel, parcel_bytes, parcel_digest
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.jobs.store import PodFiles
from omcore.moves.driver.preflight import Preflight
from omcore.protocol.messages import (
    FilesDoor,
    FilesSent,
    FilesSummed,
    OfferHome,
    SendFiles,
    SumFiles,
    TakeFiles,
)
from omcore.runtime.handlers import Handlers
from omcore.transfer.stream import ImageReceiver, ImageSender
from omcore.types import Account, JobId, NodeId, ShippedFile, replace

log = logging.getLogger(__name__)

COMING_MOST = 4
"""Parcels that may arrive at the same time."""
REMEMBERED = 64
WAIT_S = 5.0
"""How long an answer waits for a transfer before it says "busy"."""


class _Transfer(msgspec.Struct):
    """One end of a file transfer.  `error` is reported to the next caller."""

    total: int
    done: int = 0
    error: OmError | None = None
    task: asyncio.Task[None] | None = None

    def progress(self, done: int, total: int) -> None:
        self.done, self.total = done, total


class FileTransfer:
    """Sends and receives the shipped files of one node's jobs."""

    def __init__(self, jobs: Jobs, preflight: Preflight) -> None:
        self._jobs = jobs
        self._preflight = preflight
        self._context = jobs.context
        self._opened: set[int] = set()  # the users whose stores are ready
        arrivals.tidy(self._store_spec(None))
        self._parcels: OrderedDict[tuple[bytes, int], Parcel] = OrderedDict()  # by digest and owner
        self._coming: OrderedDict[tuple[NodeId, JobId], _Transfer] = OrderedDict()
        self._offers: OrderedDict[bytes, OfferHome] = OrderedDict()
        self._going: OrderedDict[bytes, _Transfer] = OrderedDict()

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                SumFiles: self._sum,
                TakeFiles: self._take,
                SendFiles: self._send,
                OfferHome: self._offer,
            }
        )

    # -- dest

    def _store_spec(self, account: Account | None) -> StoreSpec:
        config = self._context.config
        return StoreSpec(
            str(self._jobs.store_of(account)), config.keep_files_bytes, config.user_share if account else 1.0
        )

    def _open_store(self, account: Account) -> None:
        """Create the user's private file store, and remove a previous engine's unfinished transfers.  Blocks."""
        if account.uid not in self._opened:
            directory = self._jobs.store_of(account)
            make_public(self._context.paths.data, RUNTIME_MODE)
            make_public(directory.parent, IMAGES_MODE)
            with contextlib.suppress(FileExistsError):
                self._jobs.permissions.directory(account, str(directory))
            self._jobs.permissions.as_user(account).call(arrivals.tidy, self._store_spec(account))
            self._opened.add(account.uid)

    def _offer(self, _: NodeId, offer: OfferHome) -> None:
        """Store the address and key of a home's file server until the move that uses it arrives."""
        check_door(offer.door)
        if len(offer.token) != 16:
            raise RemoteProtocolError("invalid endpoint for home's files")
        _remember(self._offers, offer.token, offer)

    def offered(self, job: JobId, token: bytes) -> OfferHome:
        """Return the offer of home's files that a move's token refers to; raises `Refused`."""
        offer = self._offers.get(token)
        if offer is None or offer.job != job:
            raise Refused("its home's files were not offered", "Move it again: the engine was restarted meanwhile.")
        return offer

    async def _take(self, sender: NodeId, question: TakeFiles) -> FilesDoor:
        account = account_for(self._jobs, sender, question.actor, question.job)
        limit = min(MAX_BYTES, self._context.config.keep_files_bytes)
        if not limit:
            raise Refused(f"{self._context.info.name} takes no files.", "Its limit is keep_files_bytes in its config.")
        files = check_parcel(question.files, MAX_BYTES)
        key = sender, question.job
        coming = self._coming.get(key)
        if coming is not None and coming.task is not None:
            await asyncio.wait({coming.task}, timeout=WAIT_S)
            if not coming.task.done():
                return FilesDoor(busy=True)
            self._coming.pop(key, None)
            if coming.error is not None:
                raise coming.error
        if account is not None:
            await asyncio.to_thread(self._open_store, account)
        parcel = Parcel(self._store_spec(account), files, question.working, self._jobs.masks())
        found = await self._jobs.permissions.as_user(account).do(arrivals.fit, parcel)
        _remember(self._parcels, (parcel_digest(files), _uid(account)), replace(parcel, files=found.needed))
        names = tuple(file.name for file in found.lacking)
        if not found.lacking or question.source is None:
            return FilesDoor(names, checks=found.checks)
        address, secret = await self._open_listener(key, question.source, found.lacking, account)
        return FilesDoor(names, address=address, key=secret, checks=found.checks)

    async def _open_listener(
        self, key: tuple[NodeId, JobId], source: NodeId, lacking: tuple[ShippedFile, ...], account: Account | None
    ) -> tuple[str, bytes]:
        for old in [old for old, coming in self._coming.items() if coming.task is not None and coming.task.done()]:
            del self._coming[old]
        if len(self._coming) >= COMING_MOST:
            raise Refused(
                f"{self._context.info.name} is already receiving files for {COMING_MOST} jobs.",
                IN_A_MOMENT,
                code=TRANSIENT,
            )
        total = parcel_bytes(lacking)
        coming = self._coming[key] = _Transfer(total)  # prevents a second listener for the same job
        async with contextlib.AsyncExitStack() as undo:  # cleans up on failure
            undo.callback(self._coming.pop, key)
            keep = {
                name
                for copy in self._jobs.copies.values()
                if copy.pods
                for name in self._jobs.records.files(copy.id).names
            }
            files = IncomingFiles(self._store_spec(account), lacking, keep=tuple(keep))
            owner = self._jobs.permissions.as_user(account)
            files = replace(files, directory=await owner.do(arrivals.await_files, files))
            undo.push_async_callback(owner.do, arrivals.discard, files)
            receiver = self._jobs.transfers.receiver(source, Path(files.directory), total, account=account)
            undo.push_async_callback(receiver.close)
            address = await receiver.listen()
            undo.pop_all()
        coming.task = self._context.spawn(self._receive(coming, receiver, files, account))
        return address, receiver.secret

    async def _receive(
        self, coming: _Transfer, receiver: ImageReceiver, files: IncomingFiles, account: Account | None
    ) -> None:
        try:
            await receiver.connected()
            await receiver.sealed()
            await self._jobs.permissions.as_user(account).do(arrivals.keep_files, files)
        except OmError as error:
            coming.error = error
            log.info("parcel not taken error=%s", error.text)
        finally:
            await receiver.close()
            await self._jobs.permissions.as_user(account).do(arrivals.discard, files)

    async def unpack(self, digest: bytes, account: Account | None) -> PodFiles:
        """Return the shipped files that a move's digest refers to; raises `Refused`."""
        parcel = self._parcels.get((digest, _uid(account)))
        if parcel is None:
            raise Refused("its files are not here", "Move it again: the engine was restarted meanwhile.")
        places = await self._jobs.permissions.as_user(account).do(arrivals.locate, parcel)
        if places is None:
            raise Refused("its files are not here any more", "Move it again.")
        return PodFiles(tuple(file.name for file in parcel.files), places)

    # -- source

    def _root(self, sender: NodeId, job: JobId) -> str:
        copy = self._jobs.copies.get(job)
        pid = copy.root_pid() if copy is not None else 0
        if copy is None or copy.record is None or copy.record.authority != sender or not pid:
            raise NotMovable("The job does not run here.")
        return f"/proc/{pid}/root"

    async def _sum(self, sender: NodeId, question: SumFiles) -> FilesSummed:
        root = self._root(sender, question.job)
        self._check_job_uses(question.job, set(question.paths))
        return FilesSummed(await sum_files(root, question.paths, self._jobs.records.owner(question.job)))

    def _check_job_uses(self, job: JobId, paths: set[str]) -> None:
        """Raise `UsageError` unless the job has all these files open or mapped.  No others may leave this node."""
        if not paths <= self._preflight.paths_of(job):
            raise UsageError("That file does not belong to the job.")

    async def _send(self, sender: NodeId, question: SendFiles) -> FilesSent:
        going = self._going.get(question.key)
        if going is None:
            root = self._root(sender, question.job)
            files = check_parcel(question.files)
            self._check_job_uses(question.job, {file.path for file in files})
            if len(question.key) != 48:
                raise UsageError("The transfer key is invalid.")
            going = _Transfer(parcel_bytes(files))
            _remember(self._going, question.key, going)
            stream = self._jobs.transfers.sender(
                question.dest if question.dest in self._context.cluster.infos else None,
                root,
                question.address,
                question.key,
                account=self._jobs.records.owner(question.job),
                on_progress=going.progress,
                patience=self._context.patience(sender),
            )
            going.task = self._context.spawn(self._deliver(going, stream, files))
        assert going.task is not None
        await asyncio.wait({going.task}, timeout=1.0)
        if going.error is not None:
            raise going.error
        return FilesSent(going.done, going.total, going.task.done())

    async def _deliver(self, going: _Transfer, stream: ImageSender, files: tuple[ShippedFile, ...]) -> None:
        try:
            sent = await stream.send_all([(file.name, file.path) for file in files])
            going.progress(sent.size_bytes, sent.size_bytes)
        except OmError as error:
            going.error = error
        except TimeoutError:
            going.error = Refused("The destination does not take the files.", "Is the network slow? Try again.")


def _remember(cache: OrderedDict[Any, Any], key: object, value: object) -> None:
    cache[key] = value
    cache.move_to_end(key)
    while len(cache) > REMEMBERED:
        cache.popitem(last=False)


def _uid(account: Account | None) -> int:
    return -1 if account is None else account.uid
