"""The past on disk: what a minute becomes, what is read back, and what a damaged or full disk costs."""

from __future__ import annotations

import errno
import sqlite3
import stat
from pathlib import Path

import pytest

from omcore.monitor.history import FILE, KEEP_S, MOST_COLUMNS, Figures, HistoryFile, MinuteRecorder
from omcore.types import PastEvent, PastProgram, PastSeries, replace

NOW = 1_800_000_000 // 3600 * 3600


@pytest.fixture
def past(tmp_path: Path) -> HistoryFile:
    return HistoryFile(tmp_path)


def test_a_minute_is_its_highest_load_and_the_means_of_the_rest() -> None:
    recorder = MinuteRecorder()
    for second, load in ((0, 1.0), (1, 3.0), (2, None)):
        assert recorder.add(NOW + second, [Figures(1, load, 50.0, 20.0 + second, 2, 1)]) is None
    recorder.note(PastEvent(NOW + 3, "moved", "worker", "ash to birch"))
    over = recorder.add(NOW + 60, [Figures(1, 0.1)])
    assert over is not None
    at, (one,), (event,) = over
    assert (at, one) == (NOW, Figures(1, 3.0, 50.0, 20.5, 2, 1))
    assert event.subject == "worker"
    assert recorder.add(NOW + 120, []) == (NOW + 60, (Figures(1, 0.1),), ())


def test_what_happened_in_this_minute_is_told_before_it_is_written(past: HistoryFile) -> None:
    old, new, later = (PastEvent(NOW + second, "moved", name, "") for second, name in ((1, "a"), (62, "b"), (99, "c")))
    recorder = MinuteRecorder()
    recorder.note(new)
    recorder.note(later)
    past.write(NOW, [Figures(1, 1.0)], [old])
    assert past.read(NOW + 90, 3600, 60, unwritten=recorder.events).events == (new, old)
    past.write(NOW + 60, [Figures(1, 1.0)], recorder.events)  # while somebody asked
    assert past.read(NOW + 99, 3600, 60, unwritten=recorder.events).events == (later, new, old)


def test_a_node_that_was_not_heard_is_a_gap_and_not_zero(past: HistoryFile) -> None:
    past.write(NOW, [Figures(1, 1.5, 10, 40, 3, 1), Figures(2, None)], [])
    past.write(NOW + 60, [Figures(1, 0.5, 10, 60, 1, 0), Figures(2, 2.5, 10, 20, 0, 0)], [])
    view = past.read(NOW + 120, 180, 3)
    assert (view.start, view.step_s, view.oldest) == (NOW - 60, 60.0, NOW)
    assert {one.node: one.loads for one in view.nodes} == {1: (None, 1.5, 0.5), 2: (None, None, 2.5)}
    assert view.mem_percent == (None, 40.0, 40.0)
    assert view.jobs == (None, 4.0, 1.0)
    assert view.guests == (None, 1.0, 0.0)


def test_columns_of_many_minutes_take_the_highest(past: HistoryFile) -> None:
    for minute in range(120):
        past.write(NOW + 60 * minute, [Figures(7, minute / 100)], [])
    view = past.read(NOW + 7200, 7200, 4)
    assert view.step_s == 1800
    assert view.nodes[0].loads == (0.29, 0.59, 0.89, 1.19)
    assert len(past.read(NOW, 7200, 10**9).mem_percent) == MOST_COLUMNS


def test_events_come_back_newest_first_and_only_those_of_the_span(past: HistoryFile) -> None:
    events = [PastEvent(NOW + at, "moved", f"job{at}", "x") for at in (-9000, 5, 10)]
    past.write(NOW, [], events)
    assert [event.subject for event in past.read(NOW + 60, 3600, 10).events] == ["job10", "job5"]


def test_what_is_too_old_goes(past: HistoryFile) -> None:
    past.write(NOW - KEEP_S - 60, [Figures(1, 1.0)], [PastEvent(NOW - KEEP_S - 60, "lost", "a", "")])
    past.write(NOW, [Figures(1, 1.0)], [])
    assert past.read(NOW + 60, KEEP_S, 10).oldest == NOW


def test_too_much_goes_oldest_first(past: HistoryFile, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.monitor.history.MOST_BYTES", 1000)
    for minute in range(-200, 1):
        past.write(NOW + 60 * minute, [Figures(1, 1.0)], [])
    oldest = past.read(NOW, 86400, 10).oldest
    assert oldest is not None
    assert oldest > NOW - 60 * 150


def test_the_file_is_ours_alone_and_survives(past: HistoryFile, tmp_path: Path) -> None:
    past.write(NOW, [Figures(1, 1.0)], [])
    past.close()
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600
    assert HistoryFile(tmp_path).read(NOW + 60, 3600, 10).oldest == NOW


def test_a_damaged_file_is_put_aside_and_begun_anew(past: HistoryFile, tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(b"no database at all" * 100)
    past.write(NOW, [Figures(1, 1.0)], [])
    past.write(NOW + 60, [Figures(1, 2.0)], [])
    assert past.read(NOW + 120, 3600, 10).oldest == NOW + 60
    assert list(tmp_path.glob(f"{FILE}.*.damaged"))


def test_a_disk_that_refuses_costs_the_past_only(past: HistoryFile, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*args: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as refusing:
        refusing.setattr("omcore.monitor.database.os.open", full)
        past.write(NOW, [Figures(1, 1.0)], [])
        assert past.read(NOW + 60, 3600, 10).oldest is None

    def busy(*args: object, **more: object) -> sqlite3.Connection:
        raise sqlite3.OperationalError("database is locked")

    with monkeypatch.context() as refusing:
        refusing.setattr(sqlite3, "connect", busy)
        past.write(NOW, [Figures(1, 1.0)], [])
    past.write(NOW, [Figures(1, 1.0)], [])
    assert past.read(NOW + 60, 3600, 10).oldest == NOW


def test_figures_out_of_range_are_bounded(past: HistoryFile) -> None:
    past.write(NOW, [Figures(1, 10**9, 10**9, -5.0, 10**9, 10**9)], [])
    view = past.read(NOW + 60, 60, 1)
    assert view.nodes[0].loads == (655.34,)
    assert view.mem_percent == (0.0,)


def test_all_that_is_kept_of_each_node_comes_only_when_asked_for(past: HistoryFile) -> None:
    past.write(NOW, [Figures(1, 1.5, 10, 40, 3, 1), Figures(2, None)], [])
    plain, full = past.read(NOW + 60, 60, 1), past.read(NOW + 60, 60, 1, figures=True)
    assert plain.nodes[0] == PastSeries(1, (1.5,))
    assert full.nodes[0] == PastSeries(1, (1.5,), (10.0,), (40.0,), (3.0,), (1.0,))
    assert full.nodes[1] == PastSeries(2, (None,))


def test_a_node_keeps_its_busiest_programs(past: HistoryFile) -> None:
    gcc, sort = PastProgram("gcc", "ana", 80.0, 100), PastProgram("sort", "ben", 30.0, 10)
    past.write(NOW, [], [], [gcc])
    past.write(NOW + 60, [], [], [sort, replace(gcc, cpu_percent=20.0, rss_bytes=300)])
    assert past.busiest(NOW + 120, 60) == (sort, PastProgram("gcc", "ana", 20.0, 300))
    half = replace(sort, cpu_percent=15.0)  # it was not there half of the time
    assert past.busiest(NOW + 120, 120) == (PastProgram("gcc", "ana", 50.0, 200), half)


def test_nothing_kept_is_not_the_same_as_nothing_busy(past: HistoryFile) -> None:
    past.write(NOW, [], [])
    assert past.busiest(NOW + 60, 60) == ()
    assert past.busiest(NOW, 60) is None


def test_what_another_release_kept_is_passed_over(past: HistoryFile, tmp_path: Path) -> None:
    past.write(NOW, [], [])
    past.close()
    with sqlite3.connect(tmp_path / FILE) as db:
        db.execute("update busiest set programs = ?", (b"\x93\x01",))
    assert past.busiest(NOW + 60, 60) is None


def test_ones_own_minutes_go_with_their_time(past: HistoryFile) -> None:
    past.write(NOW - KEEP_S - 60, [], [])
    past.write(NOW, [], [])
    assert past.busiest(NOW - KEEP_S, 60) is None
