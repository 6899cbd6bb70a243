"""Deletes images after a burst of moves rather than between them.

Freeing memory costs as much as allocating it, and would prolong other jobs' freezes.  Large images are deleted at once,
because the next move may need the space, and nothing waits longer than two seconds.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path

MOST_BYTES = 256 * 1024 * 1024
"""The maximum size of the images that wait for deletion."""
LONGEST_S = 2.0
_LOOK_S = 0.1


class ImageCleanup:
    """A queue of image directories to delete."""

    def __init__(self, busy: Callable[[], bool]) -> None:
        """`busy`: whether a move is under way here."""
        self._busy = busy
        self._waiting: list[tuple[Path, int]] = []
        self._work: asyncio.Task[None] | None = None

    def remove(self, directory: Path) -> None:
        """Queue a directory, already renamed, for deletion."""
        self._waiting.append((directory, size_of(directory)))
        if self._work is None or self._work.done():
            self._work = asyncio.create_task(self._run())

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        latest = loop.time() + LONGEST_S
        while self._waiting:
            full = sum(size for _, size in self._waiting) > MOST_BYTES
            if self._busy() and not full and loop.time() < latest:
                await asyncio.sleep(_LOOK_S)
                continue
            directory, _ = self._waiting[0]
            await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
            self._waiting.pop(0)

    async def close(self) -> None:
        """Delete all queued directories now."""
        if self._work is not None:
            self._work.cancel()
            await asyncio.gather(self._work, return_exceptions=True)
        while self._waiting:
            await asyncio.to_thread(shutil.rmtree, self._waiting.pop(0)[0], ignore_errors=True)


def size_of(directory: Path) -> int:
    """Return the total size of the files in a directory."""
    try:
        with os.scandir(directory) as entries:
            return sum(entry.stat(follow_symlinks=False).st_size for entry in entries)
    except OSError:
        return 0
