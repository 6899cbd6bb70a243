"""A benchmark fails if a figure is clearly worse than the last release's or its rival's, and for no other figure."""

import subprocess
import sys
from math import inf

import pytest

from tests.released.unpack import LATEST
from tools.bench import compare, one_part
from tools.bench.__main__ import NAMES
from tools.bench.judge import ROUNDS, Number, judge, line


def freeze(value, **more):
    return Number(**{"what": "freeze", "value": value, "goal": None, "unit": "s", "why": "", **more})


def behind(ours, theirs, **more):
    (verdict,) = judge([[freeze(one, **more)] for one in ours], [[freeze(one, **more)] for one in theirs])
    return verdict.behind


@pytest.mark.parametrize(
    ("ours", "theirs", "more", "fails"),
    [
        ([1.2], [1.0], {}, True),
        ([1.05], [1.0], {}, False),
        ([0.5], [1.0], {}, False),
        ([1.5, 1.4, 1.6], [1.0, 1.2, 0.9], {}, True),
        ([1.5, 1.0, 1.6], [1.0, 1.0, 1.0], {}, False),
        ([1.5, 1.5, 1.5], [1.0, 1.5, 1.0], {}, False),
        ([0.008], [0.002], {}, False),
        ([0.008], [0.002], {"noise": 0.001}, True),
        ([-1.0], [-1.05], {}, False),
        ([1], [0], {"unit": "jobs"}, True),
        ([0], [0], {"unit": "jobs"}, False),
        ([inf], [9.0], {}, True),
        ([80], [100], {"more_is_better": True}, True),
        ([120], [100], {"more_is_better": True}, False),
        ([9.0], [], {}, False),
    ],
)
def test_each_round_must_be_beyond_the_margin_and_the_noise(ours, theirs, more, fails):
    assert behind(ours, theirs, **more) == (("the release",) if fails else ())


def test_a_rival_judges_even_if_the_release_is_as_bad_or_missing():
    assert behind([2.0], [2.0], rival=("htop", 1.0)) == behind([2.0], [], rival=("htop", 1.0)) == ("htop",)
    assert behind([2.0, 1.05], [], rival=("htop", 1.0)) == ()


def test_a_goal_is_printed_and_decides_nothing():
    (missed,) = judge([[freeze(2.0, goal=1.0)]], [[freeze(2.0)]])
    assert line(missed).split() == "ok freeze 2 s release 2 goal missed: at most 1".split()
    (met,) = judge([[freeze(2.0, goal=3.0)]], [[freeze(1.0)]])
    assert line(met).startswith("WORSE")
    assert line(met).endswith("clearly worse than the release; goal met: at most 3")


def test_a_figure_without_a_reference_is_not_called_ok():
    assert line(*judge([[freeze(2.0)]], [])).split() == "- freeze 2 s release -".split()


def test_figures_are_matched_by_name_and_namesakes_by_order():
    today = [freeze(9.0, what="new"), freeze(1.0), freeze(5.0)]
    verdicts = judge([today], [[freeze(1.0), freeze(2.0)]])
    assert [(one.released, bool(one.behind)) for one in verdicts] == [(None, False), (1.0, False), (2.0, True)]


def compared(ours, theirs, our_status=0, their_status=0):
    """Return the exit status, and the order in which today's omview and the release were measured."""
    order = []

    def side(letter, values, status):
        def measure():
            value = values[order.count(letter)]
            order.append(letter)
            return [] if value is None else [freeze(value)], status

        return measure

    release = None if theirs is None else side("r", theirs, their_status)
    return compare.compare("part", side("t", ours, our_status), release)[1], "".join(order)


def test_a_part_is_repeated_in_turn_only_while_it_seems_worse():
    assert compared([1.0], [1.0]) == (0, "tr")
    assert compared([2.0, 1.0], [1.0, 1.0]) == (0, "trrt")
    assert compared([2.0] * ROUNDS, [1.0] * ROUNDS) == (1, "trrttrrt")


def test_a_release_that_is_missing_or_breaks_off_judges_nothing(capsys):
    assert compared([9.0], None) == (0, "t")
    assert compared([9.0], [None], their_status=1) == (0, "tr")
    assert "the release broke off" in capsys.readouterr().out


def test_a_measurement_that_breaks_off_fails_unless_this_machine_cannot_make_it():
    assert compared([1.0], [1.0], our_status=1) == (2, "t")
    assert compared([None], [1.0], our_status=one_part.UNAVAILABLE) == (0, "t")


@pytest.mark.io
def test_without_the_history_a_benchmark_says_so_and_judges_nothing(tmp_path, monkeypatch):
    monkeypatch.setenv("GIT_DIR", str(tmp_path))
    done = subprocess.run([sys.executable, "-m", "tools.bench", "balance", "memory"], capture_output=True, text=True)
    first, *rows = done.stdout.splitlines()
    assert done.returncode == 0, done.stderr
    assert f"nothing is judged by the last release, {LATEST}" in first
    assert {row.split()[0] for row in rows} == {"-"}


@pytest.mark.io
@pytest.mark.slow
def test_the_release_runs_todays_benchmarks_with_its_own_code(tmp_path):
    """A benchmark that imports a name which the release lacks would never be judged again."""
    release = compare.install_release(tmp_path) or pytest.skip("it takes the history of git")
    script = f"import omcore, tools.bench.one_part as part; list(map(part.load, {NAMES})); print(omcore.__file__)"
    assert subprocess.check_output([release.python, "-Ic", script], text=True).startswith(str(tmp_path))
    figures, status = release.measure(["balance"], "memory")
    assert (len(figures), status) == (2, 0)
