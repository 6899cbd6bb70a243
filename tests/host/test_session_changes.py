"""Who came and who went, between readings of sessions."""

from __future__ import annotations

from omcore.host.sensors.session_changes import LOOK_S, SETTLE_S, SessionTracker
from omcore.types import Connection, ProcKey, SessionView, replace

LINE = Connection("10.0.0.2", 22, "10.0.0.9", 50000)


def session(pid: int, age_s: float, tty: str = "pts/1") -> SessionView:
    key = ProcKey(2, pid, 100 + pid)
    return SessionView(key, key, "ana", tty, True, LINE, "", age_s, 0.0, "bash", None, 0, 1)


def test_of_the_first_reading_nothing_is_new() -> None:
    comings = SessionTracker()
    assert comings.compare((session(1, 500.0),), 1000.0) == []
    assert comings.compare((session(1, 501.0),), 1001.0) == []


def test_who_comes_and_goes_is_told_once_with_how_long_it_lasted() -> None:
    comings = SessionTracker()
    comings.compare((), 1000.0)
    (came,) = comings.compare((session(1, 4.0),), 1010.0)
    assert (came.opened, came.at, came.origin) == (True, 1006.0, "10.0.0.9")
    assert came.words() == "came from 10.0.0.9, pts/1"
    assert comings.compare((session(1, 5.0),), 1011.0) == []
    (left,) = comings.compare((), 1030.0)
    event = left.event(2, 1033.0)
    assert (event.node, event.opened, event.lasted_s, event.age_s) == (2, False, 24.0, 3.0)
    assert replace(left, view=session(1, 0.0, "")).words() == "left, no terminal"
    assert comings.compare((), 1031.0) == []


def test_a_pid_used_again_is_another_session() -> None:
    comings = SessionTracker()
    comings.compare((session(1, 0.0),), 1000.0)
    again = replace(session(1, 1.0), key=ProcKey(2, 1, 999))
    assert sorted(coming.opened for coming in comings.compare((again,), 1010.0)) == [False, True]


def test_it_is_looked_soon_after_terminals_change_and_else_seldom() -> None:
    comings = SessionTracker()
    assert comings.due(frozenset("0"), 100.0)
    comings.compare((), 100.5)
    assert not comings.due(frozenset("0"), 101.0)
    assert not comings.due(frozenset("01"), 102.0)
    assert not comings.due(frozenset("012"), 103.0)  # which puts it off no more
    assert comings.due(frozenset("012"), 102.0 + SETTLE_S)
    assert not comings.due(frozenset("012"), 102.0 + SETTLE_S + LOOK_S - 1.0)
    assert comings.due(frozenset("012"), 102.0 + SETTLE_S + LOOK_S)
