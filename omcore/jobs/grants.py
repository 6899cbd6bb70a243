"""An on-disk log of grants (a home's permissions to resume a job here), which shows after a reboot whether it ran.

Normally a grant is logged after the job resumes, and only improves the description of a job in doubt.  With
`grant_sync`, the node logs a promise when it is invited, and the grant before the job resumes.  A promise without a
grant then proves that the job never ran here, so the user need not decide.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import NamedTuple

from omcore.common.file_server import bounded
from omcore.common.stored import replace_file
from omcore.handoff.records import Epoch
from omcore.keys.private_files import sync_path
from omcore.types import JobId

KEPT = 16
"""Lines kept for each job: two for each past move that its record remembers."""
KEEP_S = 7 * 24 * 3600.0
PROMISE = "?"


class Notes(NamedTuple):
    """A job's logged grants and promises.  Both or neither are loaded, since one alone is a false proof."""

    granted: frozenset[Epoch] = frozenset()
    promised: frozenset[Epoch] = frozenset()


class Grants:
    """A node's grant log: one small file per job, with a line for each promise and grant.  Blocks."""

    def __init__(self, state: Path) -> None:
        self.root = state / "granted"

    @bounded
    def load(self, job: JobId) -> Notes:
        """Return the epochs of this job that were granted here, and those that were promised."""
        lines = self._lines(job)
        try:
            granted = frozenset(_epoch(line) for line in lines if not line.endswith(PROMISE))
            return Notes(granted, frozenset(_epoch(line[:-1]) for line in lines if line.endswith(PROMISE)))
        except ValueError, TypeError:
            return Notes()

    def promise(self, job: JobId, epoch: Epoch) -> bool:
        """Durably record that the job will not resume here in this epoch before that is logged; False on error."""
        return self._write(job, [*self._lines(job), _line(epoch) + PROMISE])

    def grant(self, job: JobId, epoch: Epoch) -> bool:
        """Log and sync a home's permission to resume a job here, after `promise`; False if it may not be on disk."""
        try:
            with open(self.root / job, "a", encoding="ascii") as file:
                file.write(f"{_line(epoch)}\n")
                file.flush()
                os.fdatasync(file.fileno())
        except OSError:
            return False
        return True

    def note(self, job: JobId, epoch: Epoch) -> None:
        """Log a home's permission to resume a job here, ignoring write errors.  Call this in a thread."""
        if epoch not in self.load(job).granted:
            self._write(job, [*self._lines(job), _line(epoch)])

    def _lines(self, job: JobId) -> list[str]:
        """Return the log's newest lines.  A grant follows its promise, so it is never dropped first."""
        with contextlib.suppress(OSError, ValueError):
            return (self.root / job).read_text("ascii").splitlines()[-KEPT:]
        return []

    def _write(self, job: JobId, lines: list[str]) -> bool:
        try:
            self.root.mkdir(mode=0o700, exist_ok=True)
            replace_file(self.root / job, "".join(f"{line}\n" for line in lines[-KEPT:]).encode("ascii"), sync=True)
            sync_path(self.root)
        except OSError:
            return False
        return True

    def sweep(self) -> None:
        """At engine start, delete the grant logs that are older than `KEEP_S`."""
        with contextlib.suppress(OSError):
            for path in self.root.iterdir():
                if path.stat().st_mtime < time.time() - KEEP_S:
                    path.unlink(missing_ok=True)


def _line(epoch: Epoch) -> str:
    return f"{epoch.generation}.{epoch.number}"


def _epoch(line: str) -> Epoch:
    generation, number = line.split(".")
    return Epoch(int(generation), int(number))
