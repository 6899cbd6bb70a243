"""A copy of the pages that the kernel has of a file which may be mapped for writing.

The kernel writes whole pages back.  With their former content, home writes only the bytes that the job has changed, and
so keeps what other machines have written to the same pages.
"""

from __future__ import annotations

import os
import tempfile

from omcore.common.writing import write_all
from omcore.files.service.view.cache import Cache

PAGE = os.sysconf("SC_PAGE_SIZE")
_MOST_PAGES = 1 << 18


class Twin:
    """The pages of one file, in a file without a name that counts as cache.  Those that find no room are unknown."""

    def __init__(self, cache: Cache) -> None:
        self._cache, self._fd = cache, -1
        self._known: set[int] = set()
        self._charged = 0

    def note(self, offset: int, data: bytes, whole: bool) -> None:
        """Record what the kernel has now.  With `whole`, the rest of the last page is beyond the end of the file."""
        end = offset + len(data)
        touched = range(offset // PAGE, -(-end // PAGE))
        new = set(range(-(-offset // PAGE), touched.stop if whole else end // PAGE)) - self._known
        fits = len(self._known) < _MOST_PAGES and self._charged < self._cache.limit // 2
        if new and fits and self._cache.reserve(len(new) * PAGE):
            self._known |= new
            self._charged += len(new) * PAGE
        if self._known.isdisjoint(touched):
            return
        try:
            if self._fd < 0:
                self._fd, path = tempfile.mkstemp(dir=self._cache.directory)
                os.unlink(path)
            write_all(self._fd, data + bytes(-end % PAGE) if whole else data, offset)
        except OSError:
            self._known.difference_update(touched)

    def before(self, offset: int, size: int) -> bytes | None:
        """Return what the kernel was given of these pages, without zeros at the end; None if that is unknown."""
        if not self._known.issuperset(range(offset // PAGE, -(-(offset + size) // PAGE))):
            return None
        return os.pread(self._fd, size, offset).rstrip(b"\0")

    def cut(self, size: int) -> None:
        """Follow a truncation."""
        if self._fd >= 0:
            os.ftruncate(self._fd, min(size, os.fstat(self._fd).st_size))

    def forget(self, offset: int, size: int) -> None:
        """Make a range unknown."""
        self._known = {page for page in self._known if not offset - PAGE < page * PAGE < offset + size}

    def close(self) -> None:
        """Give the room back."""
        self._cache.used -= self._charged
        if self._fd >= 0:
            os.close(self._fd)
