"""Base classes for dialogs, which consist of a title, details and two buttons."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Protocol, cast

from textual import events, on
from textual.app import ComposeResult
from textual.await_complete import AwaitComplete
from textual.binding import Binding, BindingType
from textual.screen import ModalScreen

from omview import format as fmt
from omview.context import AppContext
from omview.widgets.canvas import Canvas
from omview.widgets.sheet import Hit, Ink, Sheet


class Doable(Protocol):
    """An item in a `ListQuestion`, to which the action may or may not apply."""

    @property
    def able(self) -> bool:
        """True if the action is possible."""


LEAST_BESIDE = 8


class Dialog[Answer](ModalScreen[Answer]):
    """A modal window with its own keys. Subclasses implement `draw` and return their result with `dismiss`."""

    AUTO_FOCUS = ""
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("ctrl+e", "shot", show=False),
        Binding("ctrl+t", "next_theme", show=False),
        Binding("ctrl+l", "repaint", show=False),
    ]
    BAR = "accent"  # move: something moves; busy: a node changes; bad: something ends; accent: nothing at risk
    WIDTH, HEIGHT = 104, 25

    @property
    def om(self) -> AppContext:
        """The app, as `AppContext` declares it."""
        return cast(AppContext, self.app)

    def compose(self) -> ComposeResult:
        """Create the dialog's canvas, whose size comes from `wanted`."""
        yield Canvas(self.om.paint, id="dialog")

    def wanted(self) -> tuple[int, int]:
        """Return the dialog's preferred width and height."""
        return self.WIDTH, self.HEIGHT

    def draw(self, sheet: Sheet) -> None:
        """Draw everything but the background and the bar at the left."""
        raise NotImplementedError

    def redraw(self) -> None:
        """Redraw the dialog at its preferred size, limited to the window."""
        width, height = self.wanted()
        width, height = min(width, self.size.width), min(height, self.size.height)
        if self.size.width - width < LEAST_BESIDE:  # a sliver of the screen behind is useless
            width = self.size.width
        if not self.query("#dialog"):  # not mounted yet, or the app is exiting
            return
        canvas = self.query_one("#dialog", Canvas)
        if canvas.styles.width is None or (canvas.size.width, canvas.size.height) != (width, height):
            canvas.styles.width, canvas.styles.height = width, height
        sheet = Sheet(width, height, "panel")
        for y in range(height):
            sheet.put(0, y, "▌", self.BAR)
        self.draw(sheet)
        canvas.show(sheet, self.om.paint)

    def dismiss(self, result: Answer | None = None) -> AwaitComplete:
        """Close the dialog with `result`, only once: a second click must not close the screen behind."""
        top = self.app.screen_stack[-1:] == [self]
        return super().dismiss(result) if top else AwaitComplete()

    def on_mount(self) -> None:
        """Draw the dialog for the first time."""
        self.redraw()

    def on_resize(self) -> None:
        """Redraw the dialog for the new window size."""
        self.call_after_refresh(self.redraw)

    def action_close(self) -> None:
        """Close the dialog with the result None."""
        self.dismiss(None)

    def action_shot(self) -> None:
        """Save a screenshot. Its toast becomes visible when the dialog closes."""
        self.om.save_shot()

    def action_next_theme(self) -> None:
        """Change to the next of our colour themes."""
        self.om.next_theme()

    def action_repaint(self) -> None:
        """Repaint the whole dialog, including the cells that have not changed."""
        self.refresh(layout=True)
        self.query_one("#dialog", Canvas).refresh()

    @on(Canvas.Pressed)
    def pressed(self, event: Canvas.Pressed) -> None:
        """Handle a click: press a key of the dialog, or pass it to `clicked`."""
        kind, value = event.hit
        if kind == "key":
            self.app.simulate_key(str(value))
        else:
            self.clicked(event.hit)

    def clicked(self, hit: Hit) -> None:
        """Handle a click on an area that the subclass has defined."""

    def on_paste(self, event: events.Paste) -> None:
        """Ignore pasted text, which would act like keys."""
        event.stop()


class Question[Answer](Dialog[Answer | None]):
    """A dialog with No and Yes buttons. No is selected initially, and closes the dialog with the result None.

    A dialog with rows to pick from starts with `on_no = None`: no button is chosen, and Enter takes the row and
    chooses Yes.
    """

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape,n,q", "no", show=False),
        Binding("y", "yes", show=False),
        Binding("enter", "press", show=False),
        Binding("down,j", "choose(1)", show=False),
        Binding("up,k", "choose(-1)", show=False),
        Binding("left,right,tab,shift+tab", "switch", show=False),
    ]
    on_no: bool | None = True

    @property
    def ready(self) -> bool:
        """Whether the Yes button is enabled."""
        return True

    def answer(self) -> Answer:
        """Return the dialog's result for when the user presses Yes."""
        raise NotImplementedError

    def action_no(self) -> None:
        """Close without doing anything."""
        self.dismiss(None)

    def action_yes(self) -> None:
        """Close the dialog with the result of `answer`, if the Yes button is enabled."""
        if self.ready:
            self.dismiss(self.answer())

    def action_press(self) -> None:
        """Handle Enter: press the selected button or, if neither is selected yet, select Yes."""
        if self.on_no is None:
            if self.ready:
                self.action_switch()
        elif self.on_no:
            self.action_no()
        else:
            self.action_yes()

    def action_choose(self, step: int) -> None:
        """Move the selection by `step` rows, in dialogs that have rows."""

    def action_switch(self) -> None:
        """Choose the other button."""
        self.on_no = self.on_no is False or not self.ready
        self.redraw()


class Confirm(Question[bool]):
    """A yes-or-no dialog. The result is True for Yes, and None for No."""

    def answer(self) -> bool:
        return True


class ConfirmAction(Confirm):
    """Asks for confirmation of an action, such as "Stop nap?", and explains its effect."""

    BAR = "busy"
    WIDTH, HEIGHT = 64, 10

    def __init__(self, verb: str, label: str, effect: str) -> None:
        super().__init__()
        self.verb, self.label, self.effect = verb, label, effect

    def draw(self, sheet: Sheet) -> None:
        sheet.ink(3, 1, [(f"{self.verb} ", "text b"), (fmt.cut_middle(self.label, 30), "move b"), ("?", "text b")])
        sheet.paragraph(3, 3, self.effect, sheet.width - 6, 3)
        buttons(sheet, sheet.height - 3, "Cancel", f"Yes, {self.verb.lower()} it", on_no=self.on_no)


class ConfirmLosses(Confirm):
    """Asks whether to go ahead although something would be lost."""

    BAR = "busy"
    WIDTH, MOST = 76, 4  # so many losses fit on the smallest screen

    def __init__(self, verb: str, label: str, losses: Sequence[str]) -> None:
        super().__init__()
        self.verb, self.label, self.losses = verb, label, losses

    def wanted(self) -> tuple[int, int]:
        return self.WIDTH, 7 + sum(len(fmt.wrap(f"{loss}.", self.WIDTH - 10, 4)) for loss in self.losses)

    def draw(self, sheet: Sheet) -> None:
        label = fmt.cut_middle(self.label, 30)
        sheet.ink(3, 1, [(f"{self.verb} ", "text b"), (label, "move b"), (" with a loss?", "text b")])
        y = 3
        for loss in self.losses:
            sheet.put(3, y, "!", "busy b")
            y = sheet.paragraph(5, y, f"{loss}.", sheet.width - 8, 4)
        buttons(sheet, sheet.height - 3, "Cancel", f"Yes, {self.verb.lower()} it", on_no=self.on_no)


class ListQuestion[Answer, Item: "Doable"](Question[Answer]):
    """Asks for confirmation of an action on a list of items. `items` may change while the dialog is open."""

    WIDTH, HEIGHT = 92, 24

    def __init__(self, items: list[Item]) -> None:
        super().__init__()
        self.items = items
        self.at = 0  # the first visible line

    def wanted(self) -> tuple[int, int]:
        return self.WIDTH, min(self.HEIGHT, 8 + len(self.items))

    @property
    def able(self) -> list[Item]:
        """The items to which the action can be applied."""
        return [item for item in self.items if item.able]

    @property
    def ready(self) -> bool:
        return bool(self.able)

    def action_choose(self, step: int) -> None:
        """Scroll the list by `step` lines."""
        self.at = max(0, self.at + step)
        self.redraw()

    def draw_line(self, sheet: Sheet, y: int, item: Item) -> None:
        """Draw one item and what will happen to it."""
        raise NotImplementedError

    def draw_list(self, sheet: Sheet, title: str, foot: Ink, yes: str) -> None:
        """Draw the title, the visible items, a summary and the buttons."""
        sheet.put(3, 1, fmt.cut(title, sheet.width - 6), "text b")
        room, total = sheet.height - 8, len(self.items)
        self.at = max(0, min(self.at, total - room))
        for row, item in enumerate(self.items[self.at : self.at + room]):
            self.draw_line(sheet, 3 + row, item)
        if total > room:
            sheet.right(sheet.width - 3, 1, [(f"{self.at + 1} to {min(total, self.at + room)}", "faint")])
        sheet.ink(3, sheet.height - 4, [(f"{len(self.able)} of {total} can", "muted"), *foot])
        buttons(sheet, sheet.height - 3, "Cancel", yes if self.ready else "Nothing to do", on_no=self.on_no)


class SettingsQuestion(Question[tuple[str, ...]]):
    """Edits one setting per row. The answer holds the name and the value of each changed setting."""

    on_no: bool | None = None
    WIDTH = 76
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("space,right,l", "change(1)", show=False),
        Binding("left,h", "change(-1)", show=False),
    ]
    KEYS = "space, ← → change; up and down choose"

    def __init__(self, rows: Sequence[int]) -> None:
        """`rows` holds the indexes of the settings that the cursor can reach."""
        super().__init__()
        self.rows, self.at = rows, 0

    def action_choose(self, step: int) -> None:
        self.at = self.rows[max(0, min(len(self.rows) - 1, self.rows.index(self.at) + step))]
        self.redraw()

    def action_change(self, step: int) -> None:
        """Advance the selected setting by `step` choices, without sending it yet."""
        raise NotImplementedError

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "setting" and isinstance(hit[1], int):
            self.at = hit[1]
            self.action_change(1)

    def draw_row(self, sheet: Sheet, y: int, index: int, name: str) -> None:
        """Draw a clickable row with the name of its setting."""
        choice_row(sheet, y, ("setting", index), selected=index == self.at)
        sheet.put(4, y, fmt.cut_middle(name, 20), "text b" if index == self.at else "muted")

    def draw_buttons(self, sheet: Sheet, verb: str) -> None:
        """Draw Cancel and a Yes button that counts the changes."""
        count = len(self.answer()) // 2
        yes = f"Yes, {verb} {fmt.count(count, 'setting')}" if count else "Save"
        buttons(sheet, sheet.height - 3, "Cancel", yes, on_no=self.on_no)


def choice_row(sheet: Sheet, y: int, hit: Hit, *, selected: bool) -> None:
    """Make row `y` of a dialog report `hit` when it is clicked, and highlight the row if it is selected."""
    if selected:
        sheet.fill(2, y, sheet.width - 4, 1, "sel")
    sheet.hit(2, y, sheet.width - 4, 1, *hit)


def buttons(sheet: Sheet, y: int, no: str, yes: str, *, on_no: bool | None) -> None:
    """Draw the No and Yes buttons at the right, with their keys below. The selected button is highlighted."""
    end = sheet.width - 4
    for text, below, chosen, key in ((yes, "y", on_no is False, "y"), (no, "esc", on_no, "n")):
        block = f"  {text}  "
        start = end - fmt.cells(block)
        sheet.fill(start, y, fmt.cells(block), 1, "accent" if chosen else "button")
        sheet.put(start, y, block, "bg b" if chosen else "text")
        if y + 1 < sheet.height:
            sheet.put(start + 2, y + 1, f"enter, {below}" if chosen else below, "faint")
        sheet.hit(start, y, fmt.cells(block), 1, "key", key)
        end = start - 2


def next_choice[Figure: (int, float)](choices: tuple[Figure, ...], now: Figure, step: int) -> Figure:
    """Return the next choice above `now`, or below it if `step` is negative, wrapping around at the ends."""
    if step > 0:
        return next((choice for choice in choices if choice > now), choices[0])
    return next((choice for choice in reversed(choices) if choice < now), choices[-1])
