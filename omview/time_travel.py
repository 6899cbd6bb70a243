"""The moment that all screens show: now, or a past one from the engine's history."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from omcore.errors import OmError
from omcore.types import PastView, replace
from omview import format as fmt
from omview.model import past_view
from omview.model.cluster import Moments

if TYPE_CHECKING:
    from omview.feed import Feed
    from omview.widgets.draw_context import DrawContext

MINUTE_S = 60.0
RETRY_S = 2.0  # a failed request redraws the screen, which would ask again at once
BEFORE, AFTER = 60, 20  # minutes fetched around a moment, so that single steps need no request


class Travel:
    """The time that all screens show.  `at` is None for now, else Unix seconds.  Each change redraws the screen."""

    def __init__(
        self,
        clock: Callable[[], float],
        feed: Feed,
        start: Callable[[Callable[[], Awaitable[None]]], object],
        redraw: Callable[[], None],
    ) -> None:
        """`start` runs a request in the background, in place of the one before."""
        self._clock, self._feed, self._start, self._redraw = clock, feed, start, redraw
        self.at: float | None = None
        self.jumped = False  # to a typed moment, for which History has yet to choose its span
        self.past: PastView | None = None
        self.error = ""
        self._told_at = 0.0
        self._asked = 0.0  # the end of what was asked for last
        self._failed_at = 0.0

    def set(self, at: float | None) -> None:
        """Show the Unix time `at` on all screens.  None, or a time less than 30 seconds ago, means the present."""
        now = self._clock()
        self.at = None if at is None or at > now - MINUTE_S / 2 else at
        if self.at is None:
            self.past, self._asked = None, 0.0
        self._redraw()

    def jump(self, at: float) -> None:
        """Show the Unix time `at`, and make the History screen choose a span that includes it."""
        self.jumped = True
        self.set(at)

    def step(self, minutes: int) -> None:
        """Go this many minutes forward, or back if negative."""
        now = self._clock()
        self.set((self.at if self.at is not None else now) + minutes * MINUTE_S)

    def words(self) -> str:
        """Format the chosen moment for the header; "" for now."""
        if self.at is None:
            return ""
        return f"PAST {fmt.clock(self.at)}   {fmt.age(self._clock() - self.at)} ago"

    def look(self, look: DrawContext) -> DrawContext | None:
        """Return the data to draw the chosen moment; None while the engine is asked for it."""
        if self.at is None:
            return look
        if self.past is None or not past_view.covers(self.past, self.at):
            self._ask(self.at)
            if self.past is None or self.at < self.past.start:
                return None
        moves = tuple([(move, self._told_at - move.started_age_s) for move in self.past.moves] or look.moves())
        view = past_view.view_then(look.view, self.past, self.at, moves)
        return replace(
            look,
            view=view,
            book=past_view.PastBook(self.past),
            moments=Moments(),
            now=self.at,
            behind_s=0.0,
            past=True,
        )

    def why_not(self) -> str:
        """Return why the chosen moment cannot be shown; "" if it can."""
        if self.error:
            return self.error
        if self.past is None or self.at is None:
            return f"Asking the engine for {fmt.clock(self.at or 0.0, False)} …"
        if past_view.held(self.past, self.at):
            return ""
        if self.past.oldest is None or self.at < self.past.oldest:
            since = self.past.oldest
            words = f"Nothing recorded before {fmt.day(since)} {fmt.clock(since, False)}." if since else "Nothing yet."
            return f"{words} History starts when the engine does."
        return "No data for this minute: the engine was not running."

    def _ask(self, at: float) -> None:
        now = self._clock()
        end = min(now, at + AFTER * MINUTE_S)
        if abs(end - self._asked) < MINUTE_S or 0 <= now - self._failed_at < RETRY_S:
            return
        self._asked = end

        async def fetch() -> None:
            try:
                span = (BEFORE + AFTER) * MINUTE_S
                self.past = await self._feed.client.past(span, BEFORE + AFTER, now - end, True)
                self.error, self._told_at = "", self._clock()
            except OmError as error:
                self.error, self._asked, self._failed_at = error.text, 0.0, self._clock()
            self._redraw()

        self._start(fetch)
