"""Keeps the output that a home stores from filling its disk.

A copy of what a reader has received is cut in the middle.  Other output is never cut here: its jobs stall instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from pathlib import Path

from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.stream_files import LEAST_KEPT
from omcore.jobs.registry import Jobs
from omcore.scheduling.queue.large_output import FOLDER

MOST_BYTES = 4 << 30  # of all copies
COPY_SHARE, WHOLE_SHARE = 0.1, 0.5  # of the space that would be free without that kind of output
LOOK_S, AGAIN_S, AGAIN_BYTES = 1.0, 600.0, 8 << 20
"""The disk is examined after `AGAIN_S`, or when the logs have grown by `AGAIN_BYTES`, or while it has no room."""


class LogBudget:
    """Cuts the copies of ended work first, oldest first, and then the largest of running jobs."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._looked = self._examined = -math.inf
        self._ends: dict[Path, int] = {}  # of the large logs
        self._grown_bytes = 0
        self._is_full = False
        self._working: asyncio.Task[None] | None = None

    def tick(self, now: float) -> None:
        """Called once a second."""
        if now - self._looked < LOOK_S or (self._working and not self._working.done()):
            return
        self._looked, before = now, self._ends
        logs = (home.terminal.logs[stream] for home, stream in self._large())
        self._ends = {log.file.path: log.end for log in logs}
        self._grown_bytes += sum(max(0, end - before.get(path, 0)) for path, end in self._ends.items())
        may_stall = self._is_full and any(home.end is None for home, _ in self._large())
        if may_stall or self._grown_bytes >= AGAIN_BYTES or now - self._examined >= AGAIN_S:
            self._examined, self._grown_bytes = now, 0
            self._working = self._jobs.context.spawn(self._examine())

    def _large(self) -> list[tuple[HomeJob, str]]:
        homes = self._jobs.homes.values()
        return [(home, name) for home in homes for name, log in home.terminal.logs.items() if log.end > LEAST_KEPT]

    async def _examine(self) -> None:
        state = self._jobs.context.paths.state
        with contextlib.suppress(OSError):  # the next look tries again
            files, free_bytes = await asyncio.to_thread(_stored, state)
            copies = sum(map(_copy_bytes, self._large()))
            whole = sum(size for path, size in files.items() if path.stem not in self._jobs.homes)  # one file
            whole += sum(home.terminal.logs[stream].kept_bytes for home, stream in self._large()) - copies
            self._cut_copies(copies - int(min(MOST_BYTES, COPY_SHARE * (free_bytes + copies))))
            self._is_full = whole > WHOLE_SHARE * (free_bytes + whole)
            why = f"kept output takes half of the room on its home's disk. Free some in the file system of {state}"
            for home in self._jobs.homes.values():
                home.terminal.no_room = why if self._is_full else ""

    def _cut_copies(self, over: int) -> None:
        logs = [one for one in self._large() if _copy_bytes(one)]
        ended = [one for one in logs if one[0].ended.is_set()]
        for home, stream in sorted(ended, key=lambda one: one[0].meta.ended):
            if over > 0:
                over -= home.terminal.shrink(stream, home.terminal.logs[stream].kept_bytes - over)
        running = [one for one in logs if not one[0].ended.is_set()]
        while over > 0 and running:
            home, stream = largest = max(running, key=_copy_bytes)
            if not (freed := home.terminal.shrink(stream, home.terminal.logs[stream].kept_bytes // 2)):
                running.remove(largest)
            over -= freed


def _copy_bytes(log: tuple[HomeJob, str]) -> int:
    return log[0].terminal.copy_bytes(log[1])


def _stored(state: Path) -> tuple[dict[Path, int], int]:
    """Return the sizes of the queue's files of output, and the disk's free space."""
    found = {}
    for path in (state / FOLDER).glob("*/*/*"):
        with contextlib.suppress(FileNotFoundError):
            found[path] = path.stat().st_blocks * 512
    disk = os.statvfs(state)
    return found, disk.f_bavail * disk.f_frsize
