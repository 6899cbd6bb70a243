"""A node that runs jobs is cut off or loses power: people are told, nothing is decided but by proof or by a person."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.config import GossipSettings
from omcore.errors import PeerUnreachable, Refused, UsageError
from omcore.handoff import HomeState, messages
from omcore.handoff.records import CopyState, How
from omcore.jobs.home.doubts import lasting
from omcore.jobs.home.home_job import HomeJob
from omcore.types import JobState, JobView
from tests.support.engines import kit as enginekit
from tests.support.engines.faults import Reader, counting, deaf_to, guest, lost, state_at
from tests.support.engines.kit import Engine, meet, pair
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node is called lost after a second, not after seven; it says no goodbye."""
    monkeypatch.setattr(enginekit, "TALKATIVE", GossipSettings(interval_s=0.2, stale_s=1.0, probe_s=0.25))
    monkeypatch.setattr("omcore.engine.node.gossip_loop.GOODBYES", 0)


async def cut(engine: Engine, seen_by: Engine) -> None:
    """Nobody hears of the engine any more; its jobs keep running."""
    await engine.client.close()
    await engine.node.close()
    await lost(seen_by, engine.config.name)


async def shown(engine: Engine, state: JobState) -> JobView:
    return (await engine.until(lambda view: bool(view.jobs) and view.jobs[0].state is state)).jobs[0]


def alive(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")


async def away(ash: Engine, birch: Engine, stop: Path) -> tuple[HomeJob, Reader]:
    """A job of ash that runs on birch."""
    job, reader = await guest(ash, birch, stop)
    return ash.node.jobs.homes[job], reader


async def test_a_job_whose_node_is_not_heard_of_may_be_lost_until_it_is_back(
    ash: Engine, birch: Engine, root: Path
) -> None:
    await pair(ash, birch)
    home, reader = await away(ash, birch, root / "stop")
    assert await ash.client.send_signal(home.id, signal.SIGCONT) == ""
    await cut(birch, ash)

    doubt = (await shown(ash, JobState.DOUBT)).doubt
    assert doubt is not None
    assert doubt.unheard_s is not None
    assert (doubt.waits, [choice.word for choice in doubt.choices]) == (True, ["off birch", "drop"])
    assert "it ran on birch, which has not responded for" in doubt.text
    await until(lambda: reader.notices)
    assert f"omview resolve {home.meta.name} off birch" in reader.notices[0]
    waits = await ash.client.send_signal(home.id, signal.SIGCONT)
    assert waits.startswith(f"SIGCONT waits for {home.meta.name}: it ran on birch")
    with pytest.raises(Refused, match="cannot move: it ran on birch"):
        await ash.client.migrate(home.id, "ash")
    assert [(check.code, check.fatal) for check in (await ash.client.plan(home.id)).checks] == [("lost", True)]
    with pytest.raises(UsageError, match="not a valid choice"):
        await ash.client.resolve(home.id, "rerun")

    await birch.reopen()
    await until(lambda: reader.notices[1:])
    assert reader.notices[1] == f"{home.meta.name} responds again: it is running on birch"
    await until(lambda: not home.terminal.signalled)  # it has the signal
    (root / "stop").touch()
    assert (await reader.ended()).status == 5
    assert reader.numbers() == list(range(len(reader.numbers())))


@pytest.mark.long
async def test_a_job_that_was_given_up_is_ended_where_it_turns_up(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    home, reader = await away(ash, birch, root / "stop")
    pid = birch.node.jobs.copies[home.id].root_pid()
    await cut(birch, ash)
    await shown(ash, JobState.DOUBT)
    said = await ash.client.resolve(home.id, "drop")
    assert said == f"{home.meta.name} is given up. If birch comes back with it, it is killed."
    ended = await reader.ended()
    assert (ended.status, ended.text) == (255, "a person gave it up")
    assert alive(pid)
    assert home.needed  # however long birch stays away
    await birch.reopen()
    await until(lambda: not alive(pid))
    await until(lambda: not home.needed)
    assert home.state() is JobState.ENDED


async def test_sigkill_does_not_wait_for_a_lost_node(ash, birch, root):
    await pair(ash, birch)
    home, reader = await away(ash, birch, root / "stop")
    pid = birch.node.jobs.copies[home.id].root_pid()
    await cut(birch, ash)
    await shown(ash, JobState.DOUBT)
    assert await ash.client.send_signal(home.id, signal.SIGKILL) == ""
    assert (await reader.ended()).status == 255
    await birch.reopen()
    await until(lambda: not alive(pid))


@pytest.mark.long
async def test_who_knows_that_the_node_is_off_is_believed_until_it_turns_up(
    ash: Engine, birch: Engine, root: Path
) -> None:
    await pair(ash, birch)
    home, reader = await away(ash, birch, root / "stop")
    await cut(birch, ash)
    await shown(ash, JobState.DOUBT)
    assert (await ash.client.resolve(home.id, "off", "birch")).startswith(f"{home.meta.name} is lost")
    ended = await reader.ended()
    assert (ended.status, ended.text) == (None, "lost: the user confirmed that birch is off or was rebooted")
    assert (await shown(ash, JobState.LOST)).note == ended.text
    await birch.reopen()
    await shown(ash, JobState.RUNNING)
    (root / "stop").touch()
    await until(lambda: home.end is not None)
    assert home.status == 5


async def test_a_node_that_comes_back_without_the_job_lost_it(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    home, reader = await away(ash, birch, root / "stop")
    await birch.close()
    await until(lambda: reader.notices)
    await birch.reboot()
    assert (await reader.ended()).text == "lost: birch was rebooted"
    assert home.end is not None
    assert (home.end.how, home.end.attested) == (How.LOST, False)
    assert len(reader.notices) == 1  # nobody was told in between that it goes on


async def test_a_move_says_at_once_that_it_waits_for_a_node_that_is_lost(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("omcore.jobs.home.home_job.WAIT_S", 3600.0)  # for one that is only slow
    await pair(ash, birch)
    home, _ = await counting(ash, root / "stop")
    deaf_to(birch, messages.Resumed)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: home.machine.state is HomeState.COMMITTED and state_at(birch, home.id) is CopyState.RUNNING)
    await cut(birch, ash)
    view = await ash.until(lambda view: view.jobs[0].doubt is not None)
    assert view.jobs[0].doubt is not None
    assert "its move waits for birch, which does not answer" in view.jobs[0].doubt.text
    await birch.reopen()
    await moving


@pytest.mark.long
async def test_other_nodes_say_so_too_also_where_the_home_itself_is_gone(
    ash: Engine, birch: Engine, cedar: Engine, root: Path
) -> None:
    await meet(ash, birch, cedar)
    home, reader = await away(ash, birch, root / "stop")
    await cedar.until(lambda view: bool(view.jobs))
    await cut(birch, ash)
    doubt = (await shown(cedar, JobState.DOUBT)).doubt
    assert doubt is not None
    assert [choice.word for choice in doubt.choices] == ["off birch", "drop"]
    reader.task.cancel()
    await ash.close()
    await lost(cedar, "ash")
    view = await cedar.until(lambda view: view.jobs[0].doubt is not None and "its home" in view.jobs[0].doubt.text)
    assert view.jobs[0].state is JobState.DOUBT
    with pytest.raises(PeerUnreachable, match="ash, the home of that job, is not responding"):
        await cedar.client.signal(home.id, signal.SIGTERM)
    await birch.reopen()  # so that its pods are ended with it


@pytest.mark.parametrize(
    ("seconds", "words"), [(8.4, "8 s"), (119.0, "119 s"), (180.0, "3 min"), (7200.0, "2 h"), (400000.0, "5 days")]
)
def test_times_are_as_exact_as_people_need_them(seconds: float, words: str) -> None:
    assert lasting(seconds) == words
