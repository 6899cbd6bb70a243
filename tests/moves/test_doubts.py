"""A node goes down between a decision and its confirmation: shown with both choices, and a person settles it."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import MigrationError, Refused, UsageError
from omcore.handoff import HomeState, messages
from omcore.handoff.records import CopyState, How
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol import requests
from omcore.types import JobState
from tests.support.engines.faults import COUNT, Reader, counting, deaf_to, state_at
from tests.support.engines.kit import Engine, attached, meet, pair, spec
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def lost_after_the_commit(ash: Engine, birch: Engine, stop: Path) -> tuple[HomeJob, Reader, str]:
    """birch ran the job, said something, and went down before anybody heard that it runs."""
    await pair(ash, birch)
    home, reader = await counting(ash, stop)
    deaf_to(birch, messages.Resumed)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: home.machine.state is HomeState.COMMITTED and state_at(birch, home.id) is CopyState.RUNNING)
    seen = len(reader.text)
    await until(lambda: len(reader.text) > seen + 50)
    await birch.reboot()
    with pytest.raises(MigrationError, match="in doubt") as caught:
        await moving
    return home, reader, caught.value.hint


async def test_the_destination_goes_down_after_the_commit_and_a_person_says_rerun(
    ash: Engine, birch: Engine, root: Path
) -> None:
    home, reader, hint = await lost_after_the_commit(ash, birch, root / "stop")
    assert hint == f"You decide: omview resolve {home.meta.name} rerun or drop"
    view = await ash.until(lambda view: view.jobs[0].state is JobState.DOUBT)
    doubt = view.jobs[0].doubt
    assert doubt is not None
    assert (doubt.holder, doubt.missing, doubt.waits) == (ash.node.info.number, birch.node.info.number, False)
    assert [choice.word for choice in doubt.choices] == ["rerun", "drop"]
    assert "it certainly ran there" in doubt.text  # birch's disk remembers
    assert doubt.cut_age_s is not None
    assert 0 < doubt.cut_age_s < 60
    assert [one.state async for node in ash.client.stopped() for one in node.copies] == ["sealed"]
    with pytest.raises(UsageError, match="not a valid choice"):
        await ash.client.resolve(home.id, "salvage")
    with pytest.raises(Refused, match="in doubt: that must be settled first"):
        await ash.client.migrate(home.id, "birch")
    assert await ash.client.resolve(home.id, "rerun") == f"{home.meta.name} has resumed on ash."
    assert state_at(ash, home.id) is CopyState.RUNNING
    await until(lambda: reader.rewound > 0)
    (root / "stop").touch()
    ended = await reader.ended()
    assert ended.status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))
    assert [text.split(",")[0] for text in reader.notices][-1] == "it resumes on ash from the freeze"
    assert not list(ash.places.images.glob("*.img"))


@pytest.mark.long
async def test_a_doubt_is_told_to_a_terminal_that_comes_later_and_can_be_dropped(
    ash: Engine, birch: Engine, root: Path
) -> None:
    home, reader, _ = await lost_after_the_commit(ash, birch, root / "stop")
    late = Reader(ash.client.attach(requests.Attach(home.id, (0, 0, 0))))
    await until(lambda: late.notices)
    assert f"omview resolve {home.meta.name} rerun or drop" in late.notices[0]
    assert await ash.client.resolve(home.id, "drop") == f"{home.meta.name} is given up."
    for one in (reader, late):
        assert await one.ended() == requests.JobEnded(255, "a person gave it up")
    assert state_at(ash, home.id) is CopyState.GONE
    assert not ash.node.jobs.copies.get(home.id) or not ash.node.jobs.copies[home.id].pods


async def test_sigkill_ends_a_job_that_is_in_doubt(ash, birch, root):
    home, reader, _ = await lost_after_the_commit(ash, birch, root / "stop")
    assert await ash.client.send_signal(home.id, 9) == ""
    assert (await reader.ended()).status == 255
    assert state_at(ash, home.id) is CopyState.GONE


@pytest.mark.long
async def test_a_doubt_outlives_the_engine_of_the_home(ash: Engine, birch: Engine, root: Path) -> None:
    home, reader, _ = await lost_after_the_commit(ash, birch, root / "stop")
    job = home.id
    reader.task.cancel()
    pods = {epoch: pod for epoch, pod in ash.node.jobs.copies[job].pods.items()}
    assert pods
    for copy in ash.node.jobs.copies.values():
        copy.pods.clear()  # so that they live on
    for pod in pods.values():
        await pod.close()
    await ash.again()
    view = await ash.until(lambda view: bool(view.jobs) and view.jobs[0].doubt is not None)
    assert view.jobs[0].doubt is not None
    assert not view.jobs[0].doubt.waits
    again = Reader(ash.client.attach(requests.Attach(job, (0, 0, 0))))
    await ash.client.resolve(job, "rerun")
    (root / "stop").touch()
    assert (await again.ended()).status == 5
    assert again.numbers() == list(range(len(again.numbers())))


async def test_the_source_goes_down_while_the_move_is_undone_and_a_person_says_salvage(
    ash: Engine, birch: Engine, cedar: Engine, root: Path
) -> None:
    await meet(ash, birch, cedar)
    stream = ash.client.run(spec(sys.executable, "-c", COUNT, str(root / "stop"), on="birch"))
    home, reader = ash.node.jobs.homes[await attached(stream)], Reader(stream)
    deaf_to(cedar, messages.Ready, messages.Voided)  # its vote does not arrive: home gives the move up
    deaf_to(birch, messages.Undone, messages.Reclaim)
    moving = asyncio.create_task(ash.client.migrate(home.id, "cedar"))
    await until(lambda: state_at(cedar, home.id) is CopyState.READY)
    assert home.machine.state is HomeState.FREEZING
    deaf_to(ash, messages.Abort)
    told = asyncio.create_task(ash.client.cancel_move(home.id))
    await until(lambda: home.machine.state is HomeState.UNDOING)
    await birch.reboot()
    del cedar.node.context.post, ash.node.context.post
    with pytest.raises(MigrationError, match="in doubt"):
        await moving
    await told
    assert home.doubt is not None
    assert home.doubt.choices == ("salvage", "drop")
    assert await ash.client.resolve(home.id, "salvage") == f"{home.meta.name} has resumed on cedar."
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))


async def test_who_knows_that_a_silent_destination_is_off_says_so(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    deaf_to(birch, messages.Resumed)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: home.machine.state is HomeState.COMMITTED and state_at(birch, home.id) is CopyState.RUNNING)
    with pytest.raises(Refused, match="birch is responding"):
        await ash.client.resolve(home.id, "off", "birch")
    with pytest.raises(UsageError, match="is this node"):
        await ash.client.resolve(home.id, "off", "ash")
    await birch.close()
    await ash.until(lambda view: any(node.name == "birch" and node.state.value != "up" for node in view.nodes))
    said = await ash.client.resolve(home.id, "off", "birch")
    assert said == f"{home.meta.name} is in doubt now: omview resolve {home.meta.name} rerun or drop"
    with pytest.raises(MigrationError):
        await moving
    await ash.client.resolve(home.id, "rerun")
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))
    birch.node.close = _nothing  # type: ignore[method-assign]


async def _nothing() -> None:
    """It is closed already."""


async def test_a_lost_job_whose_owner_turns_up_runs_on(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x", on="birch"))
    home = ash.node.jobs.homes[await attached(stream)]
    reader = Reader(stream)
    await until(lambda: home.streams.started)
    ash.node.context.is_up = lambda node: False  # type: ignore[method-assign]
    deaf_to(birch, messages.Status)
    assert (await ash.client.resolve(home.id, "off", "birch")).startswith(f"{home.meta.name} is lost")
    del ash.node.context.is_up
    assert (await reader.ended()).status is None
    assert home.end is not None
    assert (home.end.how, home.end.attested) == (How.LOST, True)
    del birch.node.context.post
    await until(lambda: home.end is None)
    again = ash.client.attach(requests.Attach(home.id, (0, 0, 0)))
    reader = Reader(again)
    again.send(requests.Input(0, b"6\n"))
    assert (await reader.ended()).status == 6


@pytest.mark.long
async def test_a_person_carries_the_words_of_a_home_that_is_gone(
    ash: Engine, birch: Engine, cedar: Engine, root: Path
) -> None:
    await meet(ash, birch, cedar)
    stream = ash.client.run(spec(sys.executable, "-c", COUNT, str(root / "stop"), on="birch"))
    home, reader = ash.node.jobs.homes[await attached(stream)], Reader(stream)
    deaf_to(cedar, messages.Ready, messages.Voided)
    moving = asyncio.create_task(ash.client.migrate(home.id, "cedar"))
    await until(lambda: state_at(cedar, home.id) is CopyState.READY and state_at(birch, home.id) is CopyState.SEALED)
    with pytest.raises(UsageError, match="no stopped copy"):
        await ash.client.carry(home.id, "void")
    with pytest.raises(UsageError, match="source of that move"):
        await birch.client.carry(home.id, "void")
    said = await cedar.client.carry(home.id, "void")
    assert state_at(cedar, home.id) is CopyState.VOID
    word = said.split()[-1]
    assert f"Now on birch: omview resolve {home.id[:8]} voided {word}" in said
    with pytest.raises(UsageError, match="does not match this move"):
        await birch.client.carry(home.id, "voided", "0" * 12)
    assert state_at(birch, home.id) is CopyState.SEALED
    assert await birch.client.carry(home.id, "voided", word) == "The job has resumed on this node, from the freeze."
    with pytest.raises(MigrationError, match="user confirmed"):
        await moving
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))
    await until(lambda: state_at(cedar, home.id) is CopyState.GONE)


@pytest.mark.long
async def test_a_destination_whose_disk_hears_of_grants_settles_its_own_reboot(
    ash: Engine, birch: Engine, root: Path
) -> None:
    await birch.close()
    birch.config = replace(birch.config, grant_sync=True)
    await birch.reopen()
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    deaf_to(ash, messages.Go)  # it was committed, and birch has not heard of it
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: home.machine.state is HomeState.COMMITTED)
    await birch.reboot()
    del ash.node.context.post
    with pytest.raises(MigrationError, match="rebooted before the job ran there"):
        await moving
    assert state_at(ash, home.id) is CopyState.RUNNING
    assert home.doubt is None
    await ash.client.migrate(home.id, "birch")  # and with its note it runs there
    assert birch.node.jobs.jobs.grants.load(home.id).granted == {home.machine.book.epoch}
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))
