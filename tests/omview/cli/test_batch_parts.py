"""The parts of `omview batch` that need no Slurm."""

import math
from contextlib import closing, contextmanager

import pytest

from omview.batch.schedule import Schedule
from omview.batch.slurm import seconds_of
from omview.batch.transcript import ERR, OUT, Transcript

GIB = 1 << 30
OF_SLURM = "slurmstepd: error: *** JOB 7 ON n1 CANCELLED DUE TO JOB REQUEUE ***\n"


def test_times_of_squeue():
    texts = ("0:59", "1:02:03", "2-00:00:01", "UNLIMITED", "INVALID", "")
    assert list(map(seconds_of, texts)) == [59, 3723, 172801, math.inf, 0, None]


def test_the_last_save_begins_earlier_for_a_larger_job_and_a_slower_disk():
    schedule = Schedule(0, 1800, resumed=False)
    assert schedule.last_at(GIB) == math.inf
    schedule.end = 10_000
    assert [schedule.last_at(size) for size in (0, 30 * GIB, 900 * GIB)] == [9980, 9980 - 3 * 1024, 5000]
    schedule.saved(300, 256, GIB)
    assert schedule.last_at(2 * GIB) == 9980 - 3 * 512
    assert [schedule.is_due(now, GIB) for now in (2100, 2860, 9000)] == [False, True, False]


@contextmanager
def allocation(place, mode, cut, first=""):
    with open(place / "out", mode, 1) as out, closing(Transcript(place / "copy", (out.fileno(),) * 2)) as copy:
        out.write(first)
        yield out, copy, copy.restore(cut)


@pytest.mark.parametrize("mode", ["w", "a"])
def test_the_output_goes_back_to_the_save_in_each_allocation(tmp_path, mode):
    with allocation(tmp_path, mode, (0, 0)) as (out, copy, _):
        copy.write(OUT, b"one\n")
        out.write(OF_SLURM)
        copy.write(OUT, b"two\nlater\n")
        copy.write(ERR, b"error\n")
    with open(tmp_path / "copy", "ab") as torn:
        torn.write(bytes(40))
    for _ in range(2):
        with allocation(tmp_path, mode, (8, 6)) as (out, copy, exact):
            assert (exact, (tmp_path / "out").read_text()) == (True, "one\ntwo\nerror\n")
            copy.write(OUT, b"again\n")
            out.write(OF_SLURM)


@pytest.mark.parametrize(("saved", "expected"), [(4, False), (8, True)])
def test_what_others_have_appended_is_never_cut_off(tmp_path, saved, expected):
    with allocation(tmp_path, "a", (0, 0)) as (_, copy, _):
        copy.write(OUT, b"one\ntwo\n")
    with allocation(tmp_path, "a", (saved, 0), "theirs\n") as (_, copy, exact):
        assert (exact, copy.written[OUT], (tmp_path / "out").read_text()) == (expected, saved, "one\ntwo\ntheirs\n")
