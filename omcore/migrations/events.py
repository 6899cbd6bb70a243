"""The events in history.sqlite (from 5f3bac1 on) and in events.sqlite (from 9fb4ecb on).

Up to e597673c, only the text of an alert said whether it names jobs or processes, which other users must not see.
"""

from __future__ import annotations

from typing import Any


def is_private(kind: str, text: str, stored: int | None) -> bool:
    """Return `EventView.private` of a stored event.  `stored`: what the file says about that, if anything."""
    if stored is not None:
        return bool(stored)
    return kind == "alert" and text.startswith(("jobs ", "processes "))


def upgrade(event: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of an `EventView` from events.sqlite in today's form."""
    return event | {"private": is_private(str(event.get("kind")), str(event.get("text")), event.get("private"))}
