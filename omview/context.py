"""What screens, dialogs and widgets may use of the app, so that none of them has to import it.

Screens and dialogs call the app `om`.  `OmView` in `app.py` is the class behind it.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from omcore.types import JobId, JobView, ProcKey

if TYPE_CHECKING:
    from textual.screen import Screen

    from omcore.types import ClusterView
    from omview.feed import Feed
    from omview.model.cluster import MetricHistory
    from omview.paint import Paint
    from omview.saved_layouts import SavedLayouts
    from omview.time_travel import Travel
    from omview.widgets.draw_context import DrawContext, Toast
    from omview.widgets.sheet import Ink


class Undo(msgspec.Struct, frozen=True):
    """The move that undoes the last one: a job and its destination."""

    job: JobId
    name: str
    node: int


class ProcessesToShow(msgspec.Struct, frozen=True):
    """What the process screen shows when it opens next: the processes of a node, a filter, the row for the cursor."""

    node: int
    filter: str
    key: ProcKey


class AppContext(Protocol):
    """The app as its screens and dialogs see it."""

    view: ClusterView | None  # the latest snapshot of the cluster; None before the first
    live: bool  # False while the engine does not answer
    waits: bool  # the first snapshot is late enough to tell the user
    node: int  # the number of the node that is chosen, on all screens
    clock: Callable[[], float]  # Unix seconds
    book: MetricHistory  # past loads, for charts
    travel: Travel  # the moment that all screens show
    feed: Feed  # its `client` asks the engine
    memory: SavedLayouts  # layouts and saved views
    paint: Paint
    toasts: list[Toast]
    host: str  # the ssh host whose engine is shown; "" for the local engine
    lent: bool  # another program has the terminal: nothing may be written
    came_from: list[str]  # the screens to which `esc` leads back, the nearest last
    just_run: tuple[JobId, str] | None  # id and name of the job that was started here last
    undo: Undo | None
    moving_by_hand: set[JobId]  # jobs whose moves were asked for in this app

    # What a screen wants another one to show.  The screen that shows it clears it.
    chosen_job: str
    asked_why: JobView | None
    show_jobs_of: int
    processes_to_show: ProcessesToShow | None

    @property
    def current_mode(self) -> str:
        """The name of the screen that is shown."""

    def go(self, screen: str) -> None:
        """Switch to another screen; `esc` there leads back."""

    def push_screen[Answer](
        self, screen: Screen[Answer], callback: Callable[[Answer | None], None] | None = None
    ) -> object:
        """Open a dialog; `callback` gets its answer."""

    def ask(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Run a request to the engine in the background; an error becomes a toast."""

    def look(self) -> DrawContext | None:
        """Return the data to draw from; None before the first snapshot."""

    def sentence(self, key: str, text: str, *, spec: str = "accent", sticky: bool = False) -> None:
        """Show a toast of plain text; it replaces the one with an equal `key`."""

    def toast(self, key: str, lines: list[Ink], *, spec: str = "accent", sticky: bool = False) -> None:
        """Show a toast of coloured lines."""

    def drop_toast(self) -> None:
        """Close the newest toast."""

    def say_not_now(self, job: JobView | None, reason: str) -> None:
        """Say why the command behind a key cannot work now."""

    def say_past(self) -> None:
        """Say that commands do not work while a past moment is shown."""

    def undo_words(self, undo: Undo | None) -> str:
        """Describe what an undo would do: the job and its destination."""

    def state_words(self) -> Ink:
        """Return the cluster's state, for the right side of the header."""

    def waiting_words(self) -> str:
        """Return the text to show before the first snapshot."""

    def toggle_pause(self) -> None:
        """Pause or resume screen updates."""

    def next_theme(self) -> None:
        """Change to the next colour theme."""

    def show_saved(self, name: str | None) -> None:
        """Switch to the screen and layout that the user has saved under `name`."""

    def save_shot(self) -> None:
        """Save a screenshot as a file."""

    def try_engine_now(self) -> None:
        """Try to reach a lost engine at once."""

    def quit_or_ask(self) -> None:
        """Quit the app. Ask first if a job is moving, or if queued jobs depend on the engine inside this app."""


def confirm(
    om: AppContext, dialog: Screen[bool | None], request: Callable[[], Coroutine[Any, Any, None]], name: str
) -> None:
    """Open a yes-or-no dialog, and on Yes run `request` in the background, as `AppContext.ask` does."""
    om.push_screen(dialog, lambda yes: om.ask(request(), name) if yes else None)
