"""The help dialog, built from the command table: this screen's keys, the global keys and the symbols."""

from __future__ import annotations

from typing import ClassVar

from textual.binding import Binding, BindingType

from omview import format as fmt
from omview.commands import Command, by_id, key_name, of_screen
from omview.dialogs.text_input import ScrolledDialog
from omview.widgets.sheet import Ink, Sheet

_GROUPS = {
    "job": "On the job under the cursor",
    "node": "On the node",
    "session": "On the session",
    "shown": "What is shown",
    "everywhere": "Everywhere",
}
_FIRST = ("node.open", "job.details", "node.move", "job.migrate", "app.run", "app.palette", "app.escape", "app.quit")
SIGNS: tuple[tuple[str, str, str], ...] = (
    ("●", "own", "job at home"),
    ("◆", "guest", "guest: home is elsewhere"),
    ("◇", "own", "away: its home is here"),
    ("■", "busy", "locked"),
    ("»", "move", "moving"),
    ("!", "busy", "in doubt"),
    ("~", "busy", "stale data"),
    ("×", "bad", "lost, failed"),
    ("+", "move b", "tagged for a bulk action"),
    ("?", "muted", "not known"),
    ("┃", "text b", "1.0: one thread per core"),
)
_EXAMPLES = (
    "cpu>50 user=ana,ben",
    "node=gpu[1-4] movable",
    "mem>2G time>1h !locked",
    '"-c copy" or moves>1',
    "job   home=at* -kernel",
)


class HelpDialog(ScrolledDialog):
    """Lists the keys and symbols of a screen. Typing searches, and Esc closes the dialog."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape,f1,question_mark", "close", show=False)]

    def __init__(self, screen: str, *, ids: bool = False) -> None:
        """With `ids` show how config.toml names each command, instead of what it does."""
        super().__init__()
        self.ids = ids
        self.of = screen

    def wanted(self) -> tuple[int, int]:
        width = 118 if self.size.width >= 122 else self.size.width
        return width, min(self.size.height, 42 if width == 118 else self.size.height)

    def draw(self, sheet: Sheet) -> None:
        sheet.ink(
            3,
            1,
            [
                (by_id(f"go.{self.of}").help, "text b"),
                (
                    '   for config.toml:  [keys]  job.lock = "L"' if self.ids else "   keys and symbols of this screen",
                    "muted",
                ),
            ],
        )
        tail: Ink = [("esc", "accent b"), (" close", "muted")]
        search: Ink = (
            [("type", "accent b"), (" to search   ", "muted")]
            if not self.text
            else [("search: ", "muted"), (fmt.cut(self.text, 20), "text b"), ("   ", "text")]
        )
        if sheet.width >= 76:
            tail = [*search, *tail]
        sheet.right(sheet.width - 3, 1, tail)
        columns = self._columns()
        if sheet.width < 118:
            columns = [[line for column in columns for line in [*column, []]]]
        height = sheet.height - 6 if sheet.width >= 118 else sheet.height - 4
        longest = max(len(column) - 1 for column in columns)  # a blank line ends each
        seen = self.scrolled(longest, height)
        width = (sheet.width - 6) // len(columns)
        for index, column in enumerate(columns):
            for row, line in enumerate(column[seen.start : seen.stop]):
                sheet.ink(3 + index * width, 3 + row, line)
        if longest > height:
            sheet.right(sheet.width - 3, sheet.height - 1, [("↓ more" if seen.stop < longest else "↑ top", "faint")])
        if sheet.width >= 118:
            y = sheet.height - 3
            sheet.put(3, y, "─" * (sheet.width - 6), "line")
            sheet.ink(
                3,
                y + 1,
                [
                    ("move?  ", "text b"),
                    ("yes", "accent"),
                    (" can move now   ", "muted"),
                    ("fix", "busy"),
                    (" can after the fix in its details   ", "muted"),
                    ("locked", "busy"),
                    (" not allowed   ", "muted"),
                    ("no", "text"),
                    (" cannot", "muted"),
                ],
            )

    def _columns(self) -> list[list[Ink]]:
        first = self._first_keys() + [line for group in ("job", "node", "session") for line in self._group(group)]
        middle = self._group("shown")
        if self.of == "processes":
            middle += self._block("Filter, by example", [[(text, "own")] for text in _EXAMPLES])
        last = self._group("everywhere")
        signs: list[Ink] = [[(f"{sign:<10}", spec), (text, "muted")] for sign, spec, text in SIGNS]
        shortest = min((first, middle, last), key=len)
        shortest += self._block("Symbols", signs)
        return [first, middle, last]

    def _first_keys(self) -> list[Ink]:
        """Return what a newcomer needs: the screens, the main commands, and the way out."""
        commands = {command.id: command for command in of_screen(self.of)}
        screens = [command for command in commands.values() if command.id.startswith("go.")]
        digits = [command.keys for command in screens] == [(str(number),) for number in range(1, len(screens) + 1)]
        lines: list[Ink] = [[(f"{'1 … ' + str(len(screens)):<9} ", "accent b"), ("the screens", "muted")]]
        if not digits or self.text or self.ids:
            lines = [self._line(command) for command in screens]
        return self._block("To begin", lines + [self._line(commands[name]) for name in _FIRST if name in commands])

    def _group(self, group: str) -> list[Ink]:
        rest = (one for one in of_screen(self.of) if one.id not in _FIRST and not one.id.startswith("go."))
        return self._block(_GROUPS[group], [self._line(one) for one in rest if one.group == group])

    def _block(self, title: str, lines: list[Ink]) -> list[Ink]:
        needle = self.text.lower()
        kept = [line for line in lines if needle in "".join(text for text, _ in line).lower()]
        return [[(title, "text b")], *kept, []] if kept else []

    def _line(self, command: Command) -> Ink:
        keys = " ".join(key_name(key) for key in command.keys)
        return [(f"{keys:<9} ", "accent b"), (command.id if self.ids else command.help, "muted")]
