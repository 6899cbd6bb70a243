"""A few generated cases about what happens between an image and its resume, and the rules that judge them."""

import pytest

from tests.generated.campaign import Campaign
from tests.generated.kit import being, generate
from tests.generated.resumes.judge import is_unchanged, judge_refusal
from tests.generated.resumes.program import HABITS
from tests.generated.resumes.steps import OF_FILES, changes_of, draw, habit_of, is_case, subjects_of
from tests.generated.steps import show, split

pytestmark = pytest.mark.slow


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.parametrize(
    ("who", "seeds"),
    [("user", "3,66,425"), pytest.param("root", "5,7,11,18,27,32,55,1022,1038", marks=pytest.mark.long)],
)
def test_a_resumed_job_is_right_or_stops_with_the_cause(who, seeds):
    status, said = generate("--events", "resumes", "--seeds", seeds, "--shrink", "0", *being(who))
    assert status == 0, said
    assert " in case " not in said, said
    assert "resume after save" in said, said


def test_a_seed_is_one_case_that_can_be_replayed():
    for seed in range(300):
        assert draw(seed) == split(show(draw(seed)))
        assert is_case(draw(seed))
    for text in ("use work/log; save node9", "use work/log; save node1 grow:work/feed", "move node2 plain"):
        assert not is_case(split(text))


def test_every_habit_and_change_is_drawn_and_many_cases_have_no_change():
    cases = [draw(seed) for seed in range(300)]
    assert {habit_of(subject) for steps in cases for subject in subjects_of(steps)} == HABITS.keys()
    drawn = {how for steps in cases for step in steps for how, _ in changes_of(step)}
    assert drawn == {*OF_FILES, "use", "lock", "empty", "stale", "logout"}
    assert 60 < sum(map(is_unchanged, cases)) < 150


@pytest.mark.parametrize(
    ("step", "said", "kinds"),
    [
        ("save node1 replace:work/feed", "work/feed.dat differs", []),
        ("save node1 replace:work/feed", "work/log.dat differs", ["mismatch"]),
        ("save node1 grow:work/feed", "work/feed.dat differs", ["mismatch"]),
        ("save node1 empty:tmp", "tmp/sub is gone", ["mismatch"]),
        ("crash guest use:work/parts", "work/parts-0.dat is gone", ["asked"]),
        ("crash guest use:work/log", "work/log.dat differs", ["asked"]),
        ("suspend node1", "it failed", ["mismatch"]),
    ],
)
def test_a_refusal_must_name_a_change_that_justifies_it(step, said, kinds):
    assert [one.kind for one in judge_refusal(tuple(step.split()), said, str)] == kinds


def test_a_run_fails_if_too_many_unchanged_cases_ask():
    campaign = Campaign(None, 0, 0)
    campaign.unchanged = [True] * 9 + [False]
    assert campaign.passed()
    campaign.unchanged.append(False)
    assert not campaign.passed()
    assert "82% of the 11 cases" in campaign.summary()
