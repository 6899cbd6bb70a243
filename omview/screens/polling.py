"""Base classes for screens that poll the engine while they are visible."""

from __future__ import annotations

from typing import TYPE_CHECKING

from textual.screen import ModalScreen
from textual.worker import Worker

from omcore.types import replace
from omview.model.decisions import LogEntry, entries
from omview.screens.base import OmScreen
from omview.widgets.draw_context import DrawContext

if TYPE_CHECKING:
    from omcore.protocol.requests import Decisions

AHEAD_S = 300.0  # prefetch this far beyond a past moment, for stepping forward


class PollingScreen(OmScreen):
    """A screen that runs `follow` until the user leaves it or the engine disconnects."""

    def __init__(self) -> None:
        super().__init__()
        self._stream: Worker[None] | None = None

    async def follow(self) -> None:
        """Poll the engine until cancelled."""
        raise NotImplementedError

    def ask(self, restart: bool = False) -> None:
        """Start polling unless it is already running. Pass `restart` when the request has changed."""
        if restart or self._stream is None or self._stream.is_finished:
            self._stream = self.run_worker(self.follow, group=self.NAME, exclusive=True)

    def on_screen_resume(self) -> None:
        self.ask()
        super().on_screen_resume()

    def on_screen_suspend(self) -> None:
        """Stop polling when another screen is shown, but not when a dialog opens."""
        if not isinstance(self.app.screen, ModalScreen) and self._stream is not None:
            self._stream.cancel()
            self._stream = None

    def engine_back(self) -> None:
        if self.is_current:
            self.ask()


class LogScreen(PollingScreen):
    """A screen that merges the decisions of all balancers and the events of all nodes into one log."""

    def __init__(self) -> None:
        super().__init__()
        self.told: Decisions | None = None
        self.error = ""
        self._arrived = 0.0
        self._job = ""  # the job whose decisions are fetched regardless of age

    def on_screen_resume(self) -> None:
        if self.om.asked_why is not None:
            self._job, self.told = self.om.asked_why.id, None
        super().on_screen_resume()

    async def follow(self) -> None:
        await self.om.feed.poll(self._fetch, self._take, self._failed)

    async def _fetch(self) -> Decisions:
        client, at = self.om.feed.client, self.om.travel.at
        told = await client.decisions(age_s=0.0 if at is None else max(0.0, self.om.clock() - at - AHEAD_S))
        if not self._job or any(one.job == self._job for one in told.decisions):
            return told
        older = await client.decisions(job=self._job)
        self._job = self._job if older.decisions else ""
        return replace(told, decisions=told.decisions + older.decisions, moves=told.moves + older.moves)

    def with_kept_moves(self, look: DrawContext) -> DrawContext:
        """Return `look` extended with the older moves that the explanations refer to."""
        late = look.now - self._arrived
        kept = (replace(one, started_age_s=one.started_age_s + late) for one in (self.told.moves if self.told else ()))
        return replace(look, view=replace(look.view, moves=(*look.view.moves, *kept)))

    def _take(self, told: Decisions) -> None:
        first = self.told is None
        self.told, self.error, self._arrived = told, "", self.om.clock()
        if first:
            self.first_told()  # later updates wait for the next tick

    def first_told(self) -> None:
        """Redraw the screen when the first decisions arrive."""
        self.redraw()

    def _failed(self, reason: str) -> None:
        self.error = reason
        self.redraw()

    def entries(self, look: DrawContext) -> tuple[LogEntry, ...]:
        """Return the log up to the moment that is shown, newest first."""
        events = [(event, look.moments.of_event(event, look.now)) for event in look.view.events]
        every = entries(self.told.decisions if self.told else (), events, look.view, self._arrived or look.now)
        return tuple(entry for entry in every if not look.past or entry.at <= look.now)
