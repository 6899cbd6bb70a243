"""Keys in, questions to the engine and words on the screen out."""

from __future__ import annotations

import asyncio
import gc
import json
import re
from pathlib import Path

import pytest
from textual import events

from omcore.client import Client
from omcore.errors import LOSS, EngineUnreachable, Refused
from omcore.protocol.requests import Decisions, SessionsSeen
from omcore.types import (
    NO_CHOICE,
    AlertView,
    Check,
    Choice,
    ClusterView,
    DoubtView,
    JobId,
    JobState,
    MoveChoice,
    MovePlan,
    MoveResult,
    NodeState,
    PastAlert,
    PastView,
    ProcDelta,
    ProcKey,
    ProcView,
    RuleView,
    replace,
)
from omcore.types.losses import unaccepted
from omview.app import OmView
from omview.saved_layouts import SavedLayouts
from omview.screens.base import OmScreen
from omview.screens.processes import ProcessScreen
from omview.widgets.canvas import Canvas
from tests.support import demo
from tests.support.appkit import FFMPEG, MYSQLD, POVRAY, STILL, asked, running, shows, text, until


async def test_the_cluster_screen_shows_every_node() -> None:
    async with running(demo.DemoClient()) as (app, _):
        for word in ("atlas", "birch", "cedar", "delta", "2.31", "ffmpeg", "Events", "1 moving"):
            assert word in text(app)


@pytest.mark.parametrize(("key", "word"), [("2", "Load per core"), ("3", "move?"), ("4", "median freeze")])
async def test_digits_change_the_screen(key: str, word: str) -> None:
    async with running(demo.DemoClient(), key) as (app, pilot):
        await shows(app, pilot, word)
        await pilot.press("1")
        await shows(app, pilot, "Events")


async def test_m_then_y_moves_the_job_under_the_cursor_to_the_best_node() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        assert "best: gains 18% speed" in text(app)
        await pilot.press("y")
        assert await asked(client, pilot, "migrate") == ("migrate", FFMPEG.id, "4")
        await shows(app, pilot, "frozen 0.61 s")
        assert "U bring it back" in text(app)


@pytest.mark.parametrize("key", ["n", "escape"])
async def test_a_move_is_cancelled(key: str) -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press(key)
        await shows(app, pilot, "move?")
        assert not [call for call in client.calls if call[0] == "migrate"]


@pytest.mark.parametrize(
    ("keys", "node"), [(("2",), "2"), (("down", "down"), "3"), (("k",), "4"), (("9", "down"), "4")]
)
async def test_digits_and_arrows_choose_the_target(keys: tuple[str, ...], node: str) -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press(*keys, "tab", "enter")
        assert (await asked(client, pilot, "migrate"))[2] == node


async def test_u_brings_the_last_move_back() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        await shows(app, pilot, "frozen 0.61 s")
        moved = replace(FFMPEG, node=4)
        client.push(replace(STILL, jobs=(moved, *STILL.jobs[1:])))
        await until(pilot, lambda: app.view is not None and app.view.jobs[0].node == 4)
        client.calls.clear()
        await pilot.press("U")
        await shows(app, pilot, "Move ffmpeg from")
        await shows(app, pilot, "frozen about")
        await pilot.press("y")
        assert await asked(client, pilot, "migrate") == ("migrate", FFMPEG.id, "1")


async def test_h_asks_with_home_chosen() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "down", "h") as (app, pilot):
        await shows(app, pilot, "Move povray from birch to atlas (home)?")
        await shows(app, pilot, "frozen about")
        await pilot.press("y")
        assert await asked(client, pilot, "migrate") == ("migrate", POVRAY.id, "1")


async def test_a_refused_move_says_why_and_that_the_job_stays() -> None:
    client = demo.DemoClient(STILL)
    client.result = MoveResult(FFMPEG.id, "atlas", "delta", False, error="delta ran out of memory.", hint="Free some.")
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        await shows(app, pilot, "stays on atlas")
        assert "delta ran out of memory. Free some." in text(app)
        assert app.undo is None


async def test_a_job_without_a_plan_says_why() -> None:
    client = demo.DemoClient(STILL)
    client.refuse = Refused("It holds a GPU.", "Run it without.")
    async with running(client, "3", "m") as (app, pilot):
        await until(
            pilot, lambda: any("It holds a GPU" in part for t in app.toasts for line in t.lines for part, _ in line)
        )


async def test_a_running_move_shows_steps_and_bytes() -> None:
    client = demo.DemoClient(STILL)
    client.move_gate = asyncio.Event()
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        await asked(client, pilot, "migrate")
        move = replace(demo.MOVES[0], job=FFMPEG.id, source=1, dest=4)
        client.push(replace(STILL, moves=(move, *STILL.moves)))
        await shows(app, pilot, "1.4 of 2.2 GiB")
        assert "Moving ffmpeg" in text(app)
        client.move_gate.set()
        await shows(app, pilot, "Moved ffmpeg")


async def test_the_toast_names_what_a_move_has_lost() -> None:
    class Loses(demo.DemoClient):
        async def migrate(self, *words, **options):
            return replace(await super().migrate(*words, **options), losses=("its port stays behind",))

    async with running(Loses(STILL), "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        await shows(app, pilot, "Warning: its port stays behind.")


@pytest.mark.parametrize("shown", [True, False])
async def test_a_move_accepts_the_losses_that_its_dialog_shows_and_asks_about_others(shown) -> None:
    port = Check.warning("tcp_listen", "ffmpeg 7 listens on 0.0.0.0:80: it is reached at the other node", loss=True)

    class Loses(demo.DemoClient):
        listens = shown

        async def plan(self, *words):
            plan = await super().plan(*words)
            return replace(plan, checks=(port,) * self.listens)

        async def migrate(self, *words, accept, **options):
            self.listens = True
            if unaccepted([port], accept):
                raise Refused(port.text, code=LOSS)
            return await super().migrate(*words, **options)

    async with running(Loses(STILL), "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        if not shown:
            await shows(app, pilot, "Move ffmpeg with a loss?")
            await shows(app, pilot, "listens on 0.0.0.0:80")
            await pilot.press("y")
        await shows(app, pilot, "Moved ffmpeg")


async def test_a_process_that_is_no_job_is_adopted_if_it_may_be() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"sshd: ana", "enter", "m") as (app, pilot):
        await shows(app, pilot, "Cannot move")
        await shows(app, pilot, "It is traced by gdb 9.")
        await pilot.press("escape")
        client.process_checks = ()
        await pilot.press("m")
        await shows(app, pilot, "Adopt and move sshd")
        await shows(app, pilot, "a deputy replaces it")
        await pilot.press("y")
        await shows(app, pilot, "Moved sshd")
        assert [call for call in client.calls if call[0] == "adopt"] == [("adopt", 31190, "4")]


async def test_a_refused_process_can_move_with_the_ancestor_that_the_plan_offers() -> None:
    class Offering(demo.DemoClient):
        async def plan_process(self, pid, container=False):
            plan = await super().plan_process(pid)
            return replace(plan, checks=()) if pid == 77 else replace(plan, ancestor=make)

    first = demo.processes()[0]
    make, client = replace(first, key=replace(first.key, pid=77), name="make", command="make -j2"), Offering(STILL)
    async with running(client, "3", "slash", *"sshd: ana", "enter", "m", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "a move it with make (PID 77)")
        await pilot.press("a")
        await shows(app, pilot, "Adopt and move make")
        await pilot.press("y")
        assert await asked(client, pilot, "adopt") == ("adopt", 77, "4")


async def test_a_asks_and_makes_a_process_a_job_where_it_is() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"sshd: ana", "enter", "a") as (app, pilot):
        await shows(app, pilot, "Make sshd (PID 31190) a job?")
        await pilot.press("enter")  # no
        await pilot.press("a", "y")
        await shows(app, pilot, "sshd (PID 31190) is a job now. m moves it.")
        assert [call for call in client.calls if call[0] == "adopt"] == [("adopt", 31190, "home")]


async def test_n_has_the_settings_of_the_node_on_which_the_process_runs() -> None:
    async with running(demo.DemoClient(STILL), "3", "slash", *"povray", "enter", "n") as (app, pilot):
        await shows(app, pilot, "Settings of birch.")


async def test_a_right_click_shows_what_can_be_done_with_what_is_there() -> None:
    async with running(demo.DemoClient(STILL), "3", size=(120, 40)) as (app, pilot):
        line = next(i for i, line in enumerate(text(app).splitlines()) if "povray" in line)
        await pilot.click(Canvas, offset=(8, line), button=3)
        await shows(app, pilot, "Move povray to …")


async def test_a_process_of_another_node_is_adopted_there() -> None:
    others = tuple(proc for proc in demo.processes() if proc.key.node == 2 and proc.name == "cron")
    client = demo.DemoClient(STILL, others)
    client.process_checks = ()
    async with running(client, "3", "end", "m") as (app, pilot):
        await shows(app, pilot, "Adopt and move cron from birch to")
        await pilot.press("y")
        await asked(client, pilot, "adopt")


async def test_l_locks_and_unlocks_at_once() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "l") as (app, pilot):
        assert await asked(client, pilot, "lock") == ("lock", FFMPEG.id, True)
        await shows(app, pilot, "is locked and stays where it is")
        client.calls.clear()
        await pilot.press("slash", *"mysqld", "enter", "l")
        assert await asked(client, pilot, "lock") == ("lock", MYSQLD.id, False)


async def test_a_locked_job_says_why_it_does_not_move() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"mysqld", "enter", "m") as (app, pilot):
        await shows(app, pilot, "it is locked")


async def test_k_sends_the_chosen_signal_after_a_yes() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "K") as (app, pilot):
        await shows(app, pilot, "Send a signal to ffmpeg")
        await pilot.press("down", "y")
        assert await asked(client, pilot, "signal") == ("signal", FFMPEG.id, 2)


async def test_k_on_a_plain_process_names_it_by_its_key_and_enter_sends_nothing() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"udevd", "enter", "K") as (app, pilot):
        await shows(app, pilot, "Send a signal to")
        await pilot.press("enter", "escape")
        await shows(app, pilot, "move?")
        await pilot.press("K")
        await shows(app, pilot, "Send a signal to")
        await pilot.press("9", "y")
        call = await asked(client, pilot, "signal_process")
        assert isinstance(call[1], ProcKey)
        assert call[2] == 9


async def test_z_stops_a_job() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "z") as (app, pilot):
        await shows(app, pilot, "Stop ffmpeg?")
        assert not any(call[0] == "signal" for call in client.calls)
        await pilot.press("y")
        assert await asked(client, pilot, "signal") == ("signal", FFMPEG.id, 19)
        await shows(app, pilot, "Press z to continue")


async def test_the_filter_works_while_it_is_typed_and_esc_clears_it() -> None:
    async with running(demo.DemoClient(), "3", "slash", *"cpu>300") as (app, pilot):
        await shows(app, pilot, "3 of 402 shown")
        assert "make" not in text(app).split("move?")[0]
        await pilot.press("escape")
        assert isinstance(app.screen, ProcessScreen)
        assert app.screen.text == "cpu>300"
        await pilot.press("escape")
        await shows(app, pilot, "286 of 402 shown")


async def test_the_cursor_goes_with_its_job_to_the_other_node() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"python", "enter") as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        await until(pilot, lambda: screen.job_at_cursor() is not None)
        job = screen.job_at_cursor()
        assert job is not None
        old = screen.proc_at_cursor()
        assert old is not None
        other = next(n for n in (2, 3) if n != job.node)
        jobs = tuple(replace(each, node=other) if each.id == job.id else each for each in STILL.jobs)
        client.push(demo.view(moves=demo.MOVES[1:], jobs=jobs, serial=2))
        await until(pilot, lambda: app.view is not None and app.view.serial == 2)  # told before the process goes
        client.deltas.put_nowait(ProcDelta((job.node,), gone=(old.key,)))
        await until(pilot, lambda: old.key not in screen.list.book.procs)
        screen.redraw()
        on_the_way = screen.job_at_cursor()
        assert on_the_way is not None
        assert on_the_way.id == job.id
        new = replace(old, key=ProcKey(other, 77, 5))
        client.deltas.put_nowait(ProcDelta((other,), changed=(new,)))
        await until(pilot, lambda: new.key in screen.list.book.procs)
        screen.redraw()
        assert screen.proc_at_cursor() == new


async def test_the_details_have_every_reason_with_its_fix(monkeypatch: pytest.MonkeyPatch) -> None:
    made = demo.plan_for(FFMPEG)
    reasons = tuple(Check(False, True, f"code{n}", f"Reason {n}.", f"Fix {n}.") for n in range(8))
    there = Check(False, True, "file_missing", "/srv/a is not here", "Copy it.")
    birch = replace(made.targets[1], ok=False, reason=there.text, checks=(there,))
    made = replace(made, checks=reasons, targets=(made.targets[0], birch))
    monkeypatch.setattr(demo, "plan_for", lambda job: made)
    keys = ("3", "slash", *"ffmpeg", "enter", "enter")
    async with running(demo.DemoClient(STILL), *keys, size=(120, 60)) as (app, pilot):
        await shows(app, pilot, "Reason 7.")
        assert all(f"Fix {n}." in text(app) for n in range(8))
        await shows(app, pilot, "Copy it.")


async def test_a_process_that_is_no_job_is_asked_about_on_its_page() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"sshd: ana", "enter") as (app, pilot):
        await shows(app, pilot, "of 402 shown")
        assert not [call for call in client.calls if call[0] == "plan_process"]
        await pilot.press("enter")
        await shows(app, pilot, "It is traced by gdb 9.")
        assert "End the debugger first." in text(app)
        assert ("plan_process", 31190) in client.calls


async def test_a_screenshot_can_be_taken_of_a_dialog(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    async with running(demo.DemoClient(STILL), "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await pilot.press("ctrl+e")
        await until(pilot, lambda: bool(list(tmp_path.glob("*.svg"))))
        await shows(app, pilot, "Yes, move it")


async def test_quick_typing_goes_where_it_belongs() -> None:
    async with running(demo.DemoClient(STILL), "3") as (app, pilot):
        for key in ("slash", *"make", "enter", "m"):  # all at once, as over a slow link
            app.post_message(events.Key(key, {"slash": "/", "enter": "\r"}.get(key, key)))
        await shows(app, pilot, "Move make")
        await pilot.press("escape")
        await shows(app, pilot, "of 402 shown   esc clear")
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        assert screen.text == "make"
        assert not app.paused


async def test_a_wrong_filter_keeps_the_last_one_that_worked() -> None:
    async with running(demo.DemoClient(), "3", "slash", *"ffmpeg", "enter") as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        screen.set_filter("cpu>>5")
        await shows(app, pilot, "cpu>>5: a number is expected after >")
        assert screen.rows_count() == 1
        screen.set_filter("nothing-has-this")
        await shows(app, pilot, "Nothing matches nothing-has-this. 402 processes are hidden.")


async def test_tab_finds_instead_of_hiding_and_f3_goes_on() -> None:
    async with running(demo.DemoClient(STILL), "3", "slash", *"user=chen") as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        few = screen.rows_count()
        await pilot.press("tab")
        await shows(app, pilot, f"{few} of 402 match")
        assert screen.rows_count() == 402
        await pilot.press("home", *"job ", "enter")  # incremental: each letter looks again
        first = screen.proc_at_cursor()
        assert first is not None
        assert (first.user, first.job is not None) == ("chen", True)
        met = {first.key}
        for _ in range(20):
            await pilot.press("f3")
            found = screen.proc_at_cursor()
            assert found is not None
            assert found.user == "chen"
            met.add(found.key)
        assert len(met) > 1
        await pilot.press("escape")
        await shows(app, pilot, "286 of 402 shown")
        await pilot.press("f3", *"gnuplot", "enter")  # nothing to look for: it asks
        await until(pilot, lambda: "gnuplot" in getattr(screen.proc_at_cursor(), "command", ""))


async def test_the_cursor_follows_its_process() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "down", "down") as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        chosen = screen.list.key
        busy = tuple(
            replace(proc, cpu_percent=500.0 + proc.key.pid) for proc in client.procs if proc.command.startswith("cron")
        )
        client.deltas.put_nowait(ProcDelta((1, 2, 3, 4), busy))
        await until(pilot, lambda: any(proc.cpu_percent > 500 for proc in screen.list.book.procs.values()))
        screen.list.stale = True
        app.redraw()
        assert screen.list.key == chosen
        assert screen.list.rows()[0][0].proc.name == "cron"
        gone = next(proc for proc in client.procs if proc.key == chosen)
        client.deltas.put_nowait(ProcDelta((1, 2, 3, 4), (), (gone.key,)))
        await until(pilot, lambda: gone.key not in screen.list.book.procs)
        app.redraw()
        assert screen.list.key != chosen
        assert screen.list.current() is not None


async def test_a_broken_process_list_is_asked_for_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omview.app.LIST_RETRY_S", 0.01)
    client = demo.DemoClient(STILL)
    async with running(client, "3") as (app, pilot):
        client.deltas.put_nowait(None)
        await shows(app, pilot, "The process list stopped: the list broke")
        await until(pilot, lambda: client.calls.count(("processes", ())) == 2)


async def test_waiting_for_a_plan_is_said_in_words() -> None:
    client = demo.DemoClient(STILL)
    gate = asyncio.Event()
    plan = client.plan

    async def slow(job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        await gate.wait()
        return await plan(job)

    async with running(client, "3") as (app, pilot):
        client.plan = slow  # type: ignore[method-assign]
        await pilot.press("m")
        await shows(app, pilot, "Asking where ffmpeg could go …")
        await pilot.press("y", "2")
        gate.set()
        await shows(app, pilot, "Yes, move it")
        assert not [call for call in client.calls if call[0] == "migrate"]
        await pilot.press("y")
        assert (await asked(client, pilot, "migrate"))[2] == "2"


async def test_a_node_that_refuses_or_is_not_there_is_no_target_and_nor_is_another_instead() -> None:
    client = demo.DemoClient(STILL)
    plan = client.plan

    async def choosy(job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        made = await plan(job)
        birch = replace(made.targets[0], node=2, ok=False, reason="it is full.", hint="Drain it.")
        return replace(made, targets=(*(each for each in made.targets if each.node != 2), birch))

    client.plan = choosy  # type: ignore[method-assign]
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "frozen about")
        await pilot.press("2")
        await shows(app, pilot, "birch refuses: it is full. Drain it.")
        await pilot.press("y", "tab", "7")
        await shows(app, pilot, "There is no node 7.")
        await pilot.press("y")
        assert "frozen about" not in text(app)
        await pilot.press("4")
        await shows(app, pilot, "frozen about")
        await pilot.press("y")
        assert (await asked(client, pilot, "migrate"))[2] == "4"


async def test_brackets_choose_the_node_and_a_node_lists_its_jobs_that_are_away() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "right_square_bracket", "right_square_bracket") as (app, pilot):
        await until(pilot, lambda: ("processes", (2,)) in client.calls)
        await shows(app, pilot, "gnuplot → delta")
        await pilot.press("left_square_bracket")
        await until(pilot, lambda: ("processes", (1,)) in client.calls)
        await pilot.press("backslash")
        await shows(app, pilot, "All 4 nodes")


async def test_order_tree_and_jobs_only() -> None:
    async with running(demo.DemoClient(), "3", "o") as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        assert screen.list.order == "mem"
        await pilot.press("O", "t", "J")
        assert (screen.list.reversed, screen.list.as_tree, screen.list.jobs_only) == (True, True, True)
        assert screen.rows_count() == len(demo.JOBS)
        await pilot.press("escape")
        assert not screen.list.jobs_only
        await pilot.press("enter")
        await shows(app, pilot, "Can it move?")


async def test_m_on_a_node_lists_its_jobs() -> None:
    async with running(demo.DemoClient(), "right", "m") as (app, pilot):
        await until(pilot, lambda: isinstance(app.screen, ProcessScreen) and app.screen.rows_count() > 0)
        assert isinstance(app.screen, ProcessScreen)
        assert (app.screen.list.only, app.screen.list.jobs_only) == (2, True)


async def test_hidden_screens_ask_for_nothing() -> None:
    client = demo.DemoClient()
    async with running(client, "3", "1") as (app, pilot):
        await shows(app, pilot, "Events")
        assert not [worker for worker in app.workers if worker.group == "list" and worker.is_running]


async def test_equal_pictures_draw_nothing() -> None:
    async with running(demo.DemoClient(), "3") as (app, pilot):
        canvas = app.screen.query_one(Canvas)
        await pilot.pause()
        drawn: list[object] = []
        canvas.refresh = lambda *regions, **_: drawn.append(regions)  # type: ignore[assignment,method-assign]
        app.redraw()
        assert not drawn


async def test_when_the_engine_goes_the_picture_stays_and_it_tries_again() -> None:
    client, other = demo.DemoClient(), demo.DemoClient()
    attempts: list[int] = []

    async def connect() -> Client:
        attempts.append(1)
        if len(attempts) == 1:
            raise EngineUnreachable("nobody answers")
        return other

    async with running(client, connect=connect) as (app, pilot):
        client.gone = "the engine ended"
        client.push()
        await shows(app, pilot, "engine gone, next try in 1 s")
        assert "atlas" in text(app)
        await pilot.press("ctrl+l")
        await until(pilot, lambda: len(attempts) == 1)
        await pilot.press("ctrl+l")
        await until(pilot, lambda: app.live)
        await shows(app, pilot, "live")


async def test_a_cut_line_to_another_machine_is_called_so_with_the_reason() -> None:
    client = demo.DemoClient()

    async def fails() -> Client:
        raise EngineUnreachable("ash asks for a password, and nobody is there to type it.")

    async with running(client, connect=fails, host="ana@ash") as (app, pilot):
        client.gone = "The line to ana@ash was cut."
        client.push()
        await shows(app, pilot, "no connection to ana@ash, next try in")
        await shows(app, pilot, "The line to ana@ash was cut.")
        await pilot.press("ctrl+l")
        await shows(app, pilot, "ash asks for a password")


async def test_without_a_way_back_it_says_so() -> None:
    client = demo.DemoClient()
    async with running(client) as (app, pilot):
        client.gone = "the engine ended"
        client.push()
        await shows(app, pilot, "engine gone")
        assert "next try" not in text(app)
        assert "m move a job" not in text(app)


async def test_q_quits_at_once_when_nothing_moves() -> None:
    async with running(demo.DemoClient(STILL), "q") as (app, _):
        assert app.return_value == 0


async def test_q_asks_while_something_moves_and_says_what_it_means() -> None:
    embedded = demo.view(engine="embedded")
    async with running(demo.DemoClient(embedded), "q") as (app, pilot):
        await shows(app, pilot, "1 job is moving.")
        assert "The engine runs in this window" in text(app)
        await pilot.press("enter")
        await shows(app, pilot, "Events")
        await pilot.press("q")
        await shows(app, pilot, "1 job is moving.")
        await pilot.press("y")
    assert app.return_value == 0


async def test_help_is_made_from_the_table_and_typing_searches() -> None:
    async with running(demo.DemoClient(), "3", "question_mark", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "migrate: choose where")
        await pilot.press(*"unlock")
        await until(pilot, lambda: "migrate: choose where" not in text(app))
        assert "lock, unlock" in text(app)
        await pilot.press("escape", "escape")
        await shows(app, pilot, "cpu %")


async def test_the_palette_does_what_its_line_says() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "ctrl+p", *"lock ffm", "enter") as (app, pilot):
        assert await asked(client, pilot, "lock") == ("lock", FFMPEG.id, True)


async def test_the_palette_runs_commands_with_arguments() -> None:
    async with running(demo.DemoClient(), "colon", *"go to migr", "enter") as (app, pilot):
        await until(pilot, lambda: app.current_mode == "migrations")


@pytest.mark.parametrize("size", [(59, 20), (38, 9), (80, 15)])
async def test_small_windows_are_still_useful(size: tuple[int, int]) -> None:
    async with running(demo.DemoClient(), size=size) as (app, _):
        assert "2.31" in text(app)
        assert "quit" in text(app)


async def test_the_smallest_window_shows_the_name() -> None:
    app = OmView(demo.DemoClient(), clock=demo.clock)
    async with app.run_test(size=(19, 2)) as pilot:
        await until(pilot, lambda: app.view is not None)
        app.redraw()
        assert text(app).strip() == "omview"
        await pilot.resize_terminal(100, 30)
        await shows(app, pilot, "birch")


async def test_resizing_keeps_the_data() -> None:
    async with running(demo.DemoClient(), "3", "down", size=(160, 50)) as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        key = screen.list.key
        await pilot.resize_terminal(80, 24)
        await shows(app, pilot, "4 Moves")
        assert screen.list.key == key


def _lost(number: int) -> ClusterView:
    nodes = tuple(demo.node(n, state=NodeState.LOST, age_s=20.0) if n == number else demo.node(n) for n in (1, 2, 3, 4))
    return demo.view(nodes=nodes)


async def test_a_lost_node_says_what_follows() -> None:
    async with running(demo.DemoClient(_lost(3)), "right", "right", size=(100, 30)) as (app, pilot):
        await shows(app, pilot, "lost, silent for 20 s")
        assert "1 node lost" in text(app)
        await pilot.press("enter")
        await shows(app, pilot, "cedar has not responded for 20 s")


async def test_themes_and_pause_and_copy() -> None:
    async with running(demo.DemoClient(), "3", "ctrl+t") as (app, pilot):
        assert app.theme == "om-day"
        await pilot.press("p")
        await shows(app, pilot, "paused")
        await pilot.press("p", "ctrl+y")
        await until(pilot, lambda: app.clipboard == " ".join(FFMPEG.command))


@pytest.mark.parametrize(
    ("keys", "copied"),
    [
        (("down",), "birch"),
        (("space", "space"), "atlas,birch"),
        (("2",), " ".join(FFMPEG.command)),
        (("3", "space", "space"), f"{' '.join(FFMPEG.command)}\n{' '.join(POVRAY.command)}"),
        (("4",), " ".join(FFMPEG.command)),
        (("4", "tab"), "22 Nov 09:40:52  povray (ana)  atlas → birch  moved, frozen 0.42 s, 922 MiB in 8.1 s"),
        (("5",), "ana  laptop → atlas  pts/2  ffmpeg -i /srv/video/talk-2026.mkv out.mp4"),
        (("6",), "22 Nov 09:40:52  moved  povray  atlas → birch: atlas had a load of 2.90 per core, birch had"),
        (("7",), "22 Nov 09:36\natlas  2."),
    ],
)
async def test_ctrl_y_copies_what_the_cursor_is_on(keys: tuple[str, ...], copied: str) -> None:
    async with running(demo.DemoClient(STILL), *keys, size=(120, 40)) as (app, pilot):
        await until(pilot, lambda: not {"Asking"} & set(text(app).split()))
        await pilot.press("ctrl+y")
        await shows(app, pilot, "Copied")
        assert app.clipboard.startswith(copied)


async def test_the_mouse_rests_on_what_is_cut_and_sees_the_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omview.screens.base.HINT_S", 0.001)
    async with running(demo.DemoClient(STILL), "3", size=(80, 24)) as (app, pilot):
        lines = text(app).splitlines()
        row, whole = next(i for i, line in enumerate(lines) if "31207" in line), "-c:v libx265 -preset slow"
        assert whole not in text(app).replace("\n", " ")
        await pilot.hover(Canvas, offset=(60, row))
        await shows(app, pilot, whole)
        await pilot.press("down")
        await until(pilot, lambda: whole not in text(app))
    async with running(demo.DemoClient(), "V", size=(100, 30)) as (app, pilot):  # cells without names
        row, line = next((i, line) for i, line in enumerate(text(app).splitlines()) if "cedar     3" in line)
        await pilot.hover(Canvas, offset=(line.index("0.6"), row))
        await until(pilot, lambda: text(app).splitlines()[row + 1].count("cedar") == 1)


async def test_clicks_do_what_they_point_at() -> None:
    async with running(demo.DemoClient(), size=(100, 30)) as (app, pilot):
        y = next(i for i, line in enumerate(text(app).splitlines()) if "cedar" in line)
        await pilot.click(Canvas, offset=(10, y))
        await until(pilot, lambda: app.node == 3)
        x = text(app).splitlines()[0].index("3 Proc")
        await pilot.click(Canvas, offset=(x, 0))
        await until(pilot, lambda: app.current_mode == "processes")
        await until(pilot, lambda: isinstance(app.screen, ProcessScreen) and app.screen.rows_count() > 0)
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        await until(pilot, lambda: "povray" in text(app))
        lines = text(app).splitlines()
        await pilot.click(Canvas, offset=(8, next(i for i, line in enumerate(lines) if "povray" in line)))
        await until(pilot, lambda: screen.job_at_cursor() is not None and screen.job_at_cursor() != FFMPEG)
        await pilot.click(Canvas, offset=(lines[5].index("mem"), 5))
        await until(pilot, lambda: screen.list.order == "mem")


@pytest.mark.long
async def test_tab_goes_from_chart_to_chart_and_enter_zooms_the_chosen_one() -> None:
    async with running(demo.DemoClient(STILL), "2", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Disk written")
        met = []
        for _ in range(12):
            await pilot.press("tab", "enter")
            await shows(app, pilot, "on top")
            met.append(text(app).partition("   the last")[0].rpartition("▌")[2].strip())
            await pilot.press("escape")
        assert len(set(met)) == 11
        assert {"Load per core", "CPU", "Memory", "Swap", "Disk read", "Waited for a core", "Temperature"} <= set(met)


async def test_the_zoomed_cores_are_those_of_the_chosen_node() -> None:
    async with running(demo.DemoClient(STILL), "2", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Cores")
        await pilot.press("tab", "enter")
        await shows(app, pilot, "Cores of atlas")
        first = text(app)
        assert all(f"core {core}" in first for core in range(8))
        await pilot.press("down")
        await until(pilot, lambda: text(app) != first)
        await pilot.press("left")  # delta, the last one: of many cores the busiest
        await shows(app, pilot, "Cores of delta")
        await shows(app, pilot, "the busiest 8 of 128")


async def test_details_show_how_busy_a_process_was() -> None:
    async with running(demo.DemoClient(STILL), "3", size=(160, 50)) as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        await until(pilot, lambda: screen.list.current() is not None)
        seen = screen.list.current()
        assert seen is not None
        assert "5 min" not in text(app)
        screen.list.book.trails.take(ProcDelta((seen.proc.key.node,), (seen.proc,)), {}, app.clock() - 200)
        app.redraw()
        await shows(app, pilot, "5 min")


async def test_charts_of_a_node_go_back_as_far_as_one_wants() -> None:
    async with running(demo.DemoClient(STILL), "2", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "now 09:41")
        await pilot.press("plus", "plus", "plus", "enter")
        await shows(app, pilot, "the last 2 minutes")
        await pilot.press("escape", "minus", "enter")
        await shows(app, pilot, "the last 5 minutes")


async def test_the_zoomed_chart_names_every_line() -> None:
    async with running(demo.DemoClient(), "g", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "the last 10 minutes")
        for name in demo.NAMES:
            assert name in text(app)
        await pilot.press("right", "escape")
        assert app.node == 2


async def test_foreign_text_is_never_markup() -> None:
    evil = ProcView(ProcKey(1, 666, 1), 1, "[red]eve", "R", 900.0, 1024, 1.0, 1, "x", "[bold]x[/bold] [link=y]")
    client = demo.DemoClient(procs=(*demo.processes(), evil))
    async with running(client, "3") as (app, pilot):
        await shows(app, pilot, "[bold]x[/bold]")


@pytest.mark.parametrize("size", [(60, 16), (80, 24), (100, 30), (139, 33), (160, 50), (240, 70)])
@pytest.mark.parametrize("screen", ["cluster", "node", "processes", "migrations"])
async def test_every_size_draws(screen: str, size: tuple[int, int]) -> None:
    async with running(demo.DemoClient(_lost(2)), size=size) as (app, pilot):
        app.go(screen)
        await until(pilot, lambda: isinstance(app.screen, OmScreen) and screen == app.screen.NAME)
        await shows(app, pilot, "? help")
        sheet = app.screen.query_one(Canvas).sheet
        assert (sheet.width, sheet.height) == size
        assert "? help" in text(app).splitlines()[-1]


DOUBT = DoubtView(
    "delta was rebooted after the job was handed to it. atlas still has it, stopped at the cut",
    (Choice("rerun", "it goes on on atlas from the cut"), Choice("drop", "it is given up")),
    cut_age_s=125.0,
    holder=1,
    missing=4,
)


def with_doubt(**more: object) -> ClusterView:
    job = replace(POVRAY, state=JobState.DOUBT, pid=0, doubt=replace(DOUBT, **more))  # type: ignore[arg-type]
    return demo.view(moves=(), jobs=(job, *(one for one in demo.JOBS if one.id != job.id)))


async def test_a_doubt_is_shown_with_its_choices_and_nothing_is_chosen_before_somebody_does() -> None:
    client = demo.DemoClient(with_doubt())
    async with running(client, "4") as (app, pilot):
        await shows(app, pilot, "In doubt")
        assert "frozen 2 min" in text(app), text(app)
        assert "rerun or drop" in text(app)
        await pilot.press("d")
        await shows(app, pilot, "it goes on on atlas from the cut")
        assert "stopped copy on atlas" in text(app)
        await pilot.press("y", "right", "enter")  # nothing is chosen yet: the button that is pressed says no
        await until(pilot, lambda: isinstance(app.screen, OmScreen))
        assert not [call for call in client.calls if call[0] == "resolve"]
        await pilot.press("d", "1", "y")
        assert await asked(client, pilot, "resolve") == ("resolve", POVRAY.id, "rerun", "")
        await shows(app, pilot, "It goes on.")


async def test_a_job_in_doubt_has_a_row_though_it_has_no_process() -> None:
    client = demo.DemoClient(with_doubt())
    async with running(client, "3", "J") as (app, pilot):
        await shows(app, pilot, f"{POVRAY.name} in doubt: d decides")


@pytest.mark.parametrize(("size", "words"), [((80, 24), "─ in doubt"), ((160, 50), "─ doubt")])
async def test_details_of_a_doubt_promise_no_move(size: tuple[int, int], words: str) -> None:
    client = demo.DemoClient(with_doubt())
    async with running(client, "3", "J", "slash", *"povray", "enter", size=size) as (app, pilot):
        await shows(app, pilot, words)
        assert "Where it could go" not in text(app)
        assert "best " not in text(app)


async def test_the_title_of_the_history_is_whole_in_a_small_terminal() -> None:
    async with running(demo.DemoClient(), "4") as (app, pilot):
        await pilot.resize_terminal(80, 24)
        await shows(app, pilot, "─ 3 moved, 1 taken back, 1 refused   median freeze 0.50 s")


async def test_an_oath_names_the_node_by_its_number() -> None:
    client = demo.DemoClient(with_doubt(waits=True, choices=(Choice("off delta", "it is off"),)))
    async with running(client, "4", "d", "1", "y") as (_, pilot):
        assert await asked(client, pilot, "resolve") == ("resolve", POVRAY.id, "off", "4")


async def test_a_job_whose_home_is_gone_runs_and_can_be_taken_over() -> None:
    orphan = with_doubt(waits=True, runs=True, cut_age_s=None, choices=(Choice("takeover", "it becomes its home"),))
    client = demo.DemoClient(orphan)
    async with running(client, "4", "d", "1") as (app, pilot):
        await shows(app, pilot, "runs, but its home is not responding")
        await shows(app, pilot, "Yes, takeover")
        await pilot.press("y")
        assert await asked(client, pilot, "resolve") == ("resolve", POVRAY.id, "takeover", "")


async def test_a_job_whose_node_is_gone_has_one_row_and_can_be_given_up() -> None:
    choices = (Choice("off delta", "it is lost"), Choice("drop", "it is given up"))
    unheard = with_doubt(waits=True, unheard_s=40.0, cut_age_s=None, choices=choices)
    client = demo.DemoClient(unheard)
    async with running(client, "3", "J") as (app, pilot):
        await shows(app, pilot, f"{POVRAY.name} may be lost: d decides")
        assert text(app).count("povray") == 1, text(app)  # not those that ran there
        await pilot.press("d", "2")
        await shows(app, pilot, f"{POVRAY.name} may be lost.")
        assert "stopped copy" not in text(app)
        await pilot.press("y")
        assert await asked(client, pilot, "resolve") == ("resolve", POVRAY.id, "drop", "")


async def test_a_signal_that_waits_is_not_called_sent() -> None:
    client = demo.DemoClient()
    client.signal_waits = "SIGTERM waits for it: its node does not answer."
    async with running(client, "3", "J", "K", "y") as (app, pilot):
        await shows(app, pilot, "SIGTERM waits for it")
        assert "Sent" not in text(app)


async def test_x_takes_the_running_move_back() -> None:
    client = demo.DemoClient()
    async with running(client, "4", "x") as (app, pilot):
        assert (await asked(client, pilot, "cancel_move"))[0] == "cancel_move"
        await shows(app, pilot, "It stays where it is.")


async def test_what_would_be_refused_can_be_asked_for_in_another_way() -> None:
    client = demo.DemoClient(STILL)
    plan = client.plan
    missing = Check(False, True, "file_missing", "/opt/tool is not here", "omview migrate --files home")
    talks = Check(False, True, "tcp_established", "ffmpeg has an open connection to 10.0.0.9:80")
    gate = asyncio.Event()

    async def picky(job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        if choice != NO_CHOICE:
            await gate.wait()
        made = replace(await plan(job, choice), rss_bytes=1 << 20).with_policy(choice.files or "check")
        checks = (missing,) if made.policy == "check" else ()
        targets = [replace(one, ok=one.ok and not checks, reason="no tool", checks=checks) for one in made.targets]
        own = made.checks if choice.tcp else (*made.checks, talks)
        return replace(made, targets=tuple(targets), checks=own, tcp=choice.tcp or "refuse")

    client.plan = picky  # type: ignore[method-assign]
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "f files check   c connections refuse")
        await pilot.press("f")
        await shows(app, pilot, "asking …")
        await pilot.press("y", "c")  # nothing is moved, nor asked twice, before the answer
        gate.set()
        await shows(app, pilot, "f files home")
        await pilot.press("c")
        await shows(app, pilot, "c connections close")
        assert not [call for call in client.calls if call[0] == "migrate"]
        await pilot.press("y")
        assert (await asked(client, pilot, "migrate"))[3] == MoveChoice("home", "close")


async def test_what_goes_along_and_what_is_lost_there_is_said_before_the_move() -> None:
    client = demo.DemoClient(STILL)
    plan = client.plan

    async def carrying(job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        made = await plan(job)
        told = (
            Check(True, False, "files_along", "7.0 MiB of files go along first, while it runs"),
            Check(False, False, "directory_covered", "No new files can be made in /opt/tool there"),
        )
        best = replace(made.targets[0], files_bytes=7 << 20, checks=told)
        return replace(made, targets=(best, *made.targets[1:]))

    client.plan = carrying  # type: ignore[method-assign]
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "Yes, move it")
        await shows(app, pilot, "7.0 MiB of files go along first, while it runs")
        await shows(app, pilot, "No new files can be made in /opt/tool there")


async def test_m_on_a_session_opens_the_move_dialog_of_its_program() -> None:
    async with running(demo.DemoClient(STILL), "5") as (app, pilot):
        await shows(app, pilot, "tmux: python train.py")
        await pilot.press("slash", *"tmux", "enter", "m")
        await shows(app, pilot, "move python from atlas")


async def test_sessions_are_shown_grouped_and_followed_to_their_processes() -> None:
    async with running(demo.DemoClient(), "5", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "9 sessions  of 5 people")
        for words in ("laptop → atlas → delta", "phone → birch", "If atlas goes down, 6 sessions of 3 people end."):
            assert words in text(app)
        await pilot.press("g")
        await shows(app, pilot, "grouped by node")
        await pilot.press("g", "g", "down", "enter")
        await until(pilot, lambda: isinstance(app.screen, ProcessScreen))
        assert "tty=pts/0" in text(app)
        await pilot.press("5")
        await shows(app, pilot, "grouped by person")


async def test_a_session_ends_only_after_a_yes() -> None:
    client = demo.DemoClient()
    async with running(client, "5", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "laptop → atlas")
        first = client.people.sessions[0]
        await pilot.press("X")
        await shows(app, pilot, "lose their terminal")
        assert "ffmpeg" in text(app)
        await pilot.press("enter")
        await until(pilot, lambda: "lose their terminal" not in text(app))
        assert not any(call[0] == "signal_process" for call in client.calls)
        await pilot.press("X")
        await shows(app, pilot, "lose their terminal")
        await pilot.press("y")
        call = await asked(client, pilot, "signal_process")
        assert call[1:] == (first.holder, 15)
        await shows(app, pilot, f"Disconnected {first.user} from")


async def test_decisions_say_why_and_what_was_seen() -> None:
    async with running(demo.DemoClient(STILL), "6", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Why did povray go to birch?")
        for words in (
            "2 moved automatically   2 left alone   1 not moved",
            "stay is on there",
            "gain 9.0 s",
            "omview why povray",
        ):
            assert words in text(app)
        await pilot.press("v", "down")
        await shows(app, pilot, "But holds card0.")
        assert "ffmpeg" not in text(app)
        await pilot.press("v")
        await shows(app, pilot, "shown: left alone")
        await pilot.press("v")
        await shows(app, pilot, "shown: events")
        assert "Why did" not in text(app)
        await pilot.press("v", "up", "up", "up", "m")
        await shows(app, pilot, "Yes, move it")


async def test_the_node_that_is_looked_at_tells_its_cores_disks_and_sessions() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "2", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "busy, last 10 min")
        for words in ("Disk written", "205 MiB", "temp", "198.51.100.7  pts/5"):
            assert words in text(app)
        assert "Rscript" not in text(app)
        await pilot.press("right_square_bracket", "right_square_bracket")
        await shows(app, pilot, "Rscript")  # cedar: a part of a machine, its disks are not its own
        assert "Disk written" not in text(app)
        assert {call for call in client.calls if call[0] == "hardware"} >= {("hardware", 1), ("hardware", 3)}


async def test_the_charts_of_a_node_begin_with_what_it_remembers() -> None:
    client = demo.DemoClient()
    async with running(client, "2", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Disk read")
        assert "nothing recorded yet" not in text(app)
        app.node = 3  # it says nothing of the time before; our engine's history does, but not of its network
        app.redraw()
        await until(pilot, lambda: text(app).count("nothing recorded yet") == 2)
        assert len([call for call in client.calls if call[0] == "past"]) == 2  # one for each node


async def test_a_small_terminal_has_each_figure_of_a_node_in_a_line_with_its_past() -> None:
    async with running(demo.DemoClient(STILL), "2", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "81 °C")
        lines = [line for line in text(app).splitlines() if line.startswith((" cores", " cpu", " wait", " temp"))]
        assert len(lines) == 4
        for words in ("▇ ", "mem", "41.2 GiB", "swap", "205 MiB", "net ↓"):
            assert words in "".join(lines)


async def test_without_a_node_there_is_nobody_to_ask() -> None:
    client = demo.DemoClient(demo.view(nodes=(), jobs=(), moves=()))
    async with running(client, "2") as (app, pilot):
        await pilot.pause()
        assert app.current_mode == "node"
        assert not [call for call in client.calls if call[0] == "hardware"]
        client.push(demo.view())
        await shows(app, pilot, "100%")


async def test_nothing_is_asked_of_a_node_that_nobody_looks_at() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "2", "1") as (app, _):
        assert not [worker for worker in app.workers if worker.group == "node" and worker.is_running]


def exported(place: Path) -> list[dict[str, object]]:
    """The lines of the one file that was written there."""
    (file,) = place.iterdir()
    return [json.loads(line) for line in file.read_text().splitlines()]


async def test_what_is_listed_is_exported_as_json_lines(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    async with running(demo.DemoClient(STILL), "6", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Why did povray go to birch?")
        await pilot.press("v", "e")
        await shows(app, pilot, "Saved 3 lines to")
        lines = exported(tmp_path)
        assert [(line["name"], line["to"]) for line in lines] == [
            ("povray", "birch"),
            ("blender", "delta"),
            ("xz", "cedar"),
        ]
        assert lines[0]["time"] == demo.NOW - 15
        assert "age_s" not in lines[0]
        await pilot.press("e")  # within the same second: what was saved stays
        await shows(app, pilot, "Not exported: File exists")
        assert exported(tmp_path) == lines


async def test_the_loads_before_and_after_a_move_are_drawn_with_its_moment() -> None:
    async with running(demo.DemoClient(STILL), "6", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "load, 5 min before and after")
        await pilot.press("v", "v")
        await shows(app, pilot, "Why did ffmpeg stay on atlas?")
        assert "before and after" not in text(app)


async def test_nothing_decided_says_so_and_who_was_silent() -> None:
    client = demo.DemoClient(replace(STILL, events=()))
    client.decided = Decisions((), ("cedar",))
    async with running(client, "6", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "No decisions or events yet")
        assert "cedar did not answer" in text(app)


async def test_history_has_a_cursor_spans_and_what_happened_around_it() -> None:
    async with running(demo.DemoClient(), "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "one column is 6 min")
        for words in ("Load per core", "memory", "guests", "Events", "after 28 min"):
            assert words in text(app)
        before = text(app)
        await pilot.press("left", "comma")
        await until(pilot, lambda: text(app) != before)
        await pilot.press("minus")
        await shows(app, pilot, "one column is 12 min")
        await pilot.press("plus", "plus", "plus")
        await shows(app, pilot, "one column is 1 min")
        await pilot.press("0", "1")
        await shows(app, pilot, "atlas")


async def test_history_tells_the_busiest_programs_of_the_time_under_the_cursor() -> None:
    client = demo.DemoClient()
    async with running(client, "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "cc1plus")
        call = await asked(client, pilot, "then")
        assert call == ("then", (4, 3, 2, 1), 86400 / 2 / 125)
        lines = text(app).splitlines()
        place = next(line for line, row in enumerate(lines) if "Top programs then" in row)
        assert "no answer: cedar" in lines[place]
        assert re.search(r"python +ben +atlas +602% +201% now", lines[place + 1])  # a job that still runs
        assert re.search(r"· cc1plus +chen +atlas +410% ", lines[place + 2])  # no job: nobody knows of it now
        client.calls.clear()
        await pilot.press("left")
        await asked(client, pilot, "then")
    async with running(demo.DemoClient(), "7", size=(80, 40)) as (app, pilot):
        await shows(app, pilot, "cc1plus")
        assert "Events" in text(app)


async def test_history_of_nothing_says_so() -> None:
    client = demo.DemoClient()
    client.recorded = lambda span_s, columns: PastView(0.0, 60.0, (), (), (), (), (), None)
    async with running(client, "7", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "Nothing recorded yet.")


async def test_a_line_is_written_to_a_terminal() -> None:
    client = demo.DemoClient()
    async with running(client, "5", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "laptop → atlas")
        await pilot.press("w")
        await shows(app, pilot, "Write to ana")
        await pilot.press(*"go", "space", *"home", "enter")
        call = await asked(client, pilot, "tell")
        assert call[1:] == (client.people.sessions[0].key, "go home")
        await shows(app, pilot, "ana was told.")
        await pilot.press("w")
        await shows(app, pilot, "Write to ana")
        await pilot.press("x", "escape")
        await until(pilot, lambda: "Write to" not in text(app))
        assert sum(call[0] == "tell" for call in client.calls) == 1


async def test_a_node_that_does_not_say_who_is_there_is_named() -> None:
    client = demo.DemoClient()
    client.people = replace_people(client.people, silent=(3,))
    async with running(client, "5", size=(120, 40)) as (app, pilot):
        await shows(app, pilot, "cedar did not answer: sessions there are missing.")


async def test_nobody_is_logged_in() -> None:
    client = demo.DemoClient()
    client.people = SessionsSeen(())
    async with running(client, "5", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "Nobody is logged in.")
        await pilot.press("enter", "f", "m", "g", "down")
        assert "Nobody is logged in." in text(app)


def replace_people(seen: SessionsSeen, silent: tuple[int, ...]) -> SessionsSeen:
    return SessionsSeen(seen.sessions, seen.events, silent)


async def test_an_alert_is_told_once_marked_and_counted() -> None:
    hot = AlertView("load>2 -> notify, mark", 1, "atlas", 61.0, ("notify", "mark"))
    client = demo.DemoClient(replace(STILL, alerts=(hot,)))
    async with running(client) as (app, pilot):
        await shows(app, pilot, "atlas: load>2 -> notify, mark")
        assert "! 1 alert" in text(app)
        assert re.search(r"! +1 +atlas", text(app))
        await pilot.press("escape")
        client.push(replace(STILL, alerts=(replace(hot, age_s=62.0),), serial=5))
        await until(pilot, lambda: app.view is not None and app.view.serial == 5)
        assert not app.toasts


async def test_a_rule_is_tried_before_it_is_kept() -> None:
    client = demo.DemoClient(STILL)
    rule = "load>2 -> lock"
    holds = (AlertView(rule, 1, "atlas", 0.0, ("lock",)),)
    async with running(client, "exclamation_mark") as (app, pilot):
        await shows(app, pilot, "No rules yet")
        client.ruled = (RuleView(rule, "nodes", ("lock",), False, holds, (PastAlert(1, demo.NOW, 60.0),), 86400.0),)
        await pilot.press(*rule, "enter")
        await shows(app, pilot, "atlas  true now")
        await shows(app, pilot, "would have fired for atlas and held 1 min more")
        assert "locks and moves are only reported" in text(app)
        await pilot.press("ctrl+y", "escape", "escape")
        assert app.clipboard == 'alerts = ["load>2 -> lock"]'
        await shows(app, pilot, "Copied the line for config.toml")


async def test_keys_of_ones_own_are_pressed_and_shown() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", size=(160, 50), keys={"job": {"lock": "z", "stop": "l"}}) as (app, pilot):
        await shows(app, pilot, "z lock")
        await pilot.press("z")
        assert await asked(client, pilot, "lock") == ("lock", FFMPEG.id, True)
        await pilot.press("l", "y")
        assert await asked(client, pilot, "signal") == ("signal", FFMPEG.id, 19)
        await pilot.press("f12")
        await shows(app, pilot, "job.lock")
        assert re.search(r"z +job\.lock", text(app))


async def test_a_mistake_in_the_keys_is_said_and_the_usual_ones_hold() -> None:
    async with running(demo.DemoClient(STILL), keys={"job.lock": "t"}) as (app, pilot):
        await shows(app, pilot, "t would be both job.lock and show.tree")
        await pilot.press("escape", "3")
        await shows(app, pilot, "l lock")


async def test_a_view_is_saved_shown_again_and_outlives_the_app(tmp_path: Path) -> None:
    place = tmp_path / "face.json"
    async with running(demo.DemoClient(STILL), "3", memory=SavedLayouts.read(place)) as (app, pilot):
        await pilot.press("t", "slash", *"user=chen", "enter", "v", *"chen", "enter")
        await shows(app, pilot, "Saved this view as chen")
        await pilot.press("escape", "escape", "t", "o", "5")
        await pilot.press("v")
        await shows(app, pilot, "processes  filter user=chen")
        await pilot.press("enter")
        await until(pilot, lambda: isinstance(app.screen, ProcessScreen))
        assert isinstance(app.screen, ProcessScreen)
        assert (app.screen.text, app.screen.list.as_tree, app.screen.list.order) == ("user=chen", True, "cpu")
        await pilot.press("O", "q")
    async with running(demo.DemoClient(STILL), "3", memory=SavedLayouts.read(place)) as (app, pilot):
        assert isinstance(app.screen, ProcessScreen)
        assert (app.screen.text, app.screen.list.as_tree, app.screen.list.reversed) == ("user=chen", True, True)


async def test_a_view_is_saved_under_a_part_of_another_name(tmp_path: Path) -> None:
    memory = SavedLayouts.read(tmp_path / "face.json")
    async with running(demo.DemoClient(STILL), "3", memory=memory) as (app, pilot):
        await pilot.press("v", *"chen", "enter")
        await shows(app, pilot, "Saved this view as chen")
        await pilot.press("t", "v", *"ch", "down", "delete", "enter")
        assert list(memory.views) == ["chen", "ch"]
        await pilot.press("v", *"ch", "delete")  # the exact name is selected
        assert list(memory.views) == ["chen"]


async def test_verbs_act_on_all_that_is_tagged_after_one_question() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "slash", *"user=chen job", "enter", size=(160, 50)) as (app, pilot):
        await pilot.press("asterisk", "l")
        await shows(app, pilot, "Lock 3 jobs? They stay where they are.")
        await pilot.press("enter")  # the default is no
        assert not [call for call in client.calls if call[0] == "lock"]
        await pilot.press("l", "y")
        await shows(app, pilot, "Locked 3 of 3.")
        assert len([call for call in client.calls if call[0] == "lock"]) == 3
        await pilot.press("K")
        await shows(app, pilot, "Send TERM to")
        await pilot.press("escape", "escape", "escape", "escape")
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        assert not screen.list.tagged
        await pilot.press("home", "space", "down", "down", "ctrl+@")
        assert len(screen.list.tagged) == 4


async def test_tagged_jobs_move_each_to_its_node() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "3", "space", "m", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "1 of 1 can")
        await pilot.press("y")
        assert (await asked(client, pilot, "migrate"))[1] == FFMPEG.id


async def test_a_second_key_after_a_jump_does_not_end_the_app() -> None:
    async with running(demo.DemoClient(STILL), "3") as (app, pilot):
        await pilot.press("ctrl+o")
        jump = app.screen
        for _ in range(2):  # the second is on its way when the first has closed it
            jump.post_message(events.Key("full_stop", "."))
        await until(pilot, lambda: app.screen is not jump)
        await pilot.press("2")
        await shows(app, pilot, "Programs here")


async def test_a_key_typed_behind_quit_finds_no_screen_and_is_dropped() -> None:
    async with running(demo.DemoClient(STILL)) as (app, _):
        pass
    assert not app.screen_stack
    key = events.Key("3", "3")
    key._set_forwarded()  # the screen had it and gave it back, then it was gone
    await app.on_event(key)


async def test_programs_columns_and_jumps() -> None:
    async with running(demo.DemoClient(STILL), "3", "g", size=(160, 50)) as (app, pilot):
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        await shows(app, pilot, "by program")
        assert screen.rows_count() < 402
        await pilot.press("enter")
        await until(pilot, lambda: screen.text.startswith("name="))
        await pilot.press("escape", "c", "down", "down", "down", "space", "escape")
        await pilot.pause()
        assert "cpu" in screen.hidden
        assert "cpu %" not in text(app)
        await pilot.press("ctrl+o")
        await pilot.press("e")  # the fifth spot from the top: the tab of the sessions
        await until(pilot, lambda: app.current_mode == "sessions")
        await pilot.press("ctrl+o", "escape")
        assert app.current_mode == "sessions"


async def test_a_slow_line_gets_a_picture_every_five_seconds_and_news_at_once() -> None:
    client, now = demo.DemoClient(STILL), [demo.NOW - demo.NOW % 60 + 1.0]
    app = OmView(client, clock=lambda: now[0], slow=True)
    async with app.run_test(size=(160, 50)) as pilot:
        await shows(app, pilot, "atlas")
        await pilot.pause()  # the first size draws once more
        assert "slow line" in text(app)
        busier = replace(STILL.jobs[0], cpu_percent=1.0)
        drawn = app.screen.query_one(Canvas).sheet
        client.push(replace(STILL, jobs=(busier, *STILL.jobs[1:]), serial=5))
        await until(pilot, lambda: app.view is not None and app.view.serial == 5)
        app._tick()
        assert app.screen.query_one(Canvas).sheet is drawn
        now[0] += 4.0
        app._tick()
        assert app.screen.query_one(Canvas).sheet is not drawn
        drawn = app.screen.query_one(Canvas).sheet
        client.push(replace(STILL, jobs=(replace(busier, node=3), *STILL.jobs[1:]), serial=6))
        await until(pilot, lambda: app.screen.query_one(Canvas).sheet is not drawn)


async def test_e_shows_what_a_process_has_and_typing_searches() -> None:
    async with running(demo.DemoClient(STILL), "3", "e") as (app, pilot):
        await shows(app, pilot, "Files  80  the first 57 of 80")
        await pilot.press(*"lang")
        await shows(app, pilot, "LANG=C.UTF-8")
        assert "part-" not in text(app)
        await pilot.press("escape", "escape")
        assert isinstance(app.screen, ProcessScreen)


async def test_a_dialog_that_is_clicked_twice_answers_once_and_closes_nothing_else() -> None:
    async with running(demo.DemoClient(), "3", "question_mark") as (app, pilot):
        below, dialog = app.screen_stack[-2:]
        dialog.dismiss()
        dialog.dismiss()
        await pilot.pause()
        assert app.screen is below


@pytest.mark.parametrize("turns", [0, 1, 2])
async def test_quitting_right_after_a_request_prints_no_warning(turns, recwarn):
    client = demo.DemoClient()
    async with running(client) as (app, _):
        app.ask(client.hardware(1), "hardware")
        polling = asyncio.create_task(app.feed.node(1, lambda hardware, sessions: None))
        for _ in range(turns):
            await asyncio.sleep(0)
        polling.cancel()
        app.workers.cancel_all()
        await asyncio.wait([polling])
    del app, polling
    gc.collect()
    assert [str(one.message) for one in recwarn if "never awaited" in str(one.message)] == []
