"""Guards text from other nodes that users may paste into a shell: attributes hints, and sanitises job names."""

from __future__ import annotations

import re
from typing import Any

from msgspec.structs import replace

from omcore.protocol import messages
from omcore.types import Check, DrainRow, DrainView, Forecast, JobView, MovePlan, MoveResult, MoveView
from omcore.types.jobs import Staying

_WITHIN: dict[type, tuple[str, ...]] = {
    messages.Jobs: ("homes", "moves", "orphans", "held"),
    messages.Figures: ("staying",),
    JobView: ("staying",),
    messages.Examined: ("checks",),
    messages.NeedsChecked: ("checks",),
    messages.Drained: ("view",),
    DrainView: ("rows",),
    MovePlan: ("checks", "targets"),
    Forecast: ("checks",),
}
"""The fields of answers that lead to a hint or to the name of a job."""
_HINTS = (Check, DrainRow, Forecast, MoveResult, MoveView, Staying)
_NAMES = (DrainRow, JobView, MovePlan, MoveView)


def said_by(speaker: str, hint: str) -> str:
    """Prefix a hint with the node that gave it; an empty `speaker` means this node."""
    return f"{speaker} says: {hint}" if speaker and hint else hint


def _placed(text: str, speaker: str) -> str:
    """Replace "here" and "this node" with the destination's name, since the user is on another node."""
    text = re.sub(r"\b[Tt]his node\b", lambda _: speaker, text)
    return re.sub(r" here(?=[:,.]?( |$))", lambda _: f" on {speaker}", text)


def plain_name(name: str) -> str:
    """Replace shell metacharacters in a job name; a valid name is unchanged."""
    return re.sub(r"^-|[^\w.+@:/-]", "_", name)


def marked[T](answer: T, speaker: str) -> T:
    """Return another node's answer with its hints attributed to that node and its job names sanitised."""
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
    if isinstance(value, JobView) and value.batch and (workflow := value.batch.workflow):
        plain = replace(workflow, id=plain_name(workflow.id), name=plain_name(workflow.name))
        changes["batch"] = replace(value.batch, workflow=plain)
    if isinstance(value, _NAMES):
        changes["name"] = plain_name(value.name)
    return replace(value, **changes) if changes else value
