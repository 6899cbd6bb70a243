"""Manages a worker's FUSE server from the shim: its mounts, its process, and the commands sent to it."""

from __future__ import annotations

import os
from collections.abc import Callable
from mmap import mmap
from typing import Any

from omcore.capture import pod_processes
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.temp_files.home_search import LIVE, PAGED, SERVED
from omcore.forwarding import commands, fuse, holdings, images, real_descriptors, semaphores, sockets
from omcore.forwarding.fuse_nodes import top_name
from omcore.forwarding.memory import direct_reads, pager, worker_memory
from omcore.forwarding.places import Borrowed
from omcore.forwarding.worker_state import (
    Settled,
    SharedMemory,
    Trapped,
    WorkerState,
)
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.protocol import frames, records

_EXITING = 4  # PF_EXITING


class Forwarder:
    """Controls a worker's FUSE server; does nothing in other pods.  The methods raise OSError or ValueError."""

    def __init__(self) -> None:
        self.pid = 0
        self.places = Borrowed()
        self.relays = False  # the server has got sockets
        self.flags: mmap | None = None  # of `network_files.py`, on a node with network file systems
        self.has_changes = False  # the worker has changed files there
        self._orders = self.errands = self._notes = -1  # see `errands.py` and `network_files.py` for the last two
        self._mounted: list[str] = []
        self._open = Settled()
        self._memory: SharedMemory | None = None

    @property
    def pages(self) -> bool:
        """Whether the worker's FUSE server also serves memory that is shared across nodes."""
        return bool(self.pid and self._memory)

    def begin(self, saved: WorkerState, serve: Callable[[list[int]], None]) -> None:
        """Start a server that calls `serve` with its descriptors, and mount its files before CRIU restores."""
        os.makedirs(SERVED, 0o755, exist_ok=True)
        device = fuse.mount(holdings.SERVER, SERVED)
        self._mounted = [SERVED]
        self._orders, theirs = syscalls.socketpair()
        self.errands, their_errands = syscalls.socketpair(packets=True)
        self._notes, their_notes = syscalls.socketpair()
        self.flags = mmap(-1, 4096) if saved.trapped and NetworkMounts().expected else None
        self.has_changes = False
        given, self._memory = [device, theirs, their_errands, their_notes], saved.memory
        if self._memory:
            given += [*pager.mount(), direct_reads.start()]
            self._mounted.append(PAGED)
        self.pid = pod_processes.start_own(holdings.SERVER, given, lambda: serve(given))
        for place in filter(os.path.isdir, LIVE):
            syscalls.mount(f"{SERVED}/{top_name(place)}", place, flags=syscalls.MS_BIND)
            self._mounted.append(place)

    def connect(self, saved: WorkerState) -> None:
        """Connect the restored, stopped worker's sockets with its server."""
        for one in saved.sockets:
            with open(sockets.connect(one.pid, one.fd), "rb", buffering=0) as other_end:
                os.write(self._orders, commands.SOCKET)
                syscalls.send_fds(self._orders, [other_end.fileno()])
            self.relays = True

    def note(self, notes: bytes) -> None:
        """Give the server notes on network files, unless it has ended."""
        try:
            while notes:
                notes = notes[os.write(self._notes, notes) :]
        except ConnectionError:
            return

    def finish(self) -> None:
        """Tell the server to flush its sockets, memory and files and exit, once the worker's root has exited."""
        self.ask(commands.FINISH)

    def wrap(self, saved: WorkerState, pids: list[int]) -> None:
        """Redirect the sem_*() calls of a restored, stopped worker to its server; needed only on its first move."""
        for pid, far in saved.semaphores.items():
            if int(pid) not in pids:
                raise ValueError("it names a process that is not the job's")
            try:
                semaphores.wrap(int(pid), saved.code, far)
            except SeizeError as error:
                raise ValueError(f"its semaphores cannot be forwarded: {error}") from error

    def join_memory(self, pids: list[int]) -> None:
        """Switch the stopped worker from FUSE to the job's original shared memory files, if the job sends them."""
        if worker_memory.take_real_files(self.places.link, pids):
            self._memory, self.places.for_good = None, True
            self.ask(commands.JOINED)  # first: a pager takes the end of its mount for a failure
            syscalls.unmount(PAGED)

    def end(self) -> None:
        """Unmount and shut down the worker's server after a failed restore."""
        while self._mounted:
            syscalls.unmount(self._mounted.pop())
        if self.pid:
            os.close(self._orders)
            os.close(self.errands)
            os.close(self._notes)
        self.pid = 0

    def lives(self) -> bool:
        """Return whether the worker's server is alive and not exiting."""
        return any(not one.ended and not one.flags & _EXITING for one in procfs.stats([self.pid]))

    def ask(self, order: bytes) -> dict[str, Any]:
        """Send a command to the worker's server and return its reply."""
        splitter, said = frames.Splitter(), list[tuple[int, bytes]]()
        try:
            os.write(self._orders, order)
            while not said and (data := os.read(self._orders, frames.MAX_DATA)):
                said += splitter.feed(data)
        except ConnectionError:
            said.clear()  # the server has exited, which ends the worker too
        return dict(frames.unpack(said[0][1])) if said else {"refused": "its server has ended"}

    def go(self) -> None:
        """Unpause the server before the worker runs, and wait: a paused server would refuse the worker's calls."""
        if self.pid:
            self.ask(commands.BESIDE if self.places.lender else commands.GO)

    def new_line(self) -> int:
        """Give the server a new connection for its calls to the deputy, and return the end for the engine."""
        ours, theirs = syscalls.socketpair()
        try:
            os.write(self._orders, commands.CONNECT)
            syscalls.send_fds(self._orders, [theirs])
        except OSError:
            os.close(ours)
            raise
        finally:
            os.close(theirs)
        return ours

    def settle(self) -> None:
        """Pause the server, once the worker is stopped.

        A forwarded call that the stop interrupted was either executed or cancelled, and only the deputy knows which.
        """
        self._open = records.convert(self.ask(commands.STILL), Settled)
        if self._open.refused:
            raise ValueError(self._open.refused)

    def borrow(self, lender: str, handed: list[int], pids: list[int]) -> None:
        """Give the settled worker its job's real temporary directories, and the real files that it may map there."""
        self.places.take(lender, handed, pids)
        real_descriptors.give(self._open.mappable, pids)

    def prepare_dump(self, pids: list[int]) -> None:
        """Check that the stopped worker holds only resources that the next server can take over."""
        for _, text in holdings.obstacles(pids, away=True):
            raise ValueError(f"it {text}")
        if self._open.unmovable:
            raise ValueError(self._open.unmovable)
        if self.places.lender:
            self.places.give_back(pids)

    def criu_words(self, pids: list[int]) -> list[str]:
        """Return the extra CRIU options for dumping the stopped worker."""
        return sockets.criu_words(pids, [one.inode for one in self._open.sockets])

    def save(self, directory: int, pids: list[int], trapped: Trapped | None) -> None:
        """Correct the images of the dumped worker, and add the state of its server and of its `trapped` calls."""
        inodes = dict(self._open.inodes)
        directories = images.redirect(directory, pids, _descriptor_in_deputy, lambda _, one: inodes[one.inode])
        ends = sockets.disconnect(directory, pids, self._open.sockets)
        state = WorkerState(
            files=self._open.files,
            kept=self._open.kept,
            directories=directories,
            memory=self._memory,
            sockets=ends,
            trapped=trapped,
        )
        images.add_state(directory, state)


def _descriptor_in_deputy(pid: int, fd: int, link: str, _: int) -> int | None:
    return real_descriptors.in_deputy(pid, fd) if holdings.is_forwarded(link) else None
