"""Screen 6 without a screen: which move came of a decision, and what is said once only."""

from __future__ import annotations

import pytest

from omcore.types import EventView, MoveView, Step, replace
from omview.model.decisions import LogEntry, answer, entries, last_about, move_of
from omview.screens.decisions import DecisionScreen
from tests.support import demo
from tests.support.appkit import running, shows

DECIDED = demo.decided().decisions[0]  # povray to birch, 15 s ago
MOVED = next(move for move in demo.MOVES if move.job == DECIDED.job)
MOMENTS = [(move, demo.NOW - move.started_age_s) for move in demo.MOVES]
TOLD = EventView(20, 6.9, "moved", "povray", "atlas → birch  frozen 0.42 s")


def listed(event: EventView, move: MoveView = MOVED) -> tuple[LogEntry, ...]:
    return entries((DECIDED,), [(event, demo.NOW - event.age_s)], demo.view(moves=(move,)), demo.NOW)


def test_a_move_is_told_by_its_decision_and_not_by_the_event_too() -> None:
    assert [entry.what for entry in listed(TOLD)] == ["moved"]
    assert move_of(listed(TOLD)[0], MOMENTS) == MOVED


def test_a_move_that_somebody_asked_for_is_an_event_with_its_figures() -> None:
    asked = replace(MOVED, by="ana")
    event, _ = listed(TOLD, asked)
    assert event.event == TOLD
    assert move_of(event, [(asked, demo.NOW - asked.started_age_s)]) == asked


@pytest.mark.parametrize(
    "other",
    [replace(MOVED, started_age_s=90.0), replace(MOVED, dest=3), replace(MOVED, job=demo.JOBS[0].id)],
    ids=["long before", "elsewhere", "another job"],
)
def test_another_move_is_not_taken_for_it(other: MoveView) -> None:
    assert move_of(listed(TOLD)[0], [(other, demo.NOW - other.started_age_s)]) is None


def test_an_event_speaks_of_a_move_that_ended_as_it_says() -> None:
    (event, _) = listed(replace(TOLD, kind="taken back"))
    assert move_of(event, MOMENTS) is None
    back = replace(MOVED, step=Step.BACK)
    assert move_of(event, [(back, demo.NOW - back.started_age_s)]) == back


def test_the_answer_names_both_loads_and_the_gain() -> None:
    text = answer(listed(TOLD)[0], demo.view())
    assert (
        text == "atlas had a load of 2.90 per core, birch had 0.57. "
        "After the cost of the move, it was expected to gain 9.0 s."
    )


def test_why_finds_the_decision_before_what_only_happened() -> None:
    povray, ffmpeg = (next(job for job in demo.JOBS if job.name == name) for name in ("povray", "ffmpeg"))
    started = replace(TOLD, serial=21, age_s=1.0, kind="started", subject="ffmpeg 31207")
    again = replace(started, serial=22, subject="povray 31177")
    moments = [(event, demo.NOW - event.age_s) for event in (started, again)]
    every = entries((DECIDED,), moments, demo.view(moves=(MOVED,)), demo.NOW)
    about = last_about(povray, every), last_about(ffmpeg, every), last_about(demo.JOBS[-1], every)
    assert [entry and (entry.what, entry.subject) for entry in about] == [
        ("moved", "povray"),
        ("started", "ffmpeg 31207"),
        None,
    ]


async def test_y_on_a_job_leads_to_the_last_decision_about_it() -> None:
    async with running(demo.DemoClient(), "3", "down", "y") as (app, pilot):
        await shows(app, pilot, "Why did povray go to birch?")


async def test_undo_brings_back_the_job_of_the_selected_decision() -> None:
    async with running(demo.DemoClient(), "3", "down", "y") as (app, pilot):
        await shows(app, pilot, "Why did povray go to birch?")
        assert isinstance(app.screen, DecisionScreen)
        undo = app.screen.undoable()
        assert undo is not None
        assert (undo.job, undo.node) == (DECIDED.job, DECIDED.node)
