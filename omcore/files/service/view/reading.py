"""Getting the content of files: from the cache, or block by block from home, and each block only once."""

from __future__ import annotations

import errno
import itertools
import os
import stat
from collections import OrderedDict
from collections.abc import Iterator
from functools import partial

from omcore.files.service import wire
from omcore.files.service.view.cache import Cache
from omcore.files.service.view.known_files import Content, KnownFile, Listing, Nodes, OpenHandle
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Future, finished, spawn
from omcore.files.service.wire import BLOCK, failure

_MOST_AHEAD, _MOST_IN_MEMORY = 16, 48
_MOST_CACHED = 256 << 20
_MOST_SIBLINGS = 1024


def _siblings(listing: Listing, kind: bytes) -> Iterator[tuple[bytes, KnownFile]]:
    """Yield the files that may come along with one.  A large directory may exceed the cache, so it offers each once."""
    if not listing.large:
        yield from itertools.islice(listing.children.items(), wire.MOST_NAMES)
        return
    waiting = listing.ahead.unfetched.get(kind) if listing.ahead else None
    while waiting:
        if sibling := listing.children.get(name := waiting.popleft()):
            yield name, sibling


class BlockCache:
    """The blocks of all files."""

    def __init__(self, link: Link, nodes: Nodes, cache: Cache) -> None:
        self._link, self._nodes, self._cache = link, nodes, cache
        self._coming: dict[tuple[str, int], Future[wire.Answer]] = {}
        self._recent: OrderedDict[tuple[str, int], bytes] = OrderedDict()  # what the cache has not taken
        self._batches: dict[str, Future[None]] = {}

    def fits(self, content: Content) -> bool:
        """Return whether a file is small enough to be cached whole."""
        return content.stamp[0] <= min(_MOST_CACHED, self._cache.limit // 4)

    def is_cached(self, content: Content) -> bool:
        """Return whether all of a file is on the node's disk."""
        return self._cache.count(content.name) >= len(content.blocks)

    def fetch_small(self, node: KnownFile) -> Future[None]:
        """Get a small file.  Siblings of its kind come along: a few at the first miss in a directory, then many."""
        if (batch := self._batches.get(name := self._nodes.content(node).name)) is not None:
            return batch
        directory, own = node.names[-1]
        listing, kind = self._nodes.listing(directory), os.path.splitext(own)[1]
        wants_many = listing.misses and kind and not listing.large
        wanted, room = {name: own}, (wire.MOST_FETCHED - node.facts.size if wants_many else wire.SMALL)
        listing.misses += 1
        for other, sibling in _siblings(listing, kind):
            facts = sibling.facts
            small = stat.S_ISREG(facts.mode) and 0 < facts.size <= wire.SMALL
            alike = other.endswith(kind) if kind else b"." not in other and not facts.mode & stat.S_IXUSR
            is_private = not facts.mode & (stat.S_IRGRP | stat.S_IROTH)  # it must not reach this disk unasked
            if small and alike and not is_private and facts.old and sibling.sure and facts.size <= room:
                content = self._nodes.content(sibling)
                if content.name not in wanted and content.name not in self._batches and not self.is_cached(content):
                    wanted[content.name], room = other, room - facts.size
            if len(wanted) == _MOST_SIBLINGS or (listing.large and small and facts.size > room):
                break
        batch = spawn(self._fetch_batch(directory, tuple(wanted.values())))
        for name in wanted:
            self._batches[name] = batch
            batch.then(partial(self._batches.pop, name))
        return batch

    async def _fetch_batch(self, directory: KnownFile, names: tuple[bytes, ...]) -> None:
        answer = await self._link.ask(directory.volume, wire.Fetch(directory.place(), names))
        self._nodes.learn(answer.facts)
        for entry in answer.entries:
            if (node := self._nodes.bind(directory, entry)) and entry.data:
                self._link.fetched_bytes += len(entry.data)
                self._keep(self._nodes.content(node), 0, entry.data)

    def _keep(self, content: Content, block: int, data: bytes, streams: bool = False) -> None:
        """Of a large file, the cache takes some blocks, but none of a stream, which would only push all else out."""
        if self.fits(content) or (not streams and self._cache.count(content.name) * BLOCK < self._cache.limit // 4):
            self._cache.keep(content.name, block, data)
        if not self._cache.has(content.name, block):
            self._recent[content.name, block] = data
            if len(self._recent) > _MOST_IN_MEMORY:
                self._recent.popitem(last=False)

    def request(self, handle: OpenHandle, content: Content, block: int) -> Future[wire.Answer] | None:
        """Ask home for a block, unless it is here or on its way."""
        key = content.name, block
        if key in self._coming or key in self._recent or self._cache.has(*key):
            return self._coming.get(key)
        asked = self._coming[key] = self._link.ask(handle.node.volume, wire.Read(handle.number, block * BLOCK, BLOCK))

        def came() -> None:
            del self._coming[key]
            if asked.error is None and (facts := (answer := asked.result()).facts):
                self._nodes.learn(facts)
                if facts.stamp == content.stamp and handle.node.content is content and block in content.blocks:
                    self._keep(content, block, answer.data, handle.window == _MOST_AHEAD)

        asked.then(came)
        return asked

    async def fetch_whole(self, handle: OpenHandle, content: Content) -> None:
        """Bring all of a file into the cache."""
        coming = []
        for block in content.blocks:
            if asked := self.request(handle, content, block):
                coming.append(asked)
            if len(coming) >= 2 * _MOST_AHEAD:
                await finished([coming.pop(0)])
        await finished(coming)

    def cached(self, content: Content, offset: int, size: int) -> bytes | None:
        """Return a part of a file if all of it is here."""
        parts, end = [], min(offset + size, content.stamp[0])
        while offset < end:
            block, start = divmod(offset, BLOCK)
            wanted = min(end - offset, BLOCK - start)
            recent = self._recent.get((content.name, block))
            part = recent[start : start + wanted] if recent else self._cache.read(content.name, block, start, wanted)
            if part is None or len(part) < wanted:
                return None
            parts.append(part)
            offset += wanted
        return b"".join(parts)

    def read_ahead(self, handle: OpenHandle, content: Content, offset: int, size: int) -> None:
        """Ask for the blocks behind a read, and for more of them the longer the reader goes forward."""
        block, last = (offset + size) // BLOCK, handle.position // BLOCK
        handle.position = offset + size
        if block != last:
            handle.window = min(_MOST_AHEAD, 2 * handle.window or 2) if abs(block - last) <= 1 else 0
            for ahead in content.blocks[block : block + 1 + handle.window] if handle.window else ():
                self.request(handle, content, ahead)

    async def from_home(self, handle: OpenHandle, content: Content, offset: int, size: int) -> bytes:
        """Read whole blocks of a file that is open at home, and return the wanted part."""
        blocks = content.blocks[offset // BLOCK : (offset + size - 1) // BLOCK + 1]
        coming = [asked for block in blocks if (asked := self.request(handle, content, block))]
        self.read_ahead(handle, content, offset, size)
        await finished(coming)
        data = self.cached(content, offset, size)
        return await self.exactly(handle, offset, size) if data is None else data

    async def exactly(self, handle: OpenHandle, offset: int, size: int) -> bytes:
        """Read just these bytes at home.  A program that runs gets an error rather than those of another version."""
        node = handle.node
        answer = await self._link.ask(node.volume, wire.Read(handle.number, offset, size))
        self._nodes.learn(answer.facts)
        if node.frozen is not None:
            raise failure(errno.EIO)
        return answer.data
