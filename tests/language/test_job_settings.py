"""Host lists, and the words of `omview job`: what they mean and what is refused."""

from __future__ import annotations

import pytest

from omcore.errors import UsageError
from omcore.language.hostlist import expand, fold
from omcore.language.job_settings import changed, may_go, numbers
from omcore.types import JobWishes

NODES = {"gpu1": 1, "gpu2": 2, "gpu3": 3, "birch": 4, "1": 1, "2": 2, "3": 3, "4": 4}


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("birch", "birch"),
        ("gpu[1-3]", "gpu1 gpu2 gpu3"),
        ("gpu[1,3],birch", "gpu1 gpu3 birch"),
        ("n[08-11]", "n08 n09 n10 n11"),
        ("n[8-11]", "n8 n9 n10 n11"),
        ("rack[1-2]n[1-2]", "rack1n1 rack1n2 rack2n1 rack2n2"),
        ("gpu[1-2]-x, gpu1-x", "gpu1-x gpu2-x"),
        ("ash(3)", "ash(3)"),
    ],
)
def test_a_list_means_these_names(text: str, names: str) -> None:
    assert " ".join(expand(text)) == names


@pytest.mark.parametrize(
    ("names", "text"),
    [
        ("birch", "birch"),
        ("gpu3 birch gpu1 gpu2 gpu7", "gpu[1-3,7],birch"),
        ("n08 n09 n10 n1", "n[08-09],n[1,10]"),
        ("ash(3) ash(4)", "ash(3),ash(4)"),
        ("7", "7"),
        ("", ""),
    ],
)
def test_names_fold_into_a_list_that_means_them(names: str, text: str) -> None:
    assert fold(names.split()) == text
    assert not names or set(expand(text)) == set(names.split())


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("gpu[1-3", "brackets"),
        ("gpu1-3]", "brackets"),
        ("gpu[[1]]", "brackets"),
        ("gpu[3-1]", "not a range"),
        ("gpu[a-c]", "not a range"),
        ("gpu[]", "not a range"),
        ("", "missing"),
        ("a,,b", "missing"),
        ("a b", "not a valid node name"),
        ("n[1-4097]", "more than 4096"),
        ("n[1-999]m[1-999]", "more than 4096"),
        ("x" * 500, "400 characters"),
    ],
)
def test_a_list_that_is_none_is_refused_in_a_sentence(text: str, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        expand(text)


def test_words_set_and_take_back() -> None:
    words = "only gpu[1-2] not gpu1 priority -3 max-moves 2 hint io".split()
    wishes = changed(JobWishes(), words, NODES)
    assert wishes == JobWishes("gpu[1-2]", "gpu1", -3, 2, "io")
    assert list(wishes.words) == ["only gpu[1-2]", "not gpu1", "priority -3", "max-moves 2", "hint io"]
    back = "only any not none priority 0 max-moves any hint none".split()
    assert changed(wishes, back, NODES) == JobWishes()


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("only gpu9", "There is no node 'gpu9'"),
        ("not gpu[1-9]", "There is no node 'gpu4' and 5 more"),
        ("only gpu1 not gpu1", "leave no node"),
        ("not gpu[1-3],birch", "leaves no node"),
        ("only gpu1 only gpu2", "two different values"),
        ("priority 10", "from -9 to 9"),
        ("priority high", "not 'high'"),
        ("max-moves -1", "from 0 to 1000"),
        ("hint gpu", "A hint is cpu, io or none"),
        ("only", "needs a value"),
        ("", "needs a value"),
        ("fast yes", "Unknown job setting 'fast'"),
    ],
)
def test_what_makes_no_sense_or_leaves_no_node_is_refused(words: str, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        changed(JobWishes(), words.split(), NODES)


def test_where_a_job_may_go() -> None:
    wishes = JobWishes("gpu[1-3]", "gpu2")
    assert [number for number in range(1, 5) if may_go(wishes, number, NODES)] == [1, 3]
    assert [number for number in range(1, 5) if may_go(JobWishes(), number, NODES)] == [1, 2, 3, 4]
    assert numbers("gpu[1-9],3", NODES) == {1, 2, 3}  # some of them have left the cluster
