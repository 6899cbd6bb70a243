"""The terminal app: creates the screens, receives updates from the engine, shows notifications.

    code = run_app(OmView(client, connect=connect))

`client` is a ready `omcore.client.Client`.  `connect` makes another one after the engine went away.
"""

from __future__ import annotations

import asyncio
import os
import time
import weakref
from collections.abc import Callable, Coroutine, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, ClassVar

from rich.console import RenderableType
from textual import events
from textual.app import App
from textual.filter import LineFilter, NoColor
from textual.screen import Screen

from omcore.errors import OmError
from omcore.types import (
    ClusterView,
    JobId,
    JobView,
    replace,
)
from omview import commands
from omview import format as fmt
from omview.background import start_worker
from omview.commands import key_for
from omview.context import ProcessesToShow, Undo
from omview.dialogs import job_actions
from omview.feed import Connect, EngineGone, Feed, HistoryArrived, ListFailed, SnapshotArrived
from omview.keymap import Keys, changes, in_force
from omview.model.cluster import (
    MetricHistory,
    Moments,
    job_label,
    live_jobs,
    node_name,
    queued_here,
    redraw_state,
    running_moves,
)
from omview.paint import Paint, colour_depth, needs_ascii, pick_theme
from omview.palettes import SIXTEEN_THEME, THEME_NAMES
from omview.saved_layouts import SavedLayouts, View
from omview.screens.base import OmScreen
from omview.screens.cluster import ClusterScreen
from omview.theme import Styles, themes, tokens_of
from omview.time_travel import Travel
from omview.widgets.canvas import Canvas, tightened
from omview.widgets.draw_context import DrawContext, Toast
from omview.widgets.frame import cluster_state
from omview.widgets.sheet import Ink
lazy from omview.dialogs.quit import QuitDialog

if TYPE_CHECKING:
    from omcore.client import Client  # only needed for annotations

TOAST_S = 8.0
SLOW_S, SLOW_CHART_S = 5, 60.0  # intervals of redraws and of chart steps over a slow connection
LIST_RETRY_S = 2.0
_WITHOUT_COLOURS = (NoColor(),)


def _later(module: str, name: str) -> Callable[[], Screen[Any]]:
    """Return a factory for a screen, which imports its module on first use."""
    return lambda: getattr(import_module(f"omview.screens.{module}"), name)()


class OmView(App[int]):
    """The app.  `clock` gives Unix seconds; `engine_note` says where the engine runs, for the question before quitting.

    `host`: the machine at the other end of an ssh connection that may break; "" for this machine.
    """

    TITLE = "omview"
    CSS_PATH = "styles/omview.tcss"
    ENABLE_COMMAND_PALETTE = False
    AUTO_FOCUS = ""
    MODES: ClassVar[dict[str, str | Callable[[], Screen[Any]]]] = {
        "cluster": ClusterScreen,
        "node": _later("node", "NodeScreen"),
        "processes": _later("processes", "ProcessScreen"),
        "migrations": _later("migrations", "MigrationScreen"),
        "sessions": _later("sessions", "SessionScreen"),
        "decisions": _later("decisions", "DecisionScreen"),
        "history": _later("history", "HistoryScreen"),
        "jobs": _later("jobs", "JobScreen"),
    }
    DEFAULT_MODE = "cluster"

    def __init__(
        self,
        client: Client,
        *,
        connect: Connect | None = None,
        clock: Callable[[], float] = time.time,
        ascii: bool = False,  # noqa: A002
        theme: str = "",
        engine_note: str = "",
        host: str = "",
        slow: bool = False,
        keys: Keys | None = None,
        mosmon: bool = False,
        memory: SavedLayouts | None = None,
    ) -> None:
        chosen = theme or pick_theme(os.environ, memory.theme if memory else "")
        signs = ascii or needs_ascii(os.environ)
        super().__init__()
        self.has_screen = asyncio.Event()  # set once the first screen is mounted
        self.stylesheet = Styles(variables=self.get_css_variables())
        self._depth = colour_depth(os.environ)
        for each in themes(self._depth):
            self.register_theme(each)
        if self.no_color:
            chosen = SIXTEEN_THEME
        self.animation_level = "none"
        self.clock = clock
        self.memory = memory or SavedLayouts()
        wanted, self._complaint = in_force(keys or {}, mosmon)
        commands.use(wanted)
        if wanted is not commands.COMMANDS:
            self.set_keymap(changes(commands.COMMANDS, wanted))
        self.engine_note = engine_note
        self.host = host
        self.view: ClusterView | None = None
        self.slow = slow  # the connection to the terminal is slow, so redraw less often
        self.book, self.moments = MetricHistory(SLOW_CHART_S if slow else 0.0), Moments()
        self.node = 0
        self.toasts: list[Toast] = []
        self.undo: Undo | None = None
        self.chosen_job = ""  # a job another screen wants the process screen to show
        self.asked_why: JobView | None = None  # the job whose last decision screen 6 should show
        self.show_jobs_of = 0  # a node whose jobs the process screen shall list
        self.processes_to_show: ProcessesToShow | None = None
        self.came_from: list[str] = []
        self.just_run: tuple[JobId, str] | None = None
        self.lent = False
        self.live = True
        self.waits = False  # the first snapshot is late enough to tell the user
        self.paused = False
        self.feed = Feed(client, connect, self.post_message)
        self.travel = Travel(
            clock, self.feed, lambda work: self.run_worker(work, group="travel", exclusive=True), self.redraw
        )
        self._signs = signs
        self._arrived = clock()
        self._gone: EngineGone | None = None
        self._retry_at = 0.0
        self.moving_by_hand: set[JobId] = set()  # moves requested here, whose progress is shown
        self._alerts: set[tuple[object, ...]] = set()  # alerts already shown
        self.theme = chosen
        self.paint = self._new_paint()

    # ---- lifecycle

    def on_load(self) -> None:
        """Start the feed, so that the first snapshot arrives while the first screen is built."""
        # Textual starts tasks eagerly, so widgets would start before the app has a screen.
        asyncio.get_running_loop().set_task_factory(None)
        start_worker(self, self.feed.follow, group="feed", exclusive=True)

    def on_mount(self) -> None:
        """Start the app's only timer."""
        if self._complaint:
            self.sentence("keys", self._complaint, spec="bad")
        self.theme_changed_signal.subscribe(self, lambda _: self._repaint())
        self.app_resume_signal.subscribe(self, lambda _: self.screen.refresh(layout=True))  # `fg` finds it blank
        self._arm()

    def on_ready(self) -> None:
        """Note that the app can be ended safely."""
        self.has_screen.set()

    def get_line_filters(self) -> Sequence[LineFilter]:
        """Return Textual's filters for output.  Under NO_COLOR its own choice would turn colours into greys."""
        return _WITHOUT_COLOURS if self.no_color else super().get_line_filters()

    def _arm(self) -> None:
        self.set_timer(1.005 - self.clock() % 1.0, self._tick)  # just after each full second

    def _tick(self) -> None:
        self._arm()
        now = self.clock()
        if self.view is not None and self.live:
            self.book.record(self.view, now)
        self.toasts = [toast for toast in self.toasts if not toast.ends or 0 < toast.ends - now <= TOAST_S]
        self.waits = self.view is None
        if self.waits or not self.slow or int(now) % SLOW_S == 0:
            self.redraw()

    def redraw(self) -> None:
        """Redraw the current screen, unless a dialog covers it or another program has the terminal."""
        stack = self.screen_stack
        if stack and isinstance(stack[-1], OmScreen) and not self.lent:
            stack[-1].redraw()

    def _new_paint(self) -> Paint:
        tokens = tokens_of(self.current_theme, self._depth)
        return Paint(tokens, self._depth, no_color=self.no_color, ascii_only=self._signs)

    def _repaint(self) -> None:
        self.paint = self._new_paint()
        for screen in self.screen_stack:
            for canvas in screen.query(Canvas):
                canvas.show(canvas.sheet, self.paint)
        self.redraw()

    def _display(self, screen: Screen[Any], renderable: RenderableType | None) -> None:
        """Write only the cells that changed.  Textual has no public hook for this: see `widgets/canvas.py`."""
        if not self.lent:
            super()._display(screen, tightened(renderable))

    def on_key(self, event: events.Key) -> None:
        """Handle a key typed right after `/`, before the filter line had the focus."""
        gone = not self.screen_stack  # typed after `q`
        if gone or (isinstance(self.screen, OmScreen) and self.screen.take_early(event)):
            event.stop()
            event.prevent_default()

    # ---- incoming messages

    def on_snapshot_arrived(self, message: SnapshotArrived) -> None:
        """Store a cluster snapshot.  It is drawn at the next tick, or at once if the user is waiting for it."""
        before, first = self.view, self.view is None or not self.live
        if self.paused:
            return
        back = not self.live
        self.view, self.live, self._gone = message.view, True, None
        self._arrived = self.clock()
        if back:  # a new engine restarts its event numbers
            self.moments = Moments()
        self.moments.forget_except(message.view)
        numbers = [node.number for node in message.view.nodes]
        if self.node not in numbers:
            self.node = message.view.number if message.view.number in numbers else min(numbers, default=0)
        job_actions.tell_progress(self, message.view)
        self._tell_alerts(message.view)
        if back and isinstance(self.screen, OmScreen):
            self.screen.engine_back()
        if first or before is None or self._is_news(before, message.view):
            if first:
                self.book.record(message.view, self._arrived)
            self.redraw()

    def _is_news(self, before: ClusterView, view: ClusterView) -> bool:
        """Return True if a snapshot must be drawn at once. On a slow connection only a job's node or state counts."""
        if not self.slow:
            return redraw_state(before) != redraw_state(view)
        # The tasks of a list come and go all the time.
        old, new = ({(job.id, job.node, job.state) for job in one.jobs if not job.task_of} for one in (before, view))
        return old != new

    def _tell_alerts(self, view: ClusterView) -> None:
        """Show a toast for each `notify` alert rule that has just fired, and ring the bell once."""
        now = {(alert.rule, alert.node if not alert.job else 0, alert.job, alert.pid): alert for alert in view.alerts}
        new = [alert for key, alert in now.items() if key not in self._alerts and "notify" in alert.deeds]
        self._alerts = set(now)
        for rule in dict.fromkeys(alert.rule for alert in new):
            names = [fmt.with_pid(alert.name, alert.pid) for alert in new if alert.rule == rule]
            self.sentence(f"alert {rule}", f"{fmt.some(names)}: {rule}", spec="busy")
        if new and not self.lent:
            self.bell()

    def on_history_arrived(self, message: HistoryArrived) -> None:
        """Add the engine's load history to the charts."""
        self.book.seed(message.history, self.clock())

    def on_engine_gone(self, message: EngineGone) -> None:
        """Report that the engine is not responding; the last snapshot stays on screen, dimmed."""
        if self.host and (self._gone is None or self._gone.reason != message.reason):
            self.sentence("line", message.reason, spec="busy")
        self.live, self._gone, self.waits = False, message, self.view is None
        self._retry_at = self.clock() + (message.retry_s or 0.0)
        self.redraw()

    def on_list_failed(self, message: ListFailed) -> None:
        """Report that process updates have stopped, and retry soon. If the engine is gone, reconnecting retries."""
        if self.live and isinstance(self.screen, OmScreen):
            self.sentence("list", f"The process list stopped: {message.reason}", spec="busy")
            self.set_timer(LIST_RETRY_S, self.screen.engine_back)

    def look(self) -> DrawContext | None:
        """Return the data to draw from; None before the first snapshot."""
        if self.view is None:
            return None
        return DrawContext(
            view=self.view,
            book=self.book,
            moments=self.moments,
            now=self.clock(),
            behind_s=max(0.0, self.clock() - self._arrived),
            node=self.node,
            live=self.live,
            dismissed=self.memory.dismissed,
        )

    def state_words(self) -> Ink:
        """Return the cluster's state, for the right side of the header."""
        return [("slow line  ", "muted"), *self._state_words()] if self.slow else self._state_words()

    def _state_words(self) -> Ink:
        if self._gone is not None:
            left = max(0, round(self._retry_at - self.clock()))
            what = f"no connection to {fmt.cut_middle(self.host, 20)}" if self.host else "engine gone"
            text = f"{what}, next try in {left} s" if self._gone.retry_s is not None else what
            return [("× ", "bad b"), (text, "bad")]
        if self.paused:
            return [("paused", "move b")]
        return cluster_state(self.view)

    def waiting_words(self) -> str:
        """Return the text to show before the first snapshot."""
        return self._gone.reason if self._gone is not None else "Asking the engine for the cluster …"

    # ---- navigation and notifications

    def go(self, screen: str) -> None:
        """Switch to another screen; `esc` there leads back."""
        if screen != self.current_mode:
            self.came_from = [*self.came_from[-len(self.MODES) :], self.current_mode]
            self._note_state()
            self.switch_mode(screen)

    def show_saved(self, name: str | None) -> None:
        """Switch to the screen and layout that the user has saved under `name`."""
        view = self.memory.views.get(name) if name else None
        if view is not None and view.screen in self.MODES:
            if view.screen == self.current_mode and isinstance(self.screen, OmScreen):
                self.screen.restore(view.state)
                self.redraw()
            else:
                self.memory.lay_out(view)
                self.go(view.screen)
                self.came_from = []

    def remember(self) -> None:
        """Store the layout of all screens for the next run."""
        self._note_state()
        self.memory.save()

    def _note_state(self) -> None:
        screen = next((each for each in self.screen_stack if isinstance(each, OmScreen)), None)
        if screen is not None:
            self.memory.note(View(screen.NAME, screen.state()))

    def toggle_pause(self) -> None:
        """Pause or resume screen updates."""
        self.paused = not self.paused
        self.redraw()

    def next_theme(self) -> None:
        """Change to the next of our colour themes."""
        names = THEME_NAMES
        self.theme = names[(names.index(self.theme) + 1) % len(names)] if self.theme in names else names[0]
        self.memory.theme = self.theme

    def save_shot(self) -> None:
        """Save a screenshot in the current directory."""
        try:
            path = self.save_screenshot()
        except OSError as error:
            self.toast("shot", [[("No screenshot: ", "bad b"), (str(error.strerror), "text")]], spec="bad")
        else:
            self.toast("shot", [[("Saved ", "text"), (fmt.cut_middle(path, 44), "text b")]])

    def try_engine_now(self) -> None:
        """Try to reach a lost engine at once."""
        if not self.live:
            self.feed.try_now()

    def toast(self, key: str, lines: list[Ink], *, spec: str = "accent", sticky: bool = False) -> None:
        """Show a toast. Errors and `sticky` ones stay until closed or replaced; a repeated toast gets a counter."""
        stays = sticky or spec == "bad"
        made = Toast(key, tuple(lines), 0.0 if stays else self.clock() + TOAST_S, spec)
        for index, old in enumerate(self.toasts):
            if old.key == key:
                same = old.lines == made.lines and not sticky
                self.toasts[index] = replace(made, times=old.times + 1) if same else made
                break
        else:
            self.toasts.append(made)
        self.redraw()

    def sentence(self, key: str, text: str, *, spec: str = "accent", sticky: bool = False) -> None:
        """Show a toast of plain text, wrapped, with the first line bold."""
        lines = fmt.wrap(text, min(50, self.size.width - 6), 5)
        inks: list[Ink] = [[(line, "text b" if index == 0 else "text")] for index, line in enumerate(lines)]
        self.toast(key, inks, spec=spec, sticky=sticky)

    def drop_toast(self) -> None:
        """Close the newest toast."""
        if self.toasts:
            self.toasts.pop()
        self.redraw()

    def undo_words(self, undo: Undo | None) -> str:
        """Describe what an undo would do: the job and its destination."""
        if undo is None or self.view is None:
            return ""
        known = any(job.id == undo.job for job in live_jobs(self.view))
        return f"{undo.name} to {node_name(self.view, undo.node)}" if known else ""

    def say_not_now(self, job: JobView | None, reason: str) -> None:
        """Say why the command behind a key cannot work now."""
        text = f"Not possible for {job_label(job)}: {reason}." if job else f"{reason[:1].upper()}{reason[1:]}."
        self.sentence("not-now", text, spec="busy")

    def say_past(self) -> None:
        """Say that commands do not work while a past moment is shown."""
        text = f"You are viewing {fmt.clock(self.travel.at or 0.0)}. Press {key_for('time.now')} to return to now."
        self.sentence("not-now", text, spec="move")

    # ---- commands

    def ask(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Run an engine request in the background and show any error.  Refused while a past moment is shown."""
        if self.travel.at is not None:
            work.close()
            self.say_past()
            return

        async def guarded() -> None:
            try:
                await work
            except OmError as error:
                self.sentence(f"error {name}", f"{error.title}: {fmt.with_hint(error.text, error.hint)}", spec="bad")

        weakref.finalize(guarded, work.close)  # a worker that is cancelled before it starts never awaits it
        start_worker(self, guarded, name=name, group="commands")

    async def action_quit(self) -> None:
        """Quit like `q`; Textual calls this for `ctrl+q`."""
        self.quit_or_ask()

    def action_help_quit(self) -> None:
        """Say how to quit: `ctrl+c` must not end anything by accident."""
        self.sentence("quit", f"Press {key_for('app.quit')} to quit.")

    def quit_or_ask(self) -> None:
        """Quit the app. Ask first if a job is moving, or if queued jobs depend on the engine inside this app."""
        moving = len(running_moves(self.view)) if self.view is not None and self.live else 0
        embedded = self.view is not None and self.view.engine == "embedded"
        queued = [job_label(job) for job in queued_here(self.view)] if self.view and self.live and embedded else []
        if not moving and not queued:
            self._leave(True)
            return
        self.push_screen(QuitDialog(moving, embedded, self.engine_note, queued), self._leave)

    def _leave(self, yes: bool | None) -> None:
        if yes:
            self.remember()
            self.exit(0)


def run_app(app: OmView) -> int:
    """Run the app; return the exit code of the process."""
    code = app.run()
    return code if code is not None else app.return_code or 0
