"""Keeps a job and its workers from moving at once: a worker can freeze only while its job serves its system calls."""

from __future__ import annotations

import asyncio

from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.progress import MoveProgress
from omcore.jobs.registry import Jobs
from omcore.preflight.needs import Needs
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Examined

LONGEST_S, LOOK_S = 60.0, 0.05


async def wait_for_family(jobs: Jobs, home: HomeJob, examined: Examined, progress: MoveProgress) -> None:
    """Wait while a worker's job, or a job's worker, moves.  After `LONGEST_S`, proceed and risk a rollback."""
    if not (home.meta.part_of or jobs.parts_of(home.id)):
        return
    needs, until = unpack(examined.needs, Needs), jobs.context.now() + LONGEST_S
    while (needs.worker or needs.has_workers) and progress.running and jobs.context.now() < until:
        others = [jobs.homes.get(home.meta.part_of)] if needs.worker else jobs.parts_of(home.id)
        if not any(one and one.migrating for one in others):
            return
        await asyncio.sleep(LOOK_S)
