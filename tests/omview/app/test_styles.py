"""Sheets are read again only where the colours have changed."""

from __future__ import annotations

from textual.color import Color

from omview.theme import Styles


def test_a_sheet_is_read_again_with_other_colours_only() -> None:
    styles = Styles(variables={"ink": "red"})
    styles.add_source("Screen { color: $ink; }")
    first = styles.rules[0]
    styles.set_variables({"ink": "red"})
    styles.reparse()
    assert styles.rules[0] is first
    styles.set_variables({"ink": "blue"})
    styles.reparse()
    assert styles.rules[0].styles.color == Color.parse("blue")
