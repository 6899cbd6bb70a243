"""Move jobs to a node, all at once: move_all.py NODE JOB...  Prints "BEGIN seconds" and "END seconds", wall clock.

Processes of a job, named as JOB/PID, leave one after the other instead.
"""

from __future__ import annotations

import asyncio
import sys
import time

from omcore.client import connect
from omcore.common.paths import control_socket


async def move_all(node: str, names: set[str]) -> None:
    """Ask for all moves, then wait for all ends."""
    client = await connect(control_socket())
    jobs = {job.name: job.id for job in (await client.snapshot()).jobs}
    print(f"BEGIN {time.time()}", flush=True)
    await asyncio.gather(*(client.migrate(jobs[name], node) for name in names if "/" not in name))
    for name, pid in (name.split("/") for name in names if "/" in name):
        await client.move_part(jobs[name], int(pid), node)
    print(f"END {time.time()}", flush=True)
    await client.close()


if __name__ == "__main__":
    asyncio.run(move_all(sys.argv[1], set(sys.argv[2:])))
