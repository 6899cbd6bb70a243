"""The columns and rows of the process table."""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache

import msgspec

from omview import format as fmt
from omview.model.process_rows import ProcessCells
from omview.widgets.sheet import Sheet

# name, heading, width, right-aligned, sort order; listed in display order
_COLUMNS = (
    ("pid", "pid", 7, True, "pid"),
    ("user", "user", 8, False, "user"),
    ("node", "node", 8, False, "node"),
    ("home", "home", 8, False, ""),
    ("state", "s", 1, False, ""),
    ("cpu", "cpu %", 6, True, "cpu"),
    ("mem", "mem", 5, True, "mem"),
    ("time", "cpu time", 8, True, "time"),
    ("gpu", "gpu", 9, True, "gpu"),
    ("disk", "disk/s", 6, True, "disk"),
    ("net", "net/s", 5, True, "net"),
    ("threads", "thr", 4, True, "threads"),
    ("nice", "ni", 3, True, ""),
    ("tty", "tty", 8, False, ""),
    ("moves", "moves", 5, True, ""),
    ("move", "move?", 6, False, ""),
)
_DROPPED_FIRST = ("net", "disk", "time", "gpu", "state", "tty", "nice", "threads", "moves", "home")
CHOICES = (
    ("user", "user", "its owner"),
    ("node", "node", "where it runs"),
    ("home", "home", "where its job began"),
    ("cpu", "cpu %", "of one core"),
    ("mem", "mem", "resident memory"),
    ("time", "cpu time", "CPU time used"),
    ("state", "s", "R runs, S sleeps, D waits"),
    ("threads", "thr", "threads"),
    ("nice", "ni", "nice value"),
    ("tty", "tty", "its terminal"),
    ("moves", "moves", "how often its job moved"),
    ("move", "move?", "whether it can move"),
    ("disk", "disk/s", "bytes read and written"),
    ("net", "net/s", "bytes over TCP, both ways"),
    ("gpu", "gpu", "use of a GPU, memory there"),
)
"""Columns that can be chosen: name, head, meaning."""
HIDDEN = frozenset(("home", "moves", "threads", "nice", "tty"))
"""The columns that are hidden by default."""
CHOSEN = "selrow"  # background of the selected row
COMMAND_LEAST = 34  # cells; columns are dropped until the command has them
_YIELDS_BELOW = {"state": 24, "disk": 48, "net": 48}  # the state costs little, and most rates are zero
REASON_LEAST = 20  # free cells needed after a command to show why it cannot move


class PlacedColumn(msgspec.Struct, frozen=True):
    """One column: where it starts, how wide it is, and how to write it."""

    name: str
    head: str
    x: int
    width: int
    right: bool
    order: str


def places(
    width: int, *, names: int, hidden: Collection[str] = HIDDEN, order: str = "", sums: bool = False
) -> list[PlacedColumn]:
    """Lay out the process table's columns. The sort column is always kept, and the command gets the rest."""
    gone = {"user": width < 70, "mem": width < 64}
    chosen = [name for name, *_ in _COLUMNS if (name not in hidden and not gone.get(name)) or name == order != "cpu"]

    def wide(name: str, size: int) -> int:
        if name == "pid" and sums:
            return size + len("+99")
        return min(max(6, names), 14 if width >= 120 else size) if name in {"node", "home"} else size

    def needed() -> int:
        return 4 + sum(wide(name, size) + 2 for name, _, size, _, _ in _COLUMNS if name in chosen)

    for name in _DROPPED_FIRST:
        if name in chosen and name != order and width - needed() < _YIELDS_BELOW.get(name, COMMAND_LEAST):
            chosen.remove(name)
    made, x = [], 4
    for name, head, given, right, orders in _COLUMNS:
        if name in chosen:
            size = wide(name, given)
            made.append(PlacedColumn(name, head, x, size, right, orders))
            x += size + 2
    made.append(PlacedColumn("command", "command", x, max(0, width - x - 1), False, "command"))
    return made


def heads(sheet: Sheet, x0: int, y: int, columns: list[PlacedColumn], order: str, reverse: bool) -> None:
    """Draw the names of the columns, with a marker at the one that sorts the list."""
    for column in columns:
        ordering = column.order == order and order != ""
        mark = ("▴ " if reverse else "▾ ") if ordering else ""
        spec = "accent b" if ordering else "faint"
        if column.right:
            sheet.right(x0 + column.x + column.width, y, [(mark + column.head, spec)])
        else:
            sheet.put(x0 + column.x, y, (mark + column.head)[: column.width], spec)
        if column.order:
            sheet.hit(x0 + column.x - 2, y, column.width + 2, 1, "order", column.order)


@lru_cache(maxsize=256)  # most rows are the same as a second ago
def drawn_row(width: int, columns: tuple[PlacedColumn, ...], row: ProcessCells, ground: str, tag: str) -> Sheet:
    """Render a process as a one-row sheet. `tag` is `+` if tagged, `!` if an alert marks it, an arrow if pinned."""
    sheet = Sheet(width, 1, ground)
    sheet.hit(0, 0, width, 1, "proc", row.key)
    if ground == CHOSEN:
        sheet.put(0, 0, "▌", "accent")
    if tag:
        sheet.put(1, 0, tag, "move b" if tag == "+" else "busy b")
    sheet.put(2, 0, *row.sign)
    words: dict[str, tuple[str, str]] = {
        "pid": (row.pid, "muted"),
        "user": (row.user, row.node[1] if row.node[1] != "guest" else "text"),
        "node": row.node,
        "home": (row.home, "muted"),
        "cpu": row.cpu,
        "mem": row.mem,
        "time": (row.time, "muted"),
        "state": (row.state, "busy" if row.state in ("D", "Z", "T") else "muted"),
        "disk": _figure(row.disk),
        "net": _figure(row.net),
        "gpu": _figure(row.gpu),
        "threads": (row.threads, "muted"),
        "nice": (row.nice, "muted"),
        "tty": (row.tty, "muted"),
        "moves": _figure(row.moves),
        "move": row.move,
    }
    for column in columns[:-1]:
        text, spec = words[column.name]
        if column.right:
            sheet.right(column.x + column.width, 0, [(text, spec)])
        else:
            sheet.put(column.x, 0, fmt.cut_middle(text, column.width), spec)
    command = columns[-1]
    x = sheet.put(command.x, 0, row.branch, "line" if row.pid else "muted")
    end = command.x + command.width
    label = row.label and fmt.cut_middle(row.label.rstrip(), (end - x) // 2 - 1) + " "
    x = sheet.put(x, 0, label, "text b" if row.job else "guest")
    program, rest = command_words(row.program[0], row.arguments, end - x)
    spare = end - x - REASON_LEAST - 2
    if row.job and row.why_not and fmt.cells(program) <= spare < fmt.cells(program + rest):
        rest = ""  # what keeps a job from moving matters more than its arguments
    x = sheet.put(x, 0, program, "muted" if row.job and row.label else row.program[1])
    x = sheet.put(x, 0, rest, "muted") + 2
    if row.why_not and end - x >= REASON_LEAST:
        sheet.put(x, 0, fmt.cut(f"{row.move[0]}: {row.why_not}", end - x - 1), "busy" if row.job else "faint")
    return sheet


def _figure(text: str) -> tuple[str, str]:
    return text, "faint" if text in (fmt.ZERO, fmt.UNKNOWN) else "text"


def command_words(program: str, arguments: str, room: int) -> tuple[str, str]:
    """Return program and arguments, cut in the middle to `room` cells; a long path becomes its last part."""
    whole = f"{program} {arguments}".rstrip()
    if program.startswith("/") and fmt.cells(whole) > room:
        program = program.rsplit("/", 1)[-1] or program
        whole = f"{program} {arguments}".rstrip()
    cut = fmt.cut_middle(whole, room)
    end = len(program) if cut == whole else min(len(program), cut.find("…") if "…" in cut else len(cut))
    return cut[:end], cut[end:]


def scroll_bar(sheet: Sheet, x: int, y: int, height: int, top: int, count: int) -> None:
    """Draw a scroll bar of one cell's width, if there is something to scroll."""
    if count <= height or height < 3:
        return
    size = max(1, height * height // count)
    start = round(top / max(1, count - height) * (height - size))
    for row in range(size):
        sheet.put(x, y + start + row, "│", "faint")
