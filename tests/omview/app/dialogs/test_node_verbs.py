"""Keys on a node: settings with their true state, stay and block at once, a drain after its plan."""

from __future__ import annotations

import re

import pytest

from omcore.types import (
    ClusterView,
    DrainRow,
    DrainView,
    JobId,
    JobState,
    Leaving,
    NodeSettings,
    ProposedMove,
    Rule,
    replace,
)
from omcore.types.balance import DependentJob
from omview.dialogs.drain import loads_after, summary
from omview.dialogs.node_actions import ending
from omview.dialogs.node_settings import changed, words
from omview.own_programs import Programs
from tests.support import demo
from tests.support.appkit import asked, running, shows, text

GOES = DrainRow(JobId("1" * 32), "ffmpeg", 1, 4, Leaving.WAITS, 64 << 20, 0.2, 0.9)
HELD = DrainRow(JobId("2" * 32), "mysqld", 1, None, Leaving.STAYS, why="mysqld is locked", hint="omview unlock mysqld")
PLAN = DrainView(1, "atlas", "drain", (GOES, HELD), expected_s=3.0)
LEFT = DrainView(1, "atlas", "drain", (replace(GOES, state=Leaving.LEFT),))


def with_settings(settings: NodeSettings) -> ClusterView:
    first, *others = demo.view().nodes
    return demo.view(nodes=(replace(first, info=replace(first.info, settings=settings)), *others))


@pytest.mark.parametrize("screen", ["1", "2"])
async def test_stay_and_block_turn_what_is_set_now(screen: str) -> None:
    client = demo.DemoClient(with_settings(NodeSettings(block=True)))
    async with running(client, screen, "S") as (app, pilot):
        assert await asked(client, pilot, "set_node") == ("set_node", "1", ("stay", "on"))
        await shows(app, pilot, "Nothing leaves atlas automatically now.")
        client.calls.clear()
        await pilot.press("B")
        assert await asked(client, pilot, "set_node") == ("set_node", "1", ("block", "off"))


async def test_settings_show_the_true_state_and_send_only_what_was_changed() -> None:
    client = demo.DemoClient(with_settings(NodeSettings(stay=True, guests_most=3)))
    async with running(client, "2", "n") as (app, pilot):
        await shows(app, pilot, "Settings of atlas.")
        rows = {
            line.split()[1]: line.split()[2]
            for line in text(app).splitlines()
            if "▌   " in line and len(line.split()) > 3
        }
        assert rows["stay"] == "on"
        assert rows["block"] == "off"
        assert rows["max-guests"] == "3"
        for key in ("down", "down", "down", "space", "down", "down", "right"):  # block on; max-guests 4
            await pilot.press(key)
        await shows(app, pilot, "Yes, set 2 settings")
        await pilot.press("y")
        assert await asked(client, pilot, "set_node") == ("set_node", "1", ("block", "on", "max-guests", "4"))


@pytest.mark.parametrize("keys", [("n",), ("escape",), ("enter", "escape"), ("y",)])
async def test_leaving_the_settings_sends_nothing(keys: tuple[str, ...]) -> None:
    client = demo.DemoClient()
    async with running(client, "n") as (app, pilot):
        await shows(app, pilot, "Settings of atlas.")
        if keys != ("y",):  # with y: nothing was changed
            await pilot.press("space")
        await pilot.press(*keys)
        await pilot.pause()
        assert not [call for call in client.calls if call[0] == "set_node"]


async def test_all_nodes_balance_after_one_question_and_none_after_another() -> None:
    client = demo.DemoClient()
    async with running(client, "6", "a") as (app, pilot):
        await shows(app, pilot, f"{len(demo.view().nodes)} nodes will balance the load.")
        await pilot.press("enter")  # the answer is no until somebody says yes
        assert not [call for call in client.calls if call[0] == "set_node"]
        await pilot.press("a", "y")
        await shows(app, pilot, "balance the load now.")
        told = sorted(call for call in client.calls if call[0] == "set_node")
        assert told == sorted(("set_node", str(node.number), ("balance", "on")) for node in demo.view().nodes)
    balancing = [
        replace(node, info=replace(node.info, settings=NodeSettings(balance=True))) for node in demo.view().nodes
    ]
    client = demo.DemoClient(demo.view(nodes=tuple(balancing)))
    async with running(client, "6", "a") as (app, pilot):
        await shows(app, pilot, "No node will balance any more.")
        await pilot.press("y")
        assert await asked(client, pilot, "set_node") == ("set_node", "1", ("balance", "off"))


async def test_a_drain_shows_its_plan_and_the_default_is_no() -> None:
    client = demo.DemoClient()
    client.drained = {"plan": (PLAN,)}
    async with running(client, "2", "D") as (app, pilot):
        await shows(app, pilot, "1 of 2 jobs can leave atlas")
        assert "stays  mysqld is locked · omview unlock mysqld" in text(app)
        assert re.search(r"ffmpeg +64M +delta +0.2 s", text(app))
        await shows(app, pilot, "People on atlas")
        assert "ben pts/5, idle 12 min" in text(app)
        await pilot.press("enter")
        await pilot.pause()
        assert [call for call in client.calls if call[0] == "drain"] == [("drain", "1", "plan", 0.0)]


async def test_yes_drains_and_says_when_it_is_safe_to_reboot(monkeypatch) -> None:
    monkeypatch.setattr("omview.own_programs.user_name", lambda _: "guest")  # who has no programs there
    client = demo.DemoClient()
    client.drained = {"plan": (replace(PLAN, rows=(GOES,)),), "drain": (replace(PLAN, running=True), LEFT)}
    async with running(client, "D") as (app, pilot):
        await shows(app, pilot, "1 job leaves atlas")
        await pilot.press("y")
        await shows(app, pilot, "safe to reboot")
        assert ("drain", "1", "drain", 0.0) in client.calls


async def test_a_drain_takes_the_users_programs_along_if_asked(monkeypatch) -> None:
    monkeypatch.setattr("omview.own_programs.user_name", lambda _: "ana")
    client = demo.DemoClient(procs=tuple(proc for proc in demo.processes() if proc.key.pid == 31201))
    client.process_checks = ()
    client.drained = {"plan": (replace(PLAN, rows=(GOES,)),), "drain": (LEFT,)}
    async with running(client, "D") as (app, pilot):
        await shows(app, pilot, "A reboot would end 1 program of yours (bash 31201)")
        await pilot.press("a", "y")
        await shows(app, pilot, "empty and safe to reboot")
        assert ("adopt", 31201, "home") in client.calls


async def test_on_a_drained_node_the_same_key_asks_and_takes_it_back() -> None:
    client = demo.DemoClient(with_settings(NodeSettings(drain=True)))
    client.drained = {"undrain": (replace(LEFT, what="undrain"),)}
    async with running(client, "D") as (app, pilot):
        await shows(app, pilot, "Undrain atlas?")
        assert not [call for call in client.calls if "undrain" in call]
        await pilot.press("y")
        await shows(app, pilot, "is no longer drained")
        assert ("drain", "1", "undrain", 0.0) in client.calls


@pytest.mark.parametrize(
    ("keys", "size", "expected"),
    [
        ((), (300, 80), "atlas  no guests  jobs stay"),
        ((), (80, 24), "no guests  jobs stay"),
        (("w",), (160, 50), "atlas no guests, jobs stay"),
        (("2",), (160, 50), "jobs leave only manually"),
        (("2",), (120, 30), "No guests come"),
    ],
)
async def test_what_is_set_shows_on_every_screen(keys: tuple[str, ...], size: tuple[int, int], expected: str) -> None:
    client = demo.DemoClient(with_settings(NodeSettings(stay=True, block=True)))
    async with running(client, *keys, size=size) as (app, _):
        assert expected in text(app)


def test_words_lead_from_one_state_to_the_other() -> None:
    before = NodeSettings(stay=True, speed=2.0)
    after = changed(changed(changed(before, "stay", 1), "speed", -1), "max-guests", 1)
    assert words(before, after) == ("stay", "off", "max-guests", "0", "speed", "1.5")
    assert words(before, before) == ()
    assert changed(NodeSettings(), "speed", -1).speed == 8.0
    assert changed(NodeSettings(guests_most=128), "max-guests", 1).guests_most == -1


def test_a_job_takes_its_tasks_along_when_its_node_is_drained() -> None:
    job = next(one for one in demo.JOBS if one.name == "ffmpeg" and one.node == 1)  # 4 tasks: of 8 cores, then of 16
    going, staying = replace(GOES, job=job.id), replace(HELD, job=demo.JOBS[2].id)
    after = loads_after(demo.view(), replace(PLAN, rows=(going, staying)))
    assert [(node.name, round(load, 2)) for node, load in after] == [("atlas", 1.81), ("delta", 0.37)]


def test_a_job_that_depends_on_the_node_takes_the_word_safe_away():
    needy = (DependentJob(GOES.job, "sim", "bash 7 waits for it there"),)
    assert "safe" not in summary("atlas", replace(PLAN, rows=(GOES,), dependent=needy))
    assert ending(replace(LEFT, dependent=needy), "drain", Programs()).endswith("bash 7 waits for it there.")
    assert "would end 1 daemon" in ending(replace(LEFT, daemons=("redis",)), "drain", Programs())


async def test_a_plan_does_not_say_that_a_job_stays_which_is_away() -> None:
    away = replace(HELD, why="it holds a lock", hint="", away=True)
    client = demo.DemoClient()
    client.drained = {"plan": (replace(PLAN, rows=(GOES, away)),)}
    async with running(client, "2", "D") as (app, pilot):
        await shows(app, pilot, "is away  it holds a lock")
    said = summary("atlas", client.drained["plan"][0])
    assert said == "1 job leaves atlas, about 3.0 s. A reboot would lose 1 job on other nodes: mysqld."
    assert summary("atlas", replace(PLAN, rows=(away,))).startswith("No job runs on atlas.")


def test_sentences_of_a_drain() -> None:
    assert summary("atlas", None).startswith("Asking where")
    empty = replace(PLAN, rows=(), away=2)
    assert "None will come or start there" in summary("atlas", empty)
    assert "2 jobs of atlas on other nodes keep" in summary("atlas", empty)
    assert ending(replace(PLAN, late=True), "drain", Programs()) == (
        "atlas: 1 job stays. The deadline passed. mysqld: mysqld is locked."
    )


async def test_the_best_next_move_is_shown_and_one_key_leads_to_it() -> None:
    job = next(one for one in demo.JOBS if one.name == "ffmpeg")
    move = ProposedMove(job.id, "ffmpeg", 1, 4, Rule.BALANCE, 95.0, (2.31, 1.31), (0.2, 1.2))
    still = tuple(one for one in demo.JOBS if one.state is not JobState.MOVING)
    client = demo.DemoClient(replace(demo.view(moves=demo.MOVES[1:], jobs=still), best_move=move))
    async with running(client, size=(160, 50)) as (app, pilot):
        line = next(line for line in text(app).splitlines() if "Best next move" in line)
        assert "ffmpeg  atlas → delta" in line
        assert "atlas 2.31 → 1.31" in line
        await pilot.press("b")
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        assert await asked(client, pilot, "migrate") == ("migrate", job.id, "4")


async def test_where_no_move_helps_there_is_no_strip_and_the_key_says_so() -> None:
    async with running(demo.DemoClient(), "b") as (app, pilot):
        await shows(app, pilot, "▌ No move would improve the balance")
        assert "Best next move" not in text(app)
