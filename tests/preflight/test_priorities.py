"""What a job asked of its machine is told as a loss where another cannot give it."""

from __future__ import annotations

import os
import resource

import pytest

from omcore.capture.kinds.process import settings
from omcore.preflight import priorities

HERE = os.sched_getaffinity(0)
AWAY = max(HERE) + 1000


def told(name: str, value: str) -> list[str]:
    return [check.text for check in priorities.missing([("worker 7", name, value)]) if check.loss and not check.fatal]


def test_a_processor_that_is_not_here_is_a_loss() -> None:
    assert told(settings.CPUS, str(min(HERE))) == []
    assert told(settings.CPUS, str(AWAY)) == [
        f"worker 7 is to run on processor {AWAY}, not all of which are here: it runs on any of these"
    ]
    assert told(settings.CPUS, f"{min(HERE)},{AWAY}")[0].endswith(f"it runs on {min(HERE)}")


def test_priorities_are_a_loss_where_no_right_to_them_is(monkeypatch: pytest.MonkeyPatch) -> None:
    lower = os.getpriority(os.PRIO_PROCESS, 0) - 1
    for may in (True, False):
        monkeypatch.setattr(priorities, "_may", lambda _, may=may: may)
        monkeypatch.setattr(resource, "getrlimit", lambda _: (0, 0))
        assert len(told(settings.SCHEDULER, "1 10 0")) == (not may)
        assert len(told(settings.SCHEDULER, f"0 0 {lower}")) == (not may)
        assert len(told(settings.IO, str(1 << 13 | 4))) == (not may)
        assert told(settings.SCHEDULER, "3 0 19") == told(settings.IO, str(3 << 13)) == []


def test_the_usual_oom_score_is_no_loss_under_an_engine_whose_own_systemd_has_raised(monkeypatch):
    monkeypatch.setattr(priorities, "_may", lambda _: False)
    monkeypatch.setattr(settings, "look", lambda _: {settings.OOM: "200"})
    assert (len(told(settings.OOM, "0")), len(told(settings.OOM, "-100"))) == (0, 1)


def test_what_a_newer_node_tells_is_passed_over() -> None:
    assert told("colour", "red") == told(settings.CPUS, "all") == []
