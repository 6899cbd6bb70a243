"""Keeps CRIU's logs of failed dumps and restores on disk, for `omview logs --criu`."""

from __future__ import annotations

import contextlib
import logging
import time
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.common.file_server import bounded, deferred
from omcore.errors import CheckpointFailed
from omcore.jobs.store import valid_job_id
from omcore.protocol.messages import CriuLog
from omcore.types import JobId, NodeId

log = logging.getLogger(__name__)

DIRECTORY = "criu-logs"
MOST_JOBS = 32
MOST_CHARS = 60_000  # the end counts, and an answer must fit a message


class _Kept(msgspec.Struct, frozen=True):
    home: NodeId | None
    at: float  # Unix time
    text: str


class CriuLogs:
    """The latest CRIU log of each job that failed recently."""

    def __init__(self, state: Path) -> None:
        self._directory = state / DIRECTORY
        self._unwritten: dict[JobId, _Kept] = {}  # a full disk may be the very reason why CRIU has failed

    def note(self, job: JobId, home: NodeId | None, error: BaseException) -> None:
        """Keep the CRIU log attached to an error, for the job's home to fetch."""
        if not isinstance(error, CheckpointFailed) or not error.log_tail:
            return
        kept = _Kept(home, time.time(), error.log_tail[-MOST_CHARS:].encode(errors="replace").decode())
        self._unwritten.pop(job, None)
        try:
            deferred(self._write)(job, kept)
        except OSError as problem:
            log.warning("criu log not written job=%s error=%s", job[:8], problem)
            self._unwritten = dict([*self._unwritten.items(), (job, kept)][-MOST_JOBS:])

    def _write(self, job: JobId, kept: _Kept) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        stored.replace_file(self._directory / job, stored.encode(kept), sync=False)
        for old in sorted(self._directory.iterdir(), key=lambda path: path.stat().st_mtime_ns)[:-MOST_JOBS]:
            old.unlink()

    def answer(self, job: JobId, asker: NodeId) -> CriuLog:
        """Return a job's CRIU log, but only to its home, because the log contains file names."""
        kept = self._unwritten.get(job)
        if kept is None and valid_job_id(job):
            with contextlib.suppress(OSError, stored.Unreadable):
                kept = stored.decode(bounded((self._directory / job).read_bytes)(), _Kept)
        if kept is None or kept.home != asker:
            return CriuLog()
        return CriuLog(kept.text, max(0.0, time.time() - kept.at))
