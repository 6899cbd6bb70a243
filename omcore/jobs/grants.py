"""Notes on the disk for each move that was granted here: after a reboot they say whether the job ran here.

As a rule a note is written after the job went on, and only sharpens the words of a doubt.  With the setting
`grant_sync` the disk promises first, at the invitation, that it will hear of the grant before the job goes on: a
promise without its grant then proves that it never ran here, and nobody has to decide.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import NamedTuple

from omcore.cluster.keys.private_files import sync_path
from omcore.common.file_server import bounded
from omcore.common.stored import replace_file
from omcore.moves.state_machine.records import Epoch
from omcore.types import JobId

KEPT = 16
"""Lines kept of a job: two for each tombstone of its record."""
KEEP_S = 7 * 24 * 3600.0
PROMISE = "?"


class Notes(NamedTuple):
    """What the disk says of a job; both or nothing, for one without the other would be a false proof."""

    granted: frozenset[Epoch] = frozenset()
    promised: frozenset[Epoch] = frozenset()


class Grants:
    """The notes of one node; one small file a job, with a line for each promise and each grant.  Blocking."""

    def __init__(self, state: Path) -> None:
        self.root = state / "granted"

    @bounded
    def load(self, job: JobId) -> Notes:
        """The epochs of this job that were granted here, and those whose grant is written before the job goes on."""
        lines = self._lines(job)
        try:
            granted = frozenset(_epoch(line) for line in lines if not line.endswith(PROMISE))
            return Notes(granted, frozenset(_epoch(line[:-1]) for line in lines if line.endswith(PROMISE)))
        except (ValueError, TypeError):
            return Notes()

    def promise(self, job: JobId, epoch: Epoch) -> bool:
        """Write down and sync that `grant` will be called for this epoch; False: the disk does not take it."""
        return self._write(job, [*self._lines(job), _line(epoch) + PROMISE])

    def grant(self, job: JobId, epoch: Epoch) -> bool:
        """Keep a promise: one write, one sync.  False: nobody knows whether it is on the disk."""
        try:
            with open(self.root / job, "a", encoding="ascii") as file:
                file.write(f"{_line(epoch)}\n")
                file.flush()
                os.fdatasync(file.fileno())
        except OSError:
            return False
        return True

    def note(self, job: JobId, epoch: Epoch) -> None:
        """Write one down that nobody waits for (in a thread); what cannot be written is passed over."""
        if epoch not in self.load(job).granted:
            self._write(job, [*self._lines(job), _line(epoch)])

    def _lines(self, job: JobId) -> list[str]:
        """The newest; a grant stands behind its promise, so none is forgotten before it."""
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
        """At the start of an engine: forget what is so old that nobody asks for it any more."""
        with contextlib.suppress(OSError):
            for path in self.root.iterdir():
                if path.stat().st_mtime < time.time() - KEEP_S:
                    path.unlink(missing_ok=True)


def _line(epoch: Epoch) -> str:
    return f"{epoch.generation}.{epoch.number}"


def _epoch(line: str) -> Epoch:
    generation, number = line.split(".")
    return Epoch(int(generation), int(number))
