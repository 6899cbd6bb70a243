"""Finds where the standard input of a job continues after an image, and says if nobody provides it.

Each image carries an `InputMark`.  A new terminal gives the input again from its start, compares it up to the mark, and
sends the rest (`omview/terminal/resumed.py`).  The mark must be exact: the job's pod drops what comes before the end of
the input that it has, even if that is new input.
"""

from __future__ import annotations

from omcore.jobs.home.interfaces import JobAtHome
from omcore.jobs.info import About
from omcore.types.input_mark import InputMark


def mark_of_image(about: About, offset: int, ended: bool = False) -> InputMark | None:
    """Return the mark of an image that holds the input up to `offset`; None if a user types that input."""
    if 0 in about.tty:
        return None
    if ended:
        return InputMark(offset, None, offset, closed=True)
    if about.input and about.input.offset == offset:
        return about.input
    known = about.input or InputMark()  # an older file has none, and a new home has only an earlier one
    return InputMark(offset, None if offset else 0, known.size, known.closed)


def input_note(home: JobAtHome) -> str:
    """Return the note for a running job whose input is unfinished and has no source, else ""."""
    mark = home.terminal.expected
    if mark is None or home.end is not None or home.terminal.feeders or home.terminal.awaited:
        return ""
    which = f" after byte {mark.offset}. Give it the same input again" if mark.offset else ", if it reads any"
    return f"it waits for its standard input{which}: omview attach {home.meta.name} <INPUT"


def input_sentence(home: JobAtHome) -> str:
    """Return `input_note` as the last sentence of an answer."""
    note = input_note(home)
    return note[:1].upper() + note[1:]
