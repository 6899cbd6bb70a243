"""Words of other nodes that people may copy into a shell: hints say who speaks, and names of jobs are plain words."""

from __future__ import annotations

import re
from typing import Any, TypeVar

from msgspec.structs import replace

from omcore.cluster.protocol import messages
from omcore.types import Check, DrainRow, DrainView, Forecast, JobView, MovePlan, MoveResult, MoveView

T = TypeVar("T")

_WITHIN: dict[type, tuple[str, ...]] = {
    messages.Jobs: ("homes", "moves", "orphans"),
    messages.Examined: ("checks",),
    messages.NeedsChecked: ("checks",),
    messages.Drained: ("view",),
    DrainView: ("rows",),
    MovePlan: ("checks", "targets"),
    Forecast: ("checks",),
}
"""The fields of answers that lead to a hint or to the name of a job."""
_HINTS = (Check, DrainRow, Forecast, MoveResult, MoveView)
_NAMES = (DrainRow, JobView, MovePlan, MoveView)


def said_by(speaker: str, hint: str) -> str:
    """Return a hint with the node that gave it; "" stands for this one."""
    return f"{speaker} says: {hint}" if speaker and hint else hint


def _placed(text: str, speaker: str) -> str:
    """Name the destination that says "here" and "this node": who reads it sits at another."""
    text = re.sub(r"\b[Tt]his node\b", lambda _: speaker, text)
    return re.sub(r" here(?=[:,.]?( |$))", lambda _: f" on {speaker}", text)


def plain_name(name: str) -> str:
    """Return the name of a job without what a shell would obey; an honest node's stays as it is."""
    return re.sub(r"^-|[^\w.+@:/-]", "_", name)


def marked(answer: T, speaker: str) -> T:
    """Return another node's answer with its hints marked as that node's, and its names of jobs harmless."""
    found: T = _marked(answer, speaker)
    return found


def _marked(value: Any, speaker: str) -> Any:
    if isinstance(value, tuple):
        return tuple(_marked(item, speaker) for item in value)
    changes = {field: _marked(getattr(value, field), speaker) for field in _WITHIN.get(type(value), ())}
    if isinstance(value, _HINTS):
        changes["hint"] = said_by(speaker, value.hint)
    if isinstance(value, messages.NeedsChecked) and speaker:
        changes["checks"] = tuple(
            replace(check, text=_placed(check.text, speaker), hint=_placed(check.hint, speaker))
            for check in changes["checks"]
        )
    if isinstance(value, _NAMES):
        changes["name"] = plain_name(value.name)
    return replace(value, **changes) if changes else value
