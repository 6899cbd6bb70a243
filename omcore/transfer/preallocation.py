"""Memory that is allocated before a job is frozen, so that the freeze need not wait for it.

A fresh page costs more than writing to it: 0.3 s a GiB, and several times that in a virtual machine whose host provides
memory only when it is touched.  The time for this is limited, because the job waits to be moved.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import threading
import time

from omcore.host.linux.file_maps import HUGE, FileMap

TAKE_S = 4.0
"""How long a move waits for memory to be preallocated while the job still runs."""
SMALL = 32 << 20
"""Images below this size are not preallocated, because allocating on demand is faster."""
_STEP = 2 << 20  # the file is locked for one step: short, or the writer would wait
_BLOCK = 8 << 20  # no other thread runs meanwhile
_POPULATE_WRITE = 23  # MADV_POPULATE_WRITE, Linux 5.14
BUDDIES = "/proc/buddyinfo"
_HUGE_ORDER = 9  # 2 MiB


def readily_free_bytes(buddies: str = BUDDIES) -> int:
    """Return the bytes of free memory in small blocks; a virtual machine may have given larger ones to its host."""
    return small_and_huge(buddies)[0]


class Ballast:
    """Memory that is faulted in early and freed just before CRIU needs it, so that CRIU gets pages quickly."""

    def __init__(self) -> None:
        self._blocks: list[mmap.mmap] = []
        self._owed = 0

    def take(self, size: int, seconds: float, anyway: bool = False) -> None:
        """Allocate up to `size` bytes within `seconds`; nothing if twice that is readily free, unless `anyway`."""
        if not anyway and readily_free_bytes() >= 2 * size:
            return
        end = time.monotonic() + seconds
        try:
            for _ in range(size // _BLOCK):
                if time.monotonic() >= end:
                    return
                block = mmap.mmap(-1, _BLOCK, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
                self._blocks.append(block)
                block.madvise(mmap.MADV_HUGEPAGE)  # taken and dropped in large pieces: twenty times as fast
                block.madvise(_POPULATE_WRITE)
        except OSError:
            return  # out of memory, or an old kernel: preallocation is optional

    def give(self, size: int) -> None:
        """Release about `size` bytes.  A virtual machine's host reclaims memory that stays free for seconds."""
        self._owed += size
        while self._owed > 0 and self._blocks:
            self._blocks.pop().close()
            self._owed -= _BLOCK

    def drop(self) -> None:
        """Release the memory."""
        for block in self._blocks:
            block.close()
        self._blocks = []


class Room:
    """An unnamed, preallocated file, which becomes the first large image that is received."""

    def __init__(self, directory: int, size: int) -> None:
        self._size = size
        self._enough = threading.Event()
        self._unused = threading.Lock()  # pages are exchanged only while nobody writes to them
        self._taking = threading.Thread(target=self._take, daemon=True)
        self.used, self._fd = True, -1
        if size < SMALL:
            return
        try:
            self._fd = os.open(".", os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600, dir_fd=directory)
        except OSError:
            return  # O_TMPFILE is unsupported: allocate on demand
        self.used = False
        self._taking.start()

    def _take(self) -> None:
        try:
            for start in range(self._take_huge_pages(), self._size, _STEP):
                if self._enough.is_set():
                    return
                os.posix_fallocate(self._fd, start, min(_STEP, self._size - start))
        except OSError:
            return  # too little memory: whether the images themselves fit will show

    def _take_huge_pages(self) -> int:
        """Allocate huge pages, which are faster to use and free; return their total size.  Raises OSError."""
        if for_huge_pages() < 3 * self._size:
            return 0  # the kernel would compact memory first
        start = 0
        with contextlib.closing(FileMap(self._fd, self._size)) as mapped:
            while start + HUGE <= self._size and not self._enough.is_set():
                os.posix_fallocate(self._fd, start + HUGE - 1, 1)
                with self._unused:
                    if self.used or not mapped.collapse(start):
                        break
                start += HUGE
        return start

    def wait(self, seconds: float) -> None:
        """Wait until the memory is allocated."""
        if self._fd >= 0:
            self._taking.join(seconds)

    def become(self, directory: int, name: str) -> int:
        """Link the preallocated file into `directory` as `name`; return a descriptor.  Raises FileExistsError."""
        # link(2) does not follow a symbolic link at the new name, so nobody can redirect the image.
        os.link(f"/proc/self/fd/{self._fd}", name, dst_dir_fd=directory, follow_symlinks=True)
        with self._unused:
            self.used = True
        return os.dup(self._fd)

    def cut(self, size: int) -> None:
        """Truncate the preallocated file to the image's final size."""
        self._enough.set()
        self._taking.join()
        os.ftruncate(self._fd, size)

    def close(self) -> None:
        """Release the preallocated memory, unless it has become an image."""
        self._enough.set()
        if self._fd >= 0:
            self._taking.join()
            fd, self._fd = self._fd, -1  # first: a signal may end this call, which is then made again
            os.close(fd)


def small_and_huge(buddies: str = BUDDIES) -> tuple[int, int]:
    """Return the free bytes in blocks below 2 MiB and in larger blocks; zeros if unknown."""
    found = [0, 0]
    try:
        with open(buddies, encoding="utf-8") as file:
            for line in file:
                for order, count in enumerate(line.split()[4:]):
                    found[order >= _HUGE_ORDER] += int(count) * os.sysconf("SC_PAGE_SIZE") << order
    except OSError:
        return 0, 0
    return found[0], found[1]


def for_huge_pages() -> int:
    """Return the free bytes available for transparent huge pages right now; 0 if those are disabled."""
    try:
        with open("/sys/kernel/mm/transparent_hugepage/enabled", encoding="utf-8") as file:
            return 0 if "[never]" in file.read() else small_and_huge()[1]
    except OSError:
        return 0
