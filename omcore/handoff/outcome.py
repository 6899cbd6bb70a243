"""What the end of a job means: the one rule for jobs, tasks and batch jobs.

Whoever causes an end records that first, as a field: the runner in `End.cause`, and the home in the job's metadata.
`EndRecord` brings both together.  A status decides only where no cause is recorded, because a program that is cut short
may exit with any status.  No text decides anything.
"""

from __future__ import annotations

import signal
from typing import Literal

import msgspec

from omcore.handoff.home_end import ITS_NODE
from omcore.handoff.records import End, How
from omcore.language.ends import status_words

Why = Literal["time", "cancel", "requeue"]
Kind = Literal["done", "failed", "cancelled", "out of time", "requeued", "interrupted", "taken away"]
"""An "interrupted" job has lost its node, its pod or a part, and a task then runs again.  One that was "taken away" was
dropped, superseded or saved to a file.  It must not run again, because it may be running elsewhere."""

CANCELLED, REQUEUED, OUT_OF_TIME = "it was cancelled", "it was requeued", "it has reached its time limit"
OUT_OF_TIME_STATUS = 124  # as with timeout(1)
_INTERRUPTING = ("shutdown", "silence", "pod")
_ACCIDENTS = (signal.SIGKILL, signal.SIGBUS, signal.SIGSEGV)  # a full disk or a lost mapping can cause the last two
_SHOT = (*(-signum for signum in _ACCIDENTS), *(128 + signum for signum in _ACCIDENTS))  # as a script passes them on
_CAUSE_WORDS = {"shutdown": "ended as {} went down", "pod": "its pod was killed"}
_FAILING = ("memory", "write", "remains")


class EndRecord(msgspec.Struct, frozen=True, kw_only=True):
    """All that is recorded about the end of one job."""

    end: End
    runner: str = ITS_NODE  # the name of the node where it ran last
    told: Why | Literal[""] = ""  # why its home has told it to end
    signum: int = signal.SIGTERM  # by which signal
    lost_part: str = ""  # which part it has lost, and how, in words
    spoiled: str = ""  # why its results cannot be trusted, in words


class Outcome(msgspec.Struct, frozen=True):
    """What users are told about an ended job, and what may follow."""

    kind: Kind
    status: int | None  # 0 only if it is done; None if it is lost, or has another home
    reason: str = ""  # what its status does not say
    lost: bool = False
    restorable: bool = False  # it was cut short, and not at its user's request, so a checkpoint is still of use

    @property
    def words(self) -> str:
        """The outcome in words, such as "ended by SIGTERM: it was cancelled"."""
        if self.status is None:
            return self.reason
        ended = status_words(self.status)
        return f"{ended}: {self.reason}" if self.reason else ended


def outcome_of(record: EndRecord) -> Outcome:
    """Return the outcome of a job that has ended, and is not just suspended."""
    end, kind = record.end, _kind(record)
    if end.how is How.SUPERSEDED:
        return Outcome(kind, None, f"{record.runner} has taken it over while this node was away, and runs it now")
    lost = end.how is How.LOST or (bool(record.lost_part) and kind != "taken away")
    is_shot = kind == "failed" and (end.cause == "memory" or (not end.cause and end.status in _SHOT))
    return Outcome(
        kind,
        status=None if lost else _status(record, kind),
        reason=_reason(record, kind, lost),
        lost=lost,
        restorable=kind in ("interrupted", "out of time") or is_shot,
    )


def _kind(record: EndRecord) -> Kind:
    end = record.end
    if end.how is How.SUPERSEDED or end.cause == "saved":
        return "taken away"
    if record.told == "cancel" or end.cause == "cancel":
        return "cancelled"
    if end.how is How.DROPPED:
        return "taken away"
    if record.told:
        return "out of time" if record.told == "time" else "requeued"
    if end.how is How.LOST or end.cause in _INTERRUPTING or record.lost_part:
        return "interrupted"
    return "failed" if end.status or end.cause in _FAILING or record.spoiled else "done"


def _status(record: EndRecord, kind: Kind) -> int:
    """Return the job's own status, unless that would make it look done."""
    end = record.end
    if kind == "out of time":
        return OUT_OF_TIME_STATUS
    if end.status or kind == "done":
        return end.status
    if record.told:
        return -record.signum
    return -(end.signum or signal.SIGTERM) if end.cause == "shutdown" else 1


def _reason(record: EndRecord, kind: Kind, lost: bool) -> str:
    end = record.end
    text = end.text.replace(ITS_NODE, record.runner) if end.how in (How.LOST, How.DROPPED) else end.text
    text = text or _CAUSE_WORDS.get(end.cause, "").format(record.runner)
    if lost:
        text = ": ".join(filter(None, ("lost", record.lost_part or text)))
    elif end.how is How.DROPPED:
        return text or "given up"
    told = {"cancelled": CANCELLED, "out of time": OUT_OF_TIME, "requeued": REQUEUED}.get(kind, "")
    return "; ".join(filter(None, (text, told, record.spoiled)))
