"""Images parked on home's disk: while a job that holds a lock has no copy, and after both nodes lost power."""

from __future__ import annotations

import asyncio
import errno
import os
import sys
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import EngineUnreachable, MigrationError, NotMovable, Refused, UsageError
from omcore.handoff import messages
from omcore.handoff.records import CopyState, How
from omcore.jobs.home.home_job import HomeJob
from omcore.moves.driver import parked_images as parking
from omcore.moves.driver.parked_images import ParkedImages
from omcore.protocol.messages import ParkDoor, ParkImages
from omcore.protocol.requests import Attach
from omcore.transfer.workers import Worker
from omcore.types import JobId
from tests.support.engines.faults import Reader, deaf_to, state_at
from tests.support.engines.kit import Engine, attached, meet, pair, spec
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]

LOCKED = """
import fcntl, os, sys, time
lock = open(sys.argv[1] + ".lock", "w")
fcntl.flock(lock, fcntl.LOCK_EX)
secret, number = sys.argv[2][::-1], 0
while not os.path.exists(sys.argv[1]):
    print(number, flush=True)
    number += 1
    time.sleep(0.01)
sys.exit(5)
"""
CANARY = "nobody-may-read-this-on-a-disk"


async def locking(engine: Engine, stop: Path, on: str = "") -> tuple[HomeJob, Reader]:
    stream = engine.client.run(spec(sys.executable, "-c", LOCKED, str(stop), CANARY[::-1], on=on))
    job = await attached(stream)
    home = engine.node.jobs.homes[job]
    reader = Reader(stream)
    await until(lambda: reader.text)
    return home, reader


def parked_files(engine: Engine, home: HomeJob) -> list[Path]:
    return list((engine.places.state / "jobs" / home.id).glob("parked-*"))


@pytest.mark.long
@pytest.mark.parametrize(("source", "dest"), [("", "cedar"), ("birch", "cedar"), ("birch", "home")])
async def test_home_has_the_images_before_the_copy_is_killed_and_no_longer_than_needed(
    ash: Engine, birch: Engine, cedar: Engine, root: Path, source: str, dest: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Home is the source of the move, or neither of its ends, and then they travel there, or its destination."""
    await meet(ash, birch, cedar)
    home, reader = await locking(ash, root / "stop", on=source)
    holder = birch if source else ash
    kept: list[tuple[bool, bool]] = []
    hear = ParkedImages.may_hear

    def spy(parking: ParkedImages, held: object, message: object) -> bool:
        may = hear(parking, held, message)  # type: ignore[arg-type]
        if parking is holder.node.jobs.parking and isinstance(message, messages.Held):
            pods = holder.node.jobs.copies[home.id].pods
            kept.append((may, bool(parked_files(ash, home)) and bool(pods)))
            for path in parked_files(ash, home):
                assert CANARY.encode() not in path.read_bytes()
        return may

    monkeypatch.setattr(ParkedImages, "may_hear", spy)
    assert (await ash.client.migrate(home.id, dest, park=True)).ok
    assert kept[0][0] is False  # at first nothing was parked, and nothing was killed for the move
    assert (True, True) in kept
    assert parked_files(ash, home) == []
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))


@pytest.mark.parametrize("unsynced", [0, pytest.param(10, marks=pytest.mark.long)])
async def test_a_job_whose_nodes_both_lost_power_goes_on_from_what_home_has(
    ash: Engine, birch: Engine, root: Path, unsynced: int
) -> None:
    await pair(ash, birch)
    home, reader = await locking(ash, root / "stop")
    home.terminal.on_ack = lambda stream, offset: None  # so the image holds output that home has received
    acknowledged = len(reader.numbers_so_far())
    await until(lambda: len(reader.numbers_so_far()) > acknowledged + 20)
    deaf_to(birch, messages.Ready)  # nothing is decided when the power fails
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch", park=True))
    await until(lambda: state_at(birch, home.id) is CopyState.READY)
    log, shown = home.terminal.logs["out"], bytes(reader.text)
    if unsynced:
        log.rewind(len(shown) - unsynced)
        home.terminal.deliver = lambda stream, offset, data: None
    await asyncio.gather(ash.reboot(), birch.reboot())
    for watcher in (moving, reader.task):
        with pytest.raises(EngineUnreachable):
            await watcher
    old = ash.node.jobs.homes[home.id]
    await until(lambda: old.end is not None)
    assert old.end is not None
    assert old.end.how is How.LOST
    assert "omview resolve" in old.view().note
    (file,) = parked_files(ash, home)
    assert CANARY.encode() not in file.read_bytes()
    with pytest.raises(Refused, match="images are parked here"):
        await ash.client.resolve(home.id, "rerun")
    said = await ash.client.resolve(home.id, "salvage")
    assert "has resumed on ash, from the freeze, as a new job" in said
    with pytest.raises(UsageError, match="not in doubt"):
        await ash.client.resolve(home.id, "salvage")
    (new,) = [job for job in ash.node.jobs.homes.values() if job.end is None]
    assert parked_files(ash, home) == parked_files(ash, new) == []
    again = Reader(ash.client.attach(Attach(new.id, (-1, -1, -1))))
    await until(lambda: len(again.text) > 30)
    (root / "stop").touch()
    assert (await again.ended()).status == 5
    logs = [job.terminal.logs["out"] for job in (old, new)]
    printed = b"".join(log.read(log.floor, log.end - log.floor) for log in logs)
    assert printed.startswith(shown)
    assert [int(line) for line in printed.split()] == list(range(int(again.text.split()[-1]) + 1))


@pytest.mark.long
async def test_a_disk_that_does_not_take_the_images_leaves_the_job_where_it_is(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    home, reader = await locking(ash, root / "stop")

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(parking, "store_images", full)
    with pytest.raises(MigrationError, match="could not be parked on ash: .*No space left"):
        await ash.client.migrate(home.id, "birch", park=True)
    assert home.runner == ash.node.me
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))


async def test_only_the_source_of_an_open_move_may_park_images(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    home, _ = await locking(ash, root / "stop")
    for job in (home.id, "0" * 32):
        with pytest.raises(NotMovable, match="does not move from there"):
            await birch.node.calls.ask(ash.node.me, ParkImages(JobId(job), 0, 2, 10), ParkDoor, 10.0)
    assert parked_files(ash, home) == []


@pytest.mark.long
async def test_slow_nodes_get_more_time_to_park_images(
    ash: Engine, birch: Engine, cedar: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch, cedar)
    home, _ = await locking(ash, root / "stop", on="birch")
    start, limits = Worker.start, []

    async def spy(worker: Worker, task: dict[str, object]) -> None:
        if task["role"] in ("send", "recv"):
            limits.append(task["stall_s"])
        await start(worker, task)

    monkeypatch.setattr(Worker, "start", spy)
    monkeypatch.setattr("omcore.runtime.context.Context.patience", lambda *_: 3.0)
    assert (await ash.client.migrate(home.id, "cedar", park=True)).ok
    assert limits == [45.0] * 4  # both ends of the move's transfer, and of the one to home


async def test_home_forgets_a_transfer_that_its_source_has_abandoned(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    home, _ = await locking(ash, root / "stop")
    monkeypatch.setattr("omcore.moves.driver.polled_tasks.FORGET_S", 0.0)
    monkeypatch.setattr(ParkedImages, "_receive", lambda _self, _home, _epoch, receiver, _directory: receiver.close())
    parked, key = ash.node.jobs.parking, (home.id, home.epoch)
    await parked._open(home, home.epoch, birch.node.me, 10)
    assert key in parked._taking
    await until(lambda: key not in parked._taking)
