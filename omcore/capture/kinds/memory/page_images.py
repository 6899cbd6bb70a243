"""CRIU's images of memory: a pagemap-PID.img or pagemap-shmem-N.img lists the runs of pages in a pages-M.img."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Sequence

from omcore.capture import criu_images

_PAGE = os.sysconf("SC_PAGE_SIZE")
_MAGIC = struct.pack("<II", 0x54564319, 0x56084025)
_PAGES_ID = 1  # field of pagemap_head in CRIU's images/pagemap.proto
_OFFSET, _PAGES_BEFORE_4_2, _FLAGS, _PAGES = 1, 2, 4, 5  # of pagemap_entry
_PRESENT = 4
_LONGEST_RUN = 1 << 30


def last_number(images: int) -> int:
    """Return the highest M of pages-M.img.  New files must follow it and be append-only: they are sent as they grow."""
    return sum(name.startswith("pagemap-") for name in os.listdir(images))


class Writer:
    """Context manager that adds a memory file's pages to finished images; raises OSError."""

    def __init__(self, images: int, shmid: int, number: int) -> None:
        self._images, self._shmid, self._id = images, shmid, number
        self._runs: list[list[int]] = []
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        self._pages = open(os.open(f"pages-{self._id}.img", flags, 0o600, dir_fd=images), "wb")  # noqa: SIM115
        os.fchmod(self._pages.fileno(), 0o640)

    def write(self, offset: int, data: bytes) -> None:
        """Append whole pages, which belong at `offset` in the memory file."""
        self._pages.write(data)
        if self._runs and sum(self._runs[-1]) == offset and self._runs[-1][1] < _LONGEST_RUN:
            self._runs[-1][1] += len(data)
        else:
            self._runs.append([offset, len(data)])

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, *_: object) -> None:
        self._pages.close()
        write_map(self._images, f"pagemap-shmem-{self._shmid}.img", self._id, self._runs)


def write_map(images: int, name: str, number: int, runs: Iterable[Sequence[int]]) -> None:
    """Write the list of the (address or offset, size) runs that lie in pages-`number`.img; raises OSError."""
    entries: list[criu_images.Fields] = [[(_PAGES_ID, number)]]
    for start, size in runs:
        pages = size // _PAGE
        entries.append([(_OFFSET, start), (_PAGES_BEFORE_4_2, pages), (_FLAGS, _PRESENT), (_PAGES, pages)])
    encoded = b"".join(struct.pack("<I", len(data)) + data for data in map(criu_images.message, entries))
    criu_images.write(images, name, _MAGIC + encoded)


def read_map(images: int, name: str) -> tuple[int, list[tuple[int, int]]]:
    """Return the number of a pages image and its (address or offset, size) runs; raises OSError or ValueError."""
    head, *entries = map(dict, criu_images.messages(images, name))
    runs = [(int(entry[_OFFSET]), int(entry.get(_PAGES) or entry[_PAGES_BEFORE_4_2]) * _PAGE) for entry in entries]
    return int(head[_PAGES_ID]), runs
