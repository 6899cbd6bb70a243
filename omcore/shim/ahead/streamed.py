"""Divides the memory of a streamed move between CRIU and `fill.py`, so that the destination holds each page once.

The transfer worker has all pages in one memory file: those that were copied ahead, then CRIU's pages images.  CRIU
frees no image while it reads, so it gets only the pages that it must restore itself.  The file is handed over once, and
a restore without it is refused.
"""

from __future__ import annotations

import os

from omcore.capture import image_entries, mapping_images
from omcore.capture.criu_fields import Core, MappingEntry
from omcore.capture.failures import Refused
from omcore.capture.kinds.memory import page_images, spans
from omcore.host.linux import quota, syscalls
from omcore.host.linux.written_pages import PAGE
from omcore.protocol import records
from omcore.shim.ahead import protocol

_READ_WRITE = 3
_STACK_LOCKED_OR_HUGETLB = 0x42100
_STEP = 4 << 20


def take(images: int) -> tuple[int, dict[str, int]]:
    """Return the worker's memory file, and the sizes of the images that lie in it, in order; raises Refused."""
    try:
        with open(syscalls.connect_to(f"/proc/self/fd/{images}/{protocol.MEMORY_SOCKET}"), "rb") as worker:
            said, (memory,) = protocol.hear(worker.fileno())
    except OSError as error:
        raise Refused("the memory that was sent is gone", "Try again.") from error
    return memory, dict(records.convert(said, protocol.MemoryFile).sizes)


class _Image:
    """One of CRIU's pages images, at `offset` in the memory file.  `pid` is 0 for shared memory."""

    def __init__(self, name: str, number: int, runs: list[tuple[int, int]], offset: int) -> None:
        self.name, self.number = name, number
        self.pid = 0 if "shmem" in name else int(name.removeprefix("pagemap-").removesuffix(".img"))
        self.pages = [(start, start + size) for start, size in runs]
        self.layout = spans.Layout()
        self.layout.extend(self.pages, offset)


def divide(images: int, memory: int, sizes: dict[str, int], ahead: bytes, free_bytes: int) -> bytes:
    """Write CRIU's pages images, and return the runs that are left to fill, with those of `ahead`.

    Raises OSError, ValueError or LookupError, and Refused if CRIU's share is more than `free_bytes`.
    """
    runs = protocol.unpack_runs(ahead)
    still_right = spans.joined([(offset, offset + length) for _, _, length, offset in runs])
    for start, end in spans.without([(0, sizes.get(protocol.STORE, 0))], still_right):
        syscalls.punch(memory, start, end - start)
    found = _images_in(images, sizes)
    for image, of_criu in zip(found, _shares_of_criu(images, found, free_bytes), strict=True):
        _move_out(images, memory, image, of_criu)
        runs += ((image.pid, *place) for place in image.layout.places(spans.without(image.pages, of_criu)))
    return protocol.pack_runs(runs)


def _images_in(images: int, sizes: dict[str, int]) -> list[_Image]:
    offsets, top = {}, 0
    for name, size in sizes.items():
        offsets[name] = top
        top += size
    found = []
    for name in (name for name in os.listdir(images) if name.startswith("pagemap-")):
        number, runs = page_images.read_map(images, name)
        if (pages := f"pages-{number}.img") in sizes:
            if sum(size for _, size in runs) != sizes[pages] or runs != sorted(runs):
                raise ValueError(f"{name} does not fit its pages")
            found.append(_Image(name, number, runs, offsets.pop(pages)))
    return found


def _shares_of_criu(images: int, found: list[_Image], free_bytes: int) -> list[spans.Spans]:
    """Return the pages of each image that CRIU restores.  Only it can share pages between a parent and its child."""
    plain = [_plain_mappings(images, image.pid) if image.pid else [] for image in found]
    inherited = list(mapping_images.common(plain))
    areas, room = thread_areas(images), min(free_bytes, quota.free_bytes(images))
    for unfilled, most in ((spans.joined(areas + inherited), room // 2), (areas, room)):
        shares = [
            spans.without(image.pages, spans.without(mappings, unfilled))
            for image, mappings in zip(found, plain, strict=True)
        ]
        if (size := sum(map(spans.size, shares))) <= most:
            return shares
    text = f"there is too little memory to restore it: {size >> 20} MiB more are needed, {room >> 20} MiB are free"
    raise Refused(text, "Choose another node, or end something there.")


def _plain_mappings(images: int, pid: int) -> spans.Spans:
    return [
        (one.start, one.end)
        for one in mapping_images.read(images, pid)
        if one.status & ~MappingEntry.HEAP == MappingEntry.PRIVATE_WITHOUT_FILE
        and one.protection == _READ_WRITE
        and not one.flags & _STACK_LOCKED_OR_HUGETLB
    ]


def thread_areas(images: int) -> spans.Spans:
    """Return the pages with the rseq areas of all threads.  The restore writes to them, so CRIU must have them."""
    found = []
    for thread in image_entries.threads(images):
        area = image_entries.read_one(images, Core, thread).thread.sequence_area
        if area.address:
            found.append((area.address & -PAGE, area.address + area.size + PAGE - 1 & -PAGE))
    return spans.joined(found)


def _move_out(images: int, memory: int, image: _Image, pages: spans.Spans) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with open(os.open(f"pages-{image.number}.img", flags, 0o600, dir_fd=images), "wb") as file:
        for _, length, offset in image.layout.places(pages):
            for at in range(offset, offset + length, _STEP):
                size = min(_STEP, offset + length - at)
                file.write(os.pread(memory, size, at))
                syscalls.punch(memory, at, size)
    page_images.write_map(images, image.name, image.number, ((start, end - start) for start, end in pages))
