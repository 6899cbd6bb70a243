"""Reads a nameless file that no process has open, through the mappings of stopped processes.

Two things need the help of such a process.  The file may extend beyond its last mapped page, and mremap() would reach
that: so the process maps it once more, up to its end, for as long as we read.  And reading a hole of a file in memory
fills it: so the process tells by mincore() where the data is.  Without that help the mapped part is read, all of it.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Callable, Iterator

import msgspec

from omcore.capture.kinds.memory import spans, system_v
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.capture.kinds.memory.nameless import NamelessFile
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent
from omcore.common.libc import libc
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError

Write = Callable[[int, bytes], None]  # offset in the file, and whole pages

PAGE = os.sysconf("SC_PAGE_SIZE")
_CHUNK = 256 << 10
_SMALL = 1 << 20  # filling the holes of less than this costs less than finding them
_VECTOR = 1 << 20  # pages that one mincore() is asked about
_PRESENT, _SWAPPED, _OF_FILE, _GUARD = 1 << 63, 1 << 62, 1 << 61, 1 << 58  # of an entry in /proc/PID/pagemap
_OF_DEVICES = {"io", "pf"}  # words of VmFlags
_LOWEST_BIT = bytes(number & 1 for number in range(256))


class MappedRange(msgspec.Struct):
    """A range of a process's memory that shows a file from `offset` on."""

    pid: int
    start: int
    size: int
    offset: int
    shared: bool = True

    def extent(self) -> int:
        """Return how many bytes of the view are within the file."""
        low, high = 0, self.size // PAGE
        if self.reaches(self.size - PAGE):
            return self.size
        while low < high:
            middle = (low + high) // 2
            low, high = (middle + 1, high) if self.reaches(middle * PAGE) else (low, middle)
        return low * PAGE

    def reaches(self, at: int) -> bool:
        """Return whether the file has a page at this offset in the view; a guard page hides that, so it counts."""
        with open(f"/proc/{self.pid}/mem", "rb", buffering=0) as memory:
            return bool(_read(memory.fileno(), self.start + at, 1) or self._entries(at, PAGE)[0] & _GUARD)

    def own_pages(self, size: int) -> spans.Spans:
        """Return the offsets at which a private mapping shows its own copy instead of the file."""
        found: spans.Spans = []
        for at in range(0, 0 if self.shared else size, _VECTOR * PAGE):
            for page, entry in enumerate(self._entries(at, min(_VECTOR * PAGE, size - at))):
                if entry & (_PRESENT | _SWAPPED) and not entry & (_OF_FILE | _GUARD):
                    found.append((self.offset + at + page * PAGE, self.offset + at + (page + 1) * PAGE))
        return spans.joined(found)

    def _entries(self, at: int, size: int) -> tuple[int, ...]:
        with open(f"/proc/{self.pid}/pagemap", "rb", buffering=0) as file:
            data = os.pread(file.fileno(), size // PAGE * 8, (self.start + at) // PAGE * 8)
        return struct.unpack(f"{size // PAGE}Q", data)


class PageReader:
    """Passes the data of one file to `write`, each page once and in no order; zeros may be left out."""

    def __init__(self, in_memory: bool, write: Write) -> None:
        self.size = 0
        self._in_memory = in_memory
        self._write = write
        self._done: spans.Spans = []

    def read(self, file: NamelessFile, helpers: Helpers) -> None:
        """Read the whole nameless file through its mappings; raises OSError or ValueError."""
        if any(_OF_DEVICES.intersection(mapping.flags.split()) for _, mapping in file.mappings):
            raise ValueError(f"{file.path} is the memory of a device")
        if file.system_v:
            self._of_segment(file.inode)
            return
        views = [MappedRange(pid, one.start, one.size, one.offset, one.shared) for pid, one in file.mappings]
        for view in sorted(views, key=lambda view: (not view.shared, view.offset)):
            if not spans.without([(view.offset, view.offset + view.size)], self._done):
                continue
            if (view.shared or (self._in_memory and view.size > _SMALL)) and (agent := helpers.agent(view.pid)):
                try:
                    self._with_help(view, agent)
                    continue
                except SeizeError:
                    pass  # it has ended, or may not make these calls; what was read counts
            self._through(view, None)

    def _of_segment(self, number: int) -> None:
        """Read a System V segment by attaching it ourselves, which needs no help from the job."""
        with system_v.Attached(number) as segment:
            self.size = -(-segment.size // PAGE) * PAGE
            view = MappedRange(os.getpid(), segment.start, self.size, 0)
            data = _with_data(view, self.size, _own_vector) if self._in_memory else None
            for start, end in [(0, self.size)] if data is None else data:
                for at in range(start, end, _CHUNK):
                    self._write(at, ctypes.string_at(segment.start + at, min(_CHUNK, end - at)))

    def _with_help(self, view: MappedRange, agent: Agent) -> None:
        buffers: list[int] = []

        def vector(start: int, size: int) -> bytes:
            if not buffers:
                buffers.append(agent.map(0, _VECTOR, 3, PRIVATE_ANONYMOUS, 2**64 - 1, 0))
            agent.call("mincore", start, size, buffers[0])
            return agent.read(buffers[0], size // PAGE)

        try:
            whole = _to_the_end(view, agent) if view.shared else None
        except SeizeError:  # the mapping is sealed or has huge pages, or the process may have no more address space
            whole = None
        self._through(whole or view, vector)
        if whole:
            self._done = spans.joined([*self._done, (view.offset, 1 << 64)])
            agent.unmap(whole.start, whole.size)
        for buffer in buffers:
            agent.unmap(buffer, _VECTOR)

    def _through(self, view: MappedRange, vector: Callable[[int, int], bytes] | None) -> None:
        size = view.extent()
        if not size:
            return
        self.size = max(self.size, view.offset + size)
        shown = spans.without([(view.offset, view.offset + size)], view.own_pages(size))
        wanted = shown
        if self._in_memory and size > _SMALL:
            data = _with_data(view, size, vector) if vector else None
            if data is None and size > os.sysconf("SC_PHYS_PAGES") * PAGE // 2:
                raise ValueError(f"process {view.pid} shares {size >> 20} MiB in which the holes cannot be found now")
            wanted = shown if data is None else spans.common(shown, data)
        wanted, guarded, zeros = spans.without(wanted, self._done), [], bytes(_CHUNK)
        with open(f"/proc/{view.pid}/mem", "rb", buffering=0) as memory:
            for at, end in wanted:
                while at < end:
                    chunk = _read(memory.fileno(), view.start + at - view.offset, min(_CHUNK, end - at))
                    if not chunk and not view.reaches(at - view.offset):
                        raise ValueError(f"the memory of process {view.pid} cannot be read")
                    if not chunk:
                        guarded.append((at, at + PAGE))
                    elif not zeros.startswith(chunk):
                        self._write(at, chunk)
                    at += len(chunk) or PAGE
        self._done = spans.joined(self._done + spans.without(shown, spans.joined(guarded)))


def _to_the_end(view: MappedRange, agent: Agent) -> MappedRange:
    """Have the process map the file once more, from the start of a shared mapping to beyond the file's end."""
    whole = MappedRange(view.pid, agent.remap(view.start, 0, PAGE), PAGE, view.offset)
    agent.call("munlock", whole.start, PAGE)  # or growing would fill it
    size = view.size + PAGE
    while True:
        whole.start, whole.size = agent.remap(whole.start, whole.size, size), size
        if not whole.reaches(size - PAGE):
            return whole
        size *= 2


def _with_data(view: MappedRange, size: int, vector: Callable[[int, int], bytes]) -> spans.Spans | None:
    """Return the file ranges that hold data; None if some are swapped out, which mincore() reports as holes."""
    if _swapped(view):
        return None
    found: spans.Spans = []
    for at in range(0, size, _VECTOR * PAGE):
        pages = vector(view.start + at, min(_VECTOR * PAGE, size - at))
        found += ((view.offset + at + low * PAGE, view.offset + at + high * PAGE) for low, high in _runs(pages))
    return None if _swapped(view) else spans.joined(found)


def _runs(vector: bytes) -> Iterator[tuple[int, int]]:
    bits, end = vector.translate(_LOWEST_BIT) + b"\0", 0
    while (start := bits.find(1, end)) >= 0:
        end = bits.index(0, start)
        yield start, end


def _swapped(view: MappedRange) -> bool:
    with open("/proc/meminfo", "rb") as file:
        sizes = procfs.parse_table(file.read())
    if sizes.get("SwapTotal") == sizes.get("SwapFree"):
        return False
    end = view.start + view.size
    return any(one.amount("Swap") for one in procfs.smaps(view.pid) if one.start < end and one.end > view.start)


def _own_vector(start: int, size: int) -> bytes:
    vector = ctypes.create_string_buffer(size // PAGE)
    if libc.mincore(ctypes.c_void_p(start), ctypes.c_size_t(size), vector):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "mincore")
    return vector.raw


def _read(memory: int, address: int, size: int) -> bytes:
    try:
        return os.pread(memory, size, address)
    except OSError:
        return b""
