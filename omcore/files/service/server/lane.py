"""The thread that serves one of home's mounts, so that a dead mount stops only those who use it."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from functools import partial

import msgspec

from omcore.files.service import wire
from omcore.files.service.process import in_thread
from omcore.files.service.server import descriptors
from omcore.files.service.server.grants import Grants
from omcore.files.service.server.loans import Loans
from omcore.files.service.server.lock_waits import LockWaits
from omcore.files.service.server.locks import Escrow, Locks, await_lock
from omcore.files.service.server.mappers import Mappers
from omcore.files.service.server.operations import Operations
from omcore.files.service.server.peer import Peer
from omcore.files.service.server.tree import LaneHandles
from omcore.files.service.server.watch_budget import WatchBudget
from omcore.host.linux import file_calls, syscalls

_SYNC_S, _COMPARE_S, _HANGS_S = 5.0, 1.0, 2.0
_OF_AN_IDLE_MOUNT = wire.Stat | wire.Space | wire.Secure  # each view asks that of every mount
_IDLE_PATIENCE = 10.0  # with an old search for mappings, while no barrier asks


def needs_grant(call: wire.Call) -> bool:
    """Return whether a request may change a file or keep others from it."""
    if isinstance(call, wire.Open):
        return bool(call.flags & (os.O_ACCMODE | os.O_TRUNC))
    return isinstance(call, wire.Change | wire.Lock | wire.OfferLocks | wire.SettleLocks)


def _keeps_descriptor(call: wire.Call) -> bool:
    if isinstance(call, wire.Lock):
        return call.kind != fcntl.F_UNLCK
    return isinstance(call, wire.Open | wire.Create) or (isinstance(call, wire.Scan) and not call.continues)


class CommonParts(msgspec.Struct, frozen=True):
    """What all lanes of a server share."""

    grants: Grants
    escrow: Escrow
    watches: WatchBudget
    mappers: Mappers
    lock_waits: LockWaits


class Lane:
    """One volume's requests, loans and locks.  Other threads only `post` work to it."""

    def __init__(self, volume: int, tree: LaneHandles, common: CommonParts) -> None:
        self._volume, self._tree, self._grants = volume, tree, common.grants
        self.loans, self._mappers = Loans(tree, common.watches), common.mappers
        self._locks, self._lock_waits = Locks(common.escrow), common.lock_waits
        self._operations = Operations(tree, self.loans, self._locks)
        self._work: deque[Callable[[], object]] = deque()
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._working, self._began = threading.Lock(), float("inf")
        self._dirty: dict[Peer, int] = {}  # the last change of each that is not on the disk
        self._syncing = threading.Lock()
        self._mounts, self._compared, self._next_compare, self._next_sync = tree.mounts.version, 0.0, 0.0, 0.0
        self.has_changed = False  # a node has asked for a change
        self.jobs: dict[str, str] = {}  # by grant: those whose fence must wait for this lane
        in_thread(self._run)

    def post(self, work: Callable[[], object]) -> None:
        """Do something in the lane's thread, after all that was posted before."""
        self._work.append(work)
        os.eventfd_write(self._wake, 1)

    def is_quiet(self) -> bool:
        """From any thread: return whether all changes so far have been recalled, and all requests answered."""
        if not self._working.acquire(blocking=False):
            return False
        try:
            if self._work or self._mounts != self._tree.mounts.version or self._mappers.is_due():
                return False
            return self.loans.is_quiet(self._mappers.found)
        finally:
            self._working.release()

    def hangs(self) -> bool:
        """From any thread: return whether one piece of work takes so long that the mount may be dead."""
        return time.monotonic() - self._began > _HANGS_S

    def _run(self) -> None:
        file_calls.own_umask()
        poll = select.poll()
        poll.register(self._wake, select.POLLIN)
        polled_inotify = -1
        while True:
            if polled_inotify != self.loans.inotify:
                poll.register(polled_inotify := self.loans.inotify, select.POLLIN)
            if not self._work and any(fd == self._wake for fd, _ in poll.poll(1000 * _COMPARE_S)):
                os.eventfd_read(self._wake)
            with self._working:
                self._began = time.monotonic()
                try:
                    self._turn()
                except Exception:
                    traceback.print_exc()
                self._began = float("inf")

    def _turn(self) -> None:
        work = self._work.popleft() if self._work else None
        try:
            self.loans.drain()
        finally:
            if work:
                work()
        self._tick(time.monotonic())

    def _tick(self, now: float) -> None:
        self._tree.trim()
        if now >= self._next_compare:
            if self.loans.borrowers:
                self.loans.recall_mapped(self._mappers.look(_IDLE_PATIENCE), in_doubt=False)
            self._compare(now)
        if self._dirty and now >= self._next_sync and self._syncing.acquire(blocking=False):
            self._next_sync = now + _SYNC_S
            dirty, self._dirty = self._dirty, {}
            in_thread(self._secure, self._tree.any_directory(), dirty)

    def pass_barrier(self, asked: float) -> None:
        """Recall all that may have changed without an event before the time `asked`."""
        if self.loans.borrowers:
            self.loans.recall_mapped(self._mappers.look(0.0 if self.loans.needs_search else 1.0), in_doubt=True)
        self._compare(asked)

    def _compare(self, asked: float) -> None:
        if self._compared < asked:
            self._compared, version = time.monotonic(), self._tree.mounts.version
            self.loans.compare(everything=version != self._mounts)
            self._mounts = version
            self._next_compare = self._compared + max(_COMPARE_S, 10 * (time.monotonic() - self._compared))

    def _secure(self, directory: int | None, dirty: dict[Peer, int]) -> None:
        error = _sync(directory)
        self._syncing.release()
        for peer, serial in dirty.items():
            peer.send(wire.Durable(self._volume, serial, error))

    def opened(self) -> list[int]:
        """From any thread: return the inodes that nodes have open."""
        return [handle.identity[1] for handles in list(self._tree.files.values()) for handle in handles[:1]]

    def finish(self) -> bool:
        """Put all changes on the disk, and return whether that has worked."""
        return not self.has_changed or not _sync(self._tree.any_directory())

    def serve(self, peer: Peer, request: wire.Request, others_are_quiet: Callable[[], bool]) -> None:
        """Carry out a request, and answer it.  `others_are_quiet` tells of the peer's other lanes."""
        if peer.ended:
            return
        try:
            job = self._grants.job_of(peer.door, request.grant)
            if needs_grant(request.call):
                if job is None:
                    raise wire.failure(wire.FENCED)
                if not self._dirty:
                    self._next_sync = max(self._next_sync, time.monotonic() + _SYNC_S)
                if not isinstance(request.call, wire.Lock | wire.OfferLocks | wire.SettleLocks):
                    self._dirty[peer] = request.serial
            if isinstance(request.call, wire.Sync):
                in_thread(_fsync, peer, request, self._to_sync(peer, request.call.what), request.call.as_close)
                return
            if isinstance(request.call, wire.ClaimPipe) and self._grants.has_pipe(job, request.call.place.path):
                peer.answer(request, wire.Answer())
                return
            if (place := getattr(request.call, "place", None)) and place.key[0] != self._volume:
                raise wire.failure(errno.EXDEV)
            if _keeps_descriptor(request.call):
                descriptors.check_room()
            if not isinstance(request.call, _OF_AN_IDLE_MOUNT):
                self.loans.enter()
            answer = self._operations.perform(peer, request, job or "")
            if isinstance(call := request.call, wire.Lock) and call.kind != fcntl.F_UNLCK and not others_are_quiet():
                answer = msgspec.structs.replace(answer, needs_barrier=True)
        except OSError as error:
            if error.errno == errno.EAGAIN and self._waits_for_lock(peer, request, others_are_quiet):
                return
            if error.errno == errno.ESTALE and (place := getattr(request.call, "place", None)):
                self.loans.tell_if_removed(peer, place.key)
            answer = wire.Answer(error=error.errno or errno.EIO)
        except ValueError, OverflowError:
            answer = wire.Answer(error=errno.EINVAL)
        except Exception:
            traceback.print_exc()
            answer = wire.Answer(error=errno.EIO)
        self.loans.answer_in_order(peer, request, answer)

    def _waits_for_lock(self, peer: Peer, request: wire.Request, others_are_quiet: Callable[[], bool]) -> bool:
        """Begin to wait for a busy lock if the request asks for that.  It is then served once more, without a wait."""
        if not isinstance(call := request.call, wire.Lock) or not call.waits:
            return False
        key = self._operations.file(peer, call.handle).key
        if (holder := self._locks.holder(peer, key, call)) is None:
            return False
        try:
            fd = os.dup(holder.fd)
        except OSError:
            return False
        again = msgspec.structs.replace(request, call=msgspec.structs.replace(call, waits=False))

        def end_wait() -> None:
            os.close(fd)
            if self._locks.holder(peer, key, call) is holder:
                self.serve(peer, again, others_are_quiet)
            else:  # nobody would release that lock
                peer.answer(request, wire.Answer(error=errno.EAGAIN))

        if not (waits := self._lock_waits.begin(partial(await_lock, fd, call), partial(self.post, end_wait))):
            os.close(fd)
        return waits

    def _to_sync(self, peer: Peer, what: int | wire.Place) -> int:
        if isinstance(what, int):
            return os.dup(self._operations.file(peer, what).fd)
        return os.open(self._tree.directory(what).path, os.O_RDONLY | os.O_DIRECTORY)

    def review(self) -> None:
        """Close the files and release the locks of the grants that have ended."""
        ended = [grant for grant in list(self.jobs) if grant not in self._grants.doors]
        doors = self._grants.doors
        for (peer, handle), opened in list(self._operations.opened.items()):
            if opened.grant and opened.grant not in doors:
                with contextlib.suppress(OSError):
                    self._operations.close(peer, handle)
        self._locks.release_all_but(doors)
        for grant in ended:
            del self.jobs[grant]

    def forget(self, peer: Peer) -> None:
        """Drop all that a peer has had."""
        for holder, handle in list(self._operations.opened):
            if holder is peer:
                with contextlib.suppress(OSError):
                    self._operations.close(peer, handle)
        self.loans.end_all(peer)
        self._operations.listings.close_all(peer)
        self._operations.sockets = {key: one for key, one in self._operations.sockets.items() if one is not peer}
        if not self.loans.borrowers:
            self._tree.trim(0)  # so that home can unmount it


def _sync(directory: int | None) -> int:
    if directory is None:
        os.sync()
        return 0
    try:
        syscalls.syncfs(directory)
    except OSError as error:
        return error.errno or errno.EIO
    finally:
        os.close(directory)
    return 0


def _fsync(peer: Peer, request: wire.Request, fd: int, as_close: bool) -> None:
    answer = wire.Answer()
    try:
        with contextlib.ExitStack() as opened:
            opened.callback(os.close, fd)
            if not as_close:
                os.fsync(fd)
    except OSError as error:
        answer = wire.Answer(error=error.errno or errno.EIO)
    peer.answer(request, answer)
