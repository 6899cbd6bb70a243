"""The language of filters: what is let through, and what is said of a wrong word."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.errors import UsageError
from omcore.language.query import MOST_CHARS, Number, Vocabulary, parse, split


@dataclass(frozen=True)
class Thing:
    """Something to ask about."""

    cpu: float | None = 10.0
    mem: float = 0.0
    time: float = 0.0
    name: str = "gpu3"
    text: str = "copy a to b"
    hot: bool = False


WORDS: Vocabulary[Thing] = Vocabulary(
    numbers={
        "cpu": Number(lambda thing: thing.cpu, "%"),
        "mem": Number(lambda thing: thing.mem, "bytes"),
        "time": Number(lambda thing: thing.time, "seconds"),
    },
    texts={"name": lambda thing: (thing.name, "7")},
    flags={"hot": lambda thing: thing.hot},
    search=lambda thing, needle: needle in thing.text,
)


def holds(text: str, thing: Thing) -> bool:
    test = parse(text, WORDS)
    assert test is not None
    return test(thing)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("name=gpu[1-4]", True),
        ("name=gpu[1-2,4]", False),
        ("name=gpu[1-2],gpu3", True),
        ("name=G*", True),
        ("name=*[2-3]", True),
        ("name=7", True),
        ("name!=7", False),
        ("!name=7", False),
        ("-name=7", False),
        ("-hot", True),
        ("!!hot", False),
        ("hot or cpu=10", True),
        ("cpu>=10% cpu==10", True),
        ('"copy a"', True),
        ("'copy a' !'copy b'", True),
        ('"cpu>50"', False),
        ('"or"', False),
        ('"copy a', True),
        ("--copy", False),
    ],
)
def test_words_mean_what_they_say(text: str, expected: bool) -> None:
    assert holds(text, Thing()) is expected


def test_numbers_have_the_units_of_their_field() -> None:
    assert holds("mem>1.9G mem<2049m mem=2gib time>=2h time<121min", Thing(mem=2 * 1024**3, time=7200))


def test_nothing_is_true_of_what_is_not_known() -> None:
    for figure in (None, float("nan")):
        assert not any(holds(f"cpu{sign}5", Thing(cpu=figure)) for sign in (">", "<", "=", "!="))


@pytest.mark.parametrize("text", ["", "  ", "or", "!", "-", "or or !"])
def test_a_filter_without_a_word_is_none(text: str) -> None:
    assert parse(text, WORDS) is None


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("cpu>>5", "cpu>>5: a number is expected after >, such as 50"),
        ("hot mem>2x", "mem>2x: a number is expected after >, such as 2G"),
        ("time>", "time>: a number is expected after >, such as 90s or 2h"),
        ("name>a", "name>a: name can be compared with = and != only"),
        ("name=", "name=: a name is expected after ="),
        ("nme=a", "nme=a: there is no field nme; did you mean name?"),
        ("if=/dev/zero", "if=/dev/zero: there is no field if; there are cpu, mem, time, name"),
        ("name=a[4-1]", "[4-1] in '[4-1]' is not a range."),
        ("name=a[1-999][1-999]", "name=a[1-999][1-999]: that means more than 4096 names"),
        ("x" * (MOST_CHARS + 1), f"A filter can have at most {MOST_CHARS} characters"),
    ],
)
def test_a_wrong_word_is_named_with_what_is_expected(text: str, says: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse(text, WORDS)
    assert caught.value.text == says


@given(st.text(alphabet="acmnpuhotr ge<>=!-'\"[],*?0125G%", max_size=40))
def test_any_text_is_a_filter_or_a_sentence(text: str) -> None:
    with contextlib.suppress(UsageError):
        test = parse(text, WORDS)
        assert test is None or test(Thing()) in (True, False)


PLAIN = st.sampled_from(["hot", "cpu>5", "cpu<5", "name=gpu3", "mem=1", "copy", '"to b"', "zzz"])


@given(st.lists(PLAIN, min_size=1, max_size=4), st.lists(PLAIN, min_size=1, max_size=4), st.booleans())
def test_words_are_all_needed_and_or_takes_either(one: list[str], other: list[str], hot: bool) -> None:
    thing = Thing(hot=hot)
    both = [all(holds(word, thing) for word in words) for words in (one, other)]
    assert holds(" ".join(one), thing) is both[0]
    assert holds(f"{' '.join(one)} or {' '.join(other)}", thing) is any(both)


@given(PLAIN, st.booleans(), st.sampled_from("!-"))
def test_a_sign_before_a_word_turns_it_round(word: str, hot: bool, sign: str) -> None:
    assert holds(sign + word, Thing(hot=hot)) is not holds(word, Thing(hot=hot))


@given(st.text(alphabet=st.characters(codec="utf-8", exclude_characters="\"'"), min_size=1, max_size=30))
def test_what_is_quoted_is_text_and_stays_whole(text: str) -> None:
    words = split(f'"{text}"')
    assert [(word.text, word.quoted, word.turned) for word in words] == [(text, True, False)]
