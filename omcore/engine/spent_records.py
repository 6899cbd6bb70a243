"""Bounds the records that short jobs leave behind.

A node remembers a job for an hour, to answer late messages about its moves.  There are none for a job that never began
a move and whose home has confirmed its end.  Of those, only each user's newest are kept.
"""

from __future__ import annotations

from collections import Counter

from omcore.handoff.records import CopyState, Fate, Record
from omcore.jobs.registry import Jobs
from omcore.types import JobId

KEPT = 100
LAUNCH_ECHO_S = 60.0
"""A guest's record also keeps a repeated order from starting it twice."""


class SpentRecords:
    """Finds the records that can go."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._spent: dict[JobId, tuple[int, float]] = {}  # the owner and until when it is needed; the oldest first

    def surplus(self, now: float) -> list[JobId]:
        """Return the jobs to forget."""
        jobs = self._jobs
        spent = {job: held.record for job, held in jobs.held.items() if not held.pods and _is_spent(held.record)}
        self._spent = {job: known for job, known in self._spent.items() if job in spent}
        for job, record in spent.items():
            if job not in self._spent and record is not None:
                account, guest = jobs.records.owner(job), record.authority != jobs.context.me
                self._spent[job] = account.uid if account else 0, now + LAUNCH_ECHO_S * guest
        newer, found = Counter(uid for uid, _ in self._spent.values()), []
        for job, (uid, until) in self._spent.items():
            newer[uid] -= 1
            if newer[uid] >= KEPT and until <= now:
                found.append(job)
        return found


def _is_spent(record: Record | None) -> bool:
    if record is None or record.state is not CopyState.GONE or record.before:
        return False
    return [stone.fate for stone in record.tombstones] == [Fate.ENDED]
