"""A job that holds a file lock, and rehearsals of its move that fail."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from omcore.jobs.home.home_job import HomeJob
from omcore.pods.control.pod import Pod
from tests.support.engines.faults import Reader
from tests.support.engines.kit import Engine, attached, spec
from tests.support.scenes.proof import change_umask
from tests.support.waiting import until


async def well(reader: Reader, root: Path) -> None:
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    numbers = reader.numbers()
    assert numbers == list(range(len(numbers)))
    assert len(numbers) > 10


LOCKED = """
import fcntl, os, sys, time
file = open(sys.argv[2], "w")
fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
number = 0
while not os.path.exists(sys.argv[1]):
    print(number, flush=True)
    number += 1
    time.sleep(0.01)
sys.exit(5)
"""


async def locking(engine: Engine, root: Path) -> tuple[HomeJob, Reader]:
    stream = engine.client.run(spec(sys.executable, "-c", LOCKED, str(root / "stop"), str(root / "locked")))
    job = await attached(stream)
    reader = Reader(stream)
    await until(lambda: len(reader.text) > 30)
    return engine.node.jobs.homes[job], reader


def spoil_rehearsals(patch: pytest.MonkeyPatch, spoil=change_umask) -> None:
    """Have the images give another umask than the original has, or spoil them otherwise."""
    rehearse = Pod.rehearse

    async def spoiled(self: Pod, images: Path, timeout: float, destination: str) -> None:
        spoil(images)
        await rehearse(self, images, timeout, destination)

    patch.setattr(Pod, "rehearse", spoiled)
