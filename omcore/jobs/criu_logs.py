"""Keeps CRIU's logs of failed dumps and restores for `omview logs --criu`."""

from __future__ import annotations

import time

from omcore.errors import CheckpointFailed
from omcore.protocol.messages import CriuLog
from omcore.types import JobId, NodeId

MOST_JOBS = 32
MOST_CHARS = 60_000  # the end counts, and an answer must fit a message


class CriuLogs:
    """The latest CRIU log of each job that failed recently."""

    def __init__(self) -> None:
        self._logs: dict[JobId, tuple[NodeId | None, float, str]] = {}

    def note(self, job: JobId, home: NodeId | None, error: BaseException) -> None:
        """Keep the CRIU log attached to an error, for the job's home to fetch."""
        if not isinstance(error, CheckpointFailed) or not error.log_tail:
            return
        self._logs.pop(job, None)
        self._logs[job] = home, time.monotonic(), error.log_tail[-MOST_CHARS:]
        while len(self._logs) > MOST_JOBS:
            del self._logs[next(iter(self._logs))]

    def answer(self, job: JobId, asker: NodeId) -> CriuLog:
        """Return a job's CRIU log, but only to its home, because the log contains file names."""
        home, at, text = self._logs.get(job, (None, 0.0, ""))
        return CriuLog(text, time.monotonic() - at) if text and home == asker else CriuLog()
