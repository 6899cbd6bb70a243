"""System V memory in the pod of an ordinary user, whose CRIU may not save it.

CRIU is shown a memfd in place of each segment (`lookups.py`), and restores that.  While the new copy is still stopped,
the segments are made with their numbers and keys, and its processes attach them in place of the memfds.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterable

from omcore.capture import image_entries, mapping_images
from omcore.capture.criu_fields import FileEntry, MappingEntry, MemfdInode
from omcore.capture.kinds.memory import nameless, page_images, segment_numbers
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.capture.tracing.agent import Agent
from omcore.common.libc import libc
from omcore.host.linux import procfs

MARK = "/memfd:omview-system-v-"
_REMOVE = 0
_DESTROYED = 0o1000  # of the mode: it goes with the last process that has it
_HUGE_PAGES, _READ_ONLY, _IN_PLACE_OF = 0o4000, 0o10000, 0o40000
_PAGE = os.sysconf("SC_PAGE_SIZE")
_ADVICE = {"rr": 1, "sr": 2, "dc": 10, "hg": 14, "nh": 15, "dd": 16}  # for madvise(), by the word in VmFlags


class Segment(Row):
    """A System V segment."""

    key: int
    id: Unsigned
    size: Unsigned
    mode: Unsigned


class Attachment(Row):
    """A mapping of a segment."""

    pid: Unsigned
    start: Unsigned
    size: Unsigned
    id: Unsigned
    writes: Unsigned


class SavedSegments(Row):
    """The segments of a pod, and where they are attached."""

    segments: list[Segment]
    attachments: list[Attachment]


ENTRY = RelayEntry("system_v", SavedSegments)


def segments() -> list[Segment]:
    """Return the System V segments of the pod."""
    with open("/proc/sysvipc/shm", encoding="ascii") as file:
        rows = [line.split() for line in file.readlines()[1:]]
    return [Segment(int(key), int(number), int(size), int(mode, 8)) for key, number, mode, size, *_ in rows]


def apart(pids: Iterable[int]) -> bool:
    """Return whether any System V segment is not attached to a process; a move would lose its contents."""
    numbers = {segment.id for segment in segments()}
    for pid in pids if numbers else ():
        try:
            numbers -= {mapping.inode for mapping in procfs.maps(pid) if nameless.key(mapping)[2]}
        except FileNotFoundError, ProcessLookupError:
            continue
    return bool(numbers)


def save(mappings: dict[int, list[procfs.Mapping]]) -> SavedSegments:
    """Return the System V segments and their attachments."""
    places = [
        Attachment(pid, mapping.start, mapping.size, mapping.inode, int("mw" in mapping.flags))
        for pid, its in mappings.items()
        for mapping in its
        if nameless.key(mapping)[2]
    ]
    return SavedSegments(segments() if places else [], places)


class Attached:
    """Context manager that attaches a System V segment to this process at `start`; raises OSError."""

    def __init__(self, number: int) -> None:
        self.size = {segment.id: segment.size for segment in segments()}.get(number, 0)
        self.start: int = libc.shmat(number, None, 0)
        if self.start == 2**64 - 1:
            raise OSError(ctypes.get_errno(), f"System V memory {number} cannot be attached")

    def __enter__(self) -> Attached:
        return self

    def __exit__(self, *_: object) -> None:
        libc.shmdt(ctypes.c_void_p(self.start))


def restore(images: int, saved: SavedSegments, pids: list[int]) -> None:
    """Recreate System V segments; raises OSError, SeizeError, or ValueError or KeyError for a bad image."""
    places = [place for place in saved.attachments if place.pid in pids]
    if not places:
        return
    restored = {pid: procfs.smaps(pid) for pid in {place.pid for place in places}}
    huge = {(pid, one.start) for pid, its in restored.items() for one in its if "ht" in one.flags}
    sizes = {segment.id: -(-segment.size // _PAGE) * _PAGE for segment in saved.segments}
    first = {place.id: (place.pid, place.start) for place in places}
    segment_numbers.make(
        [
            (one.key, one.id, one.size, one.mode & 0o777 | _HUGE_PAGES * (first.get(one.id) in huge))
            for one in saved.segments
        ]
    )
    for number in sizes.keys() & first.keys():
        _fill(number, images, _shmid(images, *first[number]))
    for pid, its in restored.items():
        attachments: dict[tuple[int, int, int], list[procfs.Mapping]] = {}  # mprotect() and munmap() make pieces
        for place in (place for place in places if place.pid == pid):
            for piece in (one for one in its if place.start <= one.start < place.start + place.size):
                attachments.setdefault((place.id, place.writes, piece.start - piece.offset), []).append(piece)
        with AgentSession(pid) as agent:
            for (number, writes, _), pieces in attachments.items():
                _attach(agent, number, 0 if writes else _READ_ONLY, sizes[number], pieces)
    for segment in saved.segments:
        if segment.mode & _DESTROYED:
            libc.shmctl(segment.id, _REMOVE, None)


def _attach(agent: Agent, number: int, flags: int, size: int, pieces: list[procfs.Mapping]) -> None:
    """Put a segment in place of the mappings of its memfd; shmat() itself can attach only all of it."""
    if pieces[0].offset == 0 and sum(piece.size for piece in pieces) >= size:
        agent.call("shmat", number, pieces[0].start, flags | _IN_PLACE_OF)
    else:
        whole = agent.call("shmat", number, 0, flags)
        for piece in pieces:
            agent.move(whole + piece.offset, piece.size, piece.start)
        agent.call("munmap", whole, size)
    for piece in pieces:
        agent.call("mprotect", piece.start, piece.size, piece.protection)
        for word in piece.flags.split():
            if word in _ADVICE:
                agent.call("madvise", piece.start, piece.size, _ADVICE[word])
            elif word == "lo":
                agent.call("mlock2", piece.start, piece.size, 0)


def _shmid(images: int, pid: int, start: int) -> int:
    """Return CRIU's ID for the memory that a process has mapped at this address."""
    mapping = {one.start: one for one in mapping_images.read(images, pid)}[start]
    if not mapping.status & MappingEntry.MEMFD:
        return mapping.backing  # an older file has it as anonymous memory
    inode_ids = {file.id: file.memfd.inode_id for file in image_entries.read(images, FileEntry) if file.memfd}
    shmids = {inode.id: inode.shmid for inode in image_entries.read(images, MemfdInode)}
    return shmids[inode_ids[mapping.backing]]


def _fill(number: int, images: int, shmid: int) -> None:
    image, runs = page_images.read_map(images, f"pagemap-shmem-{shmid}.img")
    name = f"pages-{image}.img"
    with (
        Attached(number) as segment,
        open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "rb") as pages,
        memoryview((ctypes.c_char * (-(-segment.size // _PAGE) * _PAGE)).from_address(segment.start)) as memory,
    ):
        for offset, size in runs:
            if pages.readinto(memory[offset : offset + size]) != size:
                raise ValueError(f"the pages of System V memory {number} do not fit it")
