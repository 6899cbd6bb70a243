"""Has home keep working directories and open directories open, so that they can be followed to any new name.

FUSE tells when a process enters a directory, but not when the last one leaves.  So the latest ones count as in use.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial

from omcore.files.service import wire
from omcore.files.service.view.known_files import KnownFile, Nodes
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Future, Loop, finished, spawn

_MOST_ENTERED = 1024
_STAYS_OPEN_S = 0.05  # a walk through a tree closes most directories sooner


class DirectoriesInUse:
    """The directories that home keeps for this view.  No program waits for these requests."""

    def __init__(self, loop: Loop, link: Link, nodes: Nodes, resolve: Callable[[bytes], Awaitable[object]]) -> None:
        self._loop, self._link, self._nodes, self._resolve = loop, link, nodes, resolve
        self._entered: OrderedDict[KnownFile, None] = OrderedDict()
        self._opened: dict[int, KnownFile] = {}  # by handle
        self._kept: set[KnownFile] = set()
        self._recalled: set[KnownFile] = set()
        self._search: Future[None] = Future()

    def entered(self, directory: KnownFile) -> None:
        """Note what may be a working directory from now on."""
        self._entered[directory] = None
        self._entered.move_to_end(directory)
        self._keep(directory)
        if len(self._entered) > _MOST_ENTERED:
            self._let_go(self._entered.popitem(last=False)[0])

    def opened(self, handle: int, directory: KnownFile) -> None:
        """Note an open directory."""
        self._opened[handle] = directory
        self._loop.later(_STAYS_OPEN_S, partial(self._keep_if_open, handle))

    def closed(self, handle: int) -> None:
        """Undo `opened`."""
        if directory := self._opened.pop(handle, None):
            self._let_go(directory)

    def is_open(self, directory: KnownFile) -> bool:
        """Return whether a process has a descriptor with which it can list a directory."""
        return directory in self._opened.values()

    def returned(self) -> None:
        """Forget the directories whose loans have ended."""
        self._kept = {directory for directory in self._kept if directory.listing is not None}

    def new_session(self) -> None:
        """Tell a new server."""
        for directory in self._kept:
            self._ask(directory, keep=True)

    def _keep_if_open(self, handle: int) -> None:
        if directory := self._opened.get(handle):
            self._keep(directory)

    def _keep(self, directory: KnownFile) -> None:
        if directory not in self._kept and directory.frozen is None:
            self._kept.add(directory)
            self._ask(directory, keep=True)

    def _let_go(self, directory: KnownFile) -> None:
        if directory in self._kept and directory not in self._entered and not self.is_open(directory):
            self._kept.remove(directory)
            self._ask(directory, keep=False)

    def _ask(self, directory: KnownFile, keep: bool) -> Future[wire.Answer]:
        self._nodes.listing(directory)  # so that its loan is returned one day
        asked = self._link.ask(directory.volume, wire.Stat(directory.place(), keep))
        asked.then(lambda: asked.error or self._nodes.learn(asked.result().facts))
        return asked

    def follow(self, recalled: KnownFile) -> Future[None]:
        """Find the directories in use at or below one that has lost its name, once for all recalls of a batch."""
        is_first = not self._recalled
        self._recalled.add(recalled)
        if is_first:
            self._search = spawn(self._find_all())
        return self._search

    async def _find_all(self) -> None:
        await self._loop.sleep(0.0)
        recalled, self._recalled = self._recalled, set()
        used = self._kept.union(self._opened.values())
        moved = [one for one in used if one.known and not recalled.isdisjoint((one, *one.above()))]
        await finished([spawn(self._find(directory)) for directory in moved])

    async def _find(self, directory: KnownFile) -> None:
        self._kept.add(directory)
        if path := (await self._ask(directory, keep=True)).data:
            await self._resolve(path)
