"""Logins and logouts: when to read a host's sessions again, and what changed between two readings.  Pure."""

from __future__ import annotations

import msgspec

from omcore.types import ProcKey, SessionEvent, SessionView

LOOK_S = 30.0
"""Polling interval for sessions without a terminal; those with a terminal are noticed at once."""
SETTLE_S = 2.0
"""Delay before reading sessions after the terminals change, because a shell starts after its terminal."""


class SessionChange(msgspec.Struct, frozen=True):
    """A session that opened or closed at `at` (monotonic seconds of this node)."""

    view: SessionView
    at: float
    opened: bool
    lasted_s: float = 0.0  # of one that closed

    @property
    def origin(self) -> str:
        """The name or address that the session comes from; "" if unknown."""
        return self.view.origin or (self.view.came_by.far_address if self.view.came_by else self.view.through)

    def event(self, node: int, now: float) -> SessionEvent:
        """Return the entry for the list of logins and logouts."""
        view = self.view
        return SessionEvent(
            node=node,
            age_s=now - self.at,
            user=view.user,
            tty=view.tty,
            origin=self.origin,
            opened=self.opened,
            lasted_s=self.lasted_s,
        )

    def words(self) -> str:
        """Return the event text, which follows the user's name."""
        what = f"came from {self.origin or '?'}" if self.opened else "left"
        return f"{what}, {self.view.tty or 'no terminal'}"


class SessionTracker:
    """Compares the sessions of one host from reading to reading."""

    def __init__(self) -> None:
        self._known: dict[ProcKey, tuple[SessionView, float]] | None = None  # with the moment of opening; None: not yet
        self._terminals: frozenset[str] = frozenset()
        self._look_at = 0.0

    def due(self, terminals: frozenset[str], now: float) -> bool:
        """True if it is time to read the sessions.  Call it about once a second, with the names of all terminals."""
        if terminals != self._terminals:
            self._look_at = min(self._look_at, now + SETTLE_S) if self._known is not None else now
            self._terminals = terminals
        if now < self._look_at:
            return False
        self._look_at = now + LOOK_S
        return True

    def compare(self, views: tuple[SessionView, ...], now: float) -> list[SessionChange]:
        """Return the sessions that opened and closed since the last reading; none at the first."""
        present = {view.key: view for view in views if not view.detached}
        if self._known is None:
            self._known = {key: (view, now - view.age_s) for key, view in present.items()}
            return []
        found = [SessionChange(view, now - view.age_s, True) for key, view in present.items() if key not in self._known]
        for key in self._known.keys() - present.keys():
            view, opened_at = self._known.pop(key)
            found.append(SessionChange(view, now, False, now - opened_at))
        self._known |= {change.view.key: (change.view, change.at) for change in found if change.opened}
        return found
