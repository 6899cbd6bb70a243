"""A home that is permanently gone: who runs the job takes it over; when the old home comes back it stands down."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import Refused, UsageError
from omcore.handoff import HomeState
from omcore.handoff.records import Epoch, How
from omcore.jobs.store import JournalFile
from omcore.protocol import requests
from omcore.scheduling.queue import time_limits
from omcore.types import JobId, JobState
from tests.support.engines.faults import Reader, guest, lost
from tests.support.engines.kit import Engine, attached, meet, pair, seen, spec
from tests.support.queuekit import GATE
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def farewell(engine: Engine, job: JobId) -> str:
    """What somebody hears who attaches to a job that ended for this node."""
    stream = engine.client.attach(requests.Attach(job, (-1, -1, -1)))
    await attached(stream)
    return (await Reader(stream).ended()).text


def tail(text: bytes) -> list[int]:
    """The numbers of whole lines; the first may be a piece."""
    return [int(line) for line in text.split(b"\n")[1:-1]]


async def test_a_guest_outlives_its_home_and_the_old_one_stands_down(
    ash: Engine, birch: Engine, tmp_path: Path
) -> None:
    await pair(ash, birch)
    stop = tmp_path / "stop"
    job, reader = await guest(ash, birch, stop)
    reader.task.cancel()
    await ash.close()
    await lost(birch, "ash")
    copy = birch.node.jobs.copies[job]
    root_pid = copy.root_pid()

    view = await birch.until(lambda view: any(one.doubt is not None for one in view.jobs))
    shown = next(one for one in view.jobs if one.id == job)
    assert shown.doubt is not None
    assert shown.doubt.runs
    assert [choice.word for choice in shown.doubt.choices] == ["takeover"]
    assert shown.state is JobState.RUNNING

    assert "birch is the home of" in await birch.client.resolve(job, "takeover")
    home = birch.node.jobs.homes[job]
    assert home.machine.book.epoch == Epoch(1, 1)
    assert copy.root_pid() == root_pid  # it never stopped
    stream = birch.client.attach(requests.Attach(job, (-1, -1, -1)))
    await attached(stream)
    text = bytearray()
    async with asyncio.timeout(30):
        async for item in stream:
            if isinstance(item, requests.Output):
                text += item.data
                stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                if len(text) > 400:
                    break
    stream.cancel()
    numbers = tail(bytes(text))
    assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
    assert len(numbers) > 20

    await ash.reopen()
    old = ash.node.jobs.homes[job]
    await until(lambda: old.end is not None)
    assert old.end is not None
    assert old.end.how is How.SUPERSEDED
    assert old.runner == birch.node.me
    assert copy.root_pid() == root_pid
    await until(lambda: not home.machine.book.leftovers)  # ash has confirmed
    view = await ash.until(lambda view: any(one.id == job and one.generation == 1 for one in view.jobs))
    assert [one.home for one in view.jobs if one.id == job] == [birch.node.info.number]
    assert await farewell(ash, job) == "birch has taken it over while this node was away, and runs it now"

    await birch.names("ash", "birch")
    await birch.client.migrate(job, "ash")  # with birch as its home
    await until(lambda: not copy.root_pid())
    assert birch.node.jobs.homes[job].runner == ash.node.me
    stop.touch()
    await until(lambda: home.end is not None)
    assert home.end is not None
    assert (home.end.how, home.end.status) == (How.EXITED, 5)


async def test_a_home_that_is_heard_is_not_taken_over_unless_that_is_said(
    ash: Engine, birch: Engine, tmp_path: Path
) -> None:
    await pair(ash, birch)
    job, reader = await guest(ash, birch, tmp_path / "stop")
    with pytest.raises(Refused, match="ash is responding"):
        await birch.client.resolve(job, "takeover")
    with pytest.raises(UsageError):
        await ash.client.resolve(JobId("0" * 32), "takeover")
    # Asked at the other end, it is the node that runs it that does it.
    assert "birch is the home" in await ash.client.resolve(job, "takeover", "anyway")
    end = await reader.ended()
    assert end.status is None
    assert "birch has taken it over" in end.text
    assert ash.node.jobs.homes[job].end is not None
    (tmp_path / "stop").touch()
    await until(lambda: birch.node.jobs.homes[job].end is not None)


@pytest.mark.parametrize("kind", ["cancelled", "out of time"])
async def test_a_job_that_was_told_to_end_is_not_done_at_its_new_home(ash, birch, work, kind):
    await pair(ash, birch)
    script = f"cd {work}; trap 'touch told' TERM; touch began; {GATE}"
    job = await attached(ash.client.run(spec("sh", "-c", script, on="birch")))
    await until((work / "began").exists)
    if kind == "cancelled":
        await ash.client.signal(job, signal.SIGTERM)
    else:
        time_limits.terminate(ash.node.jobs.jobs, ash.node.jobs.homes[job], "time")
    await until((work / "told").exists)
    await birch.client.resolve(job, "takeover", "anyway")
    (work / "go").touch()
    home = birch.node.jobs.homes[job]
    await until(home.ended.is_set)
    assert (home.end.status, home.outcome.kind) == (0, kind)


async def test_a_signal_that_a_job_has_outlived_is_no_cancel_at_its_new_home(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    script = f"cd {work}; trap '' HUP; touch began; {GATE}"
    job = await attached(ash.client.run(spec("sh", "-c", script, on="birch")))
    await until((work / "began").exists)
    await ash.client.signal(job, signal.SIGHUP)
    assert birch.node.jobs.jobs.records.about(job).causes.cancelled == signal.SIGHUP
    monkeypatch.setattr("omcore.jobs.home.home_job.OUTLIVED_S", 0.0)
    await until(lambda: birch.node.jobs.jobs.records.about(job).causes is None)
    (work / "go").touch()


@pytest.mark.long
async def test_a_takeover_goes_on_where_an_engine_died_over_it(
    ash: Engine, birch: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """J5 is on the disk, the record does not know: the next engine finishes it."""
    await pair(ash, birch)
    job, reader = await guest(ash, birch, tmp_path / "stop")
    reader.task.cancel()
    await ash.close()
    await lost(birch, "ash")
    takeovers = birch.node.jobs.takeovers
    synced = asyncio.Event()
    sync = JournalFile.sync
    loop = asyncio.get_running_loop()

    def then_die(file: JournalFile) -> None:
        sync(file)
        loop.call_soon_threadsafe(synced.set)
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(JournalFile, "sync", then_die)
    asking = asyncio.create_task(takeovers.take_over(job, anyway=False))
    await synced.wait()
    with pytest.raises(Exception, match="could not record"):
        await asking
    record = birch.node.jobs.copies[job].record
    assert record is not None
    assert record.generation == 0
    monkeypatch.setattr(JournalFile, "sync", sync)
    await birch.revive()
    await seen(birch, lambda: job in birch.node.jobs.homes)
    home = birch.node.jobs.homes[job]
    assert home.machine.book.generation == 1
    record = birch.node.jobs.copies[job].record
    assert record is not None
    assert record.authority == birch.node.me
    await until(lambda: home.machine.state is HomeState.IDLE)
    (tmp_path / "stop").touch()
    await until(lambda: home.end is not None)
    assert home.end is not None
    assert home.end.status == 5


@pytest.mark.long
async def test_an_heir_that_goes_down_says_so_and_never_that_it_has_no_copy(
    ash: Engine, birch: Engine, tmp_path: Path
) -> None:
    await pair(ash, birch)
    job, reader = await guest(ash, birch, tmp_path / "stop")
    reader.task.cancel()
    await ash.close()
    await lost(birch, "ash")
    await birch.client.resolve(job, "takeover")
    await birch.reboot()
    await until(lambda: birch.node.jobs.homes[job].end is not None)
    assert birch.node.jobs.homes[job].end.how is How.LOST  # type: ignore[union-attr]
    await ash.reopen()
    old = ash.node.jobs.homes[job]
    await until(lambda: old.end is not None)
    assert old.end is not None
    assert old.end.how is How.SUPERSEDED


@pytest.mark.long
async def test_the_next_node_learns_who_ruled_before(ash: Engine, birch: Engine, cedar: Engine, tmp_path: Path) -> None:
    """Taken over twice: the first home comes back after the second is gone, and hears it of the third."""
    await meet(ash, birch, cedar)
    job, reader = await guest(ash, birch, tmp_path / "stop")
    reader.task.cancel()
    await ash.close()
    await lost(birch, "ash")
    await birch.client.resolve(job, "takeover")
    await birch.client.migrate(job, "cedar")
    await birch.close()
    await lost(cedar, "birch")
    await cedar.client.resolve(job, "takeover")
    home = cedar.node.jobs.homes[job]
    assert home.machine.book.generation == 2
    await ash.reopen()
    old = ash.node.jobs.homes[job]
    await until(lambda: old.end is not None)
    assert old.end is not None
    assert old.end.how is How.SUPERSEDED
    (tmp_path / "stop").touch()
    await until(lambda: home.end is not None)
    await birch.reopen()
    await until(lambda: birch.node.jobs.homes[job].end is not None)
    assert birch.node.jobs.homes[job].end.how is How.SUPERSEDED  # type: ignore[union-attr]
