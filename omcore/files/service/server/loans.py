"""What one lane has lent to whom, and its recall.

Each file has a watch of its own, because a change through another hard link tells no directory that we watch.  What
has none, or is on a disk whose watches miss changes, is compared at each barrier, and about once a second.  What may be
mapped is recalled then.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
import termios
import time
from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec

from omcore.files.service.server.mappers import Mapped
from omcore.files.service.server.peer import Peer
from omcore.files.service.server.tree import Handle, LaneHandles, is_directory
from omcore.files.service.server.watch_budget import WatchBudget
from omcore.files.service.wire import (
    ATTRIBUTES,
    CONTENT,
    GONE,
    REMOVED,
    Answer,
    Facts,
    Key,
    Place,
    Recall,
    Request,
    Stamp,
    failure,
)
from omcore.host.linux import file_calls, syscalls

_MODIFY, _ATTRIB, _CLOSE_WRITE, _NAMES, _ARRIVED, _REMOVED, _SELF = 2, 4, 8, 0x3C0, 0x180, 0x200, 0xC00
_OVERFLOW, _IGNORED, _DONT_FOLLOW = 0x4000, 0x8000, 0x2000000
_EVENT = struct.Struct("iI4xI")
_MOST_FILES = 1_000_000
_LEAST_READ, _WORTH_SEARCH = 64 << 10, 2 << 20  # what a request costs, and a search, in bytes that are sent


class Item:
    """A file that is lent.  A peer is told of one change, and of the next only after it has asked again."""

    __slots__ = ("has_events", "holders", "key", "old", "stamp", "told", "watch")

    def __init__(self, key: Key, has_events: bool) -> None:
        self.key, self.has_events, self.watch, self.old = key, has_events, -1, False
        self.stamp: Stamp | None = None
        self.holders: dict[Peer, int] = {}  # how many names, loans and handles each has
        self.told: dict[Peer, int] = {}  # the gravest recall that each has had since; 0 if none

    @property
    def is_watched(self) -> bool:
        """Whether a watch tells of all its changes, and not only of those that home's programs make."""
        return self.watch >= 0 and self.has_events


class Loan:
    """A directory that is lent to one peer, with the names that the peer knows."""

    def __init__(self, peer: Peer, place: Place, item: Item) -> None:
        self.peer, self.place, self.item = peer, place, item
        self.names: dict[bytes, Item] = {}


class Loans:
    """The loans of one volume."""

    def __init__(self, tree: LaneHandles, budget: WatchBudget) -> None:
        self._tree, self._budget = tree, budget
        self._items: dict[Key, Item] = {}
        self._watched: dict[int, Item] = {}
        self._loans: dict[Key, dict[Peer, Loan]] = {}
        self._blind: set[Loan] = set()  # something in them is not watched
        self._mapped = Mapped()
        self._read: dict[Item, tuple[int, int]] = {}  # while they may have been mapped: the ctime, and the time
        self._read_bytes = 0
        self._acting: tuple[Peer, Key] | None = None
        self._copies: tuple[Peer, list[Recall]] | None = None  # of the recalls that one peer gets
        self.borrowers: Counter[Peer] = Counter()
        self.inotify = budget.instance(in_use=False)

    def enter(self) -> None:
        """Note that a job uses more of this volume than its top, and watch that if there was no room before."""
        if self.inotify >= 0:
            return
        self.inotify = self._budget.instance(in_use=True)
        if self.inotify < 0:
            return
        for loan in [loan for loan in self._blind if not loan.names]:
            with contextlib.suppress(OSError):
                self.release(loan.peer, self.take(loan.peer, self._tree.directory(loan.place)))
                self._compare(loan, everything=True)
                if loan.item.is_watched:
                    self._blind.remove(loan)

    def _add_watch(self, path: str, events: int) -> int:
        if self.inotify < 0 or not self._budget.watches.acquire(blocking=False):
            return -1
        try:
            watch = syscalls.inotify_watch(self.inotify, path, events | _ATTRIB | _SELF)
        except OSError:
            watch = -1
        if watch < 0 or watch in self._watched:
            self._budget.watches.release()
        return watch

    def _take(self, peer: Peer, key: Key, path: str, mount: int, follow: bool) -> Item:
        """Count one more use of a file, and watch it through `path`, if there is one."""
        if (item := self._items.get(key)) is None:
            if len(self._items) >= (2 * _MOST_FILES if follow else _MOST_FILES):  # a name can do without a loan
                raise failure(errno.ENOMEM)
            item = self._items[key] = Item(key, self._tree.mounts.guarantees(mount).events)
        item.holders[peer] = item.holders.get(peer, 0) + 1
        self.borrowers[peer] += 1
        if path and item.watch < 0:
            events = (_NAMES if is_directory(key) else _MODIFY | _CLOSE_WRITE) | (0 if follow else _DONT_FOLLOW)
            watch = self._add_watch(path, events)
            if watch >= 0 and self._watched.setdefault(watch, item) is item:
                item.watch = watch
        return item

    def take(self, peer: Peer, handle: Handle) -> Item:
        """Watch the file of a handle until `release`."""
        return self._take(peer, handle.key, "" if self._tree.is_hidden(handle) else handle.path, handle.mount, True)

    def release(self, peer: Peer, item: Item) -> None:
        """Count one use of a file less."""
        item.holders[peer] -= 1
        self.borrowers[peer] -= 1
        if not self.borrowers[peer]:
            del self.borrowers[peer]
        if not item.holders[peer]:
            del item.holders[peer]
            item.told.pop(peer, None)
        if not item.holders:
            del self._items[item.key]
            self._unwatch(item)

    def _unwatch(self, item: Item) -> None:
        if self._watched.pop(item.watch, None):
            file_calls.unwatch(self.inotify, item.watch)
            self._budget.watches.release()
        item.watch = -1

    def directory(self, peer: Peer, place: Place) -> tuple[Loan, Handle]:
        """Begin or continue the loan of a directory."""
        handle = self._tree.directory(place)
        if (loan := self._loans.get(place.key, {}).get(peer)) is None:
            loan = Loan(peer, place, self.take(peer, handle))
            self._loans.setdefault(place.key, {})[peer] = loan
            if not loan.item.is_watched and not self._tree.is_hidden(handle):
                self._blind.add(loan)
        loan.place = place
        return loan, handle

    def lend_name(self, loan: Loan, directory: Handle, name: bytes) -> Facts | None:
        """Lend a name and its file's facts, which are read after the watch has begun."""
        try:
            key = self._tree.look(directory, name)[0]
            inside = key[0] == directory.key[0]
            path = f"{directory.path}/{os.fsdecode(name)}" if inside else ""
            item = self._take(loan.peer, key, path, directory.mount, False)
        finally:
            self.forget_name(loan, name)
        loan.names[name] = item
        if inside and not item.is_watched:
            self._blind.add(loan)
        facts = None
        try:
            facts = self._tree.facts_in(directory, name)
        finally:
            if facts is None or facts.key != key:
                self.forget_name(loan, name)
        if facts is not None and facts.key != key:  # it is being replaced, so the watch may be on either file
            if item.holders and item.stamp is None:
                self._unwatch(item)
            return self.lend_name(loan, directory, name)
        return self.lend(loan.peer, facts) if facts and inside else facts

    def lend(self, peer: Peer, facts: Facts) -> Facts:
        """Lend facts that were just read, if the peer will hear of their change."""
        if (item := self._items.get(facts.key)) is None or peer not in item.holders:
            return facts
        self._note(item, facts.stamp)
        item.told[peer], item.old = 0, facts.old and facts.key[1] not in self._mapped.inodes
        return msgspec.structs.replace(facts, old=item.old, lent=True, watched=item.is_watched)

    def note_read(self, facts: Facts, size: int) -> None:
        """Note that a peer gets content of a file, which it will keep."""
        now = time.time_ns()
        if (item := self._items.get(facts.key)) and not self._mapped.rules_out(facts.key[1], facts.ctime, now):
            self._read[item] = facts.ctime, now
            self._read_bytes += max(size, _LEAST_READ) * (facts.key[1] not in self._mapped.inodes)

    @property
    def needs_search(self) -> bool:
        """Whether to search for mappings again costs less than to send again all that is in doubt."""
        return self._read_bytes > _WORTH_SEARCH

    def recall_mapped(self, mapped: Mapped, in_doubt: bool) -> None:
        """Recall the content of mapped files, and with `in_doubt` all for which that search is too old."""
        left = {item: times for item, times in self._read.items() if not mapped.rules_out(item.key[1], *times)}
        recalled = {item for item in left if in_doubt or item.key[1] in mapped.inodes}
        if changed := mapped.inodes ^ self._mapped.inodes:
            recalled.update(item for item in self._items.values() if item.key[1] in changed)
        self._mapped, self._read = mapped, {item: times for item, times in left.items() if item not in recalled}
        self._read_bytes *= bool(self._read)
        for item in recalled:
            self._recall(item, ATTRIBUTES)  # that drops pages too, but does not say that anybody has written

    def tell_if_removed(self, peer: Peer, key: Key) -> None:
        """Explain an ESTALE, which would otherwise mean that the directory may be anywhere."""
        if self._tree.is_removed(key):
            self._send(peer, Recall(REMOVED, key))

    def forget_name(self, loan: Loan, name: bytes) -> None:
        """End the loan of a name without a recall."""
        if item := loan.names.pop(name, None):
            self.release(loan.peer, item)

    def end_names(self, peer: Peer, key: Key, names: Iterable[bytes]) -> None:
        """End the loan of some names of a directory."""
        if loan := self._loans.get(key, {}).get(peer):
            for name in names:
                self.forget_name(loan, name)

    def end(self, peer: Peer, key: Key) -> None:
        """End the loan of a directory."""
        if loan := self._loans.get(key, {}).pop(peer, None):
            for name in list(loan.names):
                self.forget_name(loan, name)
            self.release(peer, loan.item)
            self._blind.discard(loan)
            self._tree.let_go(key, peer)
            if not self._loans[key]:
                del self._loans[key]
                self._tree.drop(key)

    def end_all(self, peer: Peer) -> None:
        """End all loans of a peer."""
        for key in list(self._loans):
            self.end(peer, key)

    @contextlib.contextmanager
    def acting(self, peer: Peer, key: Key) -> Iterator[None]:
        """Do not recall a file from the peer that is changing it."""
        self._acting = peer, key
        try:
            yield
        finally:
            self._acting = None

    def _note(self, item: Item, stamp: Stamp) -> None:
        if item.stamp is not None and item.stamp != stamp:
            self._recall(item, ATTRIBUTES if item.stamp[:2] == stamp[:2] else CONTENT)
        item.stamp = stamp

    def _recall(self, item: Item, what: int) -> None:
        for peer, told in item.told.items():
            if told < what and (peer, item.key) != self._acting:
                item.told[peer] = what
                self._send(peer, Recall(what, item.key))

    def _recall_name(self, loan: Loan, name: bytes, removed: bool = False) -> None:
        if name in loan.names:
            self.forget_name(loan, name)
            self._send(loan.peer, Recall(GONE, loan.place.key, name, removed))

    def _send(self, peer: Peer, recall: Recall) -> None:
        peer.send(recall)
        if self._copies and self._copies[0] is peer:
            self._copies[1].append(recall)

    def answer_in_order(self, peer: Peer, request: Request, answer: Answer) -> None:
        """Send an answer after the recalls of all that has happened while it was made.

        They follow it once more, since it may lend what they take back.
        """
        self._copies = peer, (recalls := list[Recall]())
        try:
            self.drain()
        finally:
            self._copies = None
            peer.answer(request, answer)
        for recall in recalls:
            peer.send(recall)

    def is_quiet(self, mapped: Mapped) -> bool:
        """Return whether `drain`, `compare` and `recall_mapped` could find nothing."""
        if self._read or (self.borrowers and mapped is not self._mapped):
            return False
        if self._blind or any(not item.is_watched for key in self._tree.files if (item := self._items.get(key))):
            return False
        return self.inotify < 0 or not any(fcntl.ioctl(self.inotify, termios.FIONREAD, bytes(4)))

    def drain(self) -> None:
        """Recall all that inotify has reported."""
        while self.inotify >= 0:
            try:
                data, at = os.read(self.inotify, 1 << 16), 0
            except BlockingIOError:
                return
            while at < len(data):
                watch, mask, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                if mask & _OVERFLOW:
                    self._overflowed()
                elif item := self._watched.get(watch):
                    self._changed(item, mask, data[at - length : at].rstrip(b"\0"))
            if len(data) < 1 << 15:  # that was all; a busy file must not keep us here
                return

    def _overflowed(self) -> None:
        for item in self._items.values():
            if not item.old:  # a change within one tick leaves its stamp as it was
                self._recall(item, CONTENT)
        self.compare(everything=True, between_requests=False)

    def _changed(self, item: Item, mask: int, name: bytes) -> None:
        loans = list(self._loans.get(item.key, {}).values())
        if mask & _NAMES:
            self._recall(item, CONTENT)
            for loan in loans:
                if not (mask & _ARRIVED and self._is_as_lent(loan, name)):
                    self._recall_name(loan, name, removed=bool(mask & _REMOVED))
        elif not name:
            self._recall(item, CONTENT if mask & (_MODIFY | _CLOSE_WRITE) else ATTRIBUTES)
            if mask & _IGNORED:
                self._unwatch(item)
            for loan in loans if mask & _ATTRIB else ():
                self._compare(loan, everything=True)  # a node's kernel does not check who may search a directory

    def _is_as_lent(self, loan: Loan, name: bytes) -> bool:
        """A name may have been lent between its arrival and our reading of that event."""
        with contextlib.suppress(OSError):
            if (item := loan.names.get(name)) and item.watch >= 0:
                return self._tree.look(self._tree.directory(loan.place), name)[0] == item.key
        return False

    def compare(self, everything: bool, between_requests: bool = True) -> None:
        """Recall the differences in what is not watched, or in everything."""
        for loan in [one for loans in self._loans.values() for one in loans.values()] if everything else [*self._blind]:
            self._compare(loan, everything or not loan.item.is_watched)
            if between_requests:
                self._tree.trim()
        for key, (handle, *_) in self._tree.files.items():
            if (item := self._items.get(key)) and (everything or not item.is_watched):
                with contextlib.suppress(OSError):
                    self._note(item, self._tree.facts(handle).stamp)

    def _compare(self, loan: Loan, everything: bool) -> None:
        try:
            directory = self._tree.directory(loan.place)
            if everything:
                self._note(loan.item, self._tree.facts(directory).stamp)
        except OSError:
            self._recall(loan.item, CONTENT)
            for name in list(loan.names):
                self._recall_name(loan, name)
            return
        for name, item in list(loan.names.items()):
            if everything or not item.is_watched:
                try:
                    key, found, _ = self._tree.look(directory, name)
                except OSError:
                    key = None
                if key != item.key:
                    self._recall_name(loan, name)
                else:
                    self._note(item, (found.size, found.mtime, found.ctime))
