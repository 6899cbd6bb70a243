"""The judge of the night finds each kind of wrong report, and accepts what a fault explains."""

import pytest

from tests.chaos.night.judge import Harm, Report, Run, Task, difference, faults_of, run_of

TASK, DONE, FAILED = Task("a", 2), Report(True, 0), Report(False, -9)
ONCE = TASK._replace(reruns=False)
WHOLE, CUT, LATER = Run("node1", (10, 11, 12), 0), Run("node1", (10, 11), None), Run("node2", (40, 41, 42), 0)
WOKEN = Run("node1", (10, 11, 50.5), None)
CALM, POWER, PAUSE = Harm(), Harm(losses=[(11.5, 20)]), Harm(losses=[(11.5, 50)], returns=[50])


@pytest.mark.parametrize(
    ("task", "report", "runs", "harm", "fault"),
    [
        (TASK, DONE, [WHOLE], CALM, ""),
        (TASK, DONE, [], CALM, "done without its work"),
        (TASK, DONE, [CUT], POWER, "done without its work"),
        (TASK, DONE, [CUT, LATER], POWER, ""),
        (TASK, DONE, [WHOLE, LATER], CALM, "run twice"),
        (TASK, DONE, [CUT, LATER], Harm(losses=[(30, 35)]), "run twice"),
        (TASK, DONE, [WHOLE, LATER], Harm(losses=[(30, 35)], delays=[(13, 20), (21, 28)]), ""),
        (TASK, DONE, [WHOLE, LATER], Harm(losses=[(30, 35)], delays=[(13, 15), (21, 28)]), "run twice"),
        (TASK, DONE, [WOKEN, LATER], POWER, "two copies at once"),
        (TASK, DONE, [WOKEN, LATER], PAUSE, "done although its old copy"),
        (TASK, Report(False, 1, "its old copy has run"), [WOKEN, LATER], PAUSE, ""),
        (TASK, FAILED, [CUT], POWER, "lost without a cause"),
        (TASK, FAILED, [CUT], Harm(killed=["a"]), ""),
        (TASK, Report(False, 3), [WHOLE._replace(status=3)], CALM, ""),
        (TASK, Report(False, 4), [WHOLE._replace(status=3)], CALM, "lost without a cause"),
        (Task("a", 2, "once", retries=1), Report(False, 5), [WHOLE._replace(status=5)], CALM, "not retried"),
        (Task("a", 2, "once", retries=1), DONE, [WHOLE._replace(status=5), LATER], CALM, ""),
        (ONCE, FAILED, [CUT], POWER, ""),
        (ONCE, FAILED, [], CALM, "lost without a cause"),
        (ONCE, DONE, [CUT, LATER], POWER, "run again although it must not"),
    ],
)
def test_a_report_must_agree_with_the_marks(task, report, runs, harm, fault):
    found = list(faults_of(task, report, runs, task.result, harm))
    assert [one[: len(fault)] for one in found] == [fault] * bool(fault), found


def test_done_needs_the_whole_result_at_home():
    (fault,) = faults_of(TASK, DONE, [WHOLE], "0\n1\n", CALM)
    assert fault.startswith("done with a wrong result: 4 bytes instead of 6")


@pytest.mark.parametrize(
    ("result", "chosen", "is_right"),
    [("0\n1\n1\n2\n", [30], True), ("0\n1\n1\n2\n", [], False), ("0\n1\n1\n2\n", [50], False), ("0\n2\n", [30], False)],
)
def test_a_step_may_be_repeated_only_if_the_user_has_chosen_that(result, chosen, is_right):
    frozen = Run("node1", (10, 11, 31), 0)
    assert (not list(faults_of(TASK, DONE, [frozen], result, Harm(reruns=chosen)))) == is_right


def test_a_mark_that_was_cut_short_does_not_count():
    assert run_of("B 1.5 node2\nH 2.5\nE 3") == Run("node2", (1.5, 2.5), None)
    assert run_of("B 1.5 node2\nE 2.5 3\n").status == 3
    assert run_of("B 1") is None


def test_a_difference_is_shown_where_it_begins():
    assert (difference("ab", "ab"), difference("ab", "abc")) == ("", "2 bytes instead of 3, and at 2: 'ab'")
