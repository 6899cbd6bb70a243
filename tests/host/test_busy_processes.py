"""Which processes of a job could be busy on several nodes."""

from __future__ import annotations

from omcore.host.sensors.busy_processes import units
from omcore.host.sensors.task_meter import _Task


def tasks(*rows: tuple[int, int, float]) -> dict[int, _Task]:
    """Each: PID, parent, how busy."""
    return {pid: _Task(ppid, 10 * pid, float(pid), 0.0, 0, 1000, 0.0, rate) for pid, ppid, rate in rows}


def test_busy_children_of_a_script_are_units() -> None:
    found = units(tasks((2, 1, 0.0), (3, 2, 1.0), (4, 2, 1.0), (5, 2, 0.1)), 2)
    assert [(unit.pid, unit.load, unit.cpu_s, unit.start) for unit in found] == [(3, 1.0, 3.0, 30), (4, 1.0, 4.0, 40)]


def test_a_unit_is_the_busy_process_with_all_below_it_and_not_the_shell_around_it() -> None:
    found = units(tasks((2, 1, 0.0), (3, 2, 0.0), (4, 3, 1.0), (5, 4, 0.25), (6, 2, 1.0)), 2)
    assert [(unit.pid, unit.load, unit.rss_bytes) for unit in found] == [(4, 1.25, 2000), (6, 1.0, 1000)]


def test_what_only_wraps_them_is_passed() -> None:
    assert [unit.pid for unit in units(tasks((2, 1, 0.0), (3, 2, 0.0), (4, 3, 1.0), (5, 3, 1.0)), 2)] == [4, 5]


def test_one_busy_program_is_all_of_its_job() -> None:
    assert units(tasks((2, 1, 0.0), (3, 2, 1.0), (4, 3, 0.0)), 2) == ()
    assert units(tasks((2, 1, 1.0)), 2) == ()
    assert units({}, 2) == ()


def test_a_busy_parent_stays_and_its_busy_child_can_go() -> None:
    assert [unit.pid for unit in units(tasks((2, 1, 1.0), (3, 2, 1.0)), 2)] == [3]


def test_others_on_the_machine_are_none_of_it() -> None:
    assert [unit.pid for unit in units(tasks((2, 1, 0.0), (3, 2, 1.0), (4, 2, 1.0), (9, 8, 1.0)), 2)] == [3, 4]
