"""What the view knows of home's files, and how it keeps the kernel's caches in step with that."""

from __future__ import annotations

import hashlib
import itertools
import stat
import struct
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import msgspec

from omcore.files.service import wire
from omcore.files.service.view.cache import PASSING, Cache
from omcore.files.service.view.guests import Guest
from omcore.files.service.view.kernel import KernelRequest, Mount, Notifier
from omcore.files.service.view.loop import Future, Loop
from omcore.files.service.view.names_ahead import NamesAhead
from omcore.files.service.view.order import LONG_TERM_S, SHORT_TERM_S, Order, Stale, may_last
from omcore.files.service.view.shown_owners import ShownOwners
from omcore.files.service.view.twin import Twin
from omcore.files.service.wire import Entry, Facts, Key, Place, Stamp
from omcore.forwarding import fuse

_MOST_MISSING = 256
_MAY_RUN = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH
_BASIC_FIELDS, _BIRTH_FIELD = 0x7FF, 0x800
_STATX = struct.Struct("<16x2I8x3IH2x3Q8x" + "qI4x" * 4 + "128x")
_ATTRIBUTES, _ENTRY = struct.Struct("<3Q3q10I"), struct.Struct("<3Q8xI4x")


class Content(msgspec.Struct, frozen=True):
    """One version of a file, under its name in the cache."""

    name: str
    stamp: Stamp

    @property
    def blocks(self) -> range:
        """The numbers of its blocks."""
        return range(-(-self.stamp[0] // wire.BLOCK))


class Listing:
    """The part of a directory that is borrowed."""

    def __init__(self) -> None:
        self.children: dict[bytes, KnownFile] = {}
        self.entries: list[tuple[bytes, int, int, int]] | None = None  # all of them, as readdir() tells them
        self.undecided: set[bytes] = set()  # among the entries, but not lent
        self.missing: dict[tuple[Mount, bytes], float] = {}  # names whose absence the kernel may remember, since when
        self.asking: Future[None] | None = None
        self.tried = self.large = False
        self.misses = 0
        self.listed_at = 0.0
        self.ahead: NamesAhead | None = None  # of a large one


class KnownFile:
    """A file of home's."""

    __slots__ = (
        "content", "contested", "facts", "frozen", "gone", "grown", "handles", "known", "last", "listing",
        "long_term", "may_run_now", "mounted", "names", "number", "outdated", "ours", "paged", "reach", "removed",
        "running", "sure", "suspect", "twin", "writes",
    )  # fmt: skip

    def __init__(self, number: int, facts: Facts) -> None:
        self.number, self.facts, self.sure = number, facts, facts.lent
        self.names: list[tuple[KnownFile, bytes]] = []
        self.last: tuple[KnownFile, bytes] | None = None  # its latest name, which it may have lost
        self.known: dict[Mount, int] = {}  # the kernel's count of lookups
        self.handles: tuple[OpenHandle, ...] = ()
        self.listing: Listing | None = None
        self.content: Content | None = None
        self.frozen: Content | None = None  # what its users keep reading, although home has it no longer
        self.twin: Twin | None = None
        self.running = self.writes = 0  # programs that run from it; writes that home has not answered
        self.reach = 0  # where the furthest of those writes ends; NO_END if only home can tell
        self.gone = self.outdated = 0  # the notices about its last lost name, and about its pages
        self.long_term = -float("inf")  # when the kernel was last given a name of it for long
        self.grown = 0  # the size that another machine has given it, if the kernel may miss that: see `growth.py`
        self.may_run_now = False  # another machine has made it executable, and the kernel may have missed that
        self.paged = False  # the kernel may have pages
        self.removed = False  # a directory that home has removed
        self.suspect = False  # it has changed, and its stamp may not show that
        self.contested = False  # another machine has written to it since it was opened
        self.ours = self.mounted = False  # a pipe or socket that a job on this node has made; the top of a mount

    @property
    def volume(self) -> int:
        """The lane that serves it."""
        return self.facts.key[0]

    @property
    def is_directory(self) -> bool:
        """Whether it is a directory."""
        return stat.S_ISDIR(self.facts.mode)

    @property
    def is_channel(self) -> bool:
        """Whether it is a named pipe or a socket.  Home does not open those, so they outlive their names only here."""
        return stat.S_ISFIFO(self.facts.mode) or stat.S_ISSOCK(self.facts.mode)

    def path(self) -> tuple[bytes, ...]:
        """Return the names from the root to where it was seen last."""
        names, node = list[bytes](), self
        while (way := node.names[-1] if node.names else node.last) and len(names) < 4096:
            node = way[0]
            names.append(way[1])
        return tuple(reversed(names))

    def above(self) -> Iterator[KnownFile]:
        """Yield the directories of its `path`, upwards."""
        node = self
        for _ in self.path():
            yield (node := (node.names[-1] if node.names else node.last or (node,))[0])

    def lost_names(self) -> int:
        """Return a number that grows whenever it, or a directory above it, is recalled by name."""
        return self.gone + sum(directory.gone for directory in self.above())

    def shown(self) -> str:
        """Return its path for a message."""
        if not (self.path() or self.is_directory):
            return "a file without a name"
        return (b"/" + b"/".join(self.path())).decode("utf-8", "replace")

    def place(self) -> Place:
        """Return how requests name it."""
        way = self.names[-1] if self.names else self.last
        return Place(
            self.facts.key, way[0].facts.key if way else None, self.path() if way or self.is_directory else None
        )


class OpenHandle:
    """An open file.  One that only reads cached content is not opened at home unless it stays open."""

    def __init__(self, number: int, node: KnownFile, flags: int, thread: int) -> None:
        self.number, self.node, self.flags, self.thread = number, node, flags, thread
        self.guest: Guest | None = None
        self.at_home = self.executes = False
        self.may_wait = True  # for the end of a lease
        self.opening: Future[None] | None = None
        self.fetching: Future[None] | None = None
        self.last_write: Future[wire.Answer] | None = None
        self.flushed: Future[wire.Answer] | None = None  # the last write before its last close()
        self.content: Content | None = None  # pinned in the cache
        self.error = 0
        self.begun = b""  # the start of an append, whose rest the kernel is about to bring
        self.position = self.window = 0  # where its last read has ended, and how many blocks are read ahead


class Nodes:
    """All nodes.  One stays as long as it has a name, is open, or is known to the kernel."""

    root: KnownFile
    endangered: Callable[[KnownFile], object]
    renamed: Callable[[KnownFile], object]
    find: Callable[[KnownFile, bytes], Awaitable[object]]
    keeps: Callable[[tuple[KnownFile, bytes]], bool]  # these three: see `MountPoints`
    meet: Callable[[tuple[KnownFile, bytes], Facts, bool], None]
    changed: Callable[[KnownFile], None]

    def __init__(self, loop: Loop, cache: Cache, owners: ShownOwners) -> None:
        self._cache, self.owners = cache, owners
        self.by_key: dict[Key, KnownFile] = {}
        self.by_number: dict[int, KnownFile] = {}
        self.page_notices, self.name_notices = Notifier(loop), Notifier(loop)
        self.page_order, self.name_order = Order(loop, self.page_notices), Order(loop, self.name_notices)
        self.written: set[KnownFile] = set()  # home cannot tell their changes from another's at the same instant
        self._numbers = itertools.count(fuse.ROOT + 1)

    def of(self, call: KernelRequest, number: int | None = None) -> KnownFile:
        """Return the node that a request of the kernel names."""
        number = call.request.node if number is None else number
        return self.by_number[call.mount.top if number == fuse.ROOT else number]

    def learn(self, facts: Facts | None, own: bool = False) -> KnownFile:
        """Take in what home says.  `own`: it follows this node's change, which the kernel knows."""
        assert facts is not None
        node = self.by_key.get(facts.key)
        if node is not None and not own and node.facts.stamp != facts.stamp:
            self.outdate(node, wire.ATTRIBUTES if node.facts.stamp[:2] == facts.stamp[:2] else wire.CONTENT)
            node.suspect = False
            self._note_what_kernel_may_miss(node, facts)
        if node is None or self.by_key.get(facts.key) is not node:
            node = KnownFile(next(self._numbers), facts)
            self.by_key[facts.key] = self.by_number[node.number] = node
        node.facts, node.sure = facts, facts.lent and not node.writes
        return node

    def _note_what_kernel_may_miss(self, node: KnownFile, facts: Facts) -> None:
        """It keeps no answer that a notice has overtaken, and so none to a stat() of a disguised file."""
        if node.frozen is not None or not stat.S_ISREG(facts.mode):
            return
        is_disguised = bool(node.known) and self.is_disguised(node)
        if (node.handles or is_disguised) and (node.grown or facts.size > node.facts.size):
            node.grown = facts.size
        if node.known and facts.mode & _MAY_RUN and not node.facts.mode & _MAY_RUN:
            node.may_run_now = True

    def recalled(self, recall: wire.Recall) -> None:
        """Forget what home has recalled."""
        if node := self.by_key.get(recall.key):
            if recall.what == wire.GONE:
                if node.listing and (child := node.listing.children.get(recall.name)):
                    child.removed = recall.removed and child.is_directory
                self.unbind(node, recall.name)
            elif recall.what == wire.REMOVED:
                node.removed = True
            else:
                self.outdate(node, recall.what)

    def outdate(self, node: KnownFile, what: int) -> None:
        """Stop trusting a file's facts and pages.  A program that runs from it keeps its node and content."""
        if node.running and what == wire.CONTENT:
            self.freeze(node, next(handle.content for handle in node.handles if handle.executes))
            return
        self.doubt(node)
        if node.listing:
            node.listing.entries = None
            self.changed(node)
        elif stat.S_ISREG(node.facts.mode) and not node.running:
            if what == wire.CONTENT:
                self._cache.discard(_lasting_name(node.facts))
                node.contested = bool(node.handles)
            node.suspect = True  # a write through a mapping may leave the stamp as it is
            self.new_content(node)
            self.drop_pages(node)
            self.page_order.add(node.volume, node.number, Stale(node.outdated, LONG_TERM_S))
            self.endangered(node)

    def doubt(self, node: KnownFile) -> None:
        """Have a file's facts asked for again."""
        node.sure, node.reach = False, wire.NO_END
        self._have_kernel_ask(node)

    def _have_kernel_ask(self, node: KnownFile) -> None:
        for mount in node.known:
            mount.drop_attributes(node.number)
        while node.listing and node.listing.missing:
            (mount, name), since = node.listing.missing.popitem()
            if may_last(since):
                expire = partial(mount.drop_name, node.number, name, only_expire=True)
                stale = Stale(self.name_notices.post(node.volume, expire), LONG_TERM_S, partial(self.find, node, name))
                self.name_order.add(node.volume, (node.number, name), stale)

    def made(self, directory: KnownFile, name: bytes) -> None:
        """Note that the kernel has made a name, and so no longer takes it for missing."""
        self.name_order.discard(directory.volume, (directory.number, name))

    def drop_pages(self, node: KnownFile) -> None:
        """Have the kernel drop a file's pages soon."""
        if node.paged:
            node.paged = False
            for mount in node.known:
                node.outdated = self.page_notices.post(node.volume, partial(mount.drop_pages, node.number))

    def withdraw(self, volume: int) -> None:
        """Make the kernel ask before it uses any file of a volume."""
        for node in self.by_key.values():
            if node.known and node.volume == volume:
                self._have_kernel_ask(node)
                node.paged |= node.facts.target is not None
                if not node.running:
                    self.drop_pages(node)

    def new_content(self, node: KnownFile) -> None:
        """Stop reading the cached version of a file that has changed."""
        if node.content is not None:
            self._cache.discard(node.content.name)
            node.content = None

    def content(self, node: KnownFile) -> Content:
        """Return the version of a file that its facts describe."""
        if node.frozen is not None:
            return node.frozen
        if node.content is None or (node.content.stamp != node.facts.stamp and not node.running):
            lasts = node.facts.old and node.facts.lasting and not node.suspect
            name = _lasting_name(node.facts) if lasts else f"{PASSING}{next(self._numbers)}"
            node.content = Content(name, node.facts.stamp)
        return node.content

    def freeze(self, node: KnownFile, content: Content | None) -> None:
        """Leave a node to those who have it open."""
        node.frozen, node.sure = content, True
        if self.by_key.get(node.facts.key) is node:
            del self.by_key[node.facts.key]
        for directory, name in list(node.names):
            self.unbind(directory, name)

    def listing(self, directory: KnownFile) -> Listing:
        """Return the listing of a directory, which home has lent or is about to."""
        if directory.listing is None:
            directory.listing = Listing()
        return directory.listing

    def bind(self, directory: KnownFile, entry: Entry) -> KnownFile | None:
        """Take in what home says about a name."""
        if entry.facts:
            self.meet((directory, entry.name), entry.facts, entry.kind != wire.NOT_LENT)
        node = self.learn(entry.facts) if entry.facts else None
        listing = self.listing(directory)
        if node is None or entry.kind == wire.NOT_LENT:
            self.unbind(directory, entry.name, keep=node)
            if node is not None:
                node.last = directory, entry.name
        elif listing.children.get(entry.name) is not node:
            entries = listing.entries if entry.name in listing.undecided else None
            self.unbind(directory, entry.name)
            listing.children[entry.name], listing.entries = node, entries
            moved = node.is_directory and node.known and node.last not in (None, (directory, entry.name))
            node.last = directory, entry.name
            for other in list(node.names) if node.is_directory else ():
                self.unbind(*other, keep=node)
            node.names.append(node.last)
            node.removed = False
            node.sure = node.facts.lent and not node.writes
            if moved:
                self.renamed(node)
        return node

    def unbind(self, directory: KnownFile, name: bytes, tell: bool = True, keep: KnownFile | None = None) -> None:
        """Forget a name.  Unless the kernel has removed it itself, `tell` it."""
        if directory.listing is None or (node := directory.listing.children.get(name)) is None:
            return
        is_kept = tell and bool(node.known) and self.keeps((directory, name))
        del directory.listing.children[name]
        directory.listing.entries = None
        node.names.remove((directory, name))
        if tell and node.known and not is_kept:
            node.gone = self.tell_gone(directory, name, node)
        if node.frozen is None:
            self.doubt(node)
            if tell:
                self.endangered(node)
        if node is not keep:
            self.release(node)

    def tell_gone(self, directory: KnownFile, name: bytes, node: KnownFile | None) -> int:
        """Have the kernel forget a name of a node before its next answer, and return the number of that notice."""
        notices = [partial(mount.drop_name, directory.number, name) for mount in directory.known]
        last = max((self.name_notices.post(directory.volume, notice) for notice in notices), default=0)
        term_s = LONG_TERM_S if node is None or may_last(node.long_term) else SHORT_TERM_S
        self.name_order.add(directory.volume, last, Stale(last, term_s))
        return last

    def release(self, node: KnownFile) -> None:
        """Drop a node if nothing keeps it.  A borrowed directory waits for the next sweep."""
        if not (node.names or node.known or node.handles or node.listing or node is self.root):
            self.by_number.pop(node.number, None)
            self.written.discard(node)
            if self.by_key.get(node.facts.key) is node:
                del self.by_key[node.facts.key]

    def forget(self, mount: Mount, node: KnownFile, count: int) -> None:
        """Subtract lookups that the kernel has given up."""
        node.known[mount] = node.known.get(mount, 0) - count
        if node.known[mount] <= 0:
            del node.known[mount]
            self.release(node)

    def sweep(self, under_way: list[wire.Call]) -> list[wire.Return]:
        """Forget what the kernel does not know: whole directories, and the names in large ones.

        What a request names stays, or its answer would lend again what home has been given back by then.
        """
        returned, busy = [], dict[Key, set[bytes | None]]()  # None stands for any name
        for call in under_way:
            for end in ("", "new_"):
                if place := getattr(call, f"{end}place", None):
                    lends_many = isinstance(call, wire.List | wire.Fetch)
                    busy.setdefault(place.key, set()).add(None if lends_many else getattr(call, f"{end}name", b""))
        for node in list(self.by_number.values()):
            if (listing := node.listing) and None not in (asked := busy.get(node.facts.key, ())):
                if not node.known and not asked:
                    for name in list(listing.children):
                        self.unbind(node, name, tell=False)
                    node.listing, node.sure = None, False
                    returned.append(wire.Return(node.facts.key))
                elif listing.large or len(listing.children) > wire.MOST_NAMES:
                    unused = (name for name, child in listing.children.items() if not (child.known or child.handles))
                    idle = [name for name in unused if name not in asked]
                    for name in idle:
                        self.unbind(node, name, tell=False)
                    if listing.ahead:
                        listing.ahead.unfetched.clear()
                    returned += [wire.Return(node.facts.key, names) for names in wire.batches(idle)]
            self.release(node)
        return returned

    def entry(self, call: KernelRequest, node: KnownFile, lent: bool, held: bool = False) -> bytes:
        """Return the answer to a lookup.  Its attributes are not for keeping, since a recall could come too early.

        A `held` name has no term, so that the mounts on it outlast the view.
        """
        node.known[call.mount] = node.known.get(call.mount, 0) + 1
        call.undo.append(partial(self.forget, call.mount, node, 1))
        if not lent or (node.is_channel and not node.ours):
            term_s = 0.0
        elif held or self.of(call).facts.old:
            term_s, node.long_term = fuse.FOR_EVER if held else LONG_TERM_S, time.monotonic()
        else:
            term_s = SHORT_TERM_S
        return _entry(node.number, term_s) + self.attributes(call.mount, node)

    def absence(self, mount: Mount, directory: KnownFile, name: bytes) -> bytes | None:
        """Return the answer to a lookup with which the kernel remembers that a name is missing, if it may."""
        listing, facts = self.listing(directory), directory.facts
        is_lent = listing.entries is not None and name not in listing.undecided and directory.sure
        has_room = len(listing.missing) < _MOST_MISSING or (mount, name) in listing.missing
        if not (mount.can_expire and is_lent and facts.old and facts.watched and has_room):
            return None
        listing.missing[mount, name] = time.monotonic()
        return _entry(0, LONG_TERM_S) + bytes(_ATTRIBUTES.size)

    def is_disguised(self, node: KnownFile) -> bool:
        """Return whether the kernel is told another owner or group than the job is."""
        ways = node.names or filter(None, [node.last])
        return self.owners.is_disguised(node.facts, (directory.facts for directory, _ in ways))

    def attributes(self, mount: Mount, node: KnownFile, least_size: int = 0, for_job: bool = False) -> bytes:
        """Return a file's facts in the kernel's form.  The kernel must not keep those `for_job`."""
        facts, size = node.facts, max(node.facts.size, least_size)
        (atime, atime_ns), (mtime, mtime_ns) = divmod(facts.atime, 10**9), divmod(facts.mtime, 10**9)
        ctime, ctime_ns = divmod(facts.ctime, 10**9)
        owner = self.owners.for_job(facts) if for_job or not self.is_disguised(node) else self.owners.disguise
        return _ATTRIBUTES.pack(
            inode(mount, node.volume, facts.key[1]), size, facts.blocks, atime, mtime, ctime, atime_ns, mtime_ns,
            ctime_ns, facts.mode, facts.links, *owner, 0, 1 << 16, 0,
        )  # fmt: skip


def with_birth(answer: bytes, birth: int) -> bytes:
    """Turn the answer to GETATTR into that to STATX."""
    number, size, blocks, *times, mode, links, uid, gid, _, block_size, _ = _ATTRIBUTES.unpack_from(answer, 16)
    atime, mtime, ctime = zip(times[:3], times[3:], strict=True)
    known = _BASIC_FIELDS | (_BIRTH_FIELD if birth else 0)
    numbers = known, block_size, links, uid, gid, mode, number, size, blocks
    return answer[:16] + _STATX.pack(*numbers, *atime, *divmod(birth, 10**9), *ctime, *mtime)


def inode(mount: Mount, volume: int, number: int) -> int:
    """Return home's inode number, but one that cannot collide for a volume that has no mount of its own here."""
    return number if volume == mount.volume else number ^ (volume & 0x3FFFFF | 1 << 22) << 40


def _entry(number: int, term_s: float) -> bytes:
    return _ENTRY.pack(number, 0, int(term_s), int(term_s % 1 * 1e9))


def _lasting_name(facts: Facts) -> str:
    return hashlib.blake2b(repr((facts.key, facts.stamp)).encode(), digest_size=16).hexdigest()
