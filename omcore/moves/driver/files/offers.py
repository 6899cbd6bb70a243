"""A destination's offers of home's files, and the fetch that `--files ship` waits for while the job still runs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections import OrderedDict

from omcore.errors import Refused, RemoteProtocolError
from omcore.files.home_mount import cache_share, check_door, view_of
from omcore.files.service.control import NodeView
from omcore.files.service.process import in_thread
from omcore.jobs.home.progress import MoveProgress
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.preflight.needs import Needs
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Examined, FetchFiles, FilesSent, OfferHome
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import JobId, NodeId, PlaceTable

REMEMBERED = 64
_ASK_S, _LOOK_S, _MOST_S = 30.0, 0.5, 3600.0
_STALLED_S = 10.0  # then the move goes on, and the restore fetches the rest or fails


class _Fetch:
    """Brings the files of an offer into a view's cache.  Its methods block, and raise OSError."""

    def __init__(self, view: NodeView, offer: OfferHome, share: float) -> None:
        self._view = cache_share(view, share) if view.task.owner else view
        self._view.admit(offer.door)
        self._before, self._done = self._view.counts().fetched_bytes, threading.Event()
        in_thread(self._fetch, offer.paths)

    def _fetch(self, paths: tuple[bytes, ...]) -> None:
        with contextlib.suppress(OSError):
            self._view.prefetch(map(os.fsdecode, paths), _MOST_S)
        self._done.set()

    def progress(self) -> FilesSent:
        finished = self._done.wait(_LOOK_S)
        fetched = self._view.counts().fetched_bytes - self._before
        return FilesSent(fetched, fetched, finished)


class HomeOffers:
    """Keeps the address and key of a home's server until the move that uses them arrives."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._offers: OrderedDict[bytes, OfferHome] = OrderedDict()
        self._fetches: dict[bytes, _Fetch] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={OfferHome: self._offer, FetchFiles: self._fetch})

    def _offer(self, _: NodeId, offer: OfferHome) -> None:
        check_door(offer.door)
        if len(offer.token) != 16:
            raise RemoteProtocolError("invalid endpoint for home's files")
        self._offers[offer.token] = offer
        while len(self._offers) > REMEMBERED:
            self._fetches.pop(self._offers.popitem(last=False)[0], None)

    def offered(self, job: JobId, token: bytes) -> OfferHome:
        """Return the offer of home's files that a move's token refers to; raises `Refused`."""
        offer = self._offers.get(token)
        if offer is None or offer.job != job:
            raise Refused("its home's files were not offered", "Move it again: the engine was restarted meanwhile.")
        return offer

    async def _fetch(self, home: NodeId, question: FetchFiles) -> FilesSent:
        offer = self.offered(question.job, question.token)
        if not offer.paths or self._jobs.ways.to(home).closed:  # home calls back only for a job that has a pod here
            return FilesSent(0, 0, True)
        context, account = self._jobs.context, account_for(self._jobs, home, question.actor)
        try:
            if (fetch := self._fetches.get(offer.token)) is None:
                view = view_of(context.paths, offer.door, context.config.keep_files_bytes, account)
                fetch = await asyncio.to_thread(_Fetch, view, offer, context.config.user_share)
                if offer.token in self._offers:
                    self._fetches[offer.token] = fetch
            return await asyncio.to_thread(fetch.progress)
        except OSError:  # a failure costs only time
            return FilesSent(0, 0, True)


def served_bytes(examined: Examined, table: PlaceTable) -> int:
    """Return the size of home's files that a job has mapped or open for reading."""
    return sum(max(0, file.size) for file in unpack(examined.needs, Needs).files if table.is_at_home(file.path))


async def await_fetch(context: Context, dest: NodeId, question: FetchFiles, size: int, progress: MoveProgress) -> int:
    """At home: wait until `dest` has cached the offered files, of at most `size` bytes.  Return how many it fetched."""
    done, grown_at = 0, context.now()
    while progress.running and context.now() < grown_at + _STALLED_S:
        sent = await context.ask(dest, question, FilesSent, _ASK_S)
        if (now := min(sent.done_bytes, size)) > done:
            done, grown_at = now, context.now()
        if sent.finished:
            break
        progress.bytes_done, progress.bytes_total, progress.changed = done, size, context.now()
        context.changed()
        await asyncio.sleep(_LOOK_S / 5)
    progress.bytes_done = progress.bytes_total = 0  # from here on they count the image
    return done
