"""Rechecks a frozen job, which has run since preflight, for minutes if it was queued or copied ahead.

CRIU fails on most of what preflight refuses, and the comparison finds more.  This check covers the rest, and losses.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterable, Iterator

from omcore.errors import CheckpointFailed
from omcore.host.linux import proc, procfs
from omcore.jobs.context import JobContext
from omcore.moves.preflight import process_state
from omcore.moves.preflight.obstacles import first_obstacle
from omcore.moves.preflight.steps import Look, look
from omcore.types import Check, JobId

_UNNOTICED = frozenset(
    "mapped_lock lock_awaited shared_memory deleted_shared pipe_shared shared_process thread_apart secret_memory"
    " chroot exit_status unknown".split()
)
"""The other refusals cannot be repeated: a dumped job is traced, and its sockets and rings are not as it left them."""
_STREAMS = ("pipe:[", "/dev/pts/", "/dev/null")

Outline = frozenset[object]


def outline(root: int) -> Outline | None:
    """Return what the checks of a simple tree depend on; blocks a fraction of the time of a full check.

    None if it holds a file, socket, kernel object or shared memory: their state and their other users change unseen.
    """
    pids = proc.tree(root)
    descriptors = list(procfs.descriptors(pids))
    if not all(link.startswith(_STREAMS) for _, _, link in descriptors):
        return None
    found: set[object] = {*descriptors, *pids}
    with contextlib.suppress(OSError):
        found.add(procfs.read(root, "mountinfo"))
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, so its entries are missing
            mappings = procfs.maps(pid)
            if any(one.shared and (one.deleted or "w" in one.permissions) for one in mappings):
                return None
            found.update((pid, one.inode, one.shared) for one in mappings)
            found.add((pid, *_settings(pid)))
    return frozenset(found)


def _settings(pid: int) -> Iterator[object]:
    threads = procfs.threads(pid)
    yield from (*threads, *process_state.of_threads(pid, threads))
    yield from ((name, value) for name, value in procfs.status(pid).items() if process_state.is_setting(name, value))
    yield from (os.readlink(f"/proc/{pid}/root"), procfs.read(pid, "limits"), proc.control_groups(pid))


class SecondLook:
    """Rechecks a frozen job, unless its outline is as when it passed preflight without a loss."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs, self._job = jobs, job
        self._passed: Outline | None = None
        self._had_unknown = False  # then it moves only because a person has allowed that

    def note(self, before: Outline | None, checks: Iterable[Check]) -> None:
        """Record the result of preflight, with the job's outline from just before it."""
        against = [check for check in checks if check.fatal or check.loss]
        # Not with a loss either: this may be another user's question, whose answer the move never sees.
        self._passed = None if against else before
        self._had_unknown = any(check.fatal for check in against) and not first_obstacle(against, allow_unknown=True)

    async def check(self, root: int, unasked: bool = False) -> tuple[Check, ...]:
        """Return what the frozen job loses in a move.

        Raises `CheckpointFailed` if it has acquired an obstacle since preflight, or if it has a loss and is `unasked`.
        """
        if self._passed is not None and await asyncio.to_thread(outline, root) == self._passed:
            return ()
        jobs = self._jobs
        question = Look(root, "keep", (0, 0, 0), str(jobs.images), (), None)
        seen = await jobs.permissions.as_user(jobs.records.owner(self._job)).do(look, question)
        checks = [check for check in seen.checks if check.loss or check.code in _UNNOTICED]
        if found := first_obstacle(checks, self._had_unknown, unasked):
            raise CheckpointFailed(found.text, found.hint, code=found.error_code)
        return tuple(check for check in checks if check.loss)
