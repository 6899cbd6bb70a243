"""Rechecks a frozen job, which has run since preflight, for minutes if it was queued or copied ahead.

CRIU fails on most of what preflight refuses, and the comparison finds more.  This check covers the rest.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable

from omcore.errors import CheckpointFailed
from omcore.host.linux import proc, procfs
from omcore.jobs.context import JobContext
from omcore.moves.preflight.obstacles import first_obstacle
from omcore.moves.preflight.steps import Look, look
from omcore.types import Check, JobId

_UNNOTICED = ("mapped_lock", "shared_memory", "shared_process", "thread_apart", "secret_memory", "chroot", "unknown")
"""The other checks cannot be repeated: a dumped job is traced, and its sockets and rings are not as it left them."""


def outline(root: int) -> frozenset[object]:
    """Return the threads, descriptors and mapped files of a tree.  Blocks a tenth as long as a full check."""
    pids = proc.tree(root)
    found: set[object] = set(procfs.descriptors(pids))
    for pid in pids:
        found.update(procfs.threads(pid))
        with contextlib.suppress(OSError):
            found.update((pid, one.inode, one.shared) for one in procfs.maps(pid))
    return frozenset(found)


class SecondLook:
    """Rechecks a frozen job, unless its threads, descriptors and mapped files are as when it passed preflight."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs, self._job = jobs, job
        self._passed: frozenset[object] | None = None
        self._had_unknown = False  # then it moves only because a person has allowed that

    def note(self, before: frozenset[object], checks: Iterable[Check]) -> None:
        """Record the result of preflight, with the job's threads, descriptors and mapped files from just before it."""
        fatal = [check for check in checks if check.fatal]
        self._passed = None if first_obstacle(fatal, allow_unknown=True) else before
        self._had_unknown = bool(fatal) and self._passed is not None

    async def check(self, root: int) -> None:
        """Raise `CheckpointFailed` if the frozen job has acquired something since preflight that a move would lose."""
        if await asyncio.to_thread(outline, root) == self._passed:
            return
        jobs = self._jobs
        question = Look(root, "keep", (0, 0, 0), str(jobs.images), (), None)
        seen = await jobs.permissions.as_user(jobs.records.owner(self._job)).do(look, question)
        if found := first_obstacle((check for check in seen.checks if check.code in _UNNOTICED), self._had_unknown):
            raise CheckpointFailed(found.text, found.hint, code=found.error_code)
