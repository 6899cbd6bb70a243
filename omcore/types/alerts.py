"""Alert rules and their matches."""

from __future__ import annotations

import msgspec

from omcore.types.ids import JobId


class AlertView(msgspec.Struct, frozen=True):
    """A node, job or process that has matched an alert rule for the required duration."""

    rule: str
    node: int  # node number: it, or where the job or process runs
    name: str
    age_s: float  # since it became true
    deeds: tuple[str, ...]
    job: JobId | None = None
    pid: int = 0
    told: bool = True  # False: it is true, but not for long enough yet
    said: str = ""  # what was done about it, or would have been


class PastAlert(msgspec.Struct, frozen=True):
    """A time at which a rule would have fired for a node, according to the per-minute history."""

    node: int
    at: float  # Unix seconds
    for_s: float  # how long it went on holding


class RuleView(msgspec.Struct, frozen=True):
    """An alert rule and its current matches."""

    rule: str
    about: str  # "nodes" "jobs" "processes"
    deeds: tuple[str, ...]  # "notify" "mark" "lock" "migrate best"
    acts: bool  # False: actions are reported but not performed
    holds: tuple[AlertView, ...] = ()
    past: tuple[PastAlert, ...] = ()  # newest first; of a rule that is tried
    past_s: float = 0.0  # how far back was looked; 0: not at all
