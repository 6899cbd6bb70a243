"""Keeps all the output that a home stores within one limit, by cutting the middle out of large logs."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import sys
from pathlib import Path

from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.stream_files import LEAST_KEPT, LogFile
from omcore.jobs.registry import Jobs
from omcore.scheduling.queue.large_output import FOLDER

MOST_BYTES = 4 << 30
SHARE = 0.1  # of the space that would be free without the logs
LOOK_S, AGAIN_S, AGAIN_BYTES = 2.0, 600.0, 8 << 20
"""The disk is examined after `AGAIN_S`, or sooner when the logs have grown by `AGAIN_BYTES`."""


class LogBudget:
    """Cuts the logs of ended work first, oldest first, and then the largest of running jobs."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._looked = self._examined = -math.inf
        self._ends: dict[Path, int] = {}  # of the large logs
        self._grown_bytes = 0
        self._working: asyncio.Task[None] | None = None

    def tick(self, now: float) -> None:
        """Called once a second."""
        if now - self._looked < LOOK_S or (self._working and not self._working.done()):
            return
        self._looked, before = now, self._ends
        self._ends = {log.file.path: log.end for _, log in self._large()}
        self._grown_bytes += sum(max(0, end - before.get(path, 0)) for path, end in self._ends.items())
        if self._grown_bytes >= AGAIN_BYTES or now - self._examined >= AGAIN_S:
            self._examined, self._grown_bytes = now, 0
            self._working = self._jobs.context.spawn(self._examine())

    def _large(self) -> list[tuple[HomeJob, LogFile]]:
        homes = self._jobs.homes.values()
        return [(home, log) for home in homes for log in home.terminal.logs.values() if log.end > LEAST_KEPT]

    async def _examine(self) -> None:
        with contextlib.suppress(OSError):  # the next look tries again
            files, free_bytes = await asyncio.to_thread(_stored, self._jobs.context.paths.state)
            files = {path: size for path, size in files.items() if path.stem not in self._jobs.homes}  # one file
            used = sum(files.values()) + sum(log.kept_bytes for _, log in self._large())
            over = used - int(min(MOST_BYTES, SHARE * (free_bytes + used)))
            for path, size in files.items():
                if over > 0 and size > 2 * LEAST_KEPT:
                    over -= _cut(path, over)  # not in a thread: a reader could take the new hole for output
                    await asyncio.sleep(0)
            self._cut_logs(over)

    def _cut_logs(self, over: int) -> None:
        logs = self._large()
        for home, log in sorted((one for one in logs if one[0].ended.is_set()), key=lambda one: one[0].meta.ended):
            if over > 0:
                over -= home.terminal.shrink(log, log.kept_bytes - over)
        running = [one for one in logs if not one[0].ended.is_set()]
        while over > 0 and running:
            home, log = largest = max(running, key=lambda one: one[1].kept_bytes)
            if not (freed := home.terminal.shrink(log, log.kept_bytes // 2)):
                running.remove(largest)
            over -= freed


def _stored(state: Path) -> tuple[dict[Path, int], int]:
    """Return the sizes of the queue's files of output, oldest first, and the disk's free space."""
    found = {}
    for path in (state / FOLDER).glob("*/*/*"):
        with contextlib.suppress(FileNotFoundError):
            found[path] = path.stat()
    disk = os.statvfs(state)
    by_age = sorted(found, key=lambda path: found[path].st_mtime)
    return {path: found[path].st_blocks * 512 for path in by_age}, disk.f_bavail * disk.f_frsize


def _cut(path: Path, wanted_bytes: int) -> int:
    with contextlib.closing(LogFile(path, sys.maxsize)) as log:
        return log.shrink(log.kept_bytes - wanted_bytes, log.end)
