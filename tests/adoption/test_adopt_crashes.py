"""The engine dies in the middle of an adoption: the next one lets the old program go on, or the new one, never both."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from omcore.types import JobState
from tests.support.adoptkit import Shell, asking, is_deputy, may_adopt
from tests.support.engines.service import SECONDS, Service, struck_at

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.slow,
    may_adopt,
]


@pytest.fixture
def service(root: Path) -> Iterator[Service]:
    made = Service(root)
    yield made
    made.close()


@pytest.fixture
async def shell(root: Path) -> AsyncIterator[Shell]:
    made = Shell(root)
    yield made
    made.close()


@pytest.mark.long
@pytest.mark.parametrize("point", ["held", "armed"])
async def test_before_the_deputy_stands_the_old_program_goes_on(root, service, shell, point):
    pid = await shell.run(asking(root))
    async with await struck_at(f"source.adopt.{point}", service, pid) as client:
        shell.type("old\n")
        await shell.see(rf"got old {pid}")
        assert not is_deputy(pid)
        assert not (await client.snapshot()).jobs
        assert (await client.adopt(pid, "home")).ok  # nothing stands in the way of another try
        shell.type("new\n")
        await shell.see(rf"got new {pid}")
        shell.type("quit\n")
        await shell.ends_with("42")


async def test_after_it_the_new_one_does(root: Path, service: Service, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    async with await struck_at("source.adopt.execed", service, pid) as client:
        assert is_deputy(pid)
        shell.type("new\n")
        await shell.see(rf"got new {pid}")
        async with asyncio.timeout(SECONDS):
            async for view in client.snapshots():
                if view.jobs[0].state is JobState.RUNNING:
                    break
        shell.type("quit\n")
        await shell.ends_with("42")


@pytest.mark.long
async def test_a_deputy_killed_while_no_engine_is_there(root: Path, service: Service, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    client = await service.start()
    assert (await client.adopt(pid, "home")).ok
    await client.close()
    assert service.engine is not None
    service.engine.kill()
    await asyncio.to_thread(service.engine.wait)
    os.kill(pid, signal.SIGKILL)
    await shell.ends_with("137")
    async with await service.start() as client, asyncio.timeout(SECONDS):
        async for view in client.snapshots():
            if [job.state for job in view.jobs] == [JobState.ENDED]:
                assert view.jobs[0].status == -signal.SIGKILL
                break
