"""Takes idle io_uring rings out of a stopped job, because CRIU refuses them, and puts rings back before it runs.

Meanwhile the job has a dummy socket and plain memory in their places.  The kernel passes no ring from one process to
another.  So each process sets up its own again, even after a rollback, and the shim gives it the old state.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable

import msgspec

from omcore.capture import pod_processes
from omcore.capture.failures import Refused
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.stored import FileRow, RelayEntry, Row, Unsigned
from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent
from omcore.capture.tracing.holding import have_it_call
from omcore.host.linux import io_uring, procfs, ptrace

_SHARED, _FIXED, _NO_FILE = 1, 0x10, 2**64 - 1  # of mmap()
_DONT_FORK = 10  # of madvise()
_RETRY_S = 10.0  # the kernel frees the memory of a closed ring later, and a user has a limit on it
_WORKERS_S, _ONLY_ASK = 3.0, 0xFFFFFFFF
_LOWEST = 1 << 16  # some systems allow no mapping below


class RingFile(FileRow):
    """The descriptor of an io_uring."""

    flags: Unsigned


class RingMapping(Row):
    """A mapping of an io_uring."""

    start: Unsigned
    size: Unsigned
    protection: Unsigned
    offset: Unsigned


class Ring(msgspec.Struct):
    """The state of an io_uring, with its descriptor and mappings in the process."""

    state: io_uring.State
    file: RingFile
    places: list[RingMapping]


class SavedRing(Row):
    """A `Ring` in relay.img."""

    layout: list[int]
    counters: bytes
    requests: bytes
    file: RingFile
    places: list[RingMapping]


ENTRY = RelayEntry("rings", list[SavedRing])


def used(pids: Iterable[int]) -> list[tuple[int, int]]:
    """Return (PID, descriptor) for each io_uring that these processes have open."""
    return [(pid, number) for pid, number, link in procfs.descriptors(pids) if link == io_uring.LINK]


class Rings(StateKind):
    """The io_uring rings that are out of the stopped job."""

    def __init__(self) -> None:
        self._lacking: list[Ring] = []

    def take_out(self, tree: ProcessTree) -> None:
        """Remove the job's rings.  Raises Refused."""
        found = used(tree.living)
        inodes = {os.stat(f"/proc/{pid}/fd/{number}").st_ino: (pid, number) for pid, number in found}
        try:
            if len(inodes) < len(found):
                raise ValueError("its processes share an io_uring")
            _inside([_look(*where, inode) for inode, where in inodes.items()], self._take_out)
            for pid in {pid for pid, _ in found}:
                _end_workers(pid)
        except ValueError as error:
            raise Refused.for_now(str(error)) from error

    def save(self, tree: ProcessTree) -> None:
        """Add the removed rings to relay.img."""
        rings = [
            SavedRing(one.state.shape.layout, one.state.counters, one.state.requests, one.file, one.places)
            for one in self._lacking
        ]
        ENTRY.write(tree.saved, rings)

    def load(self, tree: ProcessTree) -> None:
        """Load the rings from relay.img."""
        self._lacking = [
            Ring(io_uring.State.load(one.layout, one.counters, one.requests), one.file, one.places)
            for one in ENTRY.read(tree.saved)
        ]

    def give(self, tree: ProcessTree) -> None:
        """Recreate the rings; the job must not be held by ptrace."""
        rings, self._lacking = self._lacking, []
        try:
            _inside([ring for ring in rings if procfs.state(ring.file.pid) not in "ZX"], _put_back)
        except ptrace.SeizeError as error:
            raise ValueError(f"io_uring: {error}") from error

    roll_back = give

    def _take_out(self, agent: Agent, rings: list[Ring]) -> None:
        for ring in rings:  # check that each ring can be recreated before removing any
            _set_up(agent, ring, 0.0)
        unforked = _unforked(agent.pid, rings)
        _fill_gaps(agent)
        dummy = agent.open("socket", 1, 1, 0)
        for ring in rings:
            self._lacking.append(ring)
            for place in ring.places:
                agent.call("mmap", place.start, place.size, place.protection, PRIVATE_ANONYMOUS | _FIXED, _NO_FILE, 0)
                if place.start in unforked:  # the plain memory takes that advice along
                    agent.call("madvise", place.start, place.size, _DONT_FORK)
            agent.replace(dummy, ring.file.fd, ring.file.flags)


def _look(pid: int, number: int, inode: int) -> Ring:
    fd = _borrow(pid, number)
    try:
        if why := io_uring.obstacle(pid, number, fd):
            raise ValueError(f"process {pid} uses io_uring {why}")
        if not io_uring.idle(fd):
            raise ValueError(f"process {pid} waits for a request to io_uring")
        state = io_uring.State.of(fd)
    finally:
        os.close(fd)
    places = [one for one in procfs.maps(pid) if (one.inode, one.path) == (inode, io_uring.LINK)]
    rows = [RingMapping(place.start, place.size, place.protection, place.offset) for place in places]
    return Ring(state, RingFile(pid, number, int(procfs.fdinfo(pid, number)["flags"], 8)), rows)


def _inside(rings: list[Ring], work: Callable[[Agent, list[Ring]], None]) -> None:
    """Run `work` with an agent in each process that has rings, leaving the process stopped."""
    for pid in sorted({ring.file.pid for ring in rings}):
        ptrace.hold(pid)
        try:
            stops.arrive(pid)
            with Agent(pid, pid) as agent:
                work(agent, [ring for ring in rings if ring.file.pid == pid])
        finally:
            ptrace.let_go(pid)
        stops.wait_until_stopped(pid)


def _end_workers(pid: int) -> None:
    """Let the kernel's worker threads end while the program's own stay stopped.

    A worker ends when the thread that it serves has noticed that the ring is closed.  That takes a system call.
    """
    until, left = time.monotonic() + _WORKERS_S, []
    try:
        for worker in io_uring.workers(pid):
            ptrace.hold(worker)
            left.append(worker)
        while left := [worker for worker in left if not _ends(worker)]:
            if time.monotonic() > until:
                raise ValueError(f"process {pid} uses io_uring with kernel worker threads")
            time.sleep(0.005)
            for thread in set(procfs.threads(pid)) - set(left):
                have_it_call(thread, "personality", _ONLY_ASK)
    finally:
        for worker in left:
            _stop_again(worker)
    stops.wait_until_stopped(pid)


def _ends(worker: int) -> bool:
    """Let a held io_uring worker thread run; True if it has ended."""
    found, status = os.waitpid(worker, ptrace.WALL | os.WNOHANG)
    if found and os.WIFSTOPPED(status):
        ptrace.ptrace(ptrace.CONT, worker)
    return bool(found) and not os.WIFSTOPPED(status)


def _stop_again(worker: int) -> None:
    try:
        ptrace.interrupt(worker)
        os.waitpid(worker, ptrace.WALL)
    except ptrace.SeizeError, ChildProcessError:
        return  # it has ended
    ptrace.let_go(worker)


def _put_back(agent: Agent, rings: list[Ring]) -> None:
    numbers = [_set_up(agent, ring, time.monotonic() + _RETRY_S) for ring in rings]
    unforked = _unforked(agent.pid, rings)
    _fill_gaps(agent)
    for ring, number in zip(rings, numbers, strict=True):
        fd = _borrow(agent.pid, number)
        try:
            ring.state.give(fd)
        finally:
            os.close(fd)
        for place in ring.places:
            _map_at(agent, place, number)
            if place.start in unforked:
                agent.call("madvise", place.start, place.size, _DONT_FORK)
        agent.replace(number, ring.file.fd, ring.file.flags)


def _unforked(pid: int, rings: list[Ring]) -> set[int]:
    """Return the addresses of the ring mappings that have MADV_DONTFORK, which MariaDB sets."""
    kept = [one for one in procfs.smaps(pid) if "dc" in one.flags.split()]
    starts = (place.start for ring in rings for place in ring.places)
    return {start for start in starts if any(one.start <= start < one.end for one in kept)}


def _set_up(agent: Agent, ring: Ring, until: float) -> int:
    while True:
        try:
            return agent.open("io_uring_setup", ring.state.shape.entries, agent.argument(bytes(io_uring.PARAMS.size)))
        except ptrace.SeizeError:
            if time.monotonic() > until or procfs.state(agent.pid) in "ZX":
                raise
            time.sleep(0.02)


def _fill_gaps(agent: Agent) -> None:
    """Reserve all free addresses of a process until the agent leaves; that takes no memory."""
    free = _LOWEST
    for mapping in procfs.maps(agent.pid):
        if mapping.start > free and mapping.path != "[vsyscall]":
            agent.map(free, mapping.start - free, 0, PRIVATE_ANONYMOUS | _FIXED, _NO_FILE, 0)
        free = max(free, mapping.end)


def _map_at(agent: Agent, place: RingMapping, fd: int) -> None:
    """Map an io_uring at its place.  The kernel accepts no address for a ring, so that is made the only free range."""
    agent.call("munmap", place.start, place.size)
    for _ in range(_LOWEST // place.size + 1):
        if agent.map(0, place.size, place.protection, _SHARED, fd, place.offset) == place.start:
            agent.keep(place.start, place.size)
            return
    raise ValueError("its io_uring cannot get its old address")


def _borrow(pid: int, number: int) -> int:
    if (fd := pod_processes.borrow(pid, number)) < 0:
        raise ValueError(f"the io_uring of process {pid} cannot be read")
    return fd
