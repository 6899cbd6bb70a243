"""Durations, sizes and signals mean the same wherever they are typed."""

import signal

import pytest

from omcore.language import units
from omcore.language.alert_rules import parse_rule
from omcore.language.signals import parse_signal, signal_name
from omview.model.typed import moment


@pytest.mark.parametrize(("text", "seconds"), [("90s", 90), ("5 min", 300), ("5M", 300), ("1.5h", 5400), ("1d", 86400)])
def test_durations(text: str, seconds: int) -> None:
    assert units.parse(text, units.SECONDS) == seconds
    assert parse_rule(f"load>4 for {text} -> notify").for_s == seconds
    assert moment(f"{text} ago", 1e9) == 1e9 - seconds


def test_sizes() -> None:
    assert [units.parse(text, units.BYTES) for text in ("7", "7B", " 1.5k", "2 GiB")] == [7, 7, 1536, 2 << 30]
    assert {units.parse(text, units.BYTES) for text in ("", "G", "-1", "nan", "1e3", "5h", "9" * 400)} == {None}


def test_every_signal_is_found_by_its_name_and_number() -> None:
    for number in map(int, signal.valid_signals()):
        assert parse_signal(signal_name(number).lower()) == parse_signal(str(number)) == number
