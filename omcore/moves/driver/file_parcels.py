"""The home's side of shipping files: finds which files a destination lacks, and has them sent."""

from __future__ import annotations

import asyncio

import msgspec

from omcore.common.text import mib
from omcore.errors import NotMovable, Refused
from omcore.files.parcel import parcel_bytes, parcel_digest
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.progress import MoveProgress
from omcore.preflight.needs import Needs
from omcore.protocol.codec import unpack
from omcore.protocol.messages import (
    Examined,
    FilesDoor,
    FilesSent,
    FilesSummed,
    SendFiles,
    SumFiles,
    TakeFiles,
)
from omcore.runtime.context import Context
from omcore.types import Actor, Check, NodeId, PlaceTable, ShippedFile

ASK_S = 70.0
"""Time allowed for reading and hashing two gigabytes from a slow disk, on either node."""
AGAIN_S = 0.2


class Parcel(msgspec.Struct, frozen=True):
    """What one destination lacks of a job's files."""

    digest: bytes = b""  # of the whole parcel, what is there already included; b"": none is needed
    lacking_bytes: int = 0
    table: PlaceTable | None = None  # what the job gets from its home
    home_token: bytes = b""  # token of the endpoint for home's files, if they become the job's root
    checks: tuple[Check, ...] = ()  # how much goes along, and what the job cannot do there


NO_PARCEL = Parcel()


class Parcels:
    """Ships the files that destinations lack for one job, computing their checksums only once."""

    def __init__(self, context: Context, home: HomeJob, examined: Examined) -> None:
        self._context = context
        self._home = home
        self._working = unpack(examined.needs, Needs).directories
        self._actor = Actor(home.meta.uid, home.meta.user)
        self._summed: dict[tuple[str, ...], asyncio.Task[tuple[ShippedFile, ...]]] = {}

    async def look(self, dest: NodeId, paths: tuple[str, ...]) -> Parcel:
        """Return how much of these files `dest` lacks.  Raises `OmError` if they cannot be shipped."""
        files = await self._files(paths)
        return _parcel(files, await self._take(dest, self._question(files)))

    async def send(self, dest: NodeId, paths: tuple[str, ...], progress: MoveProgress) -> Parcel:
        """Have the files sent to `dest`, and wait until it has verified them all.  Raises `OmError`."""
        files = await self._files(paths)
        source = self._home.runner
        first = answer = await self._take(dest, self._question(files, source))
        if answer.address:
            lacking = set(answer.lacking)
            parcel = tuple({file.name: file for file in files if file.name in lacking}.values())
            order = SendFiles(self._home.id, parcel, answer.address, answer.key, dest)
            while True:
                sent = await self._context.ask(source, order, FilesSent, ASK_S)
                progress.bytes_done, progress.bytes_total = sent.done_bytes, sent.total_bytes
                progress.changed = self._context.now()
                self._context.changed()
                if sent.finished:
                    break
                await asyncio.sleep(AGAIN_S)
            progress.bytes_done = progress.bytes_total = 0  # from here on they count the image
            answer = await self._take(dest, self._question(files))
        if answer.lacking:
            raise Refused("Its files did not arrive completely.", "Try again.")
        return Parcel(parcel_digest(files), _parcel(files, first).lacking_bytes)

    def _question(self, files: tuple[ShippedFile, ...], source: NodeId | None = None) -> TakeFiles:
        return TakeFiles(self._home.id, files, self._working, source, self._actor)

    async def _files(self, paths: tuple[str, ...]) -> tuple[ShippedFile, ...]:
        if paths not in self._summed:
            self._summed[paths] = asyncio.create_task(self._ask(paths))
        return await asyncio.shield(self._summed[paths])

    async def _ask(self, paths: tuple[str, ...]) -> tuple[ShippedFile, ...]:
        owner = self._home.runner
        answer = await self._context.ask(owner, SumFiles(self._home.id, paths), FilesSummed, ASK_S)
        if {file.path for file in answer.files} != set(paths):
            raise NotMovable("The files of the job have changed.", "Try again.")
        return answer.files

    async def _take(self, dest: NodeId, question: TakeFiles) -> FilesDoor:
        while True:
            answer = await self._context.ask(dest, question, FilesDoor, ASK_S)
            if not answer.busy:
                return answer
            await asyncio.sleep(AGAIN_S)


def _parcel(files: tuple[ShippedFile, ...], answer: FilesDoor) -> Parcel:
    lacking = set(answer.lacking)
    size = parcel_bytes(file for file in files if file.name in lacking)
    along = Check.passed("files_along", f"{mib(size)} of files go along first, while it runs")
    return Parcel(parcel_digest(files), size, checks=(*((along,) if size else ()), *answer.checks))
