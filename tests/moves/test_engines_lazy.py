"""Lazy moves from order to end: typed at meanwhile, lost with the source, refused where they cannot be."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from omcore.client import Stream
from omcore.common.paths import SHARED_MEMORY
from omcore.errors import CheckpointFailed, MigrationError, NotMovable, Refused
from omcore.handoff.records import CopyState
from omcore.host.criu import find_criu
from omcore.host.linux import freezer
from omcore.protocol import requests
from omcore.types import JobId, JobState, MoveResult, replace
from tests.moves.kit import told
from tests.support.engines.kit import Engine, attached, ended, pair, spec, until
from tests.support.pods.kit import PYTHON
from tests.support.pods.lazy import BIG

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.usefixtures("big_pipes"),
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


def leftovers(job: str) -> list[Path]:
    return [
        place
        for line in open("/proc/self/mounts")
        if line.split()[2] == "cgroup2"
        for place in Path(line.split()[1]).rglob(f"omview-{job[:16]}")
    ]


async def on_its_way(ash: Engine, birch: Engine) -> tuple[Stream, JobId, asyncio.Task[MoveResult]]:
    """A job so large that the tail of its lazy move lasts a while."""
    await pair(ash, birch)
    stream = ash.client.run(spec(PYTHON, "-c", BIG, "600"))
    job = await attached(stream)
    assert await told(stream, 3) == b"up\n"
    moving = asyncio.create_task(ash.client.migrate(job, "birch", lazy=True))
    return stream, job, moving


@pytest.mark.long
async def test_it_runs_and_hears_before_its_memory_is_there(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    stream = ash.client.run(replace(spec(PYTHON, "-c", BIG, "200"), lazy=True))
    job = await attached(stream)
    assert await told(stream, 3) == b"up\n"
    for number, node in enumerate(("birch", "home")):
        moved = await ash.client.migrate(job, node)
        assert moved.ok
        assert moved.bytes < 32 << 20
        stream.send(requests.Input(4 * number, b"001\n"))
        assert await told(stream, 8) == b"wrong 0\n"
    assert (await ash.client.migrate(job, "birch", lazy=False)).bytes > 200 << 20
    stream.send(requests.Input(8, b"1\n", eof=True))
    assert await told(stream, 8) == b"wrong 0\n"
    assert await ended(stream) == 0
    assert leftovers(job) == []


@pytest.mark.long
async def test_a_child_that_nobody_has_waited_for_goes_along(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    program = "import os\nos.fork() or os._exit(7)\nos.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)\n"
    stream = ash.client.run(spec(PYTHON, "-uc", program + "input('up\\n')\nprint(os.wait()[1] >> 8)"))
    job = await attached(stream)
    assert await told(stream, 3) == b"up\n"
    assert (await ash.client.migrate(job, "birch", lazy=True)).ok
    stream.send(requests.Input(0, b"\n", eof=True))
    assert await told(stream, 2) == b"7\n"
    assert await ended(stream) == 0
    assert leftovers(job) == []


@pytest.mark.long
def test_the_engine_does_not_freeze_itself_in_place_of_a_job_that_has_ended() -> None:
    job, before = JobId(os.urandom(16).hex()), Path("/proc/self/cgroup").read_text()
    with pytest.raises(CheckpointFailed, match="has just ended"):
        freezer.freeze(os.getpid(), 0, job)
    assert Path("/proc/self/cgroup").read_text() == before
    assert leftovers(job) == []


async def test_a_source_that_is_lost_in_the_tail_loses_the_job_and_says_so(ash: Engine, birch: Engine) -> None:
    stream, job, moving = await on_its_way(ash, birch)

    def runs_there() -> bool:
        there = birch.node.jobs.copies.get(job)
        return there is not None and there.machine.state is CopyState.RUNNING

    await until(runs_there, 60.0)
    copy = ash.node.jobs.copies[job]
    assert copy.record is not None
    assert copy.record.state is CopyState.SEALED
    stream.send(requests.Input(0, b"1\n", eof=True))
    await copy.pods[copy.record.pod].retire()
    with pytest.raises(MigrationError, match="is lost: the node it came from"):
        await moving
    assert await ended(stream) is None
    (view,) = (await ash.client.snapshot()).jobs
    assert view.state is JobState.LOST
    assert leftovers(job) == []


@pytest.mark.long
async def test_what_is_typed_in_the_tail_is_typed_again_where_a_person_says_rerun(ash: Engine, birch: Engine) -> None:
    stream, job, moving = await on_its_way(ash, birch)
    await until(lambda: ash.node.jobs.homes[job].runner == birch.node.me, 60.0)
    stream.send(requests.Input(0, b"100000\n"))
    assert await told(stream, 8) == b"wrong 0\n"
    await birch.reboot()
    with pytest.raises(MigrationError, match="in doubt"):
        await moving
    await ash.client.resolve(job, "rerun")
    assert await told(stream, 8) == b"wrong 0\n"
    stream.send(requests.Input(7, b"", eof=True))
    assert await ended(stream) == 0
    assert leftovers(job) == []


async def test_where_it_cannot_be_it_is_refused_beforehand(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    for side, refusal in (("send", NotMovable), ("fetch", Refused)):
        monkeypatch.setattr(freezer, f"why_not_{side}", lambda: ("it cannot be", "so do without"))
        with pytest.raises(refusal, match="(follow|lazily).*it cannot be"):
            await ash.client.migrate(job, "birch", lazy=True)
        monkeypatch.undo()
    stream.send(requests.Input(0, b"3\n"))
    assert await ended(stream) == 3
