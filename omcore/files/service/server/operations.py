"""What a lane does for each request."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import socket
import stat
from collections.abc import Iterator

import msgspec

from omcore.capture.kinds.network.socket_names import ASIDE
from omcore.common.writing import write_all
from omcore.files.service import wire
from omcore.files.service.server.listings import Listings, Names
from omcore.files.service.server.loans import Item, Loan, Loans
from omcore.files.service.server.locks import Locks
from omcore.files.service.server.peer import Peer
from omcore.files.service.server.tree import (
    SERVED_ATTRIBUTES,
    Handle,
    LaneHandles,
    is_directory,
    is_regular,
    present_path,
)
from omcore.files.service.wire import Answer, Entry, Facts, Key, failure
from omcore.host.linux import file_calls

_PASSED = os.O_ACCMODE | os.O_APPEND | os.O_TRUNC | os.O_SYNC
_MADE = (stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK)
_MAY_BE_LINKS = (0, stat.S_IFLNK >> 12)  # as kinds of entries
_PAGE, _MOST_RUNS, _MOST_PIPES, _MOST_RACES = 4096, 64, 10_000, 100
_SET_ASIDE = ASIDE.encode()  # a move removes such a socket while its original lives, or puts it over the copy's
_RUN = re.compile(rb"[^\0]+")


class Opened(msgspec.Struct):
    """A file that a node has open."""

    file: Handle
    item: Item
    grant: str  # with whose end it is closed


class Operations:
    """The requests of one volume.  The lane has checked their grants."""

    def __init__(self, tree: LaneHandles, loans: Loans, locks: Locks) -> None:
        self._tree, self._loans, self._locks = tree, loans, locks
        self.opened: dict[tuple[Peer, int], Opened] = {}
        self.listings = Listings(tree)
        self.sockets: dict[Key, Peer] = {}  # with the node on which each listens
        self._pipes: dict[Key, str] = {}  # the newest named pipes, with the job that has made each

    def perform(self, peer: Peer, request: wire.Request, job: str) -> Answer:
        """Carry out a request; raises OSError."""
        match call := request.call:
            case wire.Look() | wire.List() | wire.Fetch() | wire.Make() | wire.Link() | wire.Remove() | wire.Create():
                loan, directory = self._loans.directory(peer, call.place)
                answer = self._in_directory(loan, directory, call, request.grant)
                if isinstance(call, wire.Make) and stat.S_ISFIFO(call.mode) and (made := answer.entries[0].facts):
                    self._pipes[made.key] = job
                    if len(self._pipes) > _MOST_PIPES:
                        del self._pipes[next(iter(self._pipes))]
                return answer
            case wire.ClaimPipe():
                if self._pipes.get(call.place.key) != job:
                    raise failure(errno.EOPNOTSUPP)
            case wire.Rename():
                return self._rename(peer, call)
            case wire.Scan():
                names = self.listings.scan(peer, self._tree.directory(call.place), call)
                return Answer(entries=tuple(Entry(one[0], None, *one[1:]) for one in names))
            case wire.Stat(keep=bool(keep)):
                return self._keep(peer, self._loans.directory(peer, call.place)[1], keep)
            case wire.Stat() | wire.Space() | wire.Open() | wire.Set() | wire.GetAttribute() | wire.SetAttribute():
                if is_directory(call.place.key):
                    self._loans.directory(peer, call.place)
                elif isinstance(call, wire.Open):
                    self._tree.revalidate(call.place)
                with self._tree.reach(call.place, by_key=not isinstance(call, wire.Open) or call.by_key) as file:
                    return self._on_file(peer, file, call, request.grant)
            case wire.Read() | wire.Write() | wire.Copy() | wire.Allocate() | wire.Seek() | wire.Lock() | wire.Unlock():
                return self._on_open_file(peer, self.file(peer, call.handle), request, job)
            case wire.Close():
                self.listings.close(peer, call.handle)
                self.close(peer, call.handle)
            case wire.Return() if call.names:
                self._loans.end_names(peer, call.key, call.names)
            case wire.Return():
                self._loans.end(peer, call.key)
            case wire.OfferLocks(to_home=True):
                self._locks.refuse_if_awaited(request.grant)
            case wire.OfferLocks():
                self._locks.offer(request.grant, job)
            case wire.SettleLocks():
                self._locks.settle(request.grant, job)
        return Answer()

    def file(self, peer: Peer, handle: int) -> Handle:
        """Return an open file of a peer."""
        if (opened := self.opened.get((peer, handle))) is None:
            raise failure(errno.EBADF)
        return opened.file

    def close(self, peer: Peer, handle: int) -> None:
        """Close a file of a peer, and release its locks."""
        if opened := self.opened.pop((peer, handle), None):
            try:
                with self._loans.acting(peer, opened.file.key):
                    self._locks.closed(peer, opened.file.key, handle)
                    self._tree.close(opened.file)
                    self._loans.drain()
            finally:
                self._loans.release(peer, opened.item)

    def _facts(self, peer: Peer, file: Handle) -> Facts:
        return self._loans.lend(peer, self._tree.facts(file))

    def _keep(self, peer: Peer, directory: Handle, keep: bool) -> Answer:
        if keep:
            self._tree.keep(directory, peer)
        else:
            self._tree.let_go(directory.key, peer)
        return Answer(facts=self._facts(peer, directory), data=present_path(directory) if keep else b"")

    def _changed(self, peer: Peer, file: Handle) -> Facts:
        """Recall a file from all but the peer that has changed it."""
        with self._loans.acting(peer, file.key):
            self._loans.drain()
            return self._facts(peer, file)

    def _entry(self, loan: Loan, directory: Handle, name: bytes) -> Entry:
        try:
            return Entry(name, self._loans.lend_name(loan, directory, name))
        except OSError:
            return Entry(name, None)

    def _in_directory(self, loan: Loan, directory: Handle, call: wire.Call, grant: str) -> Answer:
        match call:
            case wire.List():
                return self._list(loan, directory, call.also)
            case wire.Look():
                entries = [self._look(loan, directory, call)]
            case wire.Fetch():
                entries = list(self._fetch(loan, directory, call.names))
            case wire.Create():
                return self._create(loan, directory, call, grant)
            case wire.Make() | wire.Link() | wire.Remove():
                self._tree.check_change(directory, call.name)
                self._change_name(loan.peer, directory, call)
                self._loans.forget_name(loan, call.name)
                self._loans.drain()
                entries = [self._entry(loan, directory, call.name)]
                if entries[0].facts is None and not isinstance(call, wire.Remove):
                    entries = [self._look(loan, directory, wire.Look(call.place, call.name))]
        return Answer(facts=self._facts(loan.peer, directory), entries=tuple(entries))

    def _list(self, loan: Loan, directory: Handle, also: tuple[bytes, ...]) -> Answer:
        facts = self._facts(loan.peer, directory)  # first, so that a change during the listing makes them stale
        is_readable = bool(facts.may & os.R_OK) and not facts.has_keys
        complete = is_readable and self._tree.mounts.kind(directory.mount) != "autofs"
        names = self.listings.scan(loan.peer, directory, wire.Scan(loan.place, 0)) if complete else []
        if not complete or len(names) == wire.MOST_NAMES or not self._tells_all(directory, names):
            return Answer(facts=facts, entries=tuple(self._entry(loan, directory, name) for name in also))
        entries = tuple(
            Entry(name, None if name in (b".", b"..") else self._entry(loan, directory, name).facts, inode, kind, at)
            for name, inode, kind, at in names
        )
        return Answer(facts=facts, entries=entries, complete=True)

    def _tells_all(self, directory: Handle, entries: Names) -> bool:
        """Return whether a listing fits a message with its links' targets, and no name has a second spelling."""
        if sum(kind in _MAY_BE_LINKS for _, _, kind, _ in entries) > wire.MOST_BORROWED:
            return False
        names = {entry[0] for entry in entries}
        with contextlib.suppress(OSError, StopIteration):
            self._tree.look(directory, next(name.swapcase() for name in names if name.swapcase() not in names))
            return False
        return True

    def _look(self, loan: Loan, directory: Handle, call: wire.Look) -> Entry:
        if call.afresh:
            self._tree.revalidate_name(directory, call.name)
        try:
            handle = self._tree.enter(directory, call.name)
        except FileNotFoundError:
            self._loans.forget_name(loan, call.name)
            return Entry(call.name, None)
        try:
            if handle.key[0] != directory.key[0]:
                self._tree.mounts.refresh()
            elif call.hold and is_directory(handle.key):
                self._tree.remember(handle)
            elif call.afresh and is_directory(handle.key):
                self._tree.renew(handle)
            facts = self._entry(loan, directory, call.name).facts
            if facts is None or (call.hold and facts.key != handle.key):  # it has just been replaced, or is a trigger
                facts = self._tree.facts(handle, cached=handle.key[0] != directory.key[0])
                self._loans.forget_name(loan, call.name)
                return Entry(call.name, facts, kind=wire.NOT_LENT)
            return Entry(call.name, facts)
        finally:
            if call.hold and not is_directory(handle.key):
                self._tree.hold(handle)
            else:
                os.close(handle.fd)

    def _fetch(self, loan: Loan, directory: Handle, names: tuple[bytes, ...]) -> Iterator[Entry]:
        room = wire.MOST_FETCHED
        for name in names:
            facts, data = self._entry(loan, directory, name).facts, None
            if facts and facts.lent and stat.S_ISREG(facts.mode) and facts.size <= min(wire.SMALL, room):
                with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
                    opened.callback(os.close, (handle := self._tree.enter(directory, name)).fd)
                    opened.callback(os.close, fd := self._reopen(handle, os.O_RDONLY))
                    content, after = os.read(fd, facts.size), file_calls.status(fd)
                    if (handle.key, len(content), after.mtime, after.ctime) == (facts.key, *facts.stamp):
                        data, room = content, room - len(content)
                        self._loans.note_read(facts, len(data))
            yield Entry(name, facts, data=data)

    def _reopen(self, file: Handle, flags: int, again: bool = False) -> int:
        self._tree.check_visible(file)
        if not is_regular(file.key):
            raise failure(errno.EISDIR if is_directory(file.key) else errno.ENXIO)
        if file.foreign and flags & (os.O_ACCMODE | os.O_TRUNC):
            raise failure(errno.EACCES)
        try:
            return os.open(file.path, flags & _PASSED | os.O_NONBLOCK)
        except PermissionError:
            if not again or (info := os.stat(file.fd)).st_uid != os.geteuid():
                raise
        os.chmod(file.path, stat.S_IMODE(info.st_mode) | stat.S_IRUSR | stat.S_IWUSR)
        try:
            return self._reopen(file, flags)
        finally:
            os.chmod(file.path, stat.S_IMODE(info.st_mode))

    def _register(self, peer: Peer, number: int, file: Handle, grant: str) -> None:
        self.close(peer, number)
        try:
            self.opened[peer, number] = Opened(file, self._loans.take(peer, file), grant)
        except OSError:
            os.close(file.fd)
            raise
        self._tree.add(file)

    def _create(self, loan: Loan, directory: Handle, call: wire.Create, grant: str) -> Answer:
        os.umask(call.umask)
        self._tree.check_change(directory, call.name or b"-")
        name = call.name or b""
        file, existed = self._create_or_open(directory, name, call)
        self._register(loan.peer, call.handle, file, grant)
        self._loans.forget_name(loan, name)
        self._loans.drain()
        made = Entry(b"", self._facts(loan.peer, file))
        entries = (made, self._entry(loan, directory, name)) if name else (made,)
        return Answer(facts=self._facts(loan.peer, directory), entries=entries, existed=existed)

    def _create_or_open(self, directory: Handle, name: bytes, call: wire.Create) -> tuple[Handle, bool]:
        """Return the open file, and whether it was there before."""
        how = os.O_CREAT | os.O_EXCL if name else os.O_TMPFILE | call.flags & os.O_EXCL
        for _ in range(_MOST_RACES):
            try:
                fd = os.open(name or b".", call.flags & _PASSED | how, stat.S_IMODE(call.mode), dir_fd=directory.fd)
                return self._tree.adopt(fd, directory, name), False
            except FileExistsError:
                if call.flags & os.O_EXCL:
                    raise
            # It may be removed again, or have a lease, for which only `Open` waits.
            with contextlib.suppress(FileNotFoundError, BlockingIOError), contextlib.ExitStack() as opened:
                opened.callback(os.close, (found := self._tree.enter(directory, name)).fd)
                if not (call.may_exist and is_regular(found.key) and found.key[0] == directory.key[0]):
                    break
                return msgspec.structs.replace(found, fd=self._reopen(found, call.flags)), True
        raise failure(errno.ESTALE)  # the node's kernel looks again, and opens what is there

    def _change_name(self, peer: Peer, directory: Handle, call: wire.Make | wire.Link | wire.Remove) -> None:
        if isinstance(call, wire.Remove):
            self._check_unused(peer, directory, call.name)
            (os.rmdir if call.directory else os.unlink)(call.name, dir_fd=directory.fd)
            return
        if isinstance(call, wire.Link):
            with self._tree.reach(call.file) as file:
                self._tree.check_visible(file)
                os.link(file.path, call.name, dst_dir_fd=directory.fd, follow_symlinks=True)
            return
        os.umask(call.umask)
        if stat.S_ISDIR(call.mode & 0xFFFF):
            os.mkdir(call.name, call.mode & 0o7777, dir_fd=directory.fd)
        elif stat.S_ISLNK(call.mode & 0xFFFF):
            os.symlink(call.target, call.name, dir_fd=directory.fd)
        elif call.mode & ~0o7777 in _MADE:
            os.mknod(call.name, call.mode, dir_fd=directory.fd)
            if stat.S_ISSOCK(call.mode):
                self.sockets[self._tree.look(directory, call.name)[0]] = peer
        else:
            raise failure(errno.EPERM)

    def _check_unused(self, peer: Peer, directory: Handle, name: bytes) -> None:
        """Refuse to remove a socket of another machine: it looks dead on this node, and programs clean those up."""
        with contextlib.suppress(FileNotFoundError), contextlib.ExitStack() as opened:
            key, found, _ = self._tree.look(directory, name)
            if not stat.S_ISSOCK(found.mode) or name.startswith(_SET_ASIDE):
                return
            if self.sockets.get(key, peer) is peer:
                opened.callback(os.close, (handle := self._tree.enter(directory, name)).fd)
                probe = opened.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
                if probe.connect_ex(handle.path) in (errno.ECONNREFUSED, errno.EACCES):  # a listener notices nothing
                    self.sockets.pop(key, None)
                    return
            raise failure(errno.EBUSY)

    def _rename(self, peer: Peer, call: wire.Rename) -> Answer:
        if call.place.key[0] != call.new_place.key[0]:
            raise failure(errno.EXDEV)
        old, new = (self._loans.directory(peer, place) for place in (call.place, call.new_place))
        ends = (*old, call.name), (*new, call.new_name)
        for _, directory, name in ends:
            self._tree.check_change(directory, name)
        if not (call.flags or call.name.startswith(_SET_ASIDE)):
            self._check_unused(peer, new[1], call.new_name)
        file_calls.rename(old[1].fd, call.name, new[1].fd, call.new_name, call.flags)
        for loan, _, name in ends:
            self._loans.forget_name(loan, name)
        self._loans.drain()
        entries = tuple(self._entry(*end) for end in ends)
        self._facts(peer, new[1])  # recalls it if it is not watched
        return Answer(facts=self._facts(peer, old[1]), entries=entries)

    def _on_file(self, peer: Peer, file: Handle, call: wire.Call, grant: str) -> Answer:
        if not isinstance(call, wire.Stat | wire.Space):
            self._tree.check_visible(file)
        match call:
            case wire.Space():
                space = os.statvfs(file.fd)
                counts = space.f_blocks, space.f_bfree, space.f_bavail, space.f_files, space.f_ffree
                return Answer(numbers=(*counts, space.f_bsize, space.f_namemax, space.f_frsize))
            case wire.GetAttribute(name=None):
                names = [name for name in os.listxattr(file.path) if name.startswith(SERVED_ATTRIBUTES)]
                return Answer(data=b"".join(os.fsencode(name) + b"\0" for name in names))
            case wire.GetAttribute(name=bytes(name)):
                return Answer(data=os.getxattr(file.path, _attribute(name)))
            case wire.SetAttribute(value=None):
                os.removexattr(file.path, _attribute(call.name))
            case wire.SetAttribute(value=bytes(value)):
                os.setxattr(file.path, _attribute(call.name), value, call.flags)
            case wire.Open():
                file = msgspec.structs.replace(file, fd=self._reopen(file, call.flags, again=call.again))
                self._register(peer, call.handle, file, grant)
                self._loans.drain()
            case wire.Set():
                self._set(peer, file, call)
                if not is_directory(file.key):
                    return Answer(facts=self._changed(peer, file))
        return Answer(facts=self._facts(peer, file))

    def _set(self, peer: Peer, file: Handle, call: wire.Set) -> None:
        if call.owner is not None:
            os.chown(file.path, *call.owner)
        if call.mode is not None:
            os.chmod(file.path, call.mode & 0o7777)
        if call.size is not None:
            os.truncate(file.path if call.handle is None else self.file(peer, call.handle).fd, call.size)
        if call.times is not None:
            file_calls.set_times(file.path, call.times)

    def _on_open_file(self, peer: Peer, file: Handle, request: wire.Request, job: str) -> Answer:
        match call := request.call:
            case wire.Read():
                data = os.pread(file.fd, call.size, call.offset)
                self._loans.note_read(facts := self._facts(peer, file), len(data))
                return Answer(data=data, facts=facts)
            case wire.Seek():
                return Answer(numbers=(os.lseek(file.fd, call.offset, call.whence),))
            case wire.Lock():
                self.opened[peer, call.handle].grant = request.grant  # also a file that is only read can carry a lock
                numbers = self._locks.lock(peer, file, call, request.grant, job)
                self._loans.drain()  # all that the last holder has done
                return Answer(facts=self._facts(peer, file), numbers=numbers)
            case wire.Unlock():
                self._locks.unlock(peer, file.key, call.owner)
            case wire.Allocate():
                file_calls.allocate(file.fd, call.mode, call.offset, call.size)
            case wire.Copy():
                source = self.file(peer, call.source).fd
                copied = file_calls.copy_range(source, call.source_offset, file.fd, call.offset, call.size)
                return Answer(facts=self._changed(peer, file), numbers=(copied,))
            case wire.Write():
                _write(file.fd, call)
        return Answer(facts=self._changed(peer, file))


def _attribute(name: bytes) -> bytes:
    if not os.fsdecode(name).startswith(SERVED_ATTRIBUTES):
        raise failure(errno.EOPNOTSUPP)
    return name


def _write(fd: int, call: wire.Write) -> None:
    flags = fcntl.fcntl(fd, fcntl.F_GETFL)
    if bool(flags & os.O_APPEND) != (call.offset is None):
        fcntl.fcntl(fd, fcntl.F_SETFL, flags ^ os.O_APPEND)
    if call.before is None or call.offset is None:
        write_all(fd, call.data, call.offset)
        return
    for at in range(0, len(call.data), _PAGE):
        page = call.data[at : at + _PAGE]
        before = call.before[at : at + len(page)].ljust(len(page), b"\0")
        runs = changed_runs(before, page)
        present = os.pread(fd, len(page), call.offset + at).ljust(len(page), b"\0") if runs else before
        if present == before:
            runs = [(runs[0][0], runs[-1][1])] if len(runs) > _MOST_RUNS else runs
        elif any(_is_changed_twice(before[a:b], present[a:b], page[a:b], call.again) for a, b in runs):
            raise failure(wire.SAME_BYTES)
        for start, end in runs:
            write_all(fd, page[start:end], call.offset + at + start)


def _is_changed_twice(before: bytes, present: bytes, wanted: bytes, may_be_written: bool) -> bool:
    """Even an equal value is a conflict: both machines may have added one to a counter."""
    return present != before and not (may_be_written and present == wanted)


def changed_runs(before: bytes, after: bytes) -> list[tuple[int, int]]:
    """Return the start and end of each run of bytes in which two pages of one length differ."""
    difference = (int.from_bytes(before, "big") ^ int.from_bytes(after, "big")).to_bytes(len(after), "big")
    return [run.span() for run in _RUN.finditer(difference)]
