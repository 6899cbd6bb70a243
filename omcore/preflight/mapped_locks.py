"""Finds the file locks and leases that only a mapping keeps alive.

All but POSIX record locks last until the open file is gone, and a mapping keeps that after its descriptor is closed.
CRIU looks for locks by descriptors, so it would lose these.  Only /proc/locks shows them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping

from omcore.capture.kinds.descriptors.home_locks import is_of_java
from omcore.host.linux import procfs
from omcore.host.linux.proc import lock_rows, tree
from omcore.preflight.job_facts import Holding

_KINDS = ("FLOCK", "OFDLCK", "LEASE")
_LOOKS = 4  # an ordinary lock that is released while we look seems to have no descriptor either


def find(mapped: Mapping[str, Holding], root: int) -> list[Holding]:
    """Return the files in `mapped` (keyed by "DEVICE:INODE") that a tree locks through a mapping alone."""
    mapped = {file: held for file, held in mapped.items() if not is_of_java(held.thing)}
    for _ in range(_LOOKS):
        if not (mapped := {file: mapped[file] for file in _without_descriptor(mapped, root)}):
            break
    return list(mapped.values())


def _without_descriptor(mapped: Collection[str], root: int) -> Iterator[str]:
    rows = [row for row in lock_rows() if row[1] in (*_KINDS, "POSIX") and row[5] in mapped]
    pids = tree(root) if rows else []  # listed each time: a new child may have the only descriptor
    # During a move the file server holds a twin of each shared record lock, and only root sees its descriptors.
    twins = {
        ("OFDLCK", "READ", *row[5:]) for row in rows if (row[1], row[3]) == ("POSIX", "READ") and int(row[4]) in pids
    }
    rows = [row for row in rows if row[1] in _KINDS and (row[1], row[3], *row[5:]) not in twins]
    locks = {(row[1], row[5]): int(row[4]) for row in rows}
    for lock in sorted(locks.keys() - _by_descriptors(pids)) if locks else ():
        # The kernel names the process that took the lock, which may have exited; for an OFDLCK it names none.
        taker = locks[lock]
        if taker in pids or not (taker in (everybody := procfs.pids()) or lock in _by_descriptors(everybody)):
            yield lock[1]


def _by_descriptors(pids: Iterable[int]) -> set[tuple[str, str]]:
    """Return the kind and the file of each lock that one of these processes has through a descriptor."""
    found = set()
    for pid, fd, link in procfs.descriptors(pids):
        try:
            rows = procfs.fdinfo_rows(pid, fd) if link.startswith("/") else ()
        except OSError:
            continue  # it was closed
        found |= {(words[1], words[5]) for words in (value.split() for name, value in rows if name == "lock")}
    return found
