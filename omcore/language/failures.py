"""Says in one line why a task has failed, and counts equal failures.  Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from omcore.common.text import clean
from omcore.language.signals import ending
from omcore.types import TaskView

TAIL_BYTES = 8192
ERROR_CHARS = 200
_COLOUR = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
_TRAILER = re.compile(
    r"\s+(?:at |from |\.\.\. \d+ more)|Execution halted$|Calls: |Node\.js v\d|note: run with |Try '.* --help'"
)
"""What Java, Ruby, R, Node.js, Rust and the GNU tools print after the error itself."""
_SNAKEMAKE = re.compile(r"^(?:RuleException:|Error in rule \S+:)$")
"""How Snakemake begins its report of some thirty lines, whose last is the same for every failure."""


def last_error(tail: bytes) -> str:
    """Return the last line of this end of stderr that says something, as printable text."""
    lines = [line for line in re.split("[\r\n]", _COLOUR.sub("", tail.decode(errors="replace"))) if line.strip()]
    lines = _without_report(lines)
    found = next((line for line in reversed(lines) if not _TRAILER.match(line)), lines[-1] if lines else "")
    return clean(" ".join(found.split()), ERROR_CHARS)


def _without_report(lines: list[str]) -> list[str]:
    """Cut Snakemake's report off.  Its own exception stays unless a command has printed an error before it."""
    at = next((index for index, line in enumerate(lines) if _SNAKEMAKE.match(line)), None)
    if not at or lines[-1] != "At least one job did not complete successfully.":
        return lines
    is_of_command = lines[at + 1].startswith("CalledProcessError")
    if is_of_command and not lines[at - 1].startswith("    "):  # which would be the end of the rule's description
        return lines[:at]
    end = next((index for index in range(at, len(lines)) if lines[index].startswith("Error in rule ")), len(lines))
    return [line for line in lines[:end] if not line.startswith(("[", "  "))] or lines


def cause(task: TaskView) -> str:
    """Return why a task has failed.  What it printed before a signal ended it is no reason."""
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
