"""Locks in a move between a job's home and a node that uses home's files.

Such a job ends at the source before it is restored, as on a shared disk.  On the way out, the file server bridges that
gap where Linux allows it: it can share an open file, but cannot take over a process's exclusive lock.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator

from omcore.capture import pod_processes
from omcore.capture.compare.databases import LOCKED_BYTES
from omcore.capture.kinds.descriptors import home_locks
from omcore.capture.kinds.memory import record_locks
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.errors import TRANSIENT, CheckpointFailed
from omcore.files.service.control import deposit_locks
from omcore.host.linux import proc, procfs, range_locks
from omcore.preflight.needs import Needs
from omcore.types import Check, PlaceTable
from omcore.types.places import is_within

_OF_THE_NODE = ("/dev/", "/run/", "/proc/", "/sys/", "/memfd:")
_DATABASE_LOCKED = (
    "it has locked an SQLite database, and the lock would be free for a moment on its way from or to home",
    "Try again when its transaction has ended, or in WAL mode when it has closed the database.",
)
_LEASED = "it has a lease on {}, which home would break by opening that file for another node"
_GIVE_UP = "It can move when it has given up the lease."


def check_databases(images: str) -> None:
    """Raise `CheckpointFailed` if the dumped job has locked an SQLite database: another writer would undo its work."""
    if _of_databases(images):
        raise CheckpointFailed(*_DATABASE_LOCKED, code=TRANSIENT)


def check_transactions(images: str) -> None:
    """Raise `CheckpointFailed` if the job was dumped while it wrote to an SQLite database, whatever its shim knows."""
    if any(lock.kind == fcntl.F_WRLCK for lock in _of_databases(images)):
        text = "it is in a transaction on an SQLite database, which a move would open to other programs"
        raise CheckpointFailed(text, "Try again when the transaction has ended.", code=TRANSIENT)


def _of_databases(images: str) -> list[home_locks.HomeLock]:
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY)
    try:
        locks = home_locks.read(directory, home_locks.OF_CRIU)
    except (KeyError, ValueError) as error:
        raise CheckpointFailed(f"its locks cannot be read: {error}") from error
    finally:
        os.close(directory)
    return [lock for lock in locks if str(lock.start) in LOCKED_BYTES]


def foreseen(needs: Needs, table: PlaceTable) -> tuple[Check, ...]:
    """Refuse beforehand what `deposit` and `check_databases` would.  In WAL mode, an open database is locked."""
    for path in needs.leased:
        if _is_served(path, table):
            return (Check.refusal("locks", _LEASED.format(path), _GIVE_UP),)
    written = {file.path for file in needs.files if file.inode and _is_served(file.path, table)}
    if needs.databases and any(f"{path}-shm" in written for path in written):
        return (Check.refusal("locks", *_DATABASE_LOCKED, transient=True),)
    return ()


def has_served_file(frozen: tuple[int, list[PlaceTable]]) -> bool:
    """Return whether the job with this first process has a file open that is its home's by one of these tables."""
    root, tables = frozen
    links = (link for _, _, link in procfs.descriptors(proc.tree(root)))
    return not root or any(_is_served(link, table) for link in links for table in tables)


def _is_served(link: str, table: PlaceTable) -> bool:
    may_be = is_within(link, *OF_HOME) or not link.startswith(_OF_THE_NODE)
    return link.startswith("/") and may_be and table.is_at_home(link)


def deposit(frozen: tuple[str, int, PlaceTable], server: int) -> None:
    """Have the server keep the locks of a job with this first process.  Blocks; raises CheckpointFailed, OSError."""
    job, root, table = frozen
    with contextlib.ExitStack() as opened:
        files = []
        for pid, fd, link, words in _locks(root, table):
            if words[1] == "LEASE":
                raise CheckpointFailed(_LEASED.format(link), _GIVE_UP)
            if words[1] in ("FLOCK", "OFDLCK") and (ours := pod_processes.borrow(pid, fd)) >= 0:
                opened.callback(os.close, ours)
                files.append(ours)
            elif (words[1], words[3]) == ("POSIX", "READ"):
                opened.callback(os.close, ours := os.open(f"/proc/{pid}/fd/{fd}", os.O_RDONLY | os.O_NONBLOCK))
                range_locks.take(ours, (fcntl.F_RDLCK, *record_locks.range_of(*words[-2:])))
                files.append(ours)
        deposit_locks(server, job, files)


def _locks(root: int, table: PlaceTable) -> Iterator[tuple[int, int, str, list[str]]]:
    for pid, fd, link in procfs.descriptors(proc.tree(root)):
        if _is_served(link, table):
            yield from ((pid, fd, link, value.split()) for name, value in procfs.fdinfo_rows(pid, fd) if name == "lock")
