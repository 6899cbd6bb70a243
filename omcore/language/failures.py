"""Says in one line why a task has failed, and counts equal failures.  Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import pairwise

from omcore.common.text import clean
from omcore.language.signals import ending
from omcore.types import TaskView
from omcore.types.queue import ITS_END

TAIL_BYTES = 8192
ERROR_CHARS = 200
_COLOUR = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
_TRAILER = re.compile(
    r"\s+(?:at |from |\.\.\. \d+ more)|Execution halted$|Calls: |Node\.js v\d|note: run with |Try '.* --help'"
)
"""What Java, Ruby, R, Node.js, Rust and the GNU tools print after the error itself."""
_SNAKEMAKE = re.compile(r"^(?:RuleException:|Error in rule \S+:)$")
"""How Snakemake begins its report of some thirty lines, whose last is the same for every failure."""
_REFUSAL = re.compile(
    r"((?:MissingInput|MissingOutput|IncompleteFiles|Lock|AmbiguousRule|ProtectedOutput|CyclicGraph)Exception"
    r"(?: in rule \S+)?)(?: in .*)?:$"
)
"""The heading of Snakemake's own errors, which end with advice or a list of files."""
_RULE = re.compile(r"(?:local)?(?:rule|checkpoint) \S+:$")
_SIGNALLED = re.compile(
    r"(?:\S+: line \d+:)? +\d+ "
    r"(Killed|Terminated|Aborted|Segmentation fault|Bus error|Illegal instruction|Floating point exception)"
    r" +(?:\(core dumped\) )?(?:\| )?(?:\w+=\S* )*(\S+)"
)
"""How bash reports a program that a signal has ended.  The PID and the arguments differ from task to task."""


def last_error(tail: bytes) -> str:
    """Return the last line of this end of stderr that says something, as printable text."""
    lines = [line for line in re.split("[\r\n]", _COLOUR.sub("", tail.decode(errors="replace"))) if line.strip()]
    lines = _refusal(lines) or _without_report(lines)
    found = next((line for line in reversed(lines) if not _TRAILER.match(line)), lines[-1] if lines else "")
    if signalled := _SIGNALLED.match(found):
        found = f"{signalled[2]}: {signalled[1]}"
    return clean(" ".join(found.split()), ERROR_CHARS)


def _refusal(lines: list[str]) -> list[str]:
    """Return the beginning of the error for which Snakemake's latest run has stopped, if that is one of its own."""
    start = max((index for index, line in enumerate(lines) if line == "Building DAG of jobs..."), default=0)
    for line, text in pairwise(lines[start:]):
        if heading := _REFUSAL.match(line):
            return [f"{heading[1]}: {text.partition('. ')[0].rstrip(':')}"]
    return []


def _without_report(lines: list[str]) -> list[str]:
    """Cut Snakemake's report off.  Its own exception stays unless a command has printed an error before it."""
    at = next((index for index, line in enumerate(lines) if _SNAKEMAKE.match(line)), None)
    if not at or lines[-1] != "At least one job did not complete successfully.":
        return lines
    message = lines[at + 1].removeprefix("    message: ")
    if message not in (lines[at + 1], "None"):  # the rule has run as a job elsewhere
        return [f"{lines[at]} {message}"]
    is_of_command = lines[at + 1].startswith("CalledProcessError")
    if is_of_command and not lines[at - 1].startswith("    "):  # which would be the end of the rule's description
        return lines[:at]
    ends = ("Error in rule ", "Exiting because a job")
    end = next((index for index in range(at, len(lines)) if lines[index].startswith(ends)), len(lines))
    said = [line for line in lines[:end] if not line.startswith(("[", "  "))]
    return [lines[at].rstrip(":")] if not said or _RULE.match(said[-1]) else said


def cause(task: TaskView) -> str:
    """Return why a task has failed.  What it printed before omview or a signal ended it is no reason."""
    if task.note_about == ITS_END:
        return task.note
    if task.status is not None and task.status < 0:
        return ending(task.status, "", "ended by ")
    return task.error or task.note or (f"exit status {task.status}" if task.status else "no status")


def by_cause(tasks: Iterable[TaskView]) -> list[tuple[str, list[TaskView]]]:
    """Return the failed tasks grouped by their cause, the most frequent first."""
    found: dict[str, list[TaskView]] = {}
    for task in tasks:
        if task.state == "failed":
            found.setdefault(cause(task), []).append(task)
    return sorted(found.items(), key=lambda group: -len(group[1]))
