"""Puts the pages of the store into a restored, stopped job.  It is most of the freeze, so cores share it."""

from __future__ import annotations

import ctypes
import os
import struct

from omcore.linux import free_pages
from omcore.linux.ptrace import SeizeError
from omcore.shim.ahead import line, spans, threads
from omcore.shim.carried import stops
from omcore.shim.carried.holding import have_it_call

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection

_SHARE = 4 << 20  # taken by a thread at a time
_MOST_THREADS = 8
_HUGE = 2 << 20
_LEAST_HUGE = 4 * _HUGE  # in one piece; less does not pay for the call
_READ, _SHARED, _POPULATE_READ, _COLLAPSE = 1, 1, 22, 25
_VECTOR = struct.Struct("2Q")

_libc, _long = ctypes.CDLL(None, use_errno=True), ctypes.c_long
_libc.mmap.restype = _libc.process_vm_writev.restype = _long
_libc.mmap.argtypes, _libc.madvise.argtypes, _libc.munmap.argtypes = (_long,) * 6, (_long,) * 3, (_long,) * 2
_libc.process_vm_writev.argtypes = (_long, ctypes.c_char_p, _long, ctypes.c_char_p, _long, _long)


class Store:
    """The store, mapped.  Only the kernel reads it, so one that shrinks gives an error instead of SIGBUS."""

    def __init__(self) -> None:
        self._at = self._size = 0

    def close(self) -> None:
        """Unmap it; that takes a while, so not in the freeze."""
        if self._at > 0:
            _libc.munmap(self._at, self._size)
        self._at = self._size = 0

    def fill(self, images: int, packed_runs: bytes, pids: Collection[int]) -> None:
        """Write all runs into these processes; raises OSError or ValueError, and then the job must not run."""
        runs = line.unpack_runs(packed_runs)
        self._map(images)
        foreign = any(pid not in pids or offset + size > self._size or at >> 63 for pid, at, size, offset in runs)
        if foreign or sum(run[2] for run in runs) > self._size:
            raise ValueError("the pages that were copied ahead do not fit the job")
        shares = list(line.batches(runs, _SHARE))
        try:
            threads.run_all([self._populate, lambda: self._take_huge_pages(runs)])
            threads.run_all([lambda: self._work(shares)] * min(_MOST_THREADS, len(os.sched_getaffinity(0))))
        except BlockingIOError:  # the job has all the tasks that its limit allows
            self._work(list(line.batches(runs, _SHARE)))

    def _map(self, images: int) -> None:
        fd = os.open(line.STORE, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=images)
        self._size = os.fstat(fd).st_size
        self._at = _libc.mmap(0, self._size, _READ, _SHARED, fd, 0)
        os.close(fd)
        if self._at < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), line.STORE)

    def _populate(self) -> None:
        for done in range(0, self._size, _SHARE):  # in steps, because each locks our address space
            _libc.madvise(self._at + done, min(_SHARE, self._size - done), _POPULATE_READ)

    def _take_huge_pages(self, runs: list[line.Run]) -> None:
        """Back nearly full blocks by huge pages, which halves the time.  Unlike MADV_HUGEPAGE this leaves no flag."""
        if free_pages.for_huge_pages() < 2 * self._size:
            return  # the kernel would compact memory first
        for pid in {run[0] for run in runs}:
            blocks = spans.dense_blocks([run[1:] for run in runs if run[0] == pid], _HUGE)
            for address, offset in blocks.values():
                self._write(pid, address, 1, offset)  # the kernel collapses no empty block
            for start, end in spans.joined([(block, block + _HUGE) for block in blocks]):
                try:
                    # CRIU's SIGSTOP may still be on its way, and a tracer could swallow it.
                    if end - start >= _LEAST_HUGE and stops.stands(pid):
                        have_it_call(pid, "madvise", start, end - start, _COLLAPSE)
                except SeizeError:
                    continue  # small pages do as well
            stops.stands(pid)

    def _work(self, shares: list[list[line.Run]]) -> None:
        while True:
            try:
                share = shares.pop()
            except IndexError:
                return
            for run in share:
                self._write(*run)

    def _write(self, pid: int, address: int, length: int, offset: int) -> None:
        ours, theirs = _VECTOR.pack(self._at + offset, length), _VECTOR.pack(address, length)
        if _libc.process_vm_writev(pid, ours, 1, theirs, 1, 0) != length:
            raise OSError(f"process {pid} does not take its memory at {address:#x}")
