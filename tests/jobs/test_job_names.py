"""What a job may be called."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.errors import UsageError
from omcore.jobs.job_names import LONGEST, checked_name, name_of


@pytest.mark.parametrize("name", ["a", "7zip", "render-3", "g++", "web@ash:80", "größe", "x" * LONGEST])
def test_words_are_names(name: str) -> None:
    assert checked_name(name) == name


@pytest.mark.parametrize(
    "name", ["", "a b;c", "-n", ".x", "a/b", "x" * (LONGEST + 1), "a\x1b", "a\u202eb", "$(id)", "a\n"]
)
def test_what_is_no_word_is_refused_with_the_rule(name: str) -> None:
    with pytest.raises(UsageError) as refused:
        checked_name(name)
    assert str(LONGEST) in refused.value.hint
    assert refused.value.text.isprintable()


@pytest.mark.parametrize(
    ("program", "name"),
    [
        ("/usr/bin/make", "make"),
        ("[", "job"),
        ("my prog;x", "my-prog-x"),
        ("-sh", "sh"),
        ("/", "job"),
        ("a" * 99, "a" * LONGEST),
    ],
)
def test_a_program_lends_its_name(program: str, name: str) -> None:
    assert name_of(program) == name


@given(st.text(max_size=200))
def test_whatever_the_program_its_name_is_one(program: str) -> None:
    assert checked_name(name_of(program))
