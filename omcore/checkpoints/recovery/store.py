"""The checkpoints on this node's disk, and what it has last heard of their jobs.

checkpoints/JOB/note                 the job's home and generation; outlives the job, so that it never begins again
checkpoints/JOB/G.N/archive.img      see `archive.py`
checkpoints/JOB/G.N/base.img         the whole archive that it adds to, if any: a hard link
checkpoints/JOB/G.N/entry            has the archive's key, under this node's vault key; written last
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import time
from pathlib import Path

import msgspec

from omcore.checkpoints.recovery.archive import ARCHIVE, BASE, is_whole
from omcore.common.file_server import bounded, deferred
from omcore.common.stored import replace_file
from omcore.errors import OmError
from omcore.keys.private_files import sync_path
from omcore.keys.vault import seal, unseal, vault_key
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import Base, Manifest, Serial
from omcore.types import JobId, NodeId

log = logging.getLogger(__name__)

NOTE, ENTRY = "note", "entry"
NOTE_S = 366 * 86400.0
"""How long a note without checkpoints is kept, in case a former home comes back."""


class Note(msgspec.Struct, frozen=True):
    """A keeper's stored knowledge of a job: its secret token, generation, home and exit status."""

    token: bytes
    generation: int
    home: NodeId
    status: int | None = None  # the exit status, if the job has ended
    stays: bool = False  # see `CheckpointNews`


class StoredCheckpoint(msgspec.Struct, frozen=True):
    """One complete checkpoint in the store."""

    manifest: Manifest
    at: float  # seconds since 1970, by this node's clock
    why_not: str = ""  # why the job could not resume here

    @property
    def age_s(self) -> float:
        return min(max(0.0, time.time() - self.at), 1e9)


class Store:
    """The `checkpoints` directory in a node's state, created with the first checkpoint."""

    def __init__(self, state: Path) -> None:
        self._state = state
        self._root = state / "checkpoints"
        self.entries: dict[JobId, dict[Serial, StoredCheckpoint]] = {}

    def load(self) -> None:
        """Load the complete checkpoints, and delete unfinished ones.  Blocking."""
        for place in tuple(self._root.glob("*/*.*/")):
            try:
                entry = unpack(unseal((place / ENTRY).read_bytes(), vault_key(self._state)), StoredCheckpoint)
            except FileNotFoundError:
                shutil.rmtree(place, ignore_errors=True)
            except (OSError, OmError) as error:
                log.error("checkpoint unreadable place=%s error=%s", place, error)
            else:
                self.add(entry)
        for job in self.old_notes():
            self.forget_if_old(job)

    def old_notes(self) -> list[JobId]:
        """Return the jobs that have no checkpoints here, and whose `note` file has expired.  Blocking."""
        return [job for note in self._root.glob(f"*/{NOTE}") if self._is_old(job := JobId(note.parent.name))]

    @deferred
    def forget_if_old(self, job: JobId) -> None:
        """Delete a job's expired note, unless it was updated meanwhile."""
        if self._is_old(job):
            shutil.rmtree(self._root / job, ignore_errors=True)

    def _is_old(self, job: JobId) -> bool:
        place = self._root / job
        try:
            expired = (place / NOTE).stat().st_mtime < time.time() - NOTE_S
            return expired and not any(path.is_dir() for path in place.iterdir())  # a checkpoint, or one that arrives
        except OSError:
            return False

    @bounded
    def note(self, job: JobId) -> Note | None:
        """Return a job's note, or None.  Raises OSError or OmError if it is unreadable, as it may record an exit."""
        try:
            return unpack((self._root / job / NOTE).read_bytes(), Note)
        except FileNotFoundError:
            return None

    @bounded
    def write_note(self, job: JobId, note: Note) -> None:
        """Write and sync a job's note; raises OSError."""
        for directory in (self._root, self._root / job):
            if not directory.is_dir():
                directory.mkdir(mode=0o700)
                sync_path(directory.parent)
        write_synced(self._root / job / NOTE, pack(note))

    def of(self, job: JobId) -> dict[Serial, StoredCheckpoint]:
        return self.entries.get(job, {})

    def place(self, job: JobId, serial: Serial) -> Path:
        return self._root / job / f"{serial[0]}.{serial[1]}"

    def users_of(self, job: JobId, whole: Base) -> list[Serial]:
        """Return the job's checkpoints that depend on the full archive `whole`."""
        return [serial for serial, entry in self.of(job).items() if entry.manifest.whole == whole]

    def link_base(self, job: JobId, base: Base, place: Path) -> bool:
        """Hard-link the full archive that a new checkpoint builds on; False if it is missing or cannot be linked."""
        for serial in self.users_of(job, base):
            path = self.place(job, serial) / files_of(self.of(job)[serial].manifest)[-1]
            with contextlib.suppress(OSError):
                if bounded(path.stat)().st_size == base.size_bytes:
                    bounded(os.link)(path, place / BASE)
                    return True
        return False

    def is_damaged(self, manifest: Manifest) -> bool:
        """Return whether a checkpoint is damaged, reading only archives modified since it was made.  Blocking."""
        place = self.place(manifest.job, manifest.serial)
        try:
            made_ns = (place / ENTRY).stat().st_mtime_ns
            for name in files_of(manifest):
                of: Manifest | Base = manifest if name == ARCHIVE else manifest.whole
                with open(place / name, "rb") as file:
                    info = os.fstat(file.fileno())
                    touched = info.st_size != of.size_bytes or info.st_mtime_ns > made_ns
                    if touched and not is_whole(file.fileno(), manifest.job, of):
                        return True
        except OSError:
            return True
        return False

    def size_of(self, job: JobId) -> int:
        """Return the bytes of a job's archives."""
        manifests = [entry.manifest for entry in self.of(job).values()]
        return sum({one.serial: one.size_bytes for each in manifests for one in (each, each.whole)}.values())

    def finish(self, entry: StoredCheckpoint) -> None:
        """Complete a checkpoint by syncing its archives and writing its entry.  Blocking; raises OSError, OmError."""
        place = self.place(entry.manifest.job, entry.manifest.serial)
        for name in files_of(entry.manifest):
            sync_path(place / name)
        write_synced(place / ENTRY, seal(pack(entry), vault_key(self._state)))
        sync_path(place.parent)

    def add(self, entry: StoredCheckpoint) -> None:
        self.entries.setdefault(entry.manifest.job, {})[entry.manifest.serial] = entry

    def remove(self, job: JobId, serial: Serial) -> Path:
        """Forget a checkpoint; the caller deletes the directory that is returned."""
        self.of(job).pop(serial, None)
        if not self.of(job):
            self.entries.pop(job, None)
        deferred((self.place(job, serial) / ENTRY).unlink)(missing_ok=True)
        return self.place(job, serial)


def files_of(manifest: Manifest) -> tuple[str, ...]:
    """Return the file names of a checkpoint's archives: the incremental one, if any, and then the full one."""
    return (ARCHIVE, BASE) if manifest.base else (ARCHIVE,)


@bounded
def open_archives(place: Path, manifest: Manifest, new: bool = False) -> list[int]:
    """Open a checkpoint's archives for a user who cannot access the store; `new` creates the first one."""
    found = []
    with contextlib.ExitStack() as undo:
        for name in files_of(manifest):
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL if new and name == ARCHIVE else os.O_RDONLY
            found.append(os.open(place / name, flags, 0o600))
            undo.callback(os.close, found[-1])
        undo.pop_all()
    return found


@bounded
def write_synced(path: Path, data: bytes) -> None:
    """Replace a private file so that it outlives a power failure; raises OSError."""
    replace_file(path, data, sync=True)
    sync_path(path.parent)
