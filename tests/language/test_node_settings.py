"""The words of `omview node`: what they set, what they refuse, and that nothing of a refused command counts."""

from __future__ import annotations

import pytest

from omcore.errors import UsageError
from omcore.language.node_settings import changed, checked
from omcore.types import NodeSettings

PLAIN = NodeSettings()


@pytest.mark.parametrize(
    ("words", "settings"),
    [
        ("stay on", NodeSettings(stay=True)),
        ("balance on", NodeSettings(balance=True)),
        ("nobalance", NodeSettings(balance=False)),
        ("stay on block on quiet on lstay on", NodeSettings(stay=True, lstay=True, block=True, quiet=True)),
        ("speed 1.5 max-guests 3", NodeSettings(speed=1.5, guests_most=3)),
        ("max-guests 0", NodeSettings(guests_most=0)),
        ("block on block on", NodeSettings(block=True)),
    ],
)
def test_words_change_what_they_name(words: str, settings: NodeSettings) -> None:
    assert changed(PLAIN, words.split()) == settings


@pytest.mark.parametrize("words", ["stay off speed auto", "nostay speed auto"])
def test_off_and_auto_take_back_and_leave_the_rest(words: str) -> None:
    old = NodeSettings(stay=True, block=True, speed=2.0, guests_most=1)
    assert changed(old, words.split()) == NodeSettings(block=True, guests_most=1)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("", "No setting"),
        ("stay", "stay needs a value"),
        ("stay maybe", "stay is on or off, not 'maybe'"),
        ("stay on nostay", "stay cannot be both on and off"),
        ("speed 1 speed 2", "speed cannot be both 1 and 2"),
        ("speed 0", "A speed is a number from 0.01 to 1000"),
        ("speed nan", "not 'nan'"),
        ("max-guests -1", "max-guests is a whole number from 0 to 4096"),
        ("max-guests 4097", "not '4097'"),
        ("fly on", "A node has no setting 'fly'"),
        ("on stay", "no setting 'on'"),
        ("stay on " * 20, "too long"),
        ("x" * 65, "too long"),
    ],
)
def test_what_makes_no_sense_is_refused_in_a_sentence(words: str, said: str) -> None:
    with pytest.raises(UsageError, match=said.replace("(", "\\(")):
        changed(PLAIN, words.split())


@pytest.mark.parametrize(
    "settings",
    [
        NodeSettings(speed=float("nan")),
        NodeSettings(speed=-1.0),
        NodeSettings(speed=1e9),
        NodeSettings(guests_most=5000),
    ],
)
def test_what_a_node_cannot_have_set_is_not_believed(settings: NodeSettings) -> None:
    assert not checked(settings)
    assert checked(PLAIN)


def test_why_no_guests_come() -> None:
    assert PLAIN.guests_why_not == NodeSettings(quiet=True, stay=True).guests_why_not == ""
    assert "block" in NodeSettings(block=True).guests_why_not
    assert "max-guests 0" in NodeSettings(guests_most=0).guests_why_not
