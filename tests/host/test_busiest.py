"""Which programs used most of a node in a minute, from two readings of its processes."""

from __future__ import annotations

import pytest

from omcore.host.linux.proc import PAGE_BYTES, TICKS_PER_S
from omcore.host.linux.procfs import Stat
from omcore.host.sensors import busiest
from omcore.host.sensors.busiest import BusySensor
from omcore.types import JobId, PastProgram

JOB = JobId("ab" * 16)
ROOTS = {50: JOB}


def process(name: str, parent: int, used_s: float, ended_s: float = 0.0, start: int = 1) -> Stat:
    """One that used so many seconds itself, and so many by children that it has waited for."""
    ticks, ended = round(used_s * TICKS_PER_S), round(ended_s * TICKS_PER_S)
    return Stat(0, name, "S", parent, 0, 0, 0, -1, 0, ticks, 0, ended, 0, 0, 1, start, 10)


class Machine:
    """What /proc says."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now: dict[int, Stat] = {}
        monkeypatch.setattr(busiest.procfs, "pids", lambda: list(self.now))
        monkeypatch.setattr(busiest, "stat", lambda pid: self.now.get(pid))
        monkeypatch.setattr(busiest, "owner", lambda pid: "ana" if pid < 100 else "ben")
        monkeypatch.setattr("omcore.host.sensors.busiest.os.cpu_count", lambda: 4)


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(monkeypatch)


def test_processes_of_one_program_count_together_and_idle_ones_not_at_all(machine: Machine) -> None:
    sensor = BusySensor()
    machine.now = {1: process("init", 0, 5), 10: process("gcc", 1, 100), 11: process("gcc", 1, 7)}
    assert sensor.read(1000.0, {}) == ()  # rates need two readings
    machine.now = {
        1: process("init", 0, 5.2),
        10: process("gcc", 1, 130),
        11: process("gcc", 1, 37),
        110: process("gcc", 1, 6, start=2),  # another user's, begun since
    }
    assert sensor.read(1060.0, {}) == (
        PastProgram("gcc", "ana", 100.0, 20 * PAGE_BYTES),
        PastProgram("gcc", "ben", 10.0, 10 * PAGE_BYTES),
    )


def test_children_that_came_and_went_count_for_their_parent_but_only_since_the_last_reading(machine: Machine) -> None:
    sensor = BusySensor()
    machine.now = {
        1: process("init", 0, 0),
        20: process("make", 1, 0),
        21: process("sh", 20, 0),
        22: process("cc", 21, 40),
    }
    sensor.read(0.0, {})
    # cc used 2 s more; then it and its shell ended, and another cc that nobody saw used 10 s
    machine.now = {1: process("init", 0, 0, ended_s=500), 20: process("make", 1, 0, ended_s=52)}
    assert sensor.read(60.0, {}) == (PastProgram("make", "ana", 20.0, 10 * PAGE_BYTES),)


def test_a_pid_that_was_used_again_is_another_process(machine: Machine) -> None:
    sensor = BusySensor()
    machine.now = {30: process("old", 0, 900)}
    sensor.read(0.0, {})
    machine.now = {30: process("new", 0, 30, start=2)}
    assert [(one.name, one.cpu_percent) for one in sensor.read(60.0, {})] == [("new", 50.0)]


def test_a_job_is_one_whatever_its_processes_are_called(machine: Machine) -> None:
    sensor = BusySensor()
    machine.now = {50: process("run.sh", 1, 0), 51: process("sort", 50, 0)}
    sensor.read(0.0, ROOTS)
    machine.now = {50: process("run.sh", 1, 6), 51: process("sort", 50, 54)}
    assert sensor.read(60.0, ROOTS) == (PastProgram("run.sh", "ana", 100.0, 20 * PAGE_BYTES, JOB),)


def test_no_more_is_told_than_the_machine_has(machine: Machine) -> None:
    sensor = BusySensor()
    machine.now = {pid: process(f"p{pid}", 0, 0) for pid in range(2, 20)}
    sensor.read(0.0, {})
    machine.now = {pid: process(f"p{pid}", 0, 0, ended_s=10.0**6) for pid in range(2, 20)}
    told = sensor.read(60.0, {})
    assert len(told) == busiest.MOST
    assert {one.cpu_percent for one in told} == {400.0}
