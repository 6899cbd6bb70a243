"""Rechecks a frozen job, which has run since preflight, for minutes if it was queued or copied ahead.

CRIU fails on most of what preflight refuses, and the comparison finds more.  This check covers the rest, and losses.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from omcore.common.text import clean
from omcore.errors import LOSS, TRANSIENT, CheckpointFailed
from omcore.host.linux import proc, procfs
from omcore.jobs.context import JobContext
from omcore.jobs.move_terms import MoveTerms
from omcore.preflight import process_state
from omcore.preflight.file_numbers import changed_numbers
from omcore.preflight.file_numbers.moments import is_in_stat
from omcore.preflight.findings import namespaces
from omcore.preflight.inventory import CLOSED
from omcore.preflight.needs import Needs
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.steps import Look, Seen, look
from omcore.protocol.codec import pack
from omcore.protocol.messages import CheckNeeds, NeedsChecked
from omcore.runtime.context import Context
from omcore.types import Check, JobId, NodeId, replace
from omcore.types.losses import ANY_LOSS, Accepted

_UNNOTICED = frozenset(
    "mapped_lock lock_awaited shared_memory deleted_shared pipe_shared shared_process thread_apart secret_memory"
    " chroot exit_status unknown namespaces unix_queue numbered_sends".split()
)
"""The other refusals cannot be repeated: a dumped job is traced, and its sockets and rings are not as it left them."""
_OF_KEPT_CONNECTIONS = "tcp_reset"  # a connection that the move closes reports a reset anyway
_STREAMS = ("pipe:[", "/dev/pts/", "/dev/null")
_ASK_S = 10.0

Outline = frozenset[object]


class Frozen(NamedTuple):
    """What a frozen job loses in its move, and what it needs; None if that is as at preflight."""

    losses: tuple[Check, ...] = ()
    needs: Needs | None = None


def outline(root: int) -> Outline | None:
    """Return what the checks of a simple tree depend on; blocks a fraction of the time of a full check.

    None if it holds a file, socket, kernel object or shared memory: their state and their other users change unseen.
    """
    pids = proc.tree(root)
    descriptors = list(procfs.descriptors(pids))
    if not all(link.startswith(_STREAMS) for _, _, link in descriptors) or any(map(is_in_stat, pids)):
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
    yield from namespaces(pid).values()


class SecondLook:
    """Rechecks a frozen job, unless its outline is as when it passed preflight without a loss."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs, self._job = jobs, job
        self._passed: Outline | None = None

    def note(self, before: Outline | None, checks: Iterable[Check]) -> None:
        """Record the result of preflight, with the job's outline from just before it."""
        against = any(check.fatal or check.loss for check in checks)
        # Not with a loss either: this may be another user's question, whose answer the move never sees.
        self._passed = None if against else before

    async def check(self, root: int, unasked: bool = False, accept: Accepted = ANY_LOSS) -> None:
        """Raise `CheckpointFailed` if a job that is being saved has acquired an obstacle or an unaccepted loss."""
        if (seen := await self._look(root, "keep")) is not None:
            losses_of(lasting(seen.checks), MoveTerms(unasked=unasked, accept=accept))

    async def check_move(self, root: int, terms: MoveTerms, tcp: str) -> Frozen:
        """Judge a job that is moving; raises `CheckpointFailed`.  `tcp`: what the dump did with its connections."""
        if (seen := await self._look(root, CLOSED if tcp == "close" else "keep")) is None:
            return Frozen()
        resets = [check for check in seen.checks if tcp == "keep" and check.code == _OF_KEPT_CONNECTIONS]
        return Frozen(losses_of([*lasting(seen.checks), *resets], terms), seen.needs)

    async def _look(self, root: int, tcp: str) -> Seen | None:
        if self._passed is not None and await asyncio.to_thread(outline, root) == self._passed:
            return None
        jobs = self._jobs
        question = Look(root, tcp, (0, 0, 0), str(jobs.images), (), None)
        return await jobs.permissions.as_user(jobs.records.owner(self._job)).do(look, question)


def lasting(checks: Iterable[Check]) -> list[Check]:
    """Return those checks of preflight that count for a dumped job."""
    return [check for check in checks if check.loss or check.code in _UNNOTICED]


def losses_of(checks: Sequence[Check], terms: MoveTerms) -> tuple[Check, ...]:
    """Return the losses among the checks of a frozen job; raises `CheckpointFailed` if one prevents its move."""
    if found := first_obstacle(checks, terms.allow_unknown, terms.unasked, terms.accept):
        # The code of the check would prevent the second try of a move that was copied ahead.
        code = TRANSIENT if found.transient else LOSS if found.code == LOSS else ""
        raise CheckpointFailed(found.text, found.hint, code=code)
    return tuple(check for check in checks if check.loss)


async def lost_numbers(
    context: Context, dest: NodeId, needs: Needs, along: tuple[str, ...], terms: MoveTerms
) -> tuple[Check, ...]:
    """Return the losses by file numbers that change on `dest`; raises OmError if they prevent the move.

    A script may have started its `find` since preflight.  Most jobs compare no numbers, and `dest` is not asked.
    """
    if not needs.compared:
        return ()
    asked = pack(replace(needs, files=(), directories=(), ports=(), datagrams=(), machine=None))
    places = dict.fromkeys(along, "")
    question = CheckNeeds(asked, source=context.me, places=places, table=terms.table)
    answer = await context.ask(dest, question, NeedsChecked, _ASK_S)
    found = (check for check in answer.checks if check.code == changed_numbers.CODE)
    losses = [
        replace(one, fatal=False, loss=True, text=clean(one.text, 400), hint=clean(one.hint, 400)) for one in found
    ]
    losses_of([one for one in losses if one.transient], replace(terms, unasked=terms.patient, accept=ANY_LOSS))
    return losses_of(losses, terms)
