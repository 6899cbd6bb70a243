"""Draws a screen's header, body, footer and toasts on one canvas, and checks which commands are available."""

from __future__ import annotations

from typing import ClassVar, cast

from textual import events
from textual.app import ComposeResult
from textual.screen import Screen

from omcore.types import JobId, JobView, NodeSettings, NodeState, ProcView
from omview import commands
from omview import format as fmt
from omview.commands import HIDDEN, Command, Situation
from omview.context import AppContext, Undo
from omview.model.cluster import doubtful_jobs, node_name, restorable_jobs, running_moves
from omview.model.parts import Families
from omview.saved_layouts import State
from omview.widgets import frame
from omview.widgets.canvas import Canvas
from omview.widgets.draw_context import Carrying, DrawContext, Hint
from omview.widgets.moves import event_line
from omview.widgets.sheet import Sheet

NO_SETTINGS = NodeSettings()


class PictureScreen(Screen[None]):
    """A screen that is drawn on one canvas when something changed."""

    NAME: ClassVar[str] = ""
    AUTO_FOCUS = ""

    TRAVELS: ClassVar[bool] = True  # whether the screen can show a past moment
    UNKEPT: ClassVar[str] = ""  # names this screen's data if the history does not record it, otherwise ""

    @property
    def om(self) -> AppContext:
        """The app, as `AppContext` declares it."""
        return cast(AppContext, self.app)

    def __init__(self) -> None:
        super().__init__()
        self.carrying: Carrying | None = None  # the job being dragged
        self.hint: Hint | None = None  # tooltip with the full text under the mouse
        self.cursor_y: int | None = None  # the screen row at which `draw` has put the cursor

    def compose(self) -> ComposeResult:
        """Create the screen's canvas."""
        yield Canvas(self.om.paint, id="body")

    # ---- what subclasses fill in

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        """Draw the rows between header and footer."""
        raise NotImplementedError

    def job_at_cursor(self) -> JobView | None:
        """Return the job that commands act on."""
        return None

    def proc_at_cursor(self) -> ProcView | None:
        """Return the process under the cursor."""
        return None

    def node_of_row(self) -> int:
        """Return the node number of the row under the cursor, or 0 to use the app's selected node."""
        return 0

    def rows_count(self) -> int:
        """Return how many rows the cursor can visit."""
        return 0

    def engine_back(self) -> None:
        """Request this screen's data again after reconnecting to the engine."""

    def state(self) -> State:
        """Return the layout, to be stored."""
        return {}

    def restore(self, state: State) -> None:
        """Apply a stored layout, ignoring invalid values."""

    def take_early(self, event: events.Key) -> bool:
        """Pass the filter input a key that was typed just before it got the focus.  Return True if it was used."""
        return False

    def cursor_line(self) -> int | None:
        """Return the screen row of the cursor, which toasts must not cover."""
        return self.cursor_y

    def undoable(self) -> Undo | None:
        """Return the move that `U` would undo."""
        return self.om.undo

    def situation(self) -> Situation:
        """Return the state that determines which commands are available."""
        view, job = self.om.view, self.job_at_cursor()
        lost = {node.number for node in view.nodes if node.state is NodeState.LOST} if view else set()
        number = self.node_of_row() or self.om.node
        return Situation(
            screen=self.NAME,
            live=self.om.live,
            nodes=len(view.nodes) if view else 0,
            node_name=node_name(view, number) if view else "",
            job=job,
            parts_away=bool(view and job and any(one.node != one.home for one in Families(view).parts_of(job))),
            home_name=node_name(view, job.home) if view and job else "",
            proc=self.proc_at_cursor(),
            rows=self.rows_count(),
            undo=self.om.undo_words(self.undoable()),
            toasts=bool(self.om.toasts),
            moving=len(running_moves(view)) if view else 0,
            doubts=len(doubtful_jobs(view)) if view else 0,
            restorable=len(restorable_jobs(view)) if view else 0,
            heard=job is None or job.node not in lost,
            settings=next((node.info.settings for node in view.nodes if node.number == number), NO_SETTINGS)
            if view
            else NO_SETTINGS,
            node_heard=number not in lost,
            best=view is not None and view.best_move is not None,
            view_only=view is not None and any(node.view_only for node in view.nodes),
            past=self.om.travel.at is not None,
            back=bool(self.om.came_from),
            just_run=self.just_run() is not None,
        )

    def just_run(self) -> tuple[JobId, str] | None:
        """Return the id and name of the job just started from this app, while its toast is visible."""
        run = self.om.just_run
        return run if run and any(toast.key == f"run {run[0]}" for toast in self.om.toasts) else None

    # ---- drawing

    def redraw(self) -> None:
        """Redraw the screen. Only changed cells are sent to the terminal."""
        body = self._body()
        if body is None or not self.is_mounted or not self.is_current or self.size.width == 0:
            return
        look, now = self.om.look(), self.om.clock()
        if look is None and not self.om.waits:
            return  # the first snapshot usually arrives before a waiting message could be read
        width, height = self.size
        sheet = Sheet(width, height)
        self.notes_corner = width, height - 1  # `draw` moves it, so that toasts do not cover a details pane
        if width < frame.TINY[0] or height < frame.TINY[1]:
            frame.draw_tiny(sheet, look, now, self.situation().moving)
        else:
            if look is None:
                sheet.put(2, 3, self.om.waiting_words(), "muted")
            else:
                self._draw_at(sheet, look)
                if not self.om.live:
                    fade(sheet)
            frame.header(sheet, self.NAME, look, self.om.state_words(), now, self.om.travel.words())
            if self.carrying is not None:
                frame.draw_carrying(sheet, self.carrying)
            else:
                frame.draw_footer(sheet, self.situation())
            frame.draw_toasts(sheet, self.om.toasts, self.cursor_line(), self.notes_corner)
            if self.hint is not None:
                frame.draw_hint(sheet, self.hint)
        body.show(sheet, self.om.paint, alone=self.is_active and self.focused is None)

    def _body(self) -> Canvas | None:
        """Return the canvas; None before it is mounted, and when the app ends."""
        return next((child for child in self.children if isinstance(child, Canvas)), None)

    def _draw_at(self, sheet: Sheet, look: DrawContext) -> None:
        """Draw the chosen moment, or say why that is impossible."""
        travel = self.om.travel
        then = travel.look(look) if self.TRAVELS else look
        why_not = travel.why_not() if then is None or then.past else ""
        if then is None or why_not:
            sheet.put(2, 3, why_not, "muted")
            sheet.ink(2, 5, [(commands.key_for("time.now"), "accent b"), (" back to now", "muted")])
        elif then.past and self.UNKEPT:
            draw_unkept(sheet, then, self.UNKEPT)
        else:
            self.draw(sheet, then)

    def on_resize(self) -> None:
        """Redraw the screen for the new window size, keeping its data."""
        self.call_after_refresh(self.redraw)

    def on_screen_resume(self) -> None:
        """Draw what happened while this screen was hidden."""
        self.lay_out()
        self.redraw()

    def lay_out(self) -> None:
        """Restore this screen's stored layout, if one is pending."""
        if (state := self.om.memory.take(self.NAME)) is not None:
            self.restore(state)

    # ---- which commands can work

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """Return False for commands that do not apply here. Temporarily unavailable ones explain why when used."""
        text = f"{action}({', '.join(map(repr, parameters))})" if parameters else action
        command = commands.by_action(self.NAME, text)
        return command is None or commands.why_not(command, self.situation()) != HIDDEN

    def may(self, action: str) -> bool:
        """Return True if `action` is available now; otherwise show the reason."""
        return not self.hindered(commands.by_action(self.NAME, action), self.situation())

    def hindered(self, command: Command | None, now: Situation) -> bool:
        """Return True, and show the reason, if the command is unavailable now."""
        reason = commands.why_not(command, now) if command else ""
        if reason == commands.PAST:
            self.om.say_past()
        elif reason and reason != HIDDEN:
            self.om.say_not_now(now.job, reason)
        return bool(reason)


def draw_unkept(sheet: Sheet, look: DrawContext, what: str) -> None:
    """Say that the history does not record `what`, and list the events up to the displayed past moment instead."""
    y = 3 if sheet.height >= 30 else 2
    sheet.put(2, y, f"History does not record {what}. Events until {fmt.clock(look.now)}:", "muted")
    events = look.view.events[: sheet.height - y - 4]
    if not events:
        sheet.put(2, y + 2, "No events.", "faint")
    for row, event in enumerate(events, y + 2):
        event_line(sheet, 2, row, sheet.width - 4, look, event)


def fade(sheet: Sheet) -> None:
    """Dim the last picture while the engine does not answer."""
    for specs in sheet.specs:
        specs[:] = ["faint" if spec != "line" else "line" for spec in specs]
