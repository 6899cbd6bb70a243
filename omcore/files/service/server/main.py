"""The server's process: its listeners, its sessions, and the calls of its engine."""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import msgspec

from omcore.common.listen import listen_first
from omcore.common.text import clean
from omcore.files.home_channel import GONE, Broken
from omcore.files.service import doors, process, server_calls, wire
from omcore.files.service.process import ServerTask, in_thread
from omcore.files.service.server.barriers import Barriers
from omcore.files.service.server.grants import Grants
from omcore.files.service.server.hidden import Hidden, MountTable
from omcore.files.service.server.kept_tmp import KeptTmp, Needed
from omcore.files.service.server.lane import CommonParts, Lane, needs_grant
from omcore.files.service.server.lock_waits import LockWaits
from omcore.files.service.server.locks import Escrow
from omcore.files.service.server.mappers import Mappers
from omcore.files.service.server.peer import Peer
from omcore.files.service.server.tree import LaneHandles
from omcore.files.service.server.watch_budget import WatchBudget
from omcore.files.service.server_calls import ServerReply
from omcore.host.linux import procfs, syscalls
from omcore.types import HomeDoor

CALLERS, _MOST_LANES = 32, 256
_IDLE_S, _LANE_S = 3.0, 15.0
_decode = msgspec.msgpack.Decoder(server_calls.ServerCall).decode


def _incarnation(place: str) -> bytes:
    """Return a word that lasts as long as a directory.  The hosts of a lab keep their boot id through a power cut."""
    path = Path(place, "incarnation")
    with contextlib.suppress(FileNotFoundError):
        return path.read_bytes()
    with contextlib.suppress(OSError):  # a full disk must not keep home's files from its jobs
        path.write_bytes(word := secrets.token_bytes(8))
        return word
    return b""


class Server:
    """A home's file server."""

    def __init__(self, task: ServerTask) -> None:
        syscalls.set_undumpable()  # it holds the keys of the channels
        syscalls.set_name(b"omview-files")
        self._task, self._calls = task, process.listen(task.place)
        self._grants, self._escrow = Grants(task.store, linked=task.owner is not None), Escrow()
        self._hidden, self._mounts = Hidden((*task.hide, task.place, task.store), task.keys), MountTable()
        self._boot, self._incarnation = procfs.read_file(procfs.BOOT_ID), _incarnation(task.place)
        tree = LaneHandles(self._hidden, self._mounts, task.young_s)
        self._tmp = KeptTmp(task.store, self._boot, tuple(self._with_tmp()), tree)
        if (erased := self._tmp.erased) and erased.names is None:
            with contextlib.suppress(OSError):  # a full disk must not keep home's files from its jobs
                self._grants.note_erased(erased.grants)
        self._barriers, self._callers = Barriers(), threading.BoundedSemaphore(CALLERS)
        self._common = CommonParts(self._grants, self._escrow, WatchBudget(), Mappers(self._tmp.aliases), LockWaits())
        self._lanes: dict[int, Lane] = {}
        self._peers: dict[bytes, Peer] = {}  # by door
        self._listeners: dict[str, socket.socket] = {}  # by home's address
        self._stop = threading.Event()
        self._lock, self._called, self._stopping = threading.RLock(), time.monotonic(), False
        if self._grants.review():
            with contextlib.suppress(OSError):
                self._grants.save()
        for grant in self._grants.record.grants.values():
            with contextlib.suppress(OSError):  # home may have another address now, and can still call back
                self._listen_at(grant.host, grant.ports)

    def run(self) -> None:
        """Serve until no grant is left, or until SIGTERM."""
        signal.signal(signal.SIGTERM, lambda *_: in_thread(self._stop.set))
        in_thread(process.take_calls, self._calls, self._called_by_engine)
        process.say_ready()
        while not self._stop.wait(1.0):
            self._mounts.refresh()
            with contextlib.suppress(OSError):
                self._hidden.refresh()
                if self._grants.review():
                    self._withdraw()
                    self._grants.save()
            with self._lock:
                if not self._grants.doors and time.monotonic() > self._called + _IDLE_S:
                    self._stopping = True
                    return
        self._finish()

    def _finish(self) -> None:
        """Put all on the disk and record that, so that home's reboot loses no job."""
        with self._lock:
            self._stopping = True
            closed = {peer.name.hex(): peer.admitted for peer in self._peers.values()}
        results: list[bool] = []
        with contextlib.suppress(OSError):
            self._in_lanes(self._changed_lanes(), lambda lane: results.append(lane.finish()))
            if all(results):
                self._grants.close(closed)
        if self._with_tmp():
            with contextlib.suppress(OSError):  # the next server then takes it for a crash
                self._tmp.keep(self._needed_in_tmp(), self._tree())
        time.sleep(0.2)  # for the last answers

    def _with_tmp(self) -> dict[str, server_calls.Grant]:
        """Return the grants of the jobs that have home's /tmp."""
        return {name: grant for name, grant in self._grants.record.grants.items() if grant.tmp_since_ns}

    def _needed_in_tmp(self) -> Needed:
        with self._lock:
            opened = frozenset(inode for lane in self._lanes.values() for inode in lane.opened())
        grants = self._with_tmp().values()
        since_ns = min((grant.tmp_since_ns for grant in grants), default=time.time_ns())
        return Needed(since_ns, frozenset(top for grant in grants for top in grant.tmp_named), opened)

    def _listen_at(self, host: str, ports: Iterable[int]) -> int:
        with self._lock:
            known = self._grants.record.ports
            if host not in self._listeners:
                listener = listen_first(host, [*([known[host]] if host in known else []), *ports], CALLERS)
                self._listeners[host], known[host] = listener, listener.getsockname()[1]
                in_thread(self._accept, listener)
            return known[host]

    def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                caller = listener.accept()[0]
            except OSError:
                time.sleep(0.2)
                continue
            self._take(caller)

    def _take(self, caller: socket.socket) -> None:
        if self._callers.acquire(blocking=False):
            in_thread(self._greet, caller)
        else:
            caller.close()

    def _greet(self, caller: socket.socket) -> None:
        """Authenticate a view, and only then attach it to its session.  A node has one view, so a new one ends it."""
        try:
            caller.settimeout(doors.CALLER_S)
            door, name, line = doors.greet(caller, self._grants.key_of)
            with self._lock:
                if self._stopping or self._grants.key_of(door) is None:
                    raise Broken
                peer = self._peers.get(door)
                if peer is None or peer.ended or peer.name != name:
                    if line.hello:
                        line.put(GONE)
                        line.flush()
                        raise Broken
                    if peer is not None:
                        self._end(peer)
                    peer = self._peers[door] = Peer(door, name)
                    in_thread(self._serve, peer)
            peer.attach(line)
        except Broken, OSError:
            caller.close()
        finally:
            self._callers.release()

    def _serve(self, peer: Peer) -> None:
        peer.run(self._dispatch)
        self._end(peer)

    def _end(self, peer: Peer) -> None:
        with self._lock:
            peer.end()
            if self._peers.get(peer.door) is peer:
                del self._peers[peer.door]
            for lane in self._lanes.values():
                lane.post(partial(lane.forget, peer))

    def _tree(self) -> LaneHandles:
        return LaneHandles(self._hidden, self._mounts, self._task.young_s, self._tmp.aliases)

    def _dispatch(self, peer: Peer, request: wire.Request) -> None:
        with self._lock:
            if self._stopping:
                return
            peer.admitted = request.serial
            if isinstance(request.call, wire.Hello):
                peer.answer(request, self._welcome(request.call))
            elif isinstance(request.call, wire.Barrier):
                self._barrier(peer, request, request.call)
            elif request.volume in self._lanes or len(self._lanes) < _MOST_LANES:
                if (lane := self._lanes.get(request.volume)) is None:
                    lane = self._lanes[request.volume] = Lane(request.volume, self._tree(), self._common)
                if needs_grant(request.call) and (job := self._grants.job_of(peer.door, request.grant)):
                    lane.has_changed, lane.jobs[request.grant] = True, job
                peer.volumes.add(request.volume)
                lane.post(partial(lane.serve, peer, request, partial(self._are_others_quiet, peer, request.volume)))
            else:
                peer.answer(request, wire.Answer(error=errno.EMFILE))

    def _welcome(self, hello: wire.Hello) -> wire.Answer:
        tree = self._tree()
        root = tree.root()
        try:
            facts = tree.facts(root, cached=True)
        finally:
            os.close(root.fd)
        done = self._grants.record.closed.get(hello.before.hex(), -1)
        numbers = os.geteuid(), os.getegid(), done
        erased = self._tmp.erased
        return wire.Answer(facts=facts, data=self._boot, numbers=numbers, erased=erased, incarnation=self._incarnation)

    def _barrier(self, peer: Peer, request: wire.Request, call: wire.Barrier) -> None:
        self._mounts.refresh()
        lanes = {volume: self._lanes[volume] for volume in peer.volumes if volume == request.volume or not call.alone}
        self._barriers.begin(
            peer, request, lanes, b"\0".join(self._mounts.points(self._hidden)) if call.mounts else b""
        )

    def _are_others_quiet(self, peer: Peer, volume: int) -> bool:
        return all(self._lanes[other].is_quiet() for other in list(peer.volumes) if other != volume)

    def _changed_lanes(self) -> list[Lane]:
        with self._lock:
            return [lane for lane in self._lanes.values() if lane.has_changed]

    def _in_lanes(self, lanes: list[Lane], work: Callable[[Lane], object]) -> None:
        done, until = threading.Semaphore(0), time.monotonic() + _LANE_S

        def do(lane: Lane) -> None:
            work(lane)
            done.release()

        for lane in lanes:
            lane.post(partial(do, lane))
        if not all(done.acquire(timeout=max(0.0, until - time.monotonic())) for _ in lanes):
            raise OSError(errno.ETIMEDOUT, "one of home's file systems does not answer")

    def _withdraw(self) -> None:
        """Take from the nodes what their ended grants have had."""
        self._escrow.settle_all_but({grant.job for grant in self._grants.record.grants.values()})
        with self._lock:
            for peer in [peer for door, peer in self._peers.items() if self._grants.key_of(door) is None]:
                self._end(peer)
            for lane in self._lanes.values():
                lane.post(lane.review)

    def _called_by_engine(self, _: socket.socket, data: bytes, passed: list[int]) -> tuple[ServerReply, list[int]]:
        with self._lock:
            if self._stopping:
                raise ConnectionError
            self._called = time.monotonic()
        try:
            return self._perform(_decode(data), passed)
        except OSError as error:
            return ServerReply(error.errno or errno.EIO, error.strerror or str(error)), []

    def _perform(self, call: server_calls.ServerCall, passed: list[int]) -> tuple[ServerReply, list[int]]:
        match call:
            case server_calls.Grant():
                self._hidden.refresh()
                port = self._listen_at(call.host, call.ports)
                grant, door, key = self._grants.add(call)
                return ServerReply(door=HomeDoor(call.host, port, door, key, grant)), []
            case server_calls.Fence():
                try:
                    self._grants.fence(call.job, call.epoch)
                finally:
                    self._withdraw()
                self._escrow.settle(call.job)
                used = [lane for lane in self._changed_lanes() if call.job in list(lane.jobs.values())]
                self._in_lanes(used, Lane.review)
            case server_calls.Review():
                if self._grants.review():
                    self._withdraw()
                    self._grants.save()
            case server_calls.DepositLocks():
                for fd in passed:
                    self._escrow.add(call.job, fd)
            case server_calls.SettleLocks():
                self._escrow.settle(call.job)
            case server_calls.TakeConnection():
                for fd in passed:
                    self._take(socket.socket(fileno=fd))
            case server_calls.AskUnkept() if self._with_tmp():
                return ServerReply(text=clean(self._tmp.too_large(self._needed_in_tmp()), 200)), []
            case server_calls.Stop():
                self._stop.set()
        return ServerReply(), []
