"""Engines that are emptied and filled again, with real moves: the plan, who cannot go, deadlines, what comes back."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest import mock

import pytest

from omcore.errors import PeerUnreachable, Refused
from omcore.handoff.inputs import Received
from omcore.handoff.records import CopyState
from omcore.moves.driver.migrate import Migrator
from omcore.protocol.messages import AskMove
from omcore.scheduling.driver import arrived, drain_plan
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.types import JobId, Leaving, MoveResult, NodeId
from tests.scheduling.drainkit import drained, owner, started, states
from tests.support.engines.kit import Engine, attached, meet, pair, spec
from tests.support.queuekit import GATE, submit, wait
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]


async def test_a_node_is_emptied_of_its_own_jobs_and_guests_and_gets_them_back(
    ash: Engine, birch: Engine, cedar: Engine
) -> None:
    await meet(ash, birch, cedar)
    own, guest, other = await started(birch), await started(ash, on="birch"), await started(ash)
    views = await drained(cedar, "birch", "drain")
    assert not views[-1].running
    assert states(views[-1]) == {own: Leaving.LEFT, guest: Leaving.LEFT}
    assert owner(birch, own) != "birch" != owner(ash, guest)
    assert owner(ash, other) == "ash"
    assert views[-1].away == 1
    await ash.until(lambda view: view.nodes[1].info.settings.drain)
    with pytest.raises(Refused, match="birch is drained: nothing starts on it"):
        await started(birch)
    with pytest.raises(Refused, match="birch is drained"):
        await started(ash, on="birch")
    assert next(move for move in ash.node.jobs.migrator.moves(0) if move.job == guest).by == "drain"

    await birch.again()  # it is rebooted, and still knows what left
    await ash.names("ash", "birch", "cedar")
    views = await drained(ash, "birch", "undrain")
    assert states(views[-1]) == {own: Leaving.LEFT, guest: Leaving.LEFT}
    assert owner(birch, own) == owner(ash, guest) == "birch"
    await ash.until(lambda view: not view.nodes[1].info.settings.drain)


async def test_undrain_waits_for_a_job_that_has_not_reached_its_files_again(ash, birch):
    await pair(ash, birch)
    job = await started(ash)
    await drained(ash, "ash", "drain")
    home = ash.node.jobs.homes[job]
    home.files_stall = True
    asyncio.get_running_loop().call_later(2.0, setattr, home, "files_stall", False)
    assert states((await drained(ash, "ash", "undrain"))[-1]) == {job: Leaving.LEFT}


async def test_a_drain_waits_until_the_home_has_confirmed_the_end_of_a_job(ash, birch, root, monkeypatch):
    await pair(ash, birch)
    script = f"until [ -e {root}/end ]; do sleep 0.05; done"
    job = await attached(ash.client.run(spec("/bin/sh", "-c", script, on="birch", detach=True)))
    copy = birch.node.jobs.copies[job]
    feed = copy.feed

    def deaf_once_ended(event):
        if not (isinstance(event, Received) and copy.record.state is CopyState.ENDED):
            feed(event)

    with monkeypatch.context() as patch:
        patch.setattr(copy, "feed", deaf_once_ended)
        (root / "end").touch()
        await until(lambda: copy.record.state is CopyState.ENDED)
        with monkeypatch.context() as short:
            short.setattr(drain_plan, "CONFIRMS_S", 0.5)
            (row,) = (await drained(birch, "birch", "drain"))[-1].staying
        assert row.why == drain_plan.UNCONFIRMED
        async for view in birch.client.drain_node("birch", "drain", 0.0):
            if states(view) == {job: Leaving.WAITS}:
                patch.undo()
    assert states(view) == {job: Leaving.ENDED}
    assert copy.record is None or copy.record.state is CopyState.GONE


@pytest.mark.long
async def test_a_job_comes_back_though_the_end_of_its_move_was_not_heard(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    gone, stays = await started(ash, on="birch"), await started(ash, on="birch")
    move: Any = ash.node.answers.nodes[AskMove]

    async def unanswered(sender: NodeId, question: AskMove) -> None:
        if question.job == gone:
            await move(sender, question)
        raise PeerUnreachable("ash does not answer.")

    ash.node.answers.nodes[AskMove] = unanswered
    with mock.patch.object(drain_plan.DrainPlan, "gone_to", return_value=None):  # the home stays silent
        await drained(birch, "birch", "drain")
    assert (owner(ash, gone), owner(ash, stays)) == ("ash", "birch")
    await birch.again()
    await birch.names("ash", "birch")
    assert states((await drained(birch, "birch", "undrain"))[-1]) == {gone: Leaving.LEFT}
    assert owner(ash, gone) == "birch"


@pytest.mark.long
async def test_a_job_that_does_not_run_where_it_went_is_named(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    moved = 'pod=$(readlink /proc/self/ns/pid); while [ "$(readlink /proc/self/ns/pid)" = "$pod" ]; do sleep 0.01; done'
    ends, stops, runs = [
        await attached(birch.client.run(spec("/bin/sh", "-c", f"{moved}; {then}", detach=True)))
        for then in ("exit 3", "kill -STOP $$", "sleep 1000")
    ]
    views = await drained(ash, "birch", "drain")
    assert {row.job: row.unseen for row in views[-1].rows} == {
        ends: "it ended with status 3 as it was moved",
        stops: "it is stopped on ash",
        runs: "",
    }


async def test_a_task_that_ends_after_its_move_fails_neither_the_drain_nor_the_undrain(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    await drained(ash, "ash", "drain")
    sweep = await submit(ash, work, [f"touch began; {GATE}"])
    await until((work / "began").exists)
    await drained(ash, "ash", "undrain")
    (task,), look = birch.node.jobs.copies, arrived.look

    async def look_late(*arguments):
        (work / "go").touch()
        assert (await wait(ash, sweep)).status == 0
        await look(*arguments)

    monkeypatch.setattr(arrived, "look", look_late)
    last = (await drained(ash, "birch", "drain"))[-1]
    assert (states(last), last.unseen) == ({task: Leaving.LEFT}, ())
    if home := ash.node.jobs.homes.get(task):
        ash.node.jobs.jobs.forget_home(home)
    assert states((await drained(ash, "birch", "undrain"))[-1]) == {task: Leaving.ENDED}


@pytest.mark.long
async def test_a_machine_that_goes_down_is_open_again_after_the_reboot_and_gets_its_jobs_back_when_told(
    ash: Engine, birch: Engine
) -> None:
    await pair(ash, birch)
    job = await started(birch)
    views = await drained(birch, "birch", "shutdown", 60.0)
    assert states(views[-1]) == {job: Leaving.LEFT}
    await ash.until(lambda view: view.nodes[1].why_not == "it is drained")
    await birch.reboot()
    await ash.until(lambda view: view.nodes[1].can_guest)
    said = [event.text for event in (await birch.names("ash", "birch")).events if event.kind == "set"]
    assert said[:2] == [
        "1 job left before the machine went down; omview undrain birch brings it back",
        "shutdown: 1 job moved",
    ]
    assert owner(birch, job) == "ash"
    assert states((await drained(ash, "birch", "undrain"))[-1]) == {job: Leaving.LEFT}
    assert owner(birch, job) == "birch"
    assert (await birch.client.snapshot()).moves[0].by == "undrain"


@pytest.mark.long
async def test_a_drain_that_the_end_of_the_engine_cut_off_goes_on(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    job = await started(birch)

    async def stuck(self: Migrator, *args: object, **more: object) -> MoveResult:
        return await asyncio.Future()

    with monkeypatch.context() as patch:
        patch.setattr(Migrator, "migrate", stuck)
        await anext(ash.client.drain_node("birch", "drain"))
        await birch.revive()
    await until(lambda: owner(birch, job) == "ash", 60)
    assert birch.node.node_settings.settings.drain
    assert states((await drained(ash, "birch", "undrain"))[-1]) == {job: Leaving.LEFT}


@pytest.mark.long
async def test_a_drain_whose_time_was_over_when_the_engine_came_back_is_said_to_be_cut_off(
    ash: Engine, birch: Engine
) -> None:
    await pair(ash, birch)
    birch.node.drain._departed.begin("drain", 1.0)
    await birch.revive()
    view = await birch.until(lambda view: any(event.kind == "error" for event in view.events))
    text = next(event.text for event in view.events if event.kind == "error")
    assert text == "drain: the engine stopped, and the deadline has passed; run it again"


async def test_a_plan_touches_nothing_and_says_who_cannot_go_and_why(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    free, locked = await started(birch), await started(birch)
    await birch.client.lock(locked, True)
    (plan,) = await drained(ash, "birch", "plan")
    rows = {row.job: row for row in plan.rows}
    assert (rows[free].state, rows[free].dest) == (Leaving.WAITS, 1)
    assert rows[free].freeze_s > 0
    assert rows[free].total_s > 0
    assert (rows[locked].state, rows[locked].dest) == (Leaving.STAYS, None)
    assert rows[locked].why.endswith("is locked")
    assert rows[locked].hint.startswith("birch says: omview unlock")
    assert plan.expected_s > 0
    assert not birch.node.node_settings.settings.drain
    assert owner(birch, free) == "birch"

    views = await drained(ash, "birch", "drain")
    assert states(views[-1]) == {free: Leaving.LEFT, locked: Leaving.STAYS}


async def test_a_job_that_has_moved_away_keeps_its_home_from_nothing(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await started(ash)
    await ash.client.migrate(job, "birch")
    (plan,) = await drained(ash, "ash", "plan")
    assert plan.rows == ()
    assert plan.away == 1


async def test_a_node_without_another_one_says_so(ash: Engine) -> None:
    job = await started(ash)
    views = await drained(ash, "ash", "drain")
    assert [(row.job, row.state, row.why) for row in views[-1].rows] == [(job, Leaving.STAYS, "there is no other node")]
    views = await drained(ash, "ash", "undrain")
    assert views[-1].rows == ()
    await started(ash)


async def test_expel_sends_the_guests_away_and_bring_calls_home(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    own, guest = await started(birch), await started(ash, on="birch")
    views = await drained(ash, "birch", "expel")
    assert states(views[-1]) == {guest: Leaving.LEFT}
    assert (owner(ash, guest), owner(birch, own)) == ("ash", "birch")
    assert birch.node.node_settings.settings.words == ("block",)
    await birch.client.set_node("birch", ("block", "off"))
    await ash.until(lambda view: not view.nodes[1].info.settings.block)
    assert (await ash.client.migrate(guest, "birch")).ok
    views = await drained(birch, "ash", "bring")
    assert states(views[-1]) == {guest: Leaving.LEFT}
    assert owner(ash, guest) == "ash"
    assert ash.node.node_settings.settings.words == ("lstay",)


@pytest.mark.long
async def test_isolate_does_both_and_rejoin_ends_it(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    away, guest = await started(birch, on="ash"), await started(ash, on="birch")
    views = await drained(birch, "birch", "isolate")
    assert states(views[-1]) == {away: Leaving.LEFT, guest: Leaving.LEFT}
    assert (owner(birch, away), owner(ash, guest)) == ("birch", "ash")
    await ash.until(lambda view: view.nodes[1].why_not == "it is isolated")
    await drained(ash, "birch", "rejoin")
    await ash.until(lambda view: view.nodes[1].can_guest)


async def test_the_deadline_leaves_what_has_not_left_and_undrain_ends_a_drain(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    job = await started(birch)
    never = asyncio.Event()
    real = Migrator.migrate

    async def stuck(self: Migrator, *args: object, **more: object) -> MoveResult:
        await never.wait()
        return await real(self, *args, **more)  # type: ignore[arg-type]

    monkeypatch.setattr(Migrator, "migrate", stuck)
    views = await drained(ash, "birch", "drain", 1.0)
    assert views[-1].late
    assert [(row.job, row.state, row.why) for row in views[-1].rows] == [(job, Leaving.STAYS, "the deadline passed")]
    assert owner(birch, job) == "birch"

    stream = ash.client.drain_node("birch", "drain")
    assert (await anext(stream)).running
    with pytest.raises(Refused, match="birch is busy: drain"):
        await drained(ash, "birch", "expel")
    monkeypatch.undo()
    views = await drained(ash, "birch", "undrain")
    assert views[-1].rows == ()
    await until(lambda: not birch.node.drain.running)
    assert owner(birch, job) == "birch"
    assert not birch.node.node_settings.settings.drain


async def test_what_was_moved_since_is_not_brought_back(ash: Engine, birch: Engine, cedar: Engine) -> None:
    await meet(ash, birch, cedar)
    job = await started(ash, on="birch")
    views = await drained(ash, "birch", "drain")
    other = {1: "cedar", 3: "ash"}[views[-1].rows[0].dest or 0]
    assert (await ash.client.migrate(job, other)).ok
    views = await drained(ash, "birch", "undrain")
    assert [(row.state, row.why) for row in views[-1].rows] == [(Leaving.STAYS, "it has been moved since")]
    assert owner(ash, job) == other


async def test_a_job_has_left_though_the_reply_to_its_move_was_lost(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await started(ash, on="birch")
    copy = birch.node.jobs.copies[job]
    move: Any = ash.node.answers.nodes[AskMove]

    async def unanswered(sender: NodeId, question: AskMove) -> None:
        await move(sender, question)
        await until(lambda: copy.record is None or copy.record.state is CopyState.GONE)
        raise PeerUnreachable("ash does not answer.")

    ash.node.answers.nodes[AskMove] = unanswered
    assert states((await drained(birch, "birch", "drain"))[-1]) == {job: Leaving.LEFT}


async def test_a_job_that_ended_before_its_turn_has_not_left(ash: Engine) -> None:
    drain, one = ash.node.drain, LeavingJob(JobId("job"), "sleep", NodeId("home"), dest=NodeId("dest"))
    with mock.patch.object(drain, "_going", {one.job: one}):
        await drain._cancel_moves("the deadline passed")
    assert one.state is Leaving.ENDED
    assert not drain._departed.jobs


@pytest.mark.parametrize("cancelled", [True, False])
async def test_a_job_that_somebody_else_moved_has_left_and_is_not_brought_back(ash, birch, cedar, cancelled):
    await meet(ash, birch, cedar)
    job, drain, turn = await started(ash, on="birch"), birch.node.drain, asyncio.Event()
    move = drain._move

    async def late(*args):
        await turn.wait()
        await move(*args)

    async def slow(_):
        """A plan waits for every node, and busy ones answer after the drain has given up."""
        await asyncio.Event().wait()

    with mock.patch.object(drain, "_move", late):
        other = {1: 3, 3: 1}[(await drain.do("drain", 0.0)).rows[0].dest]
        assert (await ash.client.migrate(job, str(other))).ok
        await until(lambda: not drain._plan.leaving("drain"))
        if cancelled:
            drain._limit.reschedule(0)
        else:
            turn.set()
        with mock.patch.object(drain._plan, "_home_plan", side_effect=slow):
            await drain.leave(0.0)
    assert [(row.state, row.dest) for row in drain.view().rows] == [(Leaving.LEFT, other)]
    assert (await drained(birch, "birch", "undrain"))[-1].rows == ()


async def test_simultaneous_requests_start_one_drain(ash: Engine) -> None:
    drain, asked, answered = ash.node.drain, asyncio.Event(), asyncio.Event()
    with (
        mock.patch.object(drain._plan, "find_places", mock.Mock(side_effect=lambda _: asked.wait())),
        mock.patch.object(drain, "_run", mock.Mock(side_effect=lambda _: answered.wait())) as run,
    ):
        both = asyncio.gather(drain.do("drain", 0.0), drain.do("drain", 0.0))
        asyncio.get_running_loop().call_soon(asked.set)  # after both have begun
        await both
        answered.set()
        await drain.leave(0.0)
    assert run.call_count == 1
