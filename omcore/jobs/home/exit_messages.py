"""Texts that describe how a job ended."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.handoff.outcome import Outcome
from omcore.handoff.records import End, How
from omcore.types import SAVED_STATUS, SUSPENDED

SAVED_IN = "saved in "


def kind_of_end(end: End, outcome: Outcome) -> str:
    """Return the word for `JobView.end`."""
    return "lost" if outcome.lost else "saved" if end.cause == "saved" else end.how.value


def end_of_saved(path: str, totals: tuple[int, ...]) -> End:
    """Return the end of a job that was saved in a file.  A program may exit with `SAVED_STATUS`, too."""
    return End(How.EXITED, SAVED_STATUS, totals, SAVED_IN + clean(path, 150), cause="saved")


def end_of_suspended(reason: str) -> End:
    """Return what the journal holds while a job is suspended for a `SuspendReason`."""
    return End(How.EXITED, SAVED_STATUS, text=f"{SUSPENDED} {reason}", cause="suspended", suspended=reason)


def farewell(end: End, outcome: Outcome) -> str:
    """Return what a job's terminal is told about its end: nothing if its own status says enough."""
    is_plain = end.how in (How.EXITED, How.KILLED) and outcome.status == end.status and not end.cause
    return "" if is_plain and outcome.kind != "out of time" else outcome.reason


def left_behind(end: End | None) -> str:
    """Return which processes were killed at the job's end, or ""."""
    return f"what it left running was killed: {clean(end.killed, 100)}" if end and end.killed else ""
