"""The machine goes down: what runs here still ends in good order, and nothing of it holds the machine up.

A pod's first process obeys no SIGTERM, as the kernel has it, so without this systemd waits for each for a minute and a
half before it kills it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from signal import SIGCONT, SIGTERM

from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.moves.state_machine.records import CopyState
from omcore.types import JobId

log = logging.getLogger(__name__)

TERM_S = 5.0  # from SIGTERM to SIGKILL
HEARD_S = 3.0  # that homes have to hear of it
LOOK_S = 0.1


async def end_all(jobs: Jobs, farewells: dict[JobId, str]) -> None:
    """End what runs here: asked first, killed after some seconds; `farewells` are the reasons, by job.

    A copy that is stopped for a move is no running job: it goes with the machine, and the move ends as after a crash.
    """
    running = [held for held in jobs.held.values() if _runs(held)]
    for held in running:
        held.farewell = farewells.get(held.id, "")
        if held.ending.waits:
            held.ending.hurry.set()  # its files go to the disk, unless they are home in a moment
        elif held.pod is not None:
            taken = held.pod.counters.signals_taken
            held.pod.signal(taken + 1, SIGTERM)
            held.pod.signal(taken + 2, SIGCONT)  # one that its user stopped has to hear it, too
    await _until(lambda: not any(_runs(held) for held in running), TERM_S)
    for held in running:
        if _runs(held) and held.record is not None:
            log.info("killed, the machine goes down job=%s", held.id[:8])
            held.kill(held.record.pod)
    await _until(lambda: all(held.record is None or held.record.state is CopyState.GONE for held in running), HEARD_S)
    pods = [pod for held in jobs.held.values() for pod in held.pods.values()]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(HEARD_S):
            await asyncio.gather(*(pod.retire() for pod in pods))


def _runs(held: LocalCopy) -> bool:
    record = held.record
    return record is not None and record.state is CopyState.RUNNING and held.pod is not None


async def _until(true: Callable[[], bool], seconds: float) -> None:
    for _ in range(round(seconds / LOOK_S)):
        if true():
            return
        await asyncio.sleep(LOOK_S)
