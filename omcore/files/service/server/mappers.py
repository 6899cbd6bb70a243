"""Finds the files that programs at home have mapped for writing.  Neither inotify nor a stamp tells of such a write.

io_submit() makes no event either.  So all that a process which uses it has open for writing counts as mapped.
"""

from __future__ import annotations

import contextlib
import os
import stat
import threading
import time
from collections.abc import Iterator

import msgspec

from omcore.capture.temp_files.home_search import COARSE_NS
from omcore.files.service.process import in_thread
from omcore.files.service.server.tree import Aliases
from omcore.host.linux import file_calls, procfs

_HOLDS_S, _WAIT_S = 1.0, 0.5
_RING = "/[aio]"  # the mapping that io_setup() makes
_SHARE = 50  # a search holds for so many times the CPU time that it has taken


class Mapped(msgspec.Struct, frozen=True):
    """The result of one search.  It has no devices, because /proc and stat() differ on those of btrfs."""

    began_ns: int = 0
    inodes: frozenset[int] = frozenset()  # as keys have them

    def rules_out(self, inode: int, ctime_ns: int, read_ns: int) -> bool:
        """Return whether a file had no such mapping when it was read.  The first write of each changes the ctime."""
        return inode not in self.inodes and min(read_ns, ctime_ns + COARSE_NS) < self.began_ns


class Mappers:
    """Searches the processes that the server may inspect, in a thread: one of them may hang with its memory locked."""

    def __init__(self, aliases: Aliases) -> None:
        self.found, self._aliases = Mapped(), aliases
        self._began, self._holds_s = -float("inf"), _HOLDS_S
        self._searching = threading.Lock()
        self._done = threading.Event()

    def is_due(self, patience: float = 1.0) -> bool:
        """Return whether the last search is too old, or would be for somebody with so many times the usual patience."""
        return time.monotonic() > self._began + patience * self._holds_s

    def look(self, patience: float = 1.0) -> Mapped:
        """Return what was found, after a new search if one is due.  Only a search that is young is waited for."""
        if self.is_due(patience) and self._searching.acquire(blocking=False):
            self._done.clear()
            self._began = time.monotonic()
            in_thread(self._search)
        self._done.wait(max(0.0, self._began + _WAIT_S - time.monotonic()))
        return self.found

    def _search(self) -> None:
        began_ns, inodes = time.time_ns(), set[int]()
        try:
            for pid in procfs.pids():
                with contextlib.suppress(OSError):  # it has ended, or is another user's
                    mappings = procfs.shared_for_writing(pid)
                    inodes.update(one.inode for one in mappings)
                    if any(one.path.startswith(_RING) for one in mappings):
                        inodes.update(_open_for_writing(pid))
            self.found = Mapped(began_ns, self._aliases.numbers(inodes))
            self._holds_s = max(_HOLDS_S, _SHARE * time.thread_time())
        finally:
            self._done.set()
            self._searching.release()


def _open_for_writing(pid: int) -> Iterator[int]:
    """Yield inodes.  No file server is asked, since it may be dead."""
    for _, number, _ in procfs.descriptors([pid]):
        with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            if os.lstat(link := f"/proc/{pid}/fd/{number}").st_mode & stat.S_IWUSR:
                opened.callback(os.close, fd := os.open(link, os.O_PATH))
                if stat.S_ISREG((found := file_calls.status(fd, cached=True)).mode):
                    yield found.identity[1]
