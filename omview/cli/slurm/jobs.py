"""The user's batch jobs, in Slurm's words."""

from __future__ import annotations

import os
import pwd

from omview.cli.slurm import engine, values
from omview.cli.slurm.options import Given, unsupported

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# A suspended job counts as running, because submitit and batchspawner take SUSPENDED for its end.
_STATES = {
    "waiting": "PENDING",
    "running": "RUNNING",
    "suspended": "RUNNING",
    "done": "COMPLETED",
    "failed": "FAILED",
    "cancelled": "CANCELLED",
}
_FAILURES = {"time": "TIMEOUT", "node": "NODE_FAIL"}
_REASONS = {"PENDING": "Resources", "FAILED": "NonZeroExitCode", "TIMEOUT": "TimeLimit", "NODE_FAIL": "NodeDown"}
_MOST_INDEXES = 10_000  # in one question
UNENDED = frozenset(("PENDING", "RUNNING"))
LETTERS = {
    "PENDING": "PD",
    "RUNNING": "R",
    "COMPLETED": "CD",
    "FAILED": "F",
    "CANCELLED": "CA",
    "TIMEOUT": "TO",
    "NODE_FAIL": "NF",
}
_NEVER = """S SUSPENDED PR PREEMPTED BF BOOT_FAIL DL DEADLINE OOM OUT_OF_MEMORY CG COMPLETING CF CONFIGURING RS RESIZING
RD RESV_DEL_HOLD RQ REQUEUED RF REQUEUE_FED RH REQUEUE_HOLD RV REVOKED SI SIGNALING SE SPECIAL_EXIT SO STAGE_OUT
ST STOPPED""".split()
"""The states of Slurm that tools ask for, and that no job has here."""


class Job:
    """A job, or one task of an array."""

    def __init__(self, row: dict[str, Any]) -> None:
        """`row` is a `BatchRow`."""
        self.number: int = row["number"]
        self.index: int | None = None if row["index"] < 0 else row["index"]
        self.task = "" if self.index is None else str(self.index)  # squeue puts several in one line
        self.own_id: str = row["job"] or row["entry"]  # for omview's commands
        self.name: str = _as_text(row["label"])
        self.state = _FAILURES.get(row["reason"], "FAILED") if row["state"] == "failed" else _STATES[row["state"]]
        self.reason = _reason(row, self.state)
        self.status: int = row["status"] or 0
        self.node: str = "" if self.state == "PENDING" else row["node"]
        self.submitted: float = row["submitted"]
        self.started: float = 0.0 if self.state == "PENDING" else row["started"]
        self.ended: float = 0.0 if self.state in UNENDED else row["ended"]
        self.ran_s = 0 if self.state == "PENDING" else int(row["ran_s"])
        self.limit_s = int(row["limit_s"])
        self.cores: int = row["cores"]
        self.mem_bytes: int = row["mem_bytes"]

    @property
    def id(self) -> str:
        """The id that users type: 7, 7_2 or 7_[3-9]."""
        if self.index is None:
            return str(self.number)
        return f"{self.number}_{self.task}" if self.task.isdecimal() else f"{self.number}_[{self.task}]"


def _as_text(name: str) -> str:
    if name.isascii() and name.isprintable():
        return name
    from omcore.common.text import clean  # late, because tools call these commands often

    return clean(name, 10 * len(name))


def _reason(row: dict[str, Any], state: str) -> str:
    if row["reason"] == "dependency":
        return "Dependency" if state == "PENDING" else "DependencyNeverSatisfied"
    return "Suspended" if row["state"] == "suspended" else _REASONS.get(state, "None")


def find(ids: dict[int, set[int] | None], names: list[str], unended: bool = False, since: float = 0.0) -> list[Job]:
    """Return the jobs that meet all conditions, by number.  `ids` is what `values.job_ids` returns."""
    labels = [values.label(name) for name in names]
    whole = [number for number, wanted in ids.items() if wanted is None or len(wanted) > _MOST_INDEXES]
    parts = [([number], sorted(ids[number] or ())) for number in ids.keys() - whole]
    jobs: list[Job] = []
    for numbers, indexes in parts if parts and not whole else [(whole, []), *parts]:
        asked = {"numbers": numbers, "labels": labels, "unended": unended, "since": since, "indexes": indexes}
        jobs += (Job(row) for page in engine.ask("AskBatches", asked) for row in page["rows"])
    jobs.sort(key=lambda job: job.number)
    return [job for job in jobs if (wanted := ids.get(job.number)) is None or job.index in wanted]


def states(words: list[str]) -> set[str]:
    """Return the states that the values of an option name."""
    found = set()
    for word in map(str.upper, words):
        named = {state for state, letters in LETTERS.items() if word in (state, letters, "ALL")}
        if not named and word not in _NEVER:
            raise unsupported(f"the job state {word}")
        found |= named
    return found


def user() -> str:
    """Return the name of the user, who sees only their own jobs."""
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return os.environ.get("USER") or str(os.getuid())


def check_users(given: Given) -> None:
    """Refuse a --user that is somebody else: an empty list would look as if their jobs had ended."""
    for name in given.items("user"):
        if name not in (str(os.getuid()), os.environ.get("USER")) and name != user():
            raise unsupported(f"--user={name}: you see only your own jobs")
