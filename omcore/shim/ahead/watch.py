"""Tracks the writes of one process, to know which of its pages are up to date in the store (`ahead.img`)."""

from __future__ import annotations

import os
from bisect import bisect_left, bisect_right

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import spans
from omcore.capture.kinds.memory.spans import Spans
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs, ptrace, written_pages
from omcore.host.linux.written_pages import PAGE, WATCHED, WRITTEN
from omcore.shim.ahead.copyable_memory import Mappings

Protected = tuple[list[tuple[int, int, int]], Spans]
"""What a round found in the held process: its runs of pages, and `WriteWatch._thread_areas`."""


def userfaultfd_of(pid: int) -> int:
    """Return a new userfaultfd for the memory of a held process, which keeps none; raises OSError or SeizeError."""
    with Agent(pid, pid) as agent:
        faults = pod_processes.borrow(pid, agent.open("userfaultfd", written_pages.OPEN_FLAGS))
    if faults < 0:
        raise ptrace.SeizeError(f"process {pid} does not hand over its descriptor")
    return faults


class WriteWatch:
    """Tracks writes to one address space.  Its descriptors do not follow the PID, so exec() leaves them empty."""

    def __init__(self, pid: int) -> None:
        """Start watching a held process; raises OSError or SeizeError."""
        self.pid = pid
        self.layout = spans.Layout()
        self._stored: Spans = []  # read after they were last protected
        self._asked: Spans = []  # of the round that is under way
        self.memory = self._pagemap = self._faults = -1
        try:
            self.memory, self._pagemap = self._open("mem"), self._open("pagemap")
            self._faults = userfaultfd_of(pid)
            written_pages.enable(self._faults)
        except OSError, ptrace.SeizeError:
            self.close()
            raise

    def _open(self, name: str) -> int:
        return os.open(f"/proc/{self.pid}/{name}", os.O_RDONLY | os.O_CLOEXEC)

    def close(self) -> None:
        """End the watch, which lifts all protection."""
        for fd in (self.memory, self._pagemap, self._faults):
            if fd >= 0:
                os.close(fd)
        self.memory = self._pagemap = self._faults = -1

    def alive(self) -> bool:
        """Return whether the address space still exists."""
        return bool(os.pread(self._pagemap, 8, 0))

    def protect(self, mappings: Mappings) -> Protected:
        """Write-protect the held process's pages; raises OSError.  Then call `begin_round` or `close`."""
        fresh = [span for span in mappings.private if not written_pages.is_watched(self._pagemap, span[0])]
        for start, end in fresh:
            written_pages.watch(self._faults, start, end)
        return written_pages.scan(self._pagemap, 0, mappings.end, protect=True), self._thread_areas()

    def begin_round(self, protected: Protected) -> Spans:
        """Return the pages to copy in this round.  Slow if they are scattered, so call it after the job has resumed."""
        runs, areas = protected
        clean = [(start, end) for start, end, kind in runs if not kind & WRITTEN]
        self._stored = spans.common(clean, self._stored)
        self._asked = spans.without(spans.joined([run[:2] for run in runs]), self._stored)
        if areas:
            self._stored, self._asked = spans.without(self._stored, areas), spans.without(self._asked, areas)
        return self._asked

    def _thread_areas(self) -> Spans:
        """Return the pages with the threads' rseq areas.  The restore writes to them, so CRIU must save them."""
        areas = [ptrace.sequence_area(thread) for thread in procfs.threads(self.pid)]
        return spans.joined([(area & -PAGE, (area & -PAGE) + PAGE) for area in areas if area])

    def end_round(self, unread: Spans) -> None:
        """Record that this round's pages have been copied, except those in `unread`."""
        self._stored, self._asked = spans.joined(self._stored + spans.without(self._asked, unread)), []

    def left(self) -> tuple[int, int]:
        """Return the bytes that the next round would copy, and all that can be copied; raises OSError."""
        mappings = Mappings(self.pid)
        runs = written_pages.scan(self._pagemap, 0, mappings.end)
        whole = spans.common(spans.joined([run[:2] for run in runs]), mappings.private)
        clean = [(start, end) for start, end, kind in runs if kind == WATCHED]
        good = spans.common(clean, spans.joined(self._stored + self._asked))
        return spans.size(spans.without(whole, good)), spans.size(whole)

    def settle(self) -> Spans:
        """While CRIU holds the process, unprotect all pages but those with an up-to-date copy, and return the latter.

        Raises OSError if another page stays protected; CRIU must then skip nothing.
        """
        mappings, pagemap = Mappings(self.pid), self._open("pagemap")  # reopened, for whatever has this PID now
        try:
            runs = [run for run in written_pages.scan(pagemap, 0, mappings.end) if not run[2] & WRITTEN]
            watched = [(start, end) for start, end, kind in runs if kind & WATCHED]
            good = spans.common(watched, spans.common(self._stored, mappings.private))
            if unwatched := [(start, end) for start, end, kind in runs if not kind & WATCHED]:
                self._watch_mappings_with(unwatched)
            for start, end in spans.without([run[:2] for run in runs], good):
                written_pages.unprotect(self._faults, start, end)
                if not all(kind & WRITTEN for _, _, kind in written_pages.scan(pagemap, start, end)):
                    raise OSError(f"pages at {start:#x} stay protected")
            return good
        finally:
            os.close(pagemap)

    def _watch_mappings_with(self, pages: Spans) -> None:
        """Watch the mappings that hold these pages, because only there can their protection be removed."""
        mappings = procfs.maps(self.pid)
        starts = [one.start for one in mappings]
        places = {n for start, end in pages for n in range(bisect_right(starts, start) - 1, bisect_left(starts, end))}
        for place in places:
            written_pages.watch(self._faults, mappings[place].start, mappings[place].end)
