"""The base of all screens: how they are drawn, and what the mouse and each key do."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, ClassVar, cast

from textual import events, on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.screen import Screen
from textual.timer import Timer

from omcore.types import JobId, JobView, NodeSettings, NodeState, NodeView, ProcView, replace
from omview import commands
from omview import format as fmt
from omview.background import start_worker
from omview.commands import HIDDEN, MOVES, Command, Situation
from omview.context import AppContext, Undo
from omview.dialogs import job_actions, node_actions
from omview.model.cluster import (
    doubtful_jobs,
    job_label,
    live_job,
    live_jobs,
    node_name,
    refusal,
    restorable_jobs,
    running_moves,
)
from omview.model.parts import Families
from omview.saved_layouts import State, View
from omview.widgets import frame
from omview.widgets.canvas import Canvas
from omview.widgets.draw_context import Carrying, DrawContext, Hint
from omview.widgets.moves import event_line
from omview.widgets.sheet import Hit, Sheet
lazy from omview.dialogs.add_node import ask_add, ask_name
lazy from omview.dialogs.alerts import AlertDialog
lazy from omview.dialogs.help import HelpDialog
lazy from omview.dialogs.job_settings import ask_job_settings
lazy from omview.dialogs.jump import JumpScreen
lazy from omview.dialogs.many_jobs import ask_all_home, ask_gather
lazy from omview.dialogs.palette import Palette
lazy from omview.dialogs.prompt import Prompt
lazy from omview.dialogs.run import RunDialog
lazy from omview.dialogs.saved_views import ViewsDialog
lazy from omview.model import typed
lazy from omview.screens import handover
lazy from omview.screens.checkpoint_keys import ask_restore, show, suspend_or_resume, take
lazy from omview.screens.output import OutputDialog

if TYPE_CHECKING:
    from omview.model.palette import Offer

HINT_S = 0.5  # hover delay before a tooltip appears
NO_SETTINGS = NodeSettings()


def bindings(screen: str) -> list[BindingType]:
    """Return Textual's key bindings for a screen, from the table of commands."""
    made: list[BindingType] = [
        Binding(
            ",".join(command.keys),
            command.action,
            command.label or command.help,
            show=False,
            tooltip=command.help,
            id=f"{screen}.{command.id}",
        )
        for command in commands.COMMANDS
        if screen in command.screens
    ]
    return made + [Binding(key, action, show=False) for key, action in MOVES]


class OmScreen(Screen[None]):
    """A screen that is drawn on one canvas, with the commands that all screens share."""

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
        self._hint_soon: Timer | None = None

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
        view = self.om.view
        job = self.job_at_cursor()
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
        look = self.om.look()
        now = self.om.clock()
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

    # ---- the mouse, jump letters and the palette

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
        text = self.uncut(hit)
        body = self._body()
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

    # ---- time

    def action_time(self, steps: int) -> None:
        """Step forward or back in time. All screens then show that moment."""
        self.om.travel.step(steps)

    def action_now(self) -> None:
        """Show the present again."""
        self.om.travel.set(None)

    def action_go_to_time(self) -> None:
        """Ask for a time, and show what happened then."""

        def go(at: float | None) -> None:
            if at is not None:
                self.om.travel.jump(at)
                self.om.go("history")

        self.om.push_screen(
            Prompt("Go to a time", typed.TIMES, "go", lambda text: typed.moment(text, self.om.clock())), go
        )

    # ---- actions everywhere

    def action_go(self, screen: str) -> None:
        """Switch to another screen and clear the navigation history."""
        self.om.go(screen)
        self.om.came_from = []

    def action_suspend(self) -> None:
        """Go to the shell that started the app."""
        handover.suspend(self)

    def action_pause(self) -> None:
        """Pause or resume the display."""
        self.om.toggle_pause()

    def copied(self) -> tuple[str, str]:
        """Return a description and the text to copy: the selected job's command, or else the node's name."""
        job = self.job_at_cursor()
        node = node_actions.node_at(self.om)
        if job is not None:
            return f"the command of {job_label(job)}", " ".join(job.command)
        return ("the name", node.name) if node is not None else ("", "")

    def action_copy(self) -> None:
        """Copy the thing under the cursor to the clipboard."""
        what, text = self.copied()
        if text:
            self.app.copy_to_clipboard(text)
        self.om.sentence("copy", f"Copied {what}." if text else "There is nothing to copy here.")

    def action_shot(self) -> None:
        """Save a screenshot."""
        self.om.save_shot()

    def action_next_theme(self) -> None:
        """Change to the next of our colour themes."""
        self.om.next_theme()

    def action_redraw(self) -> None:
        """Draw all cells again and, if the engine is gone, try to reach it."""
        self.om.try_engine_now()
        self.refresh(layout=True)
        if (body := self._body()) is not None:
            body.refresh()

    def action_leave(self) -> None:
        """Close the newest toast, or else return to the previous screen."""
        if self.om.toasts or not self.om.came_from:
            self.om.drop_toast()
        else:
            *earlier, last = self.om.came_from
            self.om.go(last)
            self.om.came_from = earlier

    def action_quit(self) -> None:
        """Quit the app. Ask first if a job is moving, or if queued jobs depend on the engine inside this app."""
        self.om.quit_or_ask()

    def action_help(self) -> None:
        """Show the keys and symbols of this screen."""
        self.app.push_screen(HelpDialog(self.NAME))

    def action_keys(self) -> None:
        """Show the keys with the ids by which config.toml names them."""
        self.app.push_screen(HelpDialog(self.NAME, ids=True))

    def action_saved(self) -> None:
        """Show the saved views, and offer to save this one."""
        self.app.push_screen(ViewsDialog(View(self.NAME, self.state())), self.om.show_saved)

    def action_alerts(self) -> None:
        """Open the dialog that lists the alert rules and tests new ones."""
        if self.may("alerts"):
            self.app.push_screen(AlertDialog())

    # ---- commands on a node

    def action_settings(self) -> None:
        """Show the settings of the node, and change them."""
        if self._may_there("settings"):
            node_actions.ask_settings(self.om, self.nodes_tagged())

    def _may_there(self, action: str) -> bool:
        """Select the node under the cursor, and return whether `action` is available for it."""
        self.om.node = self.node_of_row() or self.om.node
        return self.may(action)

    def nodes_tagged(self) -> list[NodeView]:
        """Return the tagged nodes, on which commands act together; if there are none they act on the chosen one."""
        return []

    def action_shell(self) -> None:
        """Open a shell on the node."""
        if self._may_there("shell") and (node := node_actions.node_at(self.om)) is not None:
            handover.shell(self, node)

    def action_stay(self) -> None:
        """Toggle whether jobs may leave the node automatically. Does not ask, since this is easy to undo."""
        if self._may_there("stay"):
            node_actions.toggle(self.om, "stay", self.nodes_tagged())

    def action_block(self) -> None:
        """Refuse guests, or allow them again."""
        if self._may_there("block"):
            node_actions.toggle(self.om, "block", self.nodes_tagged())

    def action_balance(self) -> None:
        """Toggle automatic balancing on all nodes, after confirmation."""
        if self.may("balance"):
            node_actions.ask_balance(self.om)

    def action_drain(self) -> None:
        """Drain the node after showing the plan, or undrain it."""
        if self._may_there("drain"):
            node_actions.ask_drain(self.om, self.nodes_tagged())

    def action_all_home(self) -> None:
        """Bring all jobs of the node home that are away, after confirmation."""
        if self._may_there("all_home") and (node := node_actions.node_at(self.om)) is not None:
            ask_all_home(self.om, self.nodes_tagged() or [node])

    def action_add_machine(self) -> None:
        """Install omview on a machine watched without an engine and add it to the cluster, after confirmation."""
        if self.may("add_machine"):
            ask_add(self.om)

    def action_add_named(self) -> None:
        """Add any machine that ssh reaches, by its name, after confirmation."""
        if self.may("add_named"):
            ask_name(self.om)

    def action_best_move(self) -> None:
        """Open the move dialog for the move that would balance the load best."""
        if self.may("best_move") and self.om.view is not None and (move := self.om.view.best_move):
            job = live_job(self.om.view, move.job)
            if job is not None:
                job_actions.ask_migrate(self.om, job, to=move.dest)

    def action_run_new(self) -> None:
        """Start a new job: type its command, choose its node."""
        if self.may("run_new") and self.om.view is not None:
            self.app.push_screen(RunDialog(self.om.view.nodes, self.om.view.number))

    # ---- commands on a job

    def action_migrate(self) -> None:
        """Choose a node for the job; a process that is not a job is adopted first."""
        job = self.job_at_cursor()
        proc = self.proc_at_cursor()
        if not self.may("migrate"):
            return
        if job is not None:
            job_actions.ask_migrate(self.om, job, child=proc if proc is not None and not proc.root else None)
        elif proc is not None:
            job_actions.ask_adopt(self.om, proc)

    def action_output(self) -> None:
        """Show the selected job's output, or that of a newly started job while its toast is visible."""
        job = self.job_at_cursor()
        run = self.just_run()
        wanted = run or (job and (job.id, job_label(job)))
        if self.may("output") and wanted:
            self.om.toasts = [toast for toast in self.om.toasts if toast.key != f"run {wanted[0]}"]
            self.om.push_screen(OutputDialog(*wanted), self._attach_to)

    def action_attach(self) -> None:
        """Give the terminal to the job until the user detaches."""
        if self.may("attach"):
            self._attach_to(self.job_at_cursor())

    def _attach_to(self, job: JobView | None) -> None:
        if job is not None:
            handover.attach(self, job)

    def action_adopt(self) -> None:
        """Make a process a job that stays on its node, after confirmation."""
        proc = self.proc_at_cursor()
        if self.may("adopt") and proc is not None:
            job_actions.ask_make_job(self.om, proc)

    def action_home(self) -> None:
        """Bring the job home, after confirmation."""
        job = self.job_at_cursor()
        if not self.may("home") or job is None:
            return
        if self.om.view is not None and (parts := Families(self.om.view).parts_of(job)):
            ask_gather(self.om, [job, *parts])
        else:
            job_actions.ask_migrate(self.om, job, to=job.home)

    def action_undo(self) -> None:
        """Undo the last move, after confirmation."""
        undo = self.undoable()
        if self.may("undo") and self.om.view is not None and undo is not None:
            job = live_job(self.om.view, undo.job)
            if job is not None:
                job_actions.ask_migrate(self.om, job, to=undo.node)

    def action_lock(self) -> None:
        """Lock or unlock the job; at once, as it can be undone."""
        job = self.job_at_cursor()
        if self.may("lock") and job is not None:
            job_actions.lock(self.om, job)

    def action_why(self) -> None:
        """Show the last decision about the job, on screen 6."""
        job = self.job_at_cursor()
        if self.may("why") and job is not None:
            self.om.asked_why = job
            self.om.go("decisions")

    def action_job_settings(self) -> None:
        """Show the settings of the job, and change them."""
        job = self.job_at_cursor()
        if self.may("job_settings") and job is not None:
            ask_job_settings(self.om, job)

    def action_stop(self) -> None:
        """Stop the selected job, or continue it if it is stopped."""
        job = self.job_at_cursor()
        if self.may("stop") and job is not None:
            job_actions.stop_or_continue(self.om, job)

    def action_cancel(self) -> None:
        """Cancel the selected job's move. The job continues where it was."""
        job = self.job_at_cursor()
        if self.may("cancel") and job is not None:
            job_actions.cancel_move(self.om, job)

    def action_decide(self) -> None:
        """Settle the doubt about the job under the cursor, or else about the first job in doubt."""
        if self.may("decide") and self.om.view is not None:
            at = self.job_at_cursor()
            doubts = doubtful_jobs(self.om.view)
            job_actions.ask_decision(self.om, next((job for job in doubts if at and job.id == at.id), doubts[0]))

    def action_checkpoint(self) -> None:
        """Take a checkpoint of the job."""
        if self.may("checkpoint") and (job := self.job_at_cursor()):
            self.om.ask(take(self.om, job), "checkpoint")

    def action_checkpoints(self) -> None:
        """List the checkpoints of the job."""
        if self.may("checkpoints") and (job := self.job_at_cursor()):
            self.om.ask(show(self.om, job), "checkpoints")

    def action_restore(self) -> None:
        """Restore the job under the cursor, or else the first one that is lost."""
        if self.may("restore") and self.om.view is not None:
            at = self.job_at_cursor()
            lost = restorable_jobs(self.om.view)
            self.om.ask(ask_restore(self.om, next((job for job in lost if at and job.id == at.id), lost[0])), "plan")

    def action_suspend_job(self) -> None:
        """Suspend the job, or resume it."""
        if self.may("suspend_job") and (job := self.job_at_cursor()):
            suspend_or_resume(self.om, job)

    def action_kill(self) -> None:
        """Choose a signal for the job."""
        if self.may("kill"):
            job_actions.ask_signal(self.om, self.job_at_cursor(), self.proc_at_cursor(), self.kill_warning())

    def kill_warning(self) -> str:
        """Return what else would end with the process under the cursor."""
        return ""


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
