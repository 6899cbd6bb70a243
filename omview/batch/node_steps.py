"""Makes a cluster of an allocation's nodes.  Each further node runs its engine in a job step, until its input ends."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from omcore.client import Client, connect
from omcore.common.text import clean
from omcore.engine.allocation_engine import allocation_engine

JOINED = b"omview: joined\n"
AT_ONCE = 16
JOIN_S, END_S = 180.0, 15.0


@contextlib.asynccontextmanager
async def joined(client: Client, nodes: list[str], directory: Path, warn: Callable[[str], None]) -> AsyncIterator[None]:
    """Join `nodes` during the block.  Tokens go through the private `directory`: Slurm does not encrypt stdin."""
    steps: list[asyncio.subprocess.Process] = []
    turn = asyncio.Semaphore(AT_ONCE)

    async def join(node: str) -> None:
        async with turn:
            token = directory / f"token-{node}"
            token.touch(0o600)
            token.write_text(await client.invite(), "ascii")
            try:
                steps.append(step := await _start_step(node, token))
                assert step.stdout is not None
                async with asyncio.timeout(JOIN_S):
                    await step.stdout.readuntil(JOINED)
            except asyncio.IncompleteReadError as error:
                warn(f"the job runs without {node}: {clean(' '.join(os.fsdecode(error.partial).split()), 600)}")
            except (OSError, asyncio.LimitOverrunError) as error:
                warn(f"the job runs without {node}: {str(error) or 'it did not answer in time'}")
            finally:
                token.unlink(missing_ok=True)

    try:
        await asyncio.gather(*map(join, nodes))
        yield
    finally:
        await asyncio.gather(*map(_end_step, steps))


async def _start_step(node: str, token: Path) -> asyncio.subprocess.Process:
    options = ["--nodes=1", "--ntasks=1", "--ntasks-per-node=1", f"--nodelist={node}", "--overlap", "--cpu-bind=none"]
    options += ["--mpi=none", "--export=ALL", "--job-name=omview"]
    return await asyncio.create_subprocess_exec(
        *("srun", *options, sys.executable, "-P", "-m", "omview", "batch-node", str(token)),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        # With a number of cores for each task, the step would get no more than that.
        env={name: value for name, value in os.environ.items() if not name.endswith("_PER_TASK")},
        start_new_session=True,
    )


async def _end_step(step: asyncio.subprocess.Process) -> None:
    assert step.stdin is not None
    step.stdin.close()
    try:
        async with asyncio.timeout(END_S):
            await step.wait()
    except TimeoutError:
        step.kill()


async def serve_step(node: str, token: str) -> None:
    """Run an engine on an additional node of the allocation, until standard input closes."""
    for number in (signal.SIGTERM, signal.SIGUSR1):  # the first node may still need us to save the job
        signal.signal(number, lambda *_: None)
    async with allocation_engine(node, balance=True) as engine:
        async with await connect(engine.paths.socket) as client:
            await client.join(token)
        os.write(1, JOINED)
        await asyncio.to_thread(sys.stdin.buffer.read)
