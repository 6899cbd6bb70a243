"""Who may use home's files.  All of it is stored, so that a new server admits and refuses the same."""

from __future__ import annotations

import errno
import hmac
import os
import secrets
import threading
from collections.abc import Collection
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.files.service.server_calls import Grant, pipe_name

_MOST_FENCES, _MOST_CLOSED, _MOST_BYTES = 10_000, 2000, 32 << 20
_RECORD = "server.json"


class GrantRecord(msgspec.Struct):
    """What a server leaves for the next one."""

    secret: bytes
    ports: dict[str, int] = {}  # by home's address
    grants: dict[str, Grant] = {}
    fences: dict[str, tuple[int, int]] = {}  # the last epoch that is refused, by job
    closed: dict[str, int] = {}  # after an orderly end with all on the disk: each session's last request


def stored_grants(store: str) -> dict[str, Grant]:
    """Return a server's grants by name, whether it runs or not; raises OSError."""
    try:
        with open(os.open(Path(store, _RECORD), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            return stored.decode(file.read(_MOST_BYTES) or b"", GrantRecord).grants
    except FileNotFoundError:
        return {}
    except stored.Unreadable as error:
        raise OSError(errno.EIO, error.text) from error


def sync_directory(directory: Path) -> None:
    """Put the names in a directory on the disk; raises OSError."""
    fd = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


class Grants:
    """The grants, and the doors that follow from them.  Readers need no lock, since tables are replaced whole."""

    def __init__(self, store: str, linked: bool = False) -> None:
        """`linked`: the leases are out of reach, and each has a second name in `store`."""
        os.makedirs(store, 0o700, exist_ok=True)
        self._linked = linked
        self._path, self._lock = Path(store, _RECORD), threading.RLock()
        self.record = stored.read(self._path, GrantRecord) or GrantRecord(secrets.token_bytes(32))
        self.doors: dict[str, bytes] = {}  # by grant
        self._keep(self.record.grants)

    def save(self) -> None:
        """Write the record; raises OSError."""
        with self._lock:
            stored.replace_file(self._path, stored.encode(self.record), sync=True, mode=0o640)
            sync_directory(self._path.parent)

    def close(self, sessions: dict[str, int]) -> None:
        """Record an orderly end; raises OSError.  A view that is away may ask about an earlier one, too."""
        with self._lock:
            self.record.closed = dict([*self.record.closed.items(), *sessions.items()][-_MOST_CLOSED:])
            self.save()

    def _keep(self, grants: dict[str, Grant]) -> None:
        self.record.grants = grants
        self.doors = {name: self._derive(b"door" + grant.node.encode())[:16] for name, grant in grants.items()}

    def _derive(self, what: bytes) -> bytes:
        return hmac.digest(self.record.secret, what, "sha256")

    def key_of(self, door: bytes) -> bytes | None:
        """Return the key of a door; None unless its node has a grant."""
        return self._derive(b"key" + door) if door in self.doors.values() else None

    def job_of(self, door: bytes, grant: str) -> str | None:
        """Return the job for which a node may change files under a grant."""
        found = self.record.grants.get(grant)
        return found.job if found and self.doors.get(grant) == door else None

    def has_pipe(self, job: str | None, names: tuple[bytes, ...] | None) -> bool:
        """Return whether a job has made this named pipe before it left its home."""
        path = pipe_name(b"/".join((b"", *(names or ()))))
        return any(grant.job == job and path in grant.pipes for grant in self.record.grants.values())

    def add(self, grant: Grant) -> tuple[str, bytes, bytes]:
        """Record a grant, and return its name, door and key; raises OSError."""
        with self._lock:
            if grant.epoch <= self.record.fences.get(grant.job, (-1, 0)):
                raise OSError(errno.EKEYREVOKED, "that copy of the job was given up")
            before = (path for one in self.record.grants.values() if one.job == grant.job for path in one.pipes)
            grant = msgspec.structs.replace(grant, pipes=tuple({*grant.pipes, *before}))
            self._keep({**self.record.grants, (name := secrets.token_hex(8)): grant})
            self.save()
            return name, self.doors[name], self._derive(b"key" + self.doors[name])

    def note_erased(self, names: Collection[str]) -> None:
        """Let the engine know that the jobs of these grants may have lost any file in /tmp; raises OSError."""
        with self._lock:
            for name in self.record.grants.keys() & names:
                self.record.grants[name] = msgspec.structs.replace(self.record.grants[name], tmp_erased=True)
            self.save()

    def fence(self, job: str, epoch: tuple[int, int]) -> None:
        """End a job's grants up to an epoch; raises OSError if that cannot be recorded."""
        with self._lock:
            fences = self.record.fences
            fences[job] = max(epoch, fences.pop(job, epoch))
            while len(fences) > _MOST_FENCES:
                del fences[next(iter(fences))]
            grants = self.record.grants.items()
            self._keep({name: one for name, one in grants if one.job != job or one.epoch > epoch})
            self.save()

    def _is_leased(self, grant: Grant) -> bool:
        if not self._linked:
            return os.path.exists(grant.lease)
        try:
            return self._path.with_name(Path(grant.lease).name).stat().st_nlink > 1
        except OSError:
            return False

    def review(self) -> bool:
        """End the grants whose leases are gone, and return whether there were any."""
        gone = {name for name, grant in self.record.grants.items() if not self._is_leased(grant)}
        if gone:
            with self._lock:
                self._keep({name: grant for name, grant in self.record.grants.items() if name not in gone})
        return bool(gone)
