"""Queries and controls the current Slurm allocation."""

from __future__ import annotations

import asyncio
import math
import os
import re
import subprocess

from omcore.errors import UsageError
from omview.own_slurm import in_own_job

ANSWER_S = 20.0


def seconds_of(text: str) -> float | None:
    """Parse a time as squeue prints it, [[DAYS-]HOURS:]MINUTES:SECONDS; None if it is invalid."""
    if found := re.fullmatch(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)", text):
        return sum(int(part or 0) * unit for part, unit in zip(found.groups(), (86400, 3600, 60, 1), strict=True))
    return {"UNLIMITED": math.inf, "NOT_SET": math.inf, "INVALID": 0.0}.get(text)  # INVALID: the limit has passed


async def _call(*command: str) -> subprocess.CompletedProcess[str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("SQUEUE_")}  # these filter
    try:
        return await asyncio.to_thread(
            subprocess.run, command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=env, timeout=ANSWER_S
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return subprocess.CompletedProcess(command, 1, "", str(error))


async def field(job: str, letter: str) -> str:
    """Return the value that `squeue -o %LETTER` prints for a Slurm job; "" if there is none."""
    return (await _call("squeue", "-h", "-t", "all", "-j", job, "-o", f"%{letter}")).stdout.strip()


class Allocation:
    """The Slurm allocation in which this process runs; raises `UsageError` outside of one."""

    def __init__(self) -> None:
        env = os.environ
        if "SLURM_JOB_ID" not in env:
            hint = "sbatch --requeue --wrap 'omview batch -- COMMAND'"
            raise UsageError("omview batch runs inside a Slurm job.", hint)
        if in_own_job():
            text = "omview batch needs a real Slurm, but this job comes from omview's own sbatch."
            raise UsageError(text, "Leave out `omview batch --`: the job can already be moved and suspended.")
        # One task of an array has the array's own number, which would name all of them.
        task = env.get("SLURM_ARRAY_TASK_ID")
        self.job = f"{env.get('SLURM_ARRAY_JOB_ID')}_{task}" if task else env["SLURM_JOB_ID"]
        self.node = env.get("SLURMD_NODENAME") or os.uname().nodename
        self.requeued = env.get("SLURM_RESTART_COUNT", "0") != "0"

    async def other_nodes(self) -> list[str]:
        """Return the names of the allocation's other nodes."""
        if os.environ.get("SLURM_JOB_NUM_NODES", "1") == "1":
            return []
        return [name for name in (await _call("scontrol", "show", "hostnames")).stdout.split() if name != self.node]

    async def left_s(self) -> float | None:
        """Return the seconds until the allocation's time limit; None if unknown."""
        return seconds_of(await field(self.job, "L"))

    async def may_requeue(self) -> bool:
        """Test if Slurm would requeue the job."""
        return " Requeue=0 " not in (await _call("scontrol", "-o", "show", "job", self.job)).stdout

    async def timed_out(self) -> bool:
        """Return whether the allocation is ending at its time limit, rather than by scancel or preemption."""
        return await field(self.job, "r") == "TimeLimit"

    async def requeue(self) -> str:
        """Requeue the Slurm job; return the error text, or "" on success."""
        done = await _call("scontrol", "requeue", self.job)
        return (done.stderr.strip() or "scontrol failed") if done.returncode > 0 else ""
