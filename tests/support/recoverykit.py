"""A job with checkpoints that does one step for each line of input, on real engines."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from pathlib import Path
from typing import Any

from omcore.checkpoints.recovery.protected import Protected
from omcore.client import Stream
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol import requests
from omcore.types import CheckpointPolicy, JobId, Restart, RestorePlan, replace
from tests.support.engines.kit import Engine, attached, spec
from tests.support.waiting import until

PYTHON_BYTES = os.path.getsize(sys.executable)
"""A checkpoint has a copy of the program, unless that is the system's."""
STEPPER = """
import os, sys
sys.stdout.reconfigure(write_through=False)  # a line is one write, also under PYTHONUNBUFFERED
{setup}
print("ready", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""


async def power_off(engine: Engine) -> None:
    await engine.close()
    for place in (engine.places.runtime, engine.places.images):
        shutil.rmtree(place, ignore_errors=True)


def found(root: Path, pattern: str) -> list[Path]:
    return list(root.glob(pattern))


class Job:
    """`at`: the engine of its home."""

    stream: Stream  # its first terminal

    def __init__(self, at: Engine, job: JobId) -> None:
        self.at, self.id = at, job

    @classmethod
    async def start(
        cls, at: Engine, cwd: Path, setup: str = "", on: str = "", restart: Restart = "auto", every_s: float = 3600
    ) -> Job:
        run = spec(sys.executable, "-S", "-c", STEPPER.format(setup=setup), on=on)
        stream = at.client.run(replace(run, name="sim", cwd=str(cwd), checkpoints=CheckpointPolicy(every_s, restart)))
        job = cls(at, await attached(stream))
        job.stream = stream
        await until(lambda: job.lines)
        return job

    @property
    def home(self) -> HomeJob:
        return self.at.node.jobs.homes[self.id]

    @property
    def protected(self) -> Protected:
        job = self.at.node.jobs.recovery.of(self.home)
        assert job is not None
        return job

    @property
    def lines(self) -> list[str]:
        log = self.home.terminal.logs["out"]
        return log.read(log.floor, 1 << 20).decode().split("\n")[:-1]

    def type(self, line: str) -> None:
        self.home.terminal.type(self.home.terminal.typed, line.encode() + b"\n", False)

    async def do(self, expression: str) -> str:
        await until(lambda: self.home.streams.heard)
        before = len(self.lines)
        self.type(expression)
        await until(lambda: len(self.lines) > before or self.home.end)
        assert self.home.end is None, self.home.terminal.logs["err"].read(0, 4000)
        return self.lines[before]

    async def checkpoint(self) -> str:
        return await self.at.client.checkpoint(self.id)

    async def restore(self, **wish: Any) -> RestorePlan:
        async with asyncio.timeout(60):
            return await self.at.client.restore(requests.Restore(self.id, **wish))

    async def lost(self) -> None:
        await until(lambda: self.home.end and self.home.durable)

    async def back(self, generation: int = 1) -> None:
        """Wait until it runs under this generation or a later one."""
        await until(
            lambda: (
                self.home.epoch.generation >= generation and self.home.streams.heard and not self.protected.restarting
            )
        )

    def runs_on(self, *engines: Engine) -> list[str]:
        return [one.config.name for one in engines if not one.closed and one.node.jobs.jobs.running_pod(self.id)]
