"""The user's batch jobs, in Slurm's words."""

from __future__ import annotations

import os
import pwd
import time
from typing import Any

from omview.cli.slurm import engine, values
from omview.cli.slurm.layout import size
from omview.cli.slurm.options import Given, unsupported
lazy from omcore.common.text import clean
lazy from omcore.language.placeholders import filled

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
ENDED_S = 300
"""How long `squeue` and `scontrol` know a job after its end."""
NOT_STARTED = "JobLaunchFailure"
UNKNOWN = "slurm_load_jobs error: Invalid job id specified"  # batchspawner looks for these words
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


class BatchJob:
    """A job, or one task of an array."""

    def __init__(self, row: dict[str, Any]) -> None:
        """`row` is a `BatchRow`."""
        self.number: int = row["number"]
        self.index: int | None = None if row["index"] < 0 else row["index"]
        self.task = "" if self.index is None else str(self.index)  # squeue puts several in one line
        step = row.get("step", 1)
        self.indexes = range(row["index"], row["index"] + row.get("more", 0) * step + 1, step)  # of a folded row
        self.own_number: int = row.get("own_number") or self.number
        self.own_id: str = row["entry"] if row["state"] == "waiting" else row["job"] or row["entry"]  # for omview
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
        self.cpu_s: float | None = row.get("cpu_s")
        self.peak_bytes: int | None = row.get("peak_bytes")
        self.step = ""  # in a line of `sacct` for a step, the end of its id
        self.restarts: int = max(0, row["runs"] - (self.state != "PENDING"))
        self.details: dict[str, str] = {}  # what `sbatch` has noted, if `find` was asked for it

    @property
    def id(self) -> str:
        """The id that users type: 7, 7_2 or 7_[3-9]."""
        if self.index is None:
            return str(self.number)
        return f"{self.number}_{self.task}" if self.task.isdecimal() else f"{self.number}_[{self.task}]"

    @property
    def exit_code(self) -> str:
        """The exit status and the signal, as 3:0."""
        return f"{max(0, self.status)}:{max(0, -self.status)}"

    @property
    def latest_end(self) -> float:
        """When it has ended, or will have used up its time; 0: not known."""
        return self.ended or (self.started + self.limit_s if self.started and self.limit_s else 0.0)

    @property
    def dependency(self) -> str:
        """What it still waits for."""
        return self.told("dependency") if self.reason == "Dependency" else "(null)"

    @property
    def resources(self) -> str:
        """What it has reserved, as cpu=2,mem=1G,node=1."""
        return f"cpu={self.cores},{f'mem={size(self.mem_bytes)},' if self.mem_bytes else ''}node=1"

    def told(self, detail: str, otherwise: str = "(null)") -> str:
        """Return one of the details."""
        return _as_text(self.details.get(detail, otherwise))

    def file(self, stream: str) -> str:
        """Return the path of its "out" or "err"."""
        if not (pattern := self.details.get(stream) or self.details.get("out")):
            return "(null)"
        known = {"j": self.number, "J": self.own_number, "a": self.index, "N": self.node or "%N"}
        return _as_text(os.path.join(self.details.get("cwd", ""), filled(pattern, known)))


def _as_text(name: str) -> str:
    if name.isascii() and name.isprintable():
        return name
    return clean(name, 10 * len(name))


def _reason(row: dict[str, Any], state: str) -> str:
    if row["reason"] == "dependency":
        return "Dependency" if state == "PENDING" else "DependencyNeverSatisfied"
    if state == "FAILED" and not row["job"] and row["cpu_s"] is None:  # a task that has shared a job names none
        return NOT_STARTED
    return "Suspended" if row["state"] == "suspended" else _REASONS.get(state, "None")


def find(
    ids: dict[int, set[int] | None],
    names: list[str],
    unended: bool = False,
    since: float = 0.0,
    details: bool = False,
    folded: tuple[str, ...] = (),
) -> list[BatchJob]:
    """Return the jobs that meet all conditions, by number.  `ids` is what `values.job_ids` returns.

    One job may stand for many tasks of an array that are in one of the engine's states `folded`.
    """
    conditions = {"labels": list(map(values.label, names)), "unended": unended, "since": since, "details": details}
    whole = [number for number, wanted in ids.items() if wanted is None or len(wanted) > _MOST_INDEXES]
    parts = [([number], sorted(ids[number] or ())) for number in ids.keys() - whole]
    if all(wanted is None for wanted in ids.values()):
        conditions["folded"] = folded
    found: dict[tuple[int, int], BatchJob] = {}  # a task may be named by its index and by its number
    noted: dict[int, dict[str, str]] = {}
    for numbers, indexes in parts if parts and not whole else [(whole, []), *parts]:
        for page in engine.ask("AskBatches", {"numbers": numbers, "indexes": indexes, **conditions}):
            found |= {(row["number"], row["task"]): BatchJob(row) for row in page["rows"]}
            noted |= page.get("details", {})
    for job in found.values() if noted else ():
        job.details = noted.get(job.number, {})
    return [found[key] for key in sorted(found) if not ids or _is_named(found[key], ids)]


def _is_named(job: BatchJob, ids: dict[int, set[int] | None]) -> bool:
    wanted = ids.get(job.number, set())
    return wanted is None or job.index in wanted or ids.get(job.own_number, set()) is None


def recent(
    ids: dict[int, set[int] | None], names: list[str], unended: bool, details: bool, folded: tuple[str, ...] = ()
) -> list[BatchJob]:
    """Like `find`, without what has ended more than `ENDED_S` ago.  Tools wait until a job is unknown."""
    since = time.time() - ENDED_S
    return [
        job for job in find(ids, names, unended, since, details, folded) if job.state in UNENDED or job.ended > since
    ]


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
