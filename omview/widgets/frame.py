"""The frame of every screen: header, footer and toasts, and the fallback for tiny windows."""

from __future__ import annotations

from collections.abc import Sequence

from omcore.types import ClusterView, NodeView
from omview import format as fmt
from omview.commands import Command, Situation, by_id, footer, key_for, key_name, label
from omview.model.cluster import job_label, node_sign, sums
from omview.widgets.bars import level, nice_top, plain_bar
from omview.widgets.draw_context import Carrying, DrawContext, Hint, Toast
from omview.widgets.sheet import Ink, Sheet, ink_width

TABS = (
    ("cluster", "Cluster"),
    ("node", "Node"),
    ("processes", "Processes"),
    ("migrations", "Moves"),
    ("sessions", "Sessions"),
    ("decisions", "Decisions"),
    ("history", "History"),
    ("jobs", "Jobs"),
)
LIVE: Ink = [("• ", "accent"), ("live", "muted")]
TINY = (60, 16)
NAME_ONLY = (20, 3)
TOAST_WIDTH = 54
HINT_ROWS = 6


def header(sheet: Sheet, screen: str, look: DrawContext | None, state: Ink, now: float, past: str = "") -> None:
    """Draw row 0: name, tabs, state and clock, leaving out what does not fit.  `past` replaces the state."""
    width = sheet.width
    sheet.fill(0, 0, width, 1, "surface")
    right: Ink = [*state, ("  ", "text"), (fmt.clock(now, width >= 132), "text")]
    if past:
        right = [(f" {past if width >= 100 else past.partition('   ')[0]} ", "bg b")]
    needed = ink_width(right)
    x = 1
    if width >= 100:
        x = sheet.put(x, 0, "omview", "accent b") + 2
    room = width - x - needed - 2
    tabs, shared = _tabs(screen, room, width - x - 1 if state == LIVE and not past else room)
    for name, text in tabs:
        active, pressed = name == screen, f" {key_for(f'go.{name}')} "
        block = f"{pressed}{text} " if text else pressed
        if active:
            sheet.fill(x, 0, len(block), 1, "accent")
            sheet.put(x, 0, block, "bg b")
        else:
            sheet.put(x, 0, pressed, "faint")
            sheet.put(x + len(pressed), 0, text, "muted")
        sheet.hit(x, 0, len(block), 1, "key", by_id(f"go.{name}").keys[0])
        x += len(block) - shared
    if look is not None and width >= 132 and look.view.me and not past:
        me = next((node.name for node in look.view.nodes if node.me), "")
        right = [
            (fmt.cut_middle(look.view.cluster, 20), "text b"),
            ("  on ", "faint"),
            (fmt.cut_middle(me, 16), "muted"),
            ("   ", "text"),
            *right,
        ]
    while ink_width(right) > width - x - 2 and len(right) > bool(past):
        right = right[1:]
    x = sheet.right(width - 1, 0, right)
    if past:
        sheet.fill(x, 0, width - 1 - x, 1, "move")


def _tabs(screen: str, room: int, most: int) -> tuple[list[tuple[str, str]], int]:
    """Return the tabs (screen, text), and how many blanks two neighbours share.

    They take up to `most` cells if `room` is too little.  Beyond that, the last ones show only their key.
    """
    tabs = dict(TABS)

    def cells() -> int:
        return sum(len(f" {key_for(f'go.{name}')} {text}".rstrip()) for name, text in tabs.items())

    if cells() + len(tabs) <= room:
        return list(TABS), 0
    for name in reversed(tabs):
        if cells() > most and name != screen:
            tabs[name] = ""
    return list(tabs.items()), 1


def draw_footer(sheet: Sheet, now: Situation) -> None:
    """Draw the last row: keys that work now, as many as fit; help and the palette always stay."""
    y, width = sheet.height - 1, sheet.width
    sheet.fill(0, y, width, 1, "surface")
    tail = [by_id("app.help", now.screen), by_id("app.palette", now.screen)]
    end = width - 1
    for command in reversed(tail if width >= 100 else tail[:1]):
        start = sheet.right(end, y, [(_key(command), "accent b"), (f" {command.label}", "muted")])
        sheet.hit(start, y, end - start, 1, "key", command.keys[0])
        end = start - 2
    x = 1
    for command in footer(now):
        text = f" {label(command, now)}"
        size = len(_key(command)) + len(text)
        if x + size > end:
            break
        sheet.hit(x, y, size, 1, "key", command.keys[0])
        x = sheet.ink(x, y, [(_key(command), "accent b"), (text, "muted")]) + 2


def draw_carrying(sheet: Sheet, held: Carrying) -> None:
    """Draw the last row while the mouse drags a job: what dropping it here would do."""
    y = sheet.height - 1
    sheet.fill(0, y, sheet.width, 1, "surface")
    ink: Ink = [("» ", "move b"), (fmt.cut_middle(job_label(held.job), 24), "move b"), ("  ", "text")]
    if held.node is None:
        ink.append(("drop it on a node; you confirm before it moves", "muted"))
    elif held.why_not:
        ink += [(fmt.cut_middle(held.name, 20), "text b"), (f" is not available: {held.why_not}", "busy")]
    else:
        ink += [
            ("to ", "muted"),
            (fmt.cut_middle(held.name, 20), "text b"),
            ("? drop it to see the forecast", "muted"),
        ]
    sheet.ink(1, y, ink)


def _key(command: Command) -> str:
    if command.id == "show.next":
        return f"{key_for('show.previous')} {key_for(command.id)}"
    return key_name(command.keys[0])


def draw_toasts(sheet: Sheet, toasts: Sequence[Toast], avoid: int | None, corner: tuple[int, int]) -> None:
    """Draw the newest three toasts above and left of `corner`, but never over the cursor's row `avoid`."""
    width = min(TOAST_WIDTH, sheet.width - 2)
    right, bottom = corner
    for toast in list(reversed(toasts))[:3]:
        height = len(toast.lines)
        top = bottom - height
        if avoid is not None and top <= avoid < bottom:
            top, bottom = avoid - height, avoid
        if top < 2:
            return
        x = right - width - 1
        for row in range(height):
            sheet.put(x - 1, top + row, " ")
        sheet.clear(x, top, width, height, "panel")
        for row, line in enumerate(toast.lines):
            sheet.put(x, top + row, "▌", toast.spec)
            sheet.ink(x + 2, top + row, line)
        if toast.times > 1:
            sheet.right(x + width - 1, top, [(f"{toast.times} times", "faint")])
        sheet.hit(x, top, width, height, "key", by_id("app.escape").keys[0])
        bottom = top - 1


def draw_hint(sheet: Sheet, hint: Hint) -> None:
    """Draw a tooltip below the mouse, or above it if there is no room."""
    lines = fmt.wrap(hint.text, sheet.width - 6, HINT_ROWS)
    width = max(fmt.cells(line) for line in lines) + 3
    x = max(0, min(hint.x, sheet.width - width - 1))
    y = hint.y + 1 if hint.y + len(lines) < sheet.height else hint.y - len(lines)
    sheet.clear(x, y, width, len(lines), "panel")
    for row, line in enumerate(lines, y):
        sheet.put(x, row, "▌", "accent")
        sheet.put(x + 2, row, line, "text")


def draw_tiny(sheet: Sheet, look: DrawContext | None, now: float, moving: int) -> None:
    """Draw windows smaller than 60x16: sums, a load bar for each node, and a hint to enlarge the window."""
    width, height = sheet.width, sheet.height
    if width < NAME_ONLY[0] or height < NAME_ONLY[1]:
        sheet.put(0, 0, "omview", "accent b")
        return
    sheet.fill(0, 0, width, 1, "surface")
    sheet.put(1, 0, "omview", "accent b")
    sheet.right(
        width - 1,
        0,
        [
            ("•" if look and look.live else "×", "accent" if look and look.live else "bad"),
            (" " + fmt.clock(now, False), "text"),
        ],
    )
    if look is not None:
        total = sums(look.view)
        y = 2 if height >= 8 else 1
        x = sheet.ink(
            1,
            y,
            [
                ("Load ", "muted"),
                (fmt.load(total.load), "text b"),
                ("  " + fmt.count(len(look.view.nodes), "node"), "muted"),
            ],
        )
        if moving and x + 12 < width:
            sheet.ink(x + 2, y, [("» ", "move b"), (f"{moving} moving", "muted")])
        _tiny_nodes(sheet, look.view.nodes, y + 1, height - 1)
    sheet.fill(0, height - 1, width, 1, "surface")
    sheet.put(
        1,
        height - 1,
        f"{width}x{height}: full view from {TINY[0]}x{TINY[1]}" if width >= 38 else f"{width}x{height}",
        "muted",
    )
    sheet.right(width - 1, height - 1, [(key_for("app.quit"), "accent b"), (" quit", "muted")])


def _tiny_nodes(sheet: Sheet, nodes: Sequence[NodeView], top: int, bottom: int) -> None:
    wide = min(max((fmt.cells(node.name) for node in nodes), default=4), sheet.width // 3)
    bar = 5 + wide
    span = sheet.width - bar - 7
    scale = nice_top([node.sample.load for node in nodes], 2.5)
    room = bottom - top
    shown = nodes if len(nodes) <= room else nodes[: max(0, room - 1)]
    for row, node in enumerate(shown):
        y = top + row
        sign, spec = node_sign(node)
        sheet.put(1, y, sign, spec)
        sheet.put(3, y, fmt.cut_middle(node.name, wide), "text")
        known = node.age_s is not None and sign != "×"
        if span >= 6 and known:
            plain_bar(sheet, bar, y, span, node.sample.load, scale)
        figure = fmt.load(node.sample.load) if known else "?" if sign != "×" else "lost"
        sheet.right(sheet.width - 1, y, [(figure, f"{level(node.sample.load)} b")])
    if len(shown) < len(nodes):
        sheet.put(3, top + len(shown), f"… {len(nodes) - len(shown)} more", "faint")


def cluster_state(view: ClusterView | None) -> Ink:
    """Return the header's status: the number of lost nodes, else of stale nodes, else of alerts, else "live"."""
    stale = sum(node.state.value == "stale" for node in view.nodes) if view else 0
    lost = sum(node.state.value == "lost" for node in view.nodes) if view else 0
    if lost:
        return [("× ", "bad b"), (fmt.count(lost, "node") + " lost", "bad")]
    if stale:
        return [("~ ", "busy b"), (fmt.count(stale, "node") + " stale", "busy")]
    if view is not None and view.alerts:
        return [("! ", "busy b"), (fmt.count(len(view.alerts), "alert"), "busy")]
    return LIVE
