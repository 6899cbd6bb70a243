"""Switches a job's shared memory to FUSE files that work across nodes (*paging*), and back.  Runs in its shim."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.temp_files.home_search import PAGED
from omcore.capture.tracing.holding import HoldOf
from omcore.forwarding.holdings import SERVER
from omcore.forwarding.memory import keeper, pager, real_files, regions, worker_memory
from omcore.forwarding.memory.regions import Region
from omcore.forwarding.memory.remap import CannotRemap, HalfDone, rehearse, remap
from omcore.host.linux import syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.protocol import frames, records

LOST = "some of its shared memory was lost with a worker, that worker's node, or one of omview's processes"
APART = "its shared memory was opened by name, and its workers could not return to its node in time"
_READY_S, _WHOLE_S, _AGAIN_S, _LATER_S = 5.0, 4.0, 2.0, 60.0


class MemoryLost(Exception):
    """The job could read wrong data from shared memory and must be killed.  Carries the reason."""


class JobMemory:
    """Manages a job's shared memory; does nothing unless it is `paged`.  All methods can raise MemoryLost.

    `lent()` tells whether a worker on this node has the job's /tmp mounted.  `sharers()` returns a socket to each such
    worker that still maps shared memory through FUSE.
    """

    def __init__(self, lent: Callable[[], bool], sharers: Callable[[], list[int]]) -> None:
        self.leases = real_files.Leases()
        self._lent, self._sharers = lent, sharers
        self._orders = -1
        self._files: list[int] = []  # by the number of their region
        self._try_at = 0.0
        self._idle_until = 0.0  # each attempt stops the job, so one that nothing waits for is rare

    @property
    def paged(self) -> bool:
        """Whether the job's shared memory is served through FUSE, so that workers on other nodes can use it."""
        return self._orders >= 0

    def ask(self, order: bytes = keeper.LOOK, *files: int) -> keeper.KeeperState:
        """Send a command to the shared memory keeper and return its state."""
        try:
            os.write(self._orders, order)
            if files:
                syscalls.send_fds(self._orders, list(files))
            if answer := os.read(self._orders, frames.MAX_DATA):
                return records.unpack(answer, keeper.KeeperState)
        except ConnectionError as error:
            raise MemoryLost(LOST) from error
        raise MemoryLost(LOST)

    # -- the beginning

    def admit(self, tree: list[int], held: HoldOf) -> int:
        """Serve the shared memory of a departing worker through FUSE; raises OSError, ValueError or SeizeError.

        Returns the socket on which its deputy requests blocks.
        """
        if self.paged and (why := self.ask().gathers):
            raise ValueError(f"another worker is returning for {why}")
        if fresh := regions.unpaged(tree, pod_processes.pids()):
            if self._lent():
                raise ValueError("a worker that has returned to the job may use that memory too")
            if len(self._files) + len(fresh) > regions.MOST:
                raise ValueError(f"it has more than {regions.MOST} regions")
            self._hold_and_page(fresh, held)
        if not self.paged:
            raise ValueError("it has just released that memory")
        ours, theirs = syscalls.socketpair(packets=True)
        with open(ours, "rb", buffering=0):
            self.ask(keeper.WORKER, ours)
        return theirs

    def _hold_and_page(self, fresh: set[Region], held: HoldOf) -> None:
        def users() -> list[int]:
            found = regions.users(pod_processes.pids())
            return sorted({pid for which in fresh for pid in found.get(which, ())})

        with held(users) as threads:
            try:
                passing, pids = real_files.passes_descriptors(pod_processes.pids()), users()
                if passing or not set(pids) <= set(threads.values()):
                    raise ValueError("its job is passing descriptors")
                for pid, text in regions.obstacles(fresh, pids):
                    raise ValueError(f"process {pid} {text}")
                self._page(fresh & {which for which, _, _ in regions.mappings(pids)}, pids)
            except HalfDone as error:
                os.kill(-1, 9)  # before they are released
                raise MemoryLost(f"its shared memory could not be replaced ({error})") from error

    def _page(self, fresh: set[Region], pids: list[int]) -> None:
        first, paths = len(self._files), {}
        for which in fresh:
            with open(real_files.open_real(which, pids), "rb", buffering=0) as real:
                self._start_keeper()
                paths[which] = regions.path_of(len(self._files))
                self._files.append(os.dup(real.fileno()))
            self.ask(keeper.REGION, self._files[-1])
        remap(pids, paths)
        try:
            self.leases.take(self._files[first:])
        except OSError as error:
            self._give_real_files(pids, first)
            raise ValueError("a file in /dev/shm is another user's, or is open outside the job") from error

    def _start_keeper(self) -> None:
        if not self.paged:
            orders, theirs = syscalls.socketpair(packets=True)
            given = [*pager.mount(), theirs]
            pod_processes.start_own(SERVER, given, lambda: keeper.Keeper(*given).serve())
            self._orders = orders

    # -- the end

    def watch(self) -> bool:
        """Check the leases on shared memory files; True if all workers that use them are back, so `reunite` is due."""
        broken = self.leases.broken()
        if broken and self.leases.run_out():
            raise MemoryLost(APART)
        state = self.ask(keeper.OPENED if broken else keeper.LOOK)
        due = self._try_at if state.gathers else max(self._try_at, self._idle_until)
        return state.workers == len(self._sharers()) and time.monotonic() > due

    def reunite(self, while_stopped: Callable[[Callable[[], None]], None]) -> None:
        """Switch the job and its workers back to the original shared memory files, if all can be stopped now.

        The job is stopped last, because the workers need their deputies in order to stop.
        Raises CannotRemap, but only if a call of the job may be waiting for the switch.
        """
        links, until = self._sharers(), time.monotonic() + _READY_S
        for link in links:
            worker_memory.say(link, worker_memory.STOP)
        try:
            answers = {worker_memory.hear(link, until - time.monotonic()) for link in links}
            if worker_memory.UNABLE in answers:
                raise CannotRemap("a worker cannot map it again")
            if answers <= {worker_memory.READY}:
                while_stopped(lambda: self._switch(links))
        except CannotRemap:
            if self.ask().gathers:
                raise
            self._idle_until = time.monotonic() + _LATER_S
        finally:
            if self.paged:
                self._try_at = time.monotonic() + _AGAIN_S
                for link in links:
                    worker_memory.say(link, worker_memory.RESUME)

    def _switch(self, links: list[int]) -> None:
        pids = pod_processes.pids()
        if not pod_processes.all_stopped() or real_files.passes_descriptors(pids):
            return
        rehearse(pids)
        if self.ask().workers != len(links) or not self.collect():
            self.ask(keeper.REOPEN)
            return
        try:
            self.leases.release()
            self._give_real_files(pids)
        except (HalfDone, OSError) as error:
            os.kill(-1, 9)  # before they are resumed
            raise MemoryLost(f"its shared memory could not be replaced ({error})") from error
        for link in links:
            try:
                os.write(link, worker_memory.FILES)
                syscalls.send_fds(link, self._files)
            except OSError as error:
                print(f"a worker gets no shared memory: {error}", file=sys.stderr, flush=True)
        self.end()

    def collect(self) -> bool:
        """Write this pod's blocks back to the original shared memory files; True if those are then up to date."""
        until = time.monotonic() + _WHOLE_S
        while not (whole := self.ask(keeper.CLOSE).whole) and time.monotonic() < until:
            time.sleep(0.002)
        return whole

    def _give_real_files(self, pids: list[int], first: int = 0) -> None:
        try:
            numbers = regions.paged(pids).items()
            remap(pids, {which: f"/proc/self/fd/{self._files[one]}" for which, one in numbers if one >= first})
        except (OSError, SeizeError) as error:
            raise HalfDone(str(error)) from error

    def end(self) -> None:
        """Shut down the process that hands out blocks of shared memory, and its helper."""
        if self.paged:
            for fd in (self._orders, *self._files):
                os.close(fd)
            syscalls.unmount(PAGED)
            self._orders, self._files, self.leases = -1, [], real_files.Leases()
