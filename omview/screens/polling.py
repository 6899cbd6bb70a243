"""Screens that ask the engine for data of their own while somebody looks at them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from textual.screen import ModalScreen
from textual.worker import Worker

from omview.model.decisions import Entry, entries
from omview.screens.base import OmScreen
from omview.widgets.draw_context import Look

if TYPE_CHECKING:
    from omcore.protocol.requests import Decisions


class AskingScreen(OmScreen):
    """Runs `follow` of its subclass until the screen is left or the engine goes."""

    def __init__(self) -> None:
        super().__init__()
        self._stream: Worker[None] | None = None

    async def follow(self) -> None:
        """Ask the engine again and again, until cancelled."""
        raise NotImplementedError

    def ask(self, anew: bool = False) -> None:
        """Start asking, unless that is under way; `anew` if the question has changed."""
        if anew or self._stream is None or self._stream.is_finished:
            self._stream = self.run_worker(self.follow, group=self.NAME, exclusive=True)

    def on_screen_resume(self) -> None:
        self.ask()
        super().on_screen_resume()

    def on_screen_suspend(self) -> None:
        """Stop asking when another screen is shown, but not below a dialog."""
        if not isinstance(self.app.screen, ModalScreen) and self._stream is not None:
            self._stream.cancel()
            self._stream = None

    def engine_back(self) -> None:
        if self.is_current:
            self.ask()


class LogScreen(AskingScreen):
    """Knows the decisions of all balancers and the events of all nodes, as one log."""

    def __init__(self) -> None:
        super().__init__()
        self.told: Decisions | None = None
        self.error = ""
        self._arrived = 0.0

    async def follow(self) -> None:
        await self.om.feed.decisions(self._take, self._failed)

    def _take(self, told: Decisions) -> None:
        first = self.told is None
        self.told, self.error, self._arrived = told, "", self.om.clock()
        if first:
            self.first_told()  # later ones wait for the next second

    def first_told(self) -> None:
        """Show the first answer."""
        self.redraw()

    def _failed(self, reason: str) -> None:
        self.error = reason
        self.redraw()

    def entries(self, look: Look) -> tuple[Entry, ...]:
        """Return the log up to the moment that is shown, newest first."""
        events = [(event, look.moments.of_event(event, look.now)) for event in look.view.events]
        every = entries(self.told.decisions if self.told else (), events, look.view, self._arrived or look.now)
        return tuple(entry for entry in every if not look.past or entry.at <= look.now)
