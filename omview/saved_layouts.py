"""The layout of screens and the saved views, kept between runs.

A damaged or unwritable file costs the layout, and nothing else.
"""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path

import msgspec

from omcore.errors import OmError
from omcore.paths import make_private

Value = str | int | bool | list[str]
State = dict[str, Value]
"""What one screen wants to find again; it must stand anything there."""

MOST_BYTES = 100_000
MOST_VIEWS = 30


class View(msgspec.Struct):
    """The layout of one screen, saved under a name."""

    screen: str
    state: State


class Memory(msgspec.Struct):
    """The stored layouts.  With `path` None nothing is written."""

    path: Path | None = None
    theme: str = ""
    states: dict[str, State] = {}
    views: dict[str, View] = {}
    _due: set[str] = set()
    _stored: dict[str, State] | None = None  # written instead of `states`

    @classmethod
    def read(cls, path: Path) -> Memory:
        """Read the stored layouts, and skip what makes no sense."""
        found = cls(path)
        try:
            with open(path, "rb") as file:
                told = json.loads(file.read(MOST_BYTES))
        except (OSError, ValueError):
            return found
        if not isinstance(told, dict):
            return found
        found.theme = _text(told.get("theme"))
        states, views = told.get("states"), told.get("views")
        if isinstance(states, dict):
            found.states = {name: _state(state) for name, state in states.items()}
            found._due = set(found.states)
        if isinstance(views, dict):
            for name, view in list(views.items())[:MOST_VIEWS]:
                if isinstance(view, dict):
                    found.views[name] = View(_text(view.get("screen")), _state(view.get("state")))
        return found

    def note(self, view: View) -> None:
        """Store the present layout of a screen."""
        if view.state:
            self.states[view.screen] = view.state

    def lay_out(self, view: View) -> None:
        """Set the layout that a screen shall have when it is shown next."""
        self.states[view.screen] = view.state
        self._due.add(view.screen)

    def begin_with(self, view: View) -> None:
        """Lay a screen out for this run only."""
        self._stored = dict(self.states)
        self.lay_out(view)

    def take(self, screen: str) -> State | None:
        """Return the layout that a screen should restore now; once after the start, and after `lay_out`."""
        if screen not in self._due:
            return None
        self._due.discard(screen)
        return self.states.get(screen)

    def save(self) -> None:
        """Write the file, as a whole or not at all."""
        if self.path is None:
            return
        views = {name: {"screen": view.screen, "state": view.state} for name, view in self.views.items()}
        told = {"theme": self.theme, "states": self.states if self._stored is None else self._stored, "views": views}
        with contextlib.suppress(OSError, OmError):
            make_private(self.path.parent)
            new = self.path.with_suffix(f".{os.getpid()}")
            descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600)
            with open(descriptor, "w") as file:
                json.dump(told, file)
            os.replace(new, self.path)


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _state(state: object) -> State:
    if not isinstance(state, dict):
        return {}
    return {str(name): value for name, value in state.items() if _kept(value)}


def _kept(value: object) -> bool:
    return isinstance(value, str | int) or (isinstance(value, list) and all(isinstance(each, str) for each in value))
