"""Checksums of what a process tree holds in files without a name and in memory.

The source chooses what is summed, and the destination sums the same places.  Small files without a name are always
summed.  Large ones are if omview copies them itself: in an ordinary user's job, those mapped but not open.
All other memory is summed only on request, because that takes about as long as copying it.
"""

from __future__ import annotations

import errno
import os
import zlib
from collections.abc import Iterator

from omcore.capture.compare import descriptors
from omcore.capture.compare.fingerprint import Checksums, FileSum, Fingerprint, MemorySum
from omcore.capture.temp_files.home_search import SEMAPHORES
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold

Span = tuple[int, int]

_PAGE = os.sysconf("SC_PAGE_SIZE")
_CHUNK = 1 << 20
_SMALL = 1 << 20
_BLOCK = 1 << 16
_ZEROS = bytes(_CHUNK)
_UNREADABLE = 1 << 32  # in place of a sum: beyond the end of its file, or a guard page
_IN_USE = bytes(int(byte >= 0x40) for byte in range(256))  # of a pagemap entry's top byte: present or swapped
_ENTRIES = 1 << 17  # of pagemap, read at a time
_SEQUENCE_BYTES = 32  # struct rseq, in which the kernel notes the thread's processor


def look(taken: Fingerprint, rootless: bool, everything: bool) -> Checksums:
    """Checksum the nameless files and memory of the stopped original; raises OSError or SeizeError."""
    opened = {
        facts["identity"]: (pid, int(fd))
        for pid, process in taken.processes.items()
        for fd, facts in process.descriptors.items()
        if "size" in facts
    }
    for process in taken.processes.values():
        for facts in process.descriptors.values():
            if "LEASE" in facts["locks"]:  # opening the file would break it
                opened.pop(facts["identity"], None)
    files, summed = [], set()
    for which, (pid, fd) in opened.items():
        if (everything or os.stat(f"/proc/{pid}/fd/{fd}").st_blocks * 512 <= _SMALL) and (total := _of_file(pid, fd)):
            files.append(FileSum(pid, fd, total))
            summed.add(which)
    memory = []
    seen: dict[str, list[Span]] = {}  # the offsets of each shared file that some process has shown already
    for pid, mappings in taken.mapped.items():
        with StoppedMemory(pid, everything) as its:
            for one in mappings:
                ours = rootless and one.deleted and descriptors.of_mapping(one) not in opened
                if not (everything or ours or (one.deleted and one.size <= _SMALL)) or not _is_memory(one):
                    continue
                if not one.shared:
                    memory += [MemorySum(pid, *span, its.sum(*span)) for span in its.worth_reading(one)]
                elif one.deleted and (which := descriptors.of_mapping(one)) not in summed:  # a named file stays put
                    shift, known = one.start - one.offset, seen.get(which, [])
                    fresh = list(_without([(low - shift, high - shift) for low, high in its.worth_reading(one)], known))
                    spans = [(low + shift, high + shift) for low, high in fresh]
                    memory += [MemorySum(pid, *span, its.sum(*span)) for span in spans]
                    seen[which] = sorted(known + fresh)
    return Checksums(files, memory, everything)


def differences(saved: Checksums, copy: Fingerprint) -> Iterator[tuple[int, str]]:
    """Yield (PID, description) wherever the copy's checksums differ; raises OSError, SeizeError or ValueError."""
    for file in saved.files:
        nameless = "size" in copy.processes[file.pid].descriptors[str(file.fd)]  # not if a part's output became a pipe
        if nameless and _of_file(file.pid, file.fd) not in (0, file.sum):
            yield file.pid, f"the file without a name at descriptor {file.fd}"
    everything = saved.everything
    spans: dict[int, list[MemorySum]] = {pid: [] for pid in copy.mapped} if everything else {}
    for row in saved.memory:
        if not 0 < row.end - row.start <= _CHUNK or row.end >> 63:
            raise ValueError("the fingerprint has an invalid memory range")
        spans.setdefault(row.pid, []).append(row)
    for pid, rows in spans.items():
        forwarded = {one.start for one in copy.mapped[pid] if one.path == SEMAPHORES}
        with StoppedMemory(pid, everything) as its:
            for row in rows:
                if row.start not in forwarded and its.sum(row.start, row.end) != row.sum:
                    yield pid, f"the memory at {row.start:#x}"
            if everything:  # such as a page that was copied ahead and then freed
                private = [one for one in copy.mapped[pid] if not one.inode and _is_memory(one)]
                used = [span for one in private for span in its.worth_reading(one)]
                for start, end in _without(used, sorted((row.start, row.end) for row in rows)):
                    if its.sum(start, end) not in (zlib.crc32(_ZEROS[: end - start]), _UNREADABLE):
                        yield pid, f"the memory at {start:#x}"


def _is_memory(mapping: procfs.Mapping) -> bool:
    """Return False for a mapping whose contents come from the kernel or a device, or which the kernel may empty."""
    of_kernel = mapping.path.startswith(("[v", "[uprobes]", "anon_inode:", "/[aio]"))
    return not of_kernel and {"io", "pf", "dp"}.isdisjoint(mapping.flags.split())


def _without(spans: list[Span], holes: list[Span]) -> Iterator[Span]:
    """Yield the parts of sorted spans that lie in none of the sorted holes."""
    at = 0
    for start, end in spans:
        while at < len(holes) and holes[at][0] < end:
            if holes[at][0] > start:
                yield start, holes[at][0]
            start = max(start, holes[at][1])
            if holes[at][1] > end:
                break
            at += 1
        if start < end:
            yield start, end


def _of_file(pid: int, fd: int) -> int:
    """Checksum an open file, treating holes and written zeros alike; return 0 if it is not readable."""
    try:
        ours = os.open(f"/proc/{pid}/fd/{fd}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except PermissionError, BlockingIOError:
        return 0
    total = at = 0
    try:
        while block := os.pread(ours, _BLOCK, at := os.lseek(ours, at, os.SEEK_DATA) // _BLOCK * _BLOCK):
            if not _ZEROS.startswith(block):
                total = zlib.crc32(block, zlib.crc32(b"%d" % at, total))
            at += _BLOCK
    except OSError as error:
        if error.errno != errno.ENXIO:  # no more data
            raise
    finally:
        os.close(ours)
    return total + 1


class StoppedMemory:
    """The memory of one stopped process, opened on first use.  `masked`: checksums ignore the rseq areas."""

    def __init__(self, pid: int, masked: bool) -> None:
        self._pid = pid
        self._files: dict[str, int] = {}
        self._masks: list[int] = []
        if masked:
            with ThreadHold() as hold:
                hold.take_stopped([pid])
                self._masks = [area for thread in hold.threads if (area := ptrace.sequence_area(thread))]

    def __enter__(self) -> StoppedMemory:
        return self

    def __exit__(self, *_: object) -> None:
        for fd in self._files.values():
            os.close(fd)

    def _read(self, name: str, size: int, at: int) -> bytes:
        if name not in self._files:
            self._files[name] = os.open(f"/proc/{self._pid}/{name}", os.O_RDONLY | os.O_CLOEXEC)
        return os.pread(self._files[name], size, at)

    def padded(self, start: int, size: int) -> bytes:
        """Read `size` bytes of the process's memory, with zeros for those that cannot be read."""
        try:
            return self._read("mem", size, start).ljust(size, b"\0") if 0 <= start < 1 << 62 else bytes(size)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return bytes(size)

    def worth_reading(self, mapping: procfs.Mapping) -> Iterator[Span]:
        """Yield the ranges to checksum: all of a small file mapping, else only used pages, as reading allocates."""
        if mapping.inode and mapping.size <= _SMALL:
            yield mapping.start, mapping.end
        elif mapping.amount("Rss") or mapping.amount("Swap"):
            for first in range(mapping.start // _PAGE, mapping.end // _PAGE, _ENTRIES):
                count = min(_ENTRIES, mapping.end // _PAGE - first)
                used, end = self._read("pagemap", count * 8, first * 8)[7::8].translate(_IN_USE) + b"\0", 0
                while (start := used.find(1, end)) >= 0:
                    end = min(used.find(0, start), start + _CHUNK // _PAGE)
                    yield (first + start) * _PAGE, (first + end) * _PAGE

    def sum(self, start: int, end: int) -> int:
        """Return the checksum of the readable part of a memory range."""
        try:
            data: bytes | bytearray = self._read("mem", end - start, start)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return _UNREADABLE
        for area in self._masks:
            if start <= area < start + len(data):
                data = bytearray(data)
                data[area - start : area - start + _SEQUENCE_BYTES] = bytes(_SEQUENCE_BYTES)
        return zlib.crc32(data)
