"""An SQLite file of mode 0600 that the engine never depends on: a damaged one is put aside, and a new one begun."""

from __future__ import annotations

import contextlib
import logging
import os
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

log = logging.getLogger(__name__)


class Database:
    """Blocking; any thread may use it.  Subclasses work inside `with self._trying(), self._lock`."""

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
            if not isinstance(error, sqlite3.OperationalError):
                with contextlib.suppress(OSError):
                    self._path.replace(self._path.with_suffix(".damaged"))
        except OSError as error:
            log.warning("history not kept error=%s", error)

    def _open(self) -> sqlite3.Connection:
        if self._db is None:
            os.close(os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600))
            self._db = sqlite3.connect(self._path, timeout=1.0, check_same_thread=False)
            self._db.execute("pragma journal_mode = truncate")
            self._db.execute("pragma synchronous = off")
            self._db.executescript(self._tables)
        return self._db
