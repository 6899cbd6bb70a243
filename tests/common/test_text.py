"""Hostile text never reaches a terminal as it came."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.common.text import NotText, clean, decode, lines_of


def test_ordinary_text_stays_as_it_is() -> None:
    for s in ("", "blastp -db nr", "Müller", "计算", "a\\b", "[bold]x[/bold]"):
        assert clean(s, 64) == s


@pytest.mark.parametrize(
    ("raw", "shown"),
    [
        ("\x1b[31m", "\\x1b[31m"),
        ("\x1b]52;c;eA==\x07", "\\x1b]52;c;eA==\\x07"),
        ("a\nb\tc", "a\\nb\\tc"),
        ("\x9b2J", "\\x9b2J"),
        ("\x7f", "\\x7f"),
        ("\u202egnp.exe", "\\u202egnp.exe"),
        ("a\u200bb", "a\\u200bb"),
        ("\udcff", "\\udcff"),
        ("\U000e0041", "\\U000e0041"),
        ("\u2028", "\\u2028"),
    ],
)
def test_controls_become_visible(raw: str, shown: str) -> None:  # attack case 34
    assert clean(raw, 64) == shown


def test_at_most_four_combining_marks_in_a_row() -> None:
    assert clean("a" + "\u0301" * 50 + "b", 99) == "a" + "\u0301" * 4 + "b"
    assert clean("e\u0301e\u0301e\u0301e\u0301e\u0301e\u0301", 99) == "e\u0301" * 6


def test_long_text_is_cut_with_a_sign() -> None:
    assert clean("x" * 1_000_000, 10) == "x" * 9 + "…"
    assert clean("x" * 10, 10) == "x" * 10
    assert clean("\r\r\r", 10) == "\\x0d\\x0d\\…"


@given(st.text(st.characters()), st.integers(1, 200))
def test_whatever_comes_the_result_is_printable_and_short(s: str, limit: int) -> None:
    shown = clean(s, limit)
    assert shown.isprintable()
    assert len(shown) <= limit
    shown.encode()


@pytest.mark.parametrize("coding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_are_read_as_editors_save_them(coding: str) -> None:
    assert lines_of(decode("Büro\r\nb\u2028\x0c\x85c\n\nlast".encode(coding))) == [
        "Büro",
        "b\u2028\x0c\x85c",
        "",
        "last",
    ]


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        (b"# it's\recho 'a\rb'\r", ["# it's", "echo 'a", "b'"]),
        (b"a\rb\r\n", ["a", "b"]),
        (b"a\nb\rc\r\n", ["a", "b", "c"]),
        (b"a\ntr -d '\r'\n", ["a", "tr -d '\r'"]),
        (b"\xef\xbb\xbfa\n\xef\xbb\xbfb\n", ["a", "b"]),
    ],
)
def test_a_lone_cr_ends_a_line_and_joined_files_lose_their_marks(data, lines):
    assert lines_of(decode(data)) == lines


@pytest.mark.parametrize("data", [b"a\rb\xfc\r", b"a\nb\xfc\n", b"a\n\0b\n", b"\xff\xfea\0\n\0b"])
def test_what_is_no_text_names_its_line(data: bytes) -> None:
    with pytest.raises(NotText, match="line 2: not UTF-8"):
        decode(data)
