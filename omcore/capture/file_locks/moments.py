"""Tells the locks that a program keeps for good from those of a transaction, by looking again and again.  Pure."""

from __future__ import annotations

from omcore.capture.failures import Refused
from omcore.capture.file_locks.listed import FileLock

LASTING_S = 2.0
"""A lock counts as held for good once every look has found it for this long."""
WAIT_S = LASTING_S + 1.0
"""For a moment without short locks.  The job runs, but this counts towards the limit of its freeze, 10 s or more."""
_BLIND_S = 1.0  # between two looks; after that a lock may well be a new one
_FOR_GOOD = float("-inf")


class LockAges:
    """Since when each descriptor has had its exclusive lock.  A shared lock passes to a copy at any moment."""

    def __init__(self) -> None:
        self.has_met_one = False
        self._since: dict[object, float] = {}
        self._looked = _FOR_GOOD

    def arrived(self, locks: list[FileLock]) -> None:
        """Note that these have lasted through a move."""
        self._since = {_key(lock): _FOR_GOOD for lock in locks}

    def short(self, locks: list[FileLock], now: float) -> FileLock | None:
        """Note all locks of this moment, and return one whose end a move must wait for."""
        exclusive = [lock for lock in locks if lock.exclusive]
        known = {key: at for key, at in self._since.items() if at == _FOR_GOOD or now - self._looked <= _BLIND_S}
        since = {_key(lock): known.get(_key(lock), now) for lock in exclusive}
        self._since = {key: _FOR_GOOD if now - at >= LASTING_S else at for key, at in since.items()}
        self._looked = now
        lasting = {lock.claim for lock in exclusive if self._since[_key(lock)] == _FOR_GOOD}  # children come and go
        found = next((lock for lock in exclusive if lock.is_transaction or lock.claim not in lasting), None)
        self.has_met_one |= found is not None
        return found


def _key(lock: FileLock) -> object:
    return lock.pid, lock.fd, lock.claim


def refusal(lock: FileLock, **fields: object) -> Refused:
    """Return the refusal for a short lock."""
    if lock.is_transaction:
        text = f"it is in a transaction on {lock.path.removesuffix('-shm')}, which a move would open to other programs"
        return Refused(text, "Try again when the transaction has ended.", "", transient=True, **fields)
    text = f"it has just locked {lock.path}, and a move would open that to other programs"
    return Refused(text, "Try again when it has released the lock.", "", transient=True, **fields)
