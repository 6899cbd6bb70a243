"""What CRIU said when it could not save or restore a job here; asked for by `omview logs --criu`."""

from __future__ import annotations

import time

from omcore.cluster.protocol.messages import CriuLog
from omcore.errors import CheckpointFailed
from omcore.types import JobId, NodeId

MOST_JOBS = 32
MOST_CHARS = 60_000  # the end counts, and an answer must fit a message


class CriuLogs:
    """The last such log of the jobs that failed last."""

    def __init__(self) -> None:
        self._logs: dict[JobId, tuple[NodeId | None, float, str]] = {}

    def note(self, job: JobId, home: NodeId | None, error: BaseException) -> None:
        """Keep what an error holds of CRIU's words, for the job's home."""
        if not isinstance(error, CheckpointFailed) or not error.log_tail:
            return
        self._logs.pop(job, None)
        self._logs[job] = home, time.monotonic(), error.log_tail[-MOST_CHARS:]
        while len(self._logs) > MOST_JOBS:
            del self._logs[next(iter(self._logs))]

    def answer(self, job: JobId, asker: NodeId) -> CriuLog:
        """What is kept of a job whose home asks; it names files, so nobody else is told."""
        home, at, text = self._logs.get(job, (None, 0.0, ""))
        return CriuLog(text, time.monotonic() - at) if text and home == asker else CriuLog()
