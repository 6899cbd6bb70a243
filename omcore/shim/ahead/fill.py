"""Writes the pages that were copied ahead or streamed into a restored, stopped job, in several threads.

Where the job gets huge pages, a plain write from outside is the quickest way.  For small pages that is userfaultfd,
which makes each with its content and without a fault.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Collection

from omcore.capture import pod_processes
from omcore.capture.tracing import stops
from omcore.capture.tracing.holding import while_held
from omcore.common.libc import libc
from omcore.host.linux import ptrace, syscalls, written_pages
from omcore.host.linux.file_maps import FileMap
from omcore.host.linux.procfs import Mapping
from omcore.shim.ahead import copyable_memory, protocol, threads
from omcore.shim.ahead.watch import userfaultfd_of

Mapped = dict[int, list[Mapping]]  # the lines of smaps, by PID

_SHARE = 4 << 20  # taken by a thread at a time
_MOST_THREADS = 8
_VECTOR = struct.Struct("2Q")


class PageStore:
    """A mapping of a file of pages.  Only the kernel reads it, so truncation gives an error instead of SIGBUS."""

    def __init__(self) -> None:
        self._map: FileMap | None = None
        self.streamed = -1  # a memory file in place of `ahead.img`; each page is freed once the job has it

    def close(self) -> None:
        """Unmap the file.  This is slow, so do not call it during the freeze."""
        if self._map:
            self._map.close()
        self._map = None
        streamed, self.streamed = self.streamed, -1
        if streamed >= 0:
            os.close(streamed)

    def fill(self, images: int, packed_runs: bytes, mapped: Mapped) -> None:
        """Write these page ranges into these processes; after OSError or ValueError the job must not run."""
        runs = protocol.unpack_runs(packed_runs)
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        fd = os.open(protocol.STORE, flags, dir_fd=images) if self.streamed < 0 else os.dup(self.streamed)
        try:
            store = self._map = FileMap(fd, os.fstat(fd).st_size)
        finally:
            os.close(fd)
        foreign = any(pid not in mapped or offset + size > store.size or at >> 63 for pid, at, size, offset in runs)
        if foreign or sum(run[2] for run in runs) > store.size:
            raise ValueError("the pages that were copied ahead do not fit the job")
        if self.streamed < 0:
            _share(lambda start: store.populate(start, _SHARE), range(0, store.size, _SHARE))
        if left := self._copy(store, self._place(store, runs, mapped), _write):
            raise OSError(f"process {left[0][0]} does not take its memory at {left[0][1]:#x}")

    def _place(self, store: FileMap, runs: list[protocol.Run], mapped: Mapped) -> list[protocol.Run]:
        """Populate memory without huge pages through userfaultfd; return the ranges that still need a plain write."""
        faults: dict[int, int] = {}
        try:
            for pid in {run[0] for run in runs}:
                faults[pid] = _expect_pages(pid, mapped[pid])
            return self._copy(store, runs, lambda pid, *where: written_pages.place(faults[pid], *where))
        finally:
            for fd in faults.values():
                if fd >= 0:
                    os.close(fd)  # until then a write from outside to a missing page fails

    def _copy(
        self, store: FileMap, runs: list[protocol.Run], write: Callable[[int, int, int, int], bool]
    ) -> list[protocol.Run]:
        """Call `write(pid, address, source, length)` for all runs, and return those for which it has failed."""
        left: list[protocol.Run] = []

        def copy(batch: list[protocol.Run]) -> None:
            while batch:
                pid, address, length, offset = run = batch[-1]
                if self.streamed >= 0:
                    store.populate(offset, length)
                if not (written := write(pid, address, store.at + offset, length)):
                    left.append(run)
                batch.pop()  # first: a batch may come again, and a freed page reads as zeros
                if written and self.streamed >= 0:
                    syscalls.punch(self.streamed, offset, length)

        _share(copy, list(protocol.batches(runs, _SHARE)))
        return left


def _share(work: Callable[..., None], shares: Collection[object]) -> None:
    """Call `work` on each item of `shares`, in parallel threads."""
    waiting = list(shares)

    def take_shares() -> None:
        while True:
            try:
                share = waiting.pop()
            except IndexError:
                return
            work(share)

    try:
        threads.run_all([take_shares] * min(_MOST_THREADS, len(shares), len(os.sched_getaffinity(0))))
    except BlockingIOError:  # the job has all the tasks that its limit allows
        for share in shares:  # all of them: that error may hide another
            work(share)


def _expect_pages(pid: int, mappings: list[Mapping]) -> int:
    """Return a userfaultfd that takes pages for the mappings of a process that get no huge ones; -1 for none."""
    faults = -1
    try:
        if pod_processes.filters_calls(pid):
            return faults
        # CRIU's SIGSTOP may still be on its way, and a tracer could swallow it.
        if (small := copyable_memory.of_small_pages(mappings)) and stops.wait_until_stopped(pid):
            try:
                faults = while_held(pid, userfaultfd_of)
            finally:
                stops.wait_until_stopped(pid)
            written_pages.expect(faults, small)
    except ptrace.SeizeError, OSError:
        return faults  # plain writes do as well
    return faults


def _write(pid: int, address: int, source: int, length: int) -> bool:
    ours, theirs = _VECTOR.pack(source, length), _VECTOR.pack(address, length)
    return bool(libc.process_vm_writev(pid, ours, 1, theirs, 1, 0) == length)
