"""Bounds the records that short jobs leave behind.

A node remembers a job for an hour, to answer late messages about its moves.  There are none for a job that never began
a move and whose home has confirmed its end.  Of those, only each user's newest are kept.  The others are counted,
and a user who has too many gets no further jobs (`jobs/guests.py`).
"""

from __future__ import annotations

from collections import Counter

from omcore.handoff.records import CopyState, Fate, Record
from omcore.jobs.registry import Jobs
from omcore.types import JobId

KEPT = 100
LAUNCH_ECHO_S = 60.0
"""How long a guest's record is kept, so that a repeated launch request does not start it twice."""


class SpentRecords:
    """Finds the job records that are no longer needed."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._spent: dict[JobId, tuple[int, float]] = {}  # the owner and until when it is needed; the oldest first
        self._moved: dict[JobId, int | str] = {}  # see `Jobs.remembered`

    def surplus(self, now: float) -> list[JobId]:
        """Return the ended jobs whose records can be deleted.  A system engine also counts the kept ones per user."""
        jobs = self._jobs
        gone = {job: copy.record for job, copy in jobs.copies.items() if not copy.pods and copy.record}
        spent = {job: record for job, record in gone.items() if _is_spent(record)}
        if jobs.permissions.system:
            moved = (job for job in gone.keys() - spent.keys() if gone[job].state is CopyState.GONE)
            self._moved = {job: self._moved[job] if job in self._moved else self._whose(gone[job]) for job in moved}
            jobs.remembered = Counter(self._moved.values())
        self._spent = {job: known for job, known in self._spent.items() if job in spent}
        for job, record in spent.items():
            if job not in self._spent:
                account, guest = jobs.records.owner(job), record.authority != jobs.context.me
                self._spent[job] = account.uid if account else 0, now + LAUNCH_ECHO_S * guest
        newer, found = Counter(uid for uid, _ in self._spent.values()), []
        for job, (uid, until) in self._spent.items():
            newer[uid] -= 1
            if newer[uid] >= KEPT and until <= now:
                found.append(job)
        return found

    def _whose(self, record: Record) -> int | str:
        if record.authority != self._jobs.context.me:
            return self._jobs.records.about(record.job).user
        account = self._jobs.records.owner(record.job)
        return account.uid if account else 0


def _is_spent(record: Record) -> bool:
    if record.state is not CopyState.GONE or record.before:
        return False
    return [stone.fate for stone in record.tombstones] == [Fate.ENDED]
