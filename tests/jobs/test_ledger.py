"""How the readings of a job's copies and parts add up, and what is kept of their course."""

import pytest

from omcore.jobs.home.ledger import MOST_PARTS, Ledger
from omcore.pods.control.counts import reading_of
from omcore.protocol.codec import pack, unpack
from omcore.shim.answers import UseCount
from omcore.types import JobState, JobView, Life
from omcore.types.use import MOST_MARKS, MOST_POINTS, Point, Reading
from omcore.users.visibility import jobs_seen
from omview.model.use import course


def ledger(*readings):
    made = Ledger()
    for reading in readings:
        made.read(reading)
    return made


def copy(number, began_s, cpu_s, peak=0, task=0):
    return Reading(number, task, began_s, cpu_s, peak)


def test_a_move_adds_nothing_and_a_restart_adds_the_lost_work():
    assert ledger(copy(1, 0, 8), copy(2, 10, 15)).cpu_s == 15
    assert ledger(copy(1, 0, 8), copy(2, 5, 6), copy(2, 5, 15)).cpu_s == 18
    assert ledger(copy(1, 0, 8), copy(2, 5, 7), copy(3, 5, 15)).cpu_s == 20


def test_a_repeated_end_counts_once_and_overrules_the_samples():
    made = ledger(copy(1, 0, 8), copy(2, 5, 9), copy(2, 5, 7))
    assert made.cpu_s == 12
    for _ in range(2):
        made.read(copy(2, 5, 8.5), is_final=True)
    assert made.cpu_s == 11.5


def test_the_next_task_of_a_series_begins_at_zero_but_a_move_of_that_task_does_not():
    made = ledger(copy(1, 0, 2, peak=900, task=1), copy(2, 0, 1, peak=30, task=2), copy(3, 1, 4))
    assert (made.cpu_s, made.peak_bytes) == (4, 30)


def test_any_number_of_parts_take_bounded_room_and_count_once():
    made = ledger(copy(1, 0, 1))
    for name in map(str, range(2 * MOST_PARTS)):
        for part in ("0", name, name):
            made.credit(part, ledger(copy(9, 0, 2)), {"0"})
    assert (made.cpu_s, len(made.parts)) == (1 + 4 * MOST_PARTS, MOST_PARTS)


def test_a_long_life_takes_bounded_room_and_keeps_its_peak_and_its_early_part():
    made = Ledger()
    for step in range(1, 5001):
        made.read(copy(1, 0, 5.0 * step))
        made.note(10.0 * step, 999 if step == 1234 else 10)
        if step % 50 == 0:
            made.mark(10.0 * step, "ash")
        assert len(made.points) <= MOST_POINTS
    life = unpack(pack(made.life), Life)
    assert (len(life.marks), len(pack(made)) < 8192) == (MOST_MARKS, True)
    cpu, memory = course(life, 50_000, 50)
    assert cpu == pytest.approx([50] * 50)
    assert [at for at, size in enumerate(memory) if size == 999] == [12]


def test_a_suspended_job_shows_no_use_even_if_its_last_reading_was_early():
    made = ledger(copy(1, 0, 8))
    made.note(10, 100)
    made.resume(30, "ash")
    made.read(copy(2, 10, 20))
    made.note(40, 100)
    cpu, memory = course(made.life, 40, 8)
    assert (cpu, memory[1], memory[3:5], memory[7]) == ((100, 100, 0, 0, 0, 0, 100, 100), 100, (0, 0), 100)


def test_the_time_before_an_adoption_counts_but_is_no_peak_in_the_graph():
    made = ledger(copy(1, 500, 505))
    made.note(10, 100)
    assert (made.cpu_s, course(made.life, 10, 2)[0]) == (505, (50, 50))


def test_a_job_sleeps_after_its_last_point():
    assert course(Life((Point(5, 5, 70),)), 10, 2) == ((100, 0), (70, 70))


@pytest.mark.parametrize("count", [None, UseCount(1, 0, -5, -(1 << 90), -1), UseCount(*[1 << 99] * 5)])
def test_no_count_of_a_shim_makes_an_end_unreadable(count):
    reading = reading_of(count)
    assert unpack(pack(reading), Reading | None) == reading


def test_other_users_see_neither_the_directory_nor_the_reason():
    job = JobView("j", "sim", ("sim",), "ana", 1, 1, 0, JobState.ENDED, reason="lost /secret", cwd="/secret", cpu_s=2)
    assert jobs_seen([job], "ana") == (job,)
    assert b"secret" not in pack(jobs_seen([job], "ben"))
