"""What users of htop and k9s do in their first minutes, and how few keys it takes from the first screen."""

from __future__ import annotations

import re
import signal

import pytest

from omcore.errors import UsageError
from omcore.types import Check, JobOutput, Movable, NodeSettings, PastEvent, PastView, ProcDelta, ProcKey, replace
from omview.app import OmView
from omview.commands import COMMANDS, NO_KEY, Situation
from omview.keymap import remapped
from omview.model import palette, typed
from omview.model.adoptable import Adoptable
from omview.model.node_words import settings_sentence
from omview.model.output_lines import MOST_LINES, Printed
from omview.model.process_list import ProcList
from tests.support import demo
from tests.support.appkit import FFMPEG, STILL, asked, running, shows, text, until

SIZE = (120, 36)
BUSY = replace(demo.processes()[0], key=ProcKey(1, 77, 1), name="calc", command="calc", cpu_percent=900.0, job=None)


def cursor(app: OmView) -> str:
    return next((line for line in text(app).splitlines() if line.startswith("▌")), "")


# ---- how many keys


async def test_the_busiest_process_takes_one_key_and_moving_it_three() -> None:
    client = demo.DemoClient(STILL, (BUSY, *demo.processes()))
    client.process_checks = ()
    async with running(client, "3", size=SIZE) as (app, pilot):
        await until(pilot, lambda: bool(re.search(r"yes +calc", cursor(app))))
        await pilot.press("m")
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        assert await asked(client, pilot, "adopt") == ("adopt", 77, "4")


async def test_why_it_cannot_move_takes_one_key() -> None:
    async with running(demo.DemoClient(STILL, (BUSY,)), "3", size=SIZE) as (app, pilot):
        await shows(app, pilot, "It is traced by gdb 9. End the debugger first.")
        assert "no: It is traced" in cursor(app)


async def test_what_a_job_needs_is_in_its_row_even_if_its_command_is_long() -> None:
    async with running(demo.DemoClient(STILL), "3", size=SIZE) as (app, pilot):
        await shows(app, pilot, "blender  fix: ")


async def test_a_drain_takes_two_keys() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "D", size=SIZE) as (_, pilot):
        await asked(client, pilot, "drain")
        await pilot.press("y")
        await until(pilot, lambda: ("drain", "1", "drain", 0.0) in client.calls)


async def test_what_happened_at_three_takes_two_keys_and_the_time() -> None:
    async with running(demo.DemoClient(), "at", size=SIZE) as (app, pilot):
        await pilot.press("3", "enter")
        await shows(app, pilot, "Events")
        assert "PAST 03:00:00" in text(app)


async def test_the_output_of_a_job_takes_two_keys_is_live_and_can_be_searched() -> None:
    client = demo.DemoClient()
    async with running(client, "3", "L", size=SIZE) as (app, pilot):
        await shows(app, pilot, "frame 200 of")
        client.printed += b"the newest\n"
        await shows(app, pilot, "the newest")
        await pilot.press("slash", "E", "space", "7", "space", "enter")
        assert ("frame 7 of" in text(app), "the newest" in text(app)) == (True, False)
        await pilot.press("G")
        await shows(app, pilot, "the newest")
        await pilot.press("escape")
        await shows(app, pilot, "move?")


# ---- the list


@pytest.mark.parametrize("chosen", [True, False])
def test_the_busiest_stay_on_the_screen_when_the_process_under_the_cursor_sinks(chosen: bool) -> None:
    shown, view = ProcList(), demo.view()
    shown.book.apply(ProcDelta((1, 2, 3, 4), (BUSY, *demo.processes()), full=True))
    shown.update(view, 100.0)
    shown.fit(5)
    shown.touched = chosen
    shown.book.apply(ProcDelta((1,), (replace(BUSY, cpu_percent=0.0),)))
    shown.update(view, 110.0)
    shown.fit(5)
    names = [seen.proc.name for seen, _ in shown.rows(shown.top, 5)]
    assert names[:3] == ["ffmpeg", "povray", "make"]
    assert names[shown.line] == ("calc" if chosen else "ffmpeg")


async def test_the_keys_of_htop_and_vi() -> None:
    client = demo.DemoClient()
    async with running(client, "3", "M", size=SIZE) as (app, pilot):
        assert "9.8G" in cursor(app)
        for keys, first in (("P", True), ("G", False), ("g g", True), ("ctrl+d", False), ("ctrl+u", True)):
            await pilot.press(*keys.split())
            assert ("ffmpeg" in cursor(app)) is first
        await pilot.press("f7", "7", "enter")
        assert await asked(client, pilot, "renice") == ("renice", FFMPEG.pid, 7)
        await pilot.press("f9", "slash", *"winch", "enter", "y")
        assert await asked(client, pilot, "signal") == ("signal", FFMPEG.id, signal.SIGWINCH)
        await pilot.press("u")
        assert re.search(r"ana .* ffmpeg, povray", cursor(app))
        await pilot.press("enter")
        await shows(app, pilot, 'user="ana"')


async def test_f6_shows_which_orders_follow() -> None:
    async with running(demo.DemoClient(), "3", "f6", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "sort by  cpu  mem  time  pid")


async def test_our_own_processes_are_hidden_and_killing_a_pod_names_its_job() -> None:
    pod = replace(BUSY, name="omview-pod", command="the-pod", cpu_percent=1.0)
    miner = replace(BUSY, key=ProcKey(1, 78, 1), name="omview-miner", command="the-miner")
    async with running(demo.DemoClient(STILL, (pod, miner, replace(demo.processes()[0], ppid=77))), "3") as (
        app,
        pilot,
    ):
        assert ("the-pod" in text(app), "the-miner" in text(app), "1 hidden" in text(app)) == (False, True, True)
        await pilot.press("I", "G", "K")
        await shows(app, pilot, "Killing this also ends the job ffmpeg.")


def test_an_engine_that_adopts_nothing_is_not_asked_about_each_row() -> None:
    known, other = Adoptable(), replace(BUSY, key=ProcKey(1, 78, 1))
    assert known.due([other], STILL, demo.NOW, cursor=False) == other.key
    known.take(BUSY.key, [Check(False, True, "no_root", "Only root")], demo.NOW, ())
    assert (known.due([other], STILL, demo.NOW, cursor=False), known.of(other, STILL).why) == (None, "Only root")


async def test_a_job_that_moves_with_a_loss_says_so_below_the_list() -> None:
    async with running(demo.DemoClient(demo.view(jobs=(replace(FFMPEG, movable=Movable.LOSS),))), "3") as (app, pilot):
        await shows(app, pilot, "can move, with a loss")


async def test_a_node_that_needs_an_update_says_so_on_its_card_and_its_screen() -> None:
    why = "it needs an update. Run on atlas: omview add birch"
    nodes = (demo.node(1), demo.node(2, needs_update=True, can_guest=False, why_not=why))
    async with running(demo.DemoClient(demo.view(nodes=nodes)), size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "needs update")
        await pilot.press("2", "right")
        await shows(app, pilot, why)


# ---- getting around


async def test_esc_leads_back_the_way_one_came_but_not_behind_a_digit() -> None:
    async with running(demo.DemoClient(STILL), "enter", "y") as (app, pilot):
        await shows(app, pilot, "5 decisions")
        for key, screen in (("escape", "node"), ("escape", "cluster"), ("2", "node"), ("escape", "node")):
            await pilot.press(key)
            assert app.current_mode == screen


@pytest.mark.parametrize(
    ("word", "title"), [("sort", "Sort processes by memory"), ("log", "Output of a job"), ("reboot", "Drain")]
)
def test_the_palette_finds_commands_of_other_screens_by_other_words(word: str, title: str) -> None:
    now = Situation("history", nodes=2)
    assert any(one.title.startswith(title) for one in palette.search(palette.further(now), word))


async def test_the_palette_goes_to_the_screen_of_a_command() -> None:
    async with running(demo.DemoClient(), "colon", *"sort", "space", *"ram", "enter") as (app, pilot):
        await shows(app, pilot, "sort mem")


def test_later_commands_give_their_keys_up_to_those_of_the_user() -> None:
    keys = {one.id: one.keys for one in remapped(COMMANDS, {"job.lock": "L", "show.tree": "T r"})}
    assert (keys["job.output"], keys["order.time"], keys["job.renice"]) == ((NO_KEY,), (NO_KEY,), ("f7",))


@pytest.mark.parametrize("size", [(80, 24), SIZE, (160, 50), (220, 60)])
async def test_the_first_screen_of_one_machine_says_who_makes_the_load(size: tuple[int, int]) -> None:
    async with running(demo.DemoClient(demo.view(nodes=STILL.nodes[:1], jobs=(), moves=())), size=size) as (app, pilot):
        await shows(app, pilot, "rsync")


async def test_a_node_at_a_glance() -> None:
    async with running(demo.DemoClient(), "2", size=SIZE) as (app, pilot):
        for words in (
            "rsync",
            "96G free, full in 2 h",
            "31G of 40G",
            "laptop",
            "Guests may come; jobs leave only manually.",
        ):
            await shows(app, pilot, words)


async def test_moves_has_what_was_left_alone_and_the_reason_of_a_move() -> None:
    async with running(demo.DemoClient(STILL), "4", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "left alone on atlas: it rests")
        await shows(app, pilot, "Why did povray go to birch?")


async def test_history_has_gpus_and_the_events_of_a_moment_that_many_newer_ones_follow() -> None:
    def recorded(span_s: float, columns: int) -> PastView:
        past = demo.recorded(span_s, columns)
        newer = tuple(PastEvent(demo.NOW - age, "started", "cc", "") for age in range(500))
        events = newer if columns > 1 else (PastEvent(demo.NOW - 7200, "lost", "at-night", ""),)
        return replace(past, events=events, nodes=(replace(past.nodes[0], gpu_percent=(33.0,) * columns),))

    client = demo.DemoClient()
    client.recorded = recorded
    async with running(client, "at", "2", "h", "enter", size=SIZE) as (app, pilot):
        await shows(app, pilot, "at-night")
        assert re.search(r"gpu .* 33% +71%", text(app))


# ---- words


def test_settings_are_one_sentence() -> None:
    some = NodeSettings(balance=True, lstay=True, guests_most=2)
    assert settings_sentence(some) == "At most 2 guests may come; only guests leave when it is loaded."
    assert settings_sentence(replace(some, stay=True, block=True)) == "No guests come; jobs leave only manually."


@pytest.mark.parametrize(
    ("words", "hours"), [("03:00", 3), ("3 a.m.", 3), ("12am", 0), ("2230", -1.5), ("yesterday 1", -23)]
)
def test_a_time_of_day_is_the_last_one_that_has_been(words: str, hours: float) -> None:
    assert typed.moment(words, demo.NOW) == demo.NOW // 86400 * 86400 + hours * 3600


@pytest.mark.parametrize("words", ["", "25:00", "13pm", "2026-02-30 1", "0001-01-01 0", "2999-01-01 1"])
def test_what_is_no_past_time_is_refused(words: str) -> None:
    with pytest.raises(UsageError):
        typed.moment(words, demo.NOW)


def test_output_becomes_bounded_plain_lines_however_it_is_cut() -> None:
    printed = Printed()
    for offset, byte in enumerate("\x1b[31mré\x1b[0m\x1b]0;title\x07d\r\n1%\r99%\r\x9bend".encode()):
        printed.take(JobOutput(((0, b""), (0, b""), (offset, bytes([byte])))))
    assert printed.lines() == ["réd", "\\x9bend"]
    printed.take(JobOutput(((0, b"x\n" * 2 * MOST_LINES), (9, b"half\nwhole\n"), (0, b""))))
    assert len(printed.lines()) == MOST_LINES + 1
    assert printed.lines()[-3:-1] == ["… earlier output is left out", "whole"]
