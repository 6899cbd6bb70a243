"""The directory in which a batch job keeps what its next allocation needs.  Blocking; raises OSError."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shlex
import shutil
import time
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.common.stored import replace_file
from omcore.engine.allocation_engine import delete_undo_logs
from omcore.errors import Refused, UsageError


class BatchFacts(msgspec.Struct, frozen=True):
    """The contents of batch.json: the Slurm job that last used the directory, the command's digest and its TMPDIR."""

    slurm_job: str  # the last one that used the directory
    command: str  # see `digest_of`
    tmpdir: str = ""  # the job's TMPDIR, if omview has chosen it


def digest_of(command: tuple[str, ...]) -> str:
    """Return a short name for a command, so that two in one script do not resume each other's job."""
    return hashlib.sha256(b"\0".join(map(os.fsencode, command))).hexdigest()[:8]


class BatchDirectory:
    """A batch job's state directory, created at its first start and deleted when the job finishes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.saved = path / "job.omview"
        self.next = path / "next.omview"  # becomes `saved` when `output` has all that came before it
        self.output = path / "output"
        self._facts = path / "batch.json"

    def read(self) -> BatchFacts | None:
        """Return the contents of batch.json; None for a new job.  Raises `OmError` if unrelated files are there."""
        try:
            return stored.decode(self._facts.read_bytes(), BatchFacts)
        except stored.Unreadable as error:
            raise Refused(
                f"{self._facts} is damaged, or was written by a newer omview.", f"omview resume {self.saved}"
            ) from error
        except FileNotFoundError:
            if self.path.exists() and set(os.listdir(self.path)) - {f"{self._facts.name}.new"}:
                raise UsageError(f"{self.path} has other files in it.", "Name a new directory with --dir.") from None
            return None

    def take(self, facts: BatchFacts) -> None:
        """Claim the directory for this allocation, and delete the leftovers of a killed one."""
        self.path.mkdir(0o700, parents=True, exist_ok=True)
        replace_file(self._facts, stored.encode(facts), sync=True, mode=0o666)
        self._delete(".omview-images-*", self.next.name, "token-*")

    def commit(self) -> None:
        """Rename the newly written save file over the previous one, durably, so that the next allocation resumes it."""
        self.next.replace(self.saved)
        fd = os.open(self.path, os.O_RDONLY)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)
        delete_undo_logs(self.path, keep_newest=True)

    def log(self, text: str) -> None:
        """Append a message to the batch log, which is separate from the job's output."""
        with contextlib.suppress(OSError), open(self.path / "log", "a", encoding="utf-8", errors="replace") as file:
            file.write(f"{time.strftime('%F %T')} {text}\n")

    def remove(self, failed: bool = False) -> None:
        """Delete the batch directory, except for data that was truncated from the job's files.

        The last save of a job that has `failed` gets a name under which the same command does not resume it unasked.
        """
        if failed and self.saved.exists():
            # The mark says that the job has run since this save, so that a resume checks its logs.
            with contextlib.suppress(FileNotFoundError):
                (self.path / "job.omview.resumed").replace(self.path / "failed.omview.resumed")
            kept = shlex.quote(str(self.saved.replace(self.path / "failed.omview")))
            self.log(f"the job has failed. To resume it from its last save: omview resume --again {kept}")
        else:
            delete_undo_logs(self.path, keep_newest=False)
        self._delete(self.saved.name, "job.omview.resumed", self.next.name, self.output.name, "token-*")
        if set(os.listdir(self.path)) <= {"log", self._facts.name}:
            shutil.rmtree(self.path, ignore_errors=True)

    def _delete(self, *patterns: str) -> None:
        for path in [path for pattern in patterns for path in self.path.glob(pattern)]:
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
