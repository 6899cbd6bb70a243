"""A pager's helper process, for system calls that block until the pager itself replies.

It has no descriptor of /dev/fuse.  A process that has one, and waits for a pager that was killed, can never end.  That
rules out FUSE's own way to drop pages.
"""

from __future__ import annotations

import _thread
import ctypes
import os
import struct
import time

from omcore.capture import pod_processes
from omcore.common.libc import libc
from omcore.forwarding.memory import regions
from omcore.forwarding.memory.directory import BLOCK
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import X86_64

PAGE = 4096
ORDER = struct.Struct("<IQI")
"""Region and offset of a block, and a bit for each page to drop.  The answer is `GONE` if none of the block is left."""
GONE = b"y"
MOST_ORDERS = 32
"""So many can be sent in one write, and are answered in one."""
_WAITS, _REAL_TIME, _WAKE, _EVERYBODY = (0, 9), 256, 1, 0x7FFFFFFF  # of futex(), without its flag for private ones
_LEAST_PAUSE_S, _PAUSE_FOR_WORK = 0.02, 30
_MOST_PAUSE_S, _PAUSE_FOR_CALM = 0.5, 0.05  # the longer nobody has slept there, the rarer the search


def _call(*words: int) -> int:
    return int(libc.syscall(*map(ctypes.c_long, words)))


class Helper:
    """Evicts pages of FUSE-served shared memory, and wakes its futex waiters.  `orders`: a socket to the server."""

    def __init__(self, orders: int) -> None:
        self._orders = orders
        self._files: dict[int, tuple[int, int]] = {}

    def serve(self) -> None:
        """Drop pages on request until the pager hangs up."""
        _thread.start_new_thread(self._wake_sleepers, ())
        try:
            while orders := os.read(self._orders, MOST_ORDERS * ORDER.size):
                answers = [GONE if self._drop(*order) else b"n" for order in ORDER.iter_unpack(orders)]
                os.write(self._orders, b"".join(answers))
        except ConnectionError:
            return

    def _file(self, region: int) -> tuple[int, int]:
        """Open and map a FUSE-served shared memory file, once; return the descriptor and the mapping's address."""
        if region not in self._files:
            fd = os.open(regions.path_of(region), os.O_RDWR | os.O_DIRECT)
            if (address := _call(X86_64["mmap"], 0, os.fstat(fd).st_size + BLOCK, 1, 1, fd, 0)) < 0:
                raise OSError(ctypes.get_errno(), "mmap")
            self._files[region] = fd, address
        return self._files[region]

    def _drop(self, region: int, offset: int, pages: int) -> bool:
        """Drop pages with a direct write that has no buffer: the kernel writes back and evicts them before it fails."""
        (fd, address), at = self._file(region), offset
        for run in f"{pages:b}"[::-1].split("0"):
            if run:  # only one byte of the last page, because a write beyond the file's end would resize it
                _call(X86_64["pwrite64"], fd, 0, (len(run) - 1) * PAGE + 1, at)
            at += (len(run) + 1) * PAGE
        present = ctypes.create_string_buffer(BLOCK // PAGE)
        return _call(X86_64["mincore"], address + offset, BLOCK, ctypes.addressof(present)) == 0 and not any(
            present.raw
        )

    def _wake_sleepers(self) -> None:
        """Keep waking futex waiters in paged memory: wake-ups do not cross nodes, and futex() allows spurious ones."""
        found_at = time.monotonic()
        while True:
            began = time.thread_time()
            for pid in pod_processes.pids():
                try:
                    for region, offset in _awaited(pid):
                        _call(X86_64["futex"], self._file(region)[1] + offset, _WAKE, _EVERYBODY)
                        found_at = time.monotonic()
                except OSError:
                    continue  # it has ended
            calm_s = min(_MOST_PAUSE_S, _PAUSE_FOR_CALM * (time.monotonic() - found_at))
            time.sleep(max(_LEAST_PAUSE_S, calm_s, _PAUSE_FOR_WORK * (time.thread_time() - began)))


def _awaited(pid: int) -> set[tuple[int, int]]:
    """Return the region and offset of each paged futex on which a thread sleeps."""
    addresses = []
    for thread in procfs.threads(pid):
        words = procfs.read(f"{pid}/task/{thread}", "syscall").split()
        if words[:1] == [b"%d" % X86_64["futex"]] and int(words[2], 16) & 0xFFFF & ~_REAL_TIME in _WAITS:
            addresses.append(int(words[1], 16))
    return {
        (int(os.path.basename(one.path)), one.offset + address - one.start)
        for one in (regions.paged_mappings(pid) if addresses else ())
        for address in addresses
        if one.start <= address < one.end
    }
