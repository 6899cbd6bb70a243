"""An SQLite file of mode 0600 that the engine never depends on: a damaged one is put aside, and a new one begun."""

from __future__ import annotations

import contextlib
import logging
import os
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

from omcore.common import stored

log = logging.getLogger(__name__)


class Database:
    """Base class for SQLite stores; blocking, thread-safe.  Subclasses use `with self._trying(), self._lock`."""

    def __init__(self, path: Path, tables: str) -> None:
        self._path, self._tables = path, tables
        self._lock = threading.Lock()
        self._db: sqlite3.Connection | None = None

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            if self._db is not None:
                self._db.close()
                self._db = None

    @contextlib.contextmanager
    def _trying(self) -> Iterator[None]:
        """Catch errors of a full disk or damaged file, which must not disturb the engine."""
        try:
            yield
        except sqlite3.DatabaseError as error:
            log.warning("history not kept error=%s", error)
            self.close()
            # Plain SQLITE_ERROR means a schema mismatch. Other operational errors, like a full disk, are transient.
            misfit = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_ERROR
            if misfit or not isinstance(error, sqlite3.OperationalError):
                stored.put_aside(self._path, stored.DAMAGED)
        except stored.Unreadable as error:
            self.close()
            stored.put_aside(self._path, error.text)
        except OSError as error:
            log.warning("history not kept error=%s", error)

    def _open(self) -> sqlite3.Connection:
        if self._db is None:
            os.close(os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600))
            self._db = sqlite3.connect(self._path, timeout=1.0, check_same_thread=False)
            (mark,) = self._db.execute("pragma user_version").fetchone()
            if mark > stored.FORMAT:
                raise stored.Unreadable(stored.NEWER)
            self._db.execute("pragma journal_mode = truncate")
            self._db.execute("pragma synchronous = full")  # with less, a power failure may damage the file
            self._db.executescript(self._tables)
            if not mark:
                self._db.execute(f"pragma user_version = {stored.FORMAT}")
        return self._db
