"""Screens with a cursor, and with the mouse, jump letters and the palette to choose things."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from textual import events, on
from textual.timer import Timer

from omcore.types import JobView, replace
from omview import commands
from omview.background import start_worker
from omview.dialogs import job_actions
from omview.model.cluster import live_job, live_jobs, node_name, refusal
from omview.screens.picture import PictureScreen
from omview.widgets.canvas import Canvas
from omview.widgets.draw_context import Carrying, Hint
from omview.widgets.sheet import Hit

if TYPE_CHECKING:
    from omview.model.palette import Offer

HINT_S = 0.5  # hover delay before a tooltip appears


class PointingScreen(PictureScreen):
    """A screen on which things can be clicked and dragged."""

    def __init__(self) -> None:
        super().__init__()
        self._hint_soon: Timer | None = None

    @on(Canvas.Pressed)
    def pressed(self, event: Canvas.Pressed) -> None:
        """Handle a click; the right button opens the palette with what can be done."""
        self._press(event.hit, 1 if event.menu else event.count)
        if event.menu and event.hit[0] != "key":
            self.action_palette()

    def _press(self, hit: Hit | None, count: int = 1) -> None:
        """Press the key of a clicked tab or footer entry; other areas belong to the screen."""
        if hit is not None and hit[0] == "key":
            self.app.simulate_key(str(hit[1]))
        elif hit is not None:
            self.clicked(hit, count)

    def action_jump(self) -> None:
        """Show a letter on each clickable area."""
        from omview.dialogs.jump import JumpScreen

        if (body := self._body()) is not None:
            self.app.push_screen(JumpScreen(body.sheet), self._press)

    @on(Canvas.Carried)
    def carried(self, event: Canvas.Carried) -> None:
        """Handle a job that the mouse drags over a node.  Dropping it opens the dialog for a move there."""
        view = self.om.view
        job = live_job(view, event.job)
        self.carrying = None
        if job is not None and view is not None:
            node = event.node if isinstance(event.node, int) else None
            why_not = refusal(view, job, node) if node is not None else ""
            if not event.dropped:
                self.carrying = Carrying(job, node, node_name(view, node) if node is not None else "", why_not)
            elif node is not None and node != job.node and self._may_move(job):
                job_actions.ask_migrate(self.om, job, to=node)
        self.redraw()

    def _may_move(self, job: JobView) -> bool:
        """Return True if the move command is available for this job; otherwise show the reason."""
        return not self.hindered(commands.by_id("job.migrate"), replace(self.situation(), job=job))

    @on(Canvas.Hovered)
    def hovered(self, event: Canvas.Hovered) -> None:
        """Schedule a tooltip for any truncated text under the mouse."""
        self._drop_hint()
        if event.hit is not None:
            self._hint_soon = self.set_timer(HINT_S, partial(self._show_hint, event.hit, event.x, event.y))

    def on_key(self) -> None:
        """Hide the tooltip when a key is pressed."""
        self._drop_hint()

    def _drop_hint(self) -> None:
        if self._hint_soon is not None:
            self._hint_soon.stop()
        if self.hint is not None:
            self.hint = None
            self.redraw()

    def _show_hint(self, hit: Hit, x: int, y: int) -> None:
        text, body = self.uncut(hit), self._body()
        shown = body.sheet.shown(x, y) if body is not None and y < body.sheet.height else ""
        if self.is_current and text and text not in shown and ("…" in shown or hit[0] == "node"):
            self.hint = Hint(text, x, y)
            self.redraw()

    def uncut(self, hit: Hit) -> str:
        """Return the untruncated text of a clickable area."""
        kind, value = hit
        if self.om.view is None:
            return ""
        if kind == "node" and isinstance(value, int):
            return node_name(self.om.view, value)
        job = next((job for job in live_jobs(self.om.view) if kind == "job" and job.id == value), None)
        return " ".join(job.command) if job is not None else ""

    def clicked(self, hit: Hit, count: int) -> None:
        """Handle `count` clicks on an area that the subclass has defined."""

    @on(Canvas.Wheeled)
    def wheeled(self, event: Canvas.Wheeled) -> None:
        """Move the cursor with the wheel."""
        self.action_down(event.lines)

    def action_palette(self) -> None:
        """Show all commands by name."""
        from omview.dialogs.palette import Palette

        self.app.push_screen(Palette(self.situation()), self._run_offer)

    def _run_offer(self, offer: Offer | None) -> None:
        if offer is None:
            return
        if offer.screen:
            self.om.node = self.node_of_row() or self.om.node
            self.om.go(offer.screen)
        if offer.needs_row:
            self.om.sentence("palette", f"Choose a row, then press {commands.key_name(offer.command.keys[0])}.")
        elif offer.screen:
            self.app.screen.call_after_refresh(self.app.screen.run_action, offer.command.action)
        else:
            start_worker(self, partial(self.run_action, offer.command.action))

    def on_paste(self, event: events.Paste) -> None:
        """Ignore pasted text, which would act like keys."""
        event.stop()

    # ---- the cursor

    def action_down(self, lines: int) -> None:
        """Move the cursor down."""

    def action_right(self, cells: int) -> None:
        """Move the cursor sideways, on screens where it can."""

    def action_page(self, pages: int) -> None:
        """Move the cursor by a page."""
        self.action_down(pages * max(1, self.size.height - 8))

    def action_half_page(self, halves: int) -> None:
        """Move the cursor by half a page."""
        self.action_down(halves * max(1, (self.size.height - 8) // 2))

    def action_ends(self, last: int) -> None:
        """Go to the first or last row."""
        self.action_down(self.rows_count() if last else -self.rows_count())
