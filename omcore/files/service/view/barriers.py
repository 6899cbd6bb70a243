"""The view's side of barriers.

Home leaves a volume that hangs out of a barrier.  That volume is then *behind*: the kernel must ask about each of its
files, and gets no answer until the volume has caught up.  So only those who use a dead mount wait for it.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from omcore.files.service import wire
from omcore.files.service.view.file_requests import Files
from omcore.files.service.view.guests import Guest
from omcore.files.service.view.kernel import Handler, KernelRequest, Mount
from omcore.files.service.view.known_files import Nodes
from omcore.files.service.view.link import Asked, Link
from omcore.files.service.view.loop import Future, Loop, finished, spawn
from omcore.files.service.view.recovery import Recovery
from omcore.forwarding import fuse

Work = Iterable[tuple[int, Future[Any]]]
"""Things that are under way, each with the volume that it depends on."""
_ASK_AGAIN_S = 1.0
_NEVER_HELD = (fuse.WRITE, fuse.FLUSH, fuse.RELEASE, fuse.RELEASEDIR)  # they learn nothing, and barriers must see them
_OF_STATUS = (fuse.GETATTR, fuse.STATX)
_ON_OPEN_FILES = (
    fuse.READ, fuse.READDIR, fuse.FSYNC, fuse.FSYNCDIR, fuse.FALLOCATE, fuse.LSEEK, fuse.GETLK, fuse.SETLK, fuse.SETLKW,
    fuse.COPY_FILE_RANGE,
)  # fmt: skip
_OF_OPEN_FILE = 1  # among the flags of a GETATTR


class Barriers:
    """Brings this node's changes home, and home's changes here."""

    serve_all: Callable[[], None]
    sync: Callable[[Mount], Future[Any]]

    def __init__(self, loop: Loop, link: Link, nodes: Nodes, files: Files, recovery: Recovery) -> None:
        self._loop, self._link, self._nodes, self._files, self._recovery = loop, link, nodes, files, recovery
        self.behind: dict[int, Future[None]] = {}  # by volume: done when it has passed the latest barrier
        self._queued: set[int] = set()  # volumes for which that has yet to be asked
        self._following: set[tuple[int, Future[Any]]] = set()

    def follow(self, volume: int, work: Future[Any]) -> None:
        """Make barriers wait for a step in the search for a directory's new name, or for a held name's file."""
        self._following.add((volume, work))
        work.then(partial(self._following.discard, (volume, work)))

    async def outward(self, guest: Guest) -> None:
        """Wait until the node's changes are at home.  If they are, home is not asked."""
        if not self._link.ready:  # a new server may find the job lost
            await self.full(guest)
            return
        await self._write_back(guest)
        await self._pay(self._owed(), guest)

    async def after_mapped_pages(self, guest: Guest, handler: Handler, call: KernelRequest) -> bytes:
        """Hold a request back until what the job has written through its mappings is at home."""
        if any(handle.node.twin and handle.guest is guest for handle in self._files.handles.values()):
            await self._write_back(guest)
            await self._pay(self._owed(), guest)
        return await handler(call)

    def is_all_at_home(self) -> bool:
        """Return whether `outward` has nothing to do before the next request or session.

        A mapping changes a file without a request, and close() does not wait for the one that releases a file.
        """
        writing = any(handle.flags & os.O_ACCMODE for handle in self._files.handles.values())
        return self._link.ready and not (writing or self._owed())

    async def full(self, guest: Guest | None = None, mounts: bool = False) -> wire.Answer:
        """Wait until the node's changes are at home, and home's show here."""
        await self._write_back(guest)
        owed = self._owed()
        answer = await self._ask_home(mounts)
        await self._pay(owed, guest)
        await self._recovery.resumed
        await self._unless_behind(self._recovery.comparing)
        for _ in ("listings", "lookups"):
            await self._unless_behind(self._following)
        nodes = self._nodes
        for node in list(nodes.written):
            nodes.drop_pages(node)
        nodes.written = {node for node in nodes.written if node.writes}
        for notices in (nodes.page_notices, nodes.name_notices):
            answering = [volume for volume in notices.unsettled() if volume not in self.behind]
            await self._unless_behind((volume, notices.settled(volume)) for volume in answering)
        return answer

    async def _write_back(self, guest: Guest | None) -> None:
        """Have the kernel hand over what it keeps back: releases, which close() does not wait for, and mapped pages."""
        self.serve_all()
        if mapped := [handle for handle in self._files.handles.values() if handle.node.twin]:
            own = {mount for handle in mapped if guest and handle.guest is guest for mount in handle.node.known}
            mounts = {mount for handle in mapped for mount in handle.node.known if mount.volume not in self.behind}
            self._files.syncing += 1
            syncs = {mount: self.sync(mount) for mount in mounts | own}
            await finished(syncs[mount] for mount in own)
            await self._unless_behind((mount.volume, work) for mount, work in syncs.items())
            self.serve_all()
            self._files.syncing -= 1

    def _owed(self) -> list[Asked]:
        return [asked for asked in self._link.asked.values() if asked.is_owed]

    async def _pay(self, owed: list[Asked], guest: Guest | None) -> None:
        """Wait for a guest's own changes wherever they go, and for those of others unless they hang."""
        if owed:
            await finished(asked for asked in owed if guest and asked.guest is guest)
            await self._unless_behind((asked.volume, asked) for asked in owed)
            closes = (one for one in self._owed() if isinstance(one.call, wire.Close))  # they may have waited for those
            await self._unless_behind((asked.volume, asked) for asked in closes)

    async def _unless_behind(self, work: Work) -> None:
        left = list(work)
        while left := [(volume, one) for volume, one in left if not one.done and volume not in self.behind]:
            if not await self._loop.within(_ASK_AGAIN_S, [one for _, one in left]):
                await self._ask_home()

    async def _ask_home(self, mounts: bool = False) -> wire.Answer:
        answer = await self._link.ask(0, wire.Barrier(mounts))
        fallen = [volume for volume in answer.numbers if volume not in self.behind]
        for volume in set(answer.numbers) - self._queued:
            self.behind[volume] = work = spawn(self._catch_up(volume, self.behind.get(volume)))
            work.then(partial(self._caught_up, volume, work))
        await self._loop.within(_ASK_AGAIN_S, [self._nodes.page_notices.settled(volume) for volume in fallen])
        return answer

    async def _catch_up(self, volume: int, earlier: Future[None] | None) -> None:
        if earlier is not None:
            self._queued.add(volume)
            await finished([earlier])
            self._queued.remove(volume)
        self._nodes.withdraw(volume)
        await self._link.ask(volume, wire.Barrier(alone=True))
        await finished(work for of, work in self._recovery.comparing if of == volume)

    def _caught_up(self, volume: int, work: Future[None]) -> None:
        if self.behind.get(volume) is work:
            del self.behind[volume]

    async def when_caught_up(self, handler: Handler, call: KernelRequest) -> bytes:
        """Hold a request back while its volume is behind.  If its path changes meanwhile, the kernel walks again."""
        node, operation = self._nodes.of(call), call.request.operation
        if operation not in _NEVER_HELD and (work := self.behind.get(node.volume)):
            before = node.lost_names()
            await finished([work])
            if call.abandoned:
                raise wire.failure(errno.EIO)
            is_open = operation in _ON_OPEN_FILES or (operation in _OF_STATUS and call.body[0] & _OF_OPEN_FILE)
            if not is_open and node.lost_names() != before:
                raise wire.failure(errno.ESTALE)
        return await handler(call)
