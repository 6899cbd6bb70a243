"""The layout of screens, the saved views and the dismissed failures, kept between runs.

A damaged file is put aside.  If the file cannot be written, the layout is lost without an error.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.common.paths import make_private
from omcore.common.stored import replace_file
from omcore.errors import OmError

Value = str | int | bool | list[str]
State = dict[str, Value]
"""The stored layout of one screen.  It comes from a file, so screens must tolerate any keys and values."""

MOST_VIEWS = 30
MOST_DISMISSED = 2000


class View(msgspec.Struct):
    """The layout of one screen, saved under a name."""

    screen: str
    state: State


class SavedLayouts(msgspec.Struct):
    """The stored layouts.  With `path` None nothing is written."""

    path: Path | None = None
    theme: str = ""
    states: dict[str, State] = {}
    views: dict[str, View] = {}
    dismissed: frozenset[str] = frozenset()  # by `failure_key`
    _due: set[str] = set()
    _read_views: dict[str, View] = {}  # as the file had them
    _stored: dict[str, State] | None = None  # written instead of `states`

    @classmethod
    def read(cls, path: Path) -> SavedLayouts:
        """Read the stored layouts, and skip invalid entries."""
        found = cls(path)
        told = stored.read(path, dict[str, object]) or {}
        found.theme = _text(told.get("theme"))
        states, views = told.get("states"), told.get("views")
        if isinstance(states, dict):
            found.states = {name: _state(state) for name, state in states.items()}
            found._due = set(found.states)
        if isinstance(views, dict):
            for name, view in views.items():
                if isinstance(view, dict):
                    found.views[name] = View(_text(view.get("screen")), _state(view.get("state")))
        if isinstance(dismissed := told.get("dismissed"), list):
            found.dismissed = frozenset(map(_text, dismissed))
        found._read_views = dict(found.views)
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
        """Use the screen layout `view` for this run of the app, without changing the layouts stored on disk."""
        self._stored = dict(self.states)
        self.lay_out(view)

    def take(self, screen: str) -> State | None:
        """Return the layout that a screen should restore now; once after the start, and after `lay_out`."""
        if screen not in self._due:
            return None
        self._due.discard(screen)
        return self.states.get(screen)

    def save(self) -> None:
        """Write the layout file atomically, keeping the views that other apps have saved meanwhile."""
        if self.path is None:
            return
        with contextlib.suppress(OSError, OmError):
            make_private(self.path.parent)
            with open(self.path.with_suffix(".lock"), "wb", opener=_private) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                theirs = SavedLayouts.read(self.path)
                views = self._merged(theirs.views)
                newest = sorted(self.dismissed | theirs.dismissed, key=lambda key: key.partition(" ")[2])
                states = self.states if self._stored is None else self._stored
                kept = {"theme": self.theme, "states": states, "views": views, "dismissed": newest[-MOST_DISMISSED:]}
                replace_file(self.path, stored.encode(kept), sync=False)
            self.views, self._read_views = views, dict(views)

    def _merged(self, theirs: dict[str, View]) -> dict[str, View]:
        """Apply what this app has saved and deleted to the views that are in the file now."""
        deleted = self._read_views.keys() - self.views.keys()
        saved = {name: view for name, view in self.views.items() if view != self._read_views.get(name)}
        return {name: view for name, view in theirs.items() if name not in deleted} | saved


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, 0o600)


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _state(state: object) -> State:
    if not isinstance(state, dict):
        return {}
    return {str(name): value for name, value in state.items() if _kept(value)}


def _kept(value: object) -> bool:
    return isinstance(value, str | int) or (isinstance(value, list) and all(isinstance(each, str) for each in value))
