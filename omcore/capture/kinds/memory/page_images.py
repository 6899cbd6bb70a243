"""CRIU's images of memory: a pagemap-PID.img or pagemap-shmem-N.img lists the runs of pages in a pages-M.img."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence

from omcore.capture import criu_images, image_entries
from omcore.capture.criu_fields import PagemapHead, PageRun

_PAGE = os.sysconf("SC_PAGE_SIZE")
_LONGEST_RUN = 1 << 30


def last_number(images: int) -> int:
    """Return the highest M of pages-M.img.  New files must follow it and be append-only: they are sent as they grow."""
    return sum(name.startswith("pagemap-") for name in os.listdir(images))


class PageWriter:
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

    def __enter__(self) -> PageWriter:
        return self

    def __exit__(self, *_: object) -> None:
        self._pages.close()
        write_map(self._images, f"pagemap-shmem-{self._shmid}.img", self._id, self._runs)


def write_map(images: int, name: str, number: int, runs: Iterable[Sequence[int]]) -> None:
    """Write the list of the (address or offset, size) runs that lie in pages-`number`.img; raises OSError."""
    data = [image_entries.header(PagemapHead), image_entries.framed(PagemapHead(pages_id=number))]
    for start, size in runs:
        pages = size // _PAGE
        data.append(
            image_entries.framed(PageRun(start=start, pages_before_4_2=pages, flags=PageRun.PRESENT, pages=pages))
        )
    criu_images.write(images, name, b"".join(data))


def read_map(images: int, name: str) -> tuple[int, list[tuple[int, int]]]:
    """Return the number of a pages image and its (address or offset, size) runs; raises OSError or ValueError."""
    head, *entries = image_entries.read_encoded(images, name)
    runs = [(run.start, (run.pages or run.pages_before_4_2) * _PAGE) for run in map(PageRun, entries)]
    return PagemapHead(head).pages_id, runs
