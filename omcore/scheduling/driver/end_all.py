"""Ends the running jobs cleanly when the machine shuts down, so that they do not delay it.

The kernel shields a pod's first process from SIGTERM, so systemd would otherwise wait 90 s before killing it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from signal import SIGCONT, SIGTERM

from omcore.handoff.records import CopyState
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.waiting import until
from omcore.types import JobId

log = logging.getLogger(__name__)

TERM_S = 5.0  # from SIGTERM to SIGKILL
HEARD_S = 3.0  # time for homes to learn that their jobs have ended


async def end_all(jobs: Jobs, farewells: dict[JobId, str]) -> None:
    """Send SIGTERM to the jobs running here, then SIGKILL.  `farewells` gives the reason for each job.

    A copy that is stopped for a move dies with the machine, and its move ends as after a crash.
    """
    running = [copy for copy in jobs.copies.values() if _runs(copy)]
    for copy in running:
        if copy.ending.waits:
            copy.farewell = farewells.get(copy.id, "")
            copy.ending.hurry.set()  # its files go to the disk, unless they are home in a moment
            continue
        copy.note_shutdown(farewells.get(copy.id, ""))
        if copy.pod is not None:
            taken = copy.pod.counters.signals_taken
            copy.pod.signal(taken + 1, SIGTERM, others=SIGTERM)
            copy.pod.signal(taken + 2, SIGCONT, others=SIGCONT)  # a stopped job must handle SIGTERM too
    await until(jobs.context, lambda: not any(_runs(copy) for copy in running), TERM_S)
    for copy in running:
        if _runs(copy) and copy.record is not None:
            log.info("killed, the machine goes down job=%s", copy.id[:8])
            copy.pods.kill(copy.record.pod)
    await until(
        jobs.context,
        lambda: all(copy.record is None or copy.record.state is CopyState.GONE for copy in running),
        HEARD_S,
    )
    pods = [pod for copy in jobs.copies.values() for pod in copy.pods.values()]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(HEARD_S):
            await asyncio.gather(*(pod.retire() for pod in pods))


def _runs(copy: LocalCopy) -> bool:
    record = copy.record
    return record is not None and record.state is CopyState.RUNNING and copy.pod is not None
