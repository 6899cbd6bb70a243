"""Refuses what must not happen to a lock in a move between a job's home and a node that uses home's files.

A process's lock cannot pass to or from the file server without a moment in which it is free.
"""

from __future__ import annotations

import os
from pathlib import Path

from omcore.capture.compare.databases import LOCKED_BYTES
from omcore.capture.kinds.descriptors import home_locks
from omcore.errors import TRANSIENT, CheckpointFailed


def check_databases(images: Path) -> None:
    """Raise `CheckpointFailed` if the dumped job has locked an SQLite database: another writer would undo its work."""
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY)
    try:
        locks = home_locks.read(directory, home_locks.OF_CRIU)
    except (KeyError, ValueError) as error:
        raise CheckpointFailed(f"its locks cannot be read: {error}") from error
    finally:
        os.close(directory)
    if any(str(lock.start) in LOCKED_BYTES for lock in locks):
        text = "it has locked an SQLite database, and the lock would be free for a moment on its way from or to home"
        hint = "Try again when its transaction has ended, or in WAL mode when it has closed the database."
        raise CheckpointFailed(text, hint, code=TRANSIENT)
