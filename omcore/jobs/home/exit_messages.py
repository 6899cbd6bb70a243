"""Texts that describe how a job ended."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.handoff.home_end import ITS_NODE
from omcore.handoff.records import End, How
from omcore.jobs.store import Meta
from omcore.language.signals import signal_name
from omcore.types import SAVED_STATUS, SUSPENDED

SAVED_IN = "saved in "
CANCELLED = "it was cancelled"
OUT_OF_TIME, OUT_OF_TIME_STATUS = "it has reached its time limit", 124  # as with timeout(1)
CANCEL_S = 300.0
"""A job that fails this soon after `omview kill` counts as cancelled, whatever status its handler has chosen."""


def kind_of_end(end: End) -> str:
    """Return the word for `JobView.end`."""
    return "saved" if end.cause == "saved" else end.how.value


def was_cancelled(meta: Meta, end: End | None) -> bool:
    """Return whether `omview kill` has ended a job.  One that then exits with 0 has ended well."""
    if meta.cancelled is None or end is None or end.how in (How.LOST, How.SUPERSEDED) or end.cause or not end.status:
        return False
    signum, at = meta.cancelled
    return end.status in (-signum, 128 + signum) or meta.ended - at < CANCEL_S


def end_of_saved(path: str, totals: tuple[int, ...]) -> End:
    """Return the end of a job that was saved in a file.  A program may exit with `SAVED_STATUS`, too."""
    return End(How.EXITED, SAVED_STATUS, totals, SAVED_IN + clean(path, 150), cause="saved")


def end_of_suspended(reason: str) -> End:
    """Return what the journal holds while a job is suspended for a `SuspendReason`."""
    return End(How.EXITED, SAVED_STATUS, text=f"{SUSPENDED} {reason}", cause="suspended", suspended=reason)


def farewell(end: End, runner: str) -> str:
    """Return why the job's terminal gets no more output, or "" if the job ended normally."""
    if end.how not in (How.LOST, How.DROPPED, How.SUPERSEDED):
        return end.text if end.status == SAVED_STATUS or end.cause in ("memory", "write") else ""
    if end.how is How.SUPERSEDED:
        return f"{runner} has taken it over while this node was away, and runs it now"
    text = end.text.replace(ITS_NODE, runner)
    if end.how is How.LOST:
        return f"lost: {text}" if text else "lost"
    return text or "given up"


def ending(end: End) -> str:
    """Describe a job's exit status or fatal signal."""
    if end.status < 0:
        return f"ended by {signal_name(-end.status)}"
    return f"ended with status {end.status}" if end.status else "ended well"


def left_behind(end: End | None) -> str:
    """Return which processes were killed at the job's end, or ""."""
    return f"what it left running was killed: {clean(end.killed, 100)}" if end and end.killed else ""
