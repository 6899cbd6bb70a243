"""Draws a node as a card: name, load chart, metrics, bars and jobs. Short cards omit whole sections."""

from __future__ import annotations

from collections.abc import Sequence

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.model.cluster import node_sign
from omview.model.node_words import state_words
from omview.widgets.bars import CUT_OFF, LOAD_TOP, PEAK_TOP, area, fit_top, level, nice_top, share_bar
from omview.widgets.dots import ACROSS
from omview.widgets.draw_context import DrawContext
from omview.widgets.gauges import is_tight
from omview.widgets.glance.room import LONG, meter, room
from omview.widgets.node_facts import job_counts, machine, memory, news
from omview.widgets.programs import program_line, programs_on
from omview.widgets.sheet import Ink, Sheet

ROOMY = (60, 16)  # from this size on, figures are beside the graph
_FIGURES = 22  # columns for the figures beside the chart
_METER = 16  # most cells for the cores on a small card


def card(
    sheet: Sheet, x: int, y: int, width: int, height: int, node: NodeView, look: DrawContext, most: int, narrowest: int
) -> None:
    """Draw a node's card, with room for up to `most` jobs.  Meters suit the `narrowest` card, so that they compare."""
    chosen = node.number == look.node
    sheet.clear(x, y, width, height, "surface")
    sheet.hit(x, y, width, height, "node", node.number)
    roomy = width >= ROOMY[0] and height >= ROOMY[1]
    _title(sheet, x, y, width, node=node, look=look, roomy=roomy)
    if chosen:
        for row in range(height):
            sheet.put(x, y + row, "▌", "accent")
    if roomy:
        rows = height - 6 - min(max(3, (height - 3) // 4), most, height - 14)
        rows -= rows % 2  # 1.0 then falls on the edge of a row
        load_graph(
            sheet, x=x + 6, y=y + 2, width=width - 6 - _FIGURES - 4, height=rows, node=node, look=look, axis=True
        )
        _figures(sheet, x + width - _FIGURES - 1, y + 2, rows, node, look)
        _shares(sheet, x + 2, y + rows + 3, width - 4, node, look)
        if _has_room_figures(node, look):
            cores = meter(node, _most_cores(look), narrowest - 6 - LONG)
            sheet.ink(x + 2, y + rows + 4, [*room(node, LONG), ("  ", "text"), *cores])
        line = y + rows + 5
        _jobs_line(sheet, x + 2, line, width - 4, node, look)
    else:
        rows = height - 3 - min(most, (height - 6) // 2)
        load_graph(sheet, x=x + 6, y=y + 1, width=width - 7, height=rows, node=node, look=look)
        line, inner = y + rows + 1, narrowest - 3
        if _has_room_figures(node, look):
            sheet.ink(x + 2, line, room(node, inner))
            line += 1
        sheet.fitting(x + 2, line, x + width - 1, _summary(node, look, min(_METER, inner - 6)), gap=2)
    for one in programs_on(look.view, [node])[: y + height - line - 1]:
        line += 1
        program_line(sheet, x=x + 2, y=line, width=min(width - 4, 100), one=one, view=look.view, here=node.number)


def _has_room_figures(node: NodeView, look: DrawContext) -> bool:
    return not look.past and node.age_s is not None and node.state is not NodeState.LOST


def _most_cores(look: DrawContext) -> float:
    return max(node.sample.cores for node in look.view.nodes)


def _title(sheet: Sheet, x: int, y: int, width: int, node: NodeView, look: DrawContext, roomy: bool) -> None:
    sheet.fill(x, y, width, 1, "selrow" if node.number == look.node else "panel")
    sign, spec = node_sign(node, look.view)
    if node.number in look.tagged:
        sheet.put(x + 1, y, "+", "move b")
    end = sheet.ink(
        x + 2,
        y,
        [(sign + " ", spec), (f"{node.number} ", "muted"), (fmt.cut_middle(node.name, min(24, width - 16)), "text b")],
    )
    for word in set_words(node) if roomy else ():
        if end + 2 + len(word) <= x + width - 12:  # the age at the right stays
            end = sheet.put(end + 2, y, word, "busy")
    right = x + width - 2
    for part in machine(node, look) if roomy else _headline(node, look):
        size = sum(len(text) for text, _ in part)
        if right - size < end + 2:
            return
        right = sheet.right(right, y, part) - 3


def _headline(node: NodeView, look: DrawContext) -> list[Ink]:
    """Return the facts for the title of a small card, the most useful first."""
    name, value, arrow = figures(node, look, only_load=True)[0]
    if name == "lost":
        return [[("lost", "bad b")]]
    if node.age_s is None:
        return [[value]]
    return [[value, (arrow, "muted")], [(f"last {fmt.age(look.axis_s)}", "faint")]]


def _summary(node: NodeView, look: DrawContext, meter_cells: int) -> list[Ink]:
    """Return the figures below the graph of a small card, warnings first."""
    if node.age_s is None:
        return [[news(node, look)]]
    if node.state is NodeState.LOST:
        return [[(f"lost, silent for {fmt.age(look.age(node))}", "bad")]]
    sample, disk = node.sample, node.gauges.fullest if node.gauges else None
    parts: list[Ink] = [[news(node, look)]] if node.state is NodeState.STALE else []
    parts += [[(word, "busy")] for word in set_words(node)]
    if disk and is_tight(disk):
        parts.append([(f"! disk {fmt.mem(disk.free_bytes)}", "busy")])
    if not look.past:
        parts.append(meter(node, _most_cores(look), meter_cells))
    signs = zip((("●", "own"), ("◆", "guest"), ("◇", "own"), ("■", "busy")), job_counts(node, look), strict=True)
    parts += [[sign, (str(count), "text")] for sign, count in signs if count]
    percents = {"cpu": sample.cpu_percent, "mem": 100 * sample.mem_used_bytes / (sample.mem_total_bytes or 1)}
    if node.gpu and node.gpu.busy_percent is not None:
        percents = {"gpu": node.gpu.busy_percent, **percents}
    parts += [[(f"{name} ", "muted"), (fmt.percent(one), "text"), ("%", "faint")] for name, one in percents.items()]
    return parts


def set_words(node: NodeView) -> tuple[str, ...]:
    """Return the node's unusual settings in words, and whether it takes guests."""
    return *state_words(node), *(word for word in node.info.settings.words if " " in word or word == "together")


def load_graph(
    sheet: Sheet, x: int, y: int, width: int, height: int, node: NodeView, look: DrawContext, *, axis: bool = False
) -> None:
    """Draw a node's load on the common scale, with a mark where it is cut off; without one, on a scale of its own."""
    values = look.columns(node, "load", ACROSS * width).values
    scale = load_scale(values, height, look)
    area(sheet, x, y, height, values, scale, fine=True)
    mark_cut_off(sheet, x, y, values, scale)
    labels(sheet, x - 1, y, height, scale)
    if axis:
        sheet.put(x, y + height, fmt.age(look.axis_s) + " ago", "faint")
        sheet.right(x + width, y + height, [(look.when, "faint")])


def load_scale(values: Sequence[float | None], height: int, look: DrawContext) -> float:
    """Return the load at the top of a chart of `height` rows."""
    if look.load_top == PEAK_TOP and height > PEAK_TOP:
        return height / round(height / PEAK_TOP + 0.2)  # 1.0 falls on the edge of a row, and few rows are wasted
    if look.load_top:
        return fit_top(look.load_top, height)
    peak = max(LOAD_TOP, max(filter(None, values), default=0.0))
    return fit_top(peak, height) if peak <= height else nice_top(values, LOAD_TOP)


def mark_cut_off(sheet: Sheet, x: int, y: int, values: Sequence[float | None], top: float) -> None:
    """Mark in the top row of a chart where its values go beyond it."""
    for index, value in enumerate(values):
        if value and value > top:
            sheet.signs(x + index // ACROSS, y, CUT_OFF, "hot")


def labels(sheet: Sheet, end: int, y: int, height: int, scale: float) -> None:
    """Draw the y-axis labels of a chart: the maximum and, if there is room, 1.0 and 0.0."""
    one = y + height - 1 - max(1, round(height / scale))
    sheet.right(end, y, [(f"{scale:.1f}" if scale < 9.95 else f"{scale:.0f}", "faint")])
    if height > 3 and one > y and scale <= 2 * height:
        sheet.right(end, one, [("1.0", "faint")])
    if height > 4:
        sheet.right(end, y + height - 1, [("0.0", "faint")])


def _figures(sheet: Sheet, x: int, y: int, room: int, node: NodeView, look: DrawContext) -> None:
    for row, (name, value, unit) in enumerate(figures(node, look)[:room]):
        sheet.put(x, y + row, name, "muted")
        sheet.right(x + 11, y + row, [value])
        sheet.put(x + 12, y + row, unit, "faint")


def figures(node: NodeView, look: DrawContext, *, only_load: bool = False) -> list[tuple[str, tuple[str, str], str]]:
    """Return the name, (value, style) and unit of each metric of a node. A lost node also gets a `lost` row."""
    sample = node.sample
    if node.age_s is None:
        return [("load", ("?", "muted b"), "no data then" if look.past else "no data yet")]
    fade = {NodeState.UP: "", NodeState.STALE: " i", NodeState.LOST: " i"}[node.state]
    mark = "" if node.state is NodeState.UP else "~"
    arrow = look.book.direction(node.number, sample.load, look.now) if not mark else ""
    rows = []
    if node.state is NodeState.LOST:
        rows.append(("lost", (fmt.age(look.age(node)), "bad b"), "ago"))
    rows.append(("load", (mark + fmt.load(sample.load), f"{level(sample.load)} b{fade}"), arrow))
    if only_load:
        return rows
    rows.append(("cpu", (mark + fmt.percent(sample.cpu_percent), "text" + fade), "%"))
    if node.gpu:
        rows.append(("gpu", (mark + fmt.percent(node.gpu.busy_percent), "text" + fade), "%"))
    if look.past:
        return [*rows, *((name, ("?", "muted"), "no data") for name in ("wait", "net ↓", "net ↑"))]
    if sample.wait_percent is not None:
        spec = "busy b" if sample.wait_percent >= 20 else "text"
        rows.append(("wait", (mark + fmt.percent(sample.wait_percent), spec + fade), "% of time"))
    if node.gauges and (disk := node.gauges.fullest):
        rows.append(("disk", (fmt.mem(disk.free_bytes), "busy b" if is_tight(disk) else "text"), "free"))
    for name, value in (("net ↓", sample.net_in_bps), ("net ↑", sample.net_out_bps)):
        number, unit = fmt.rate(value)
        rows.append((name, (mark + number, "text" + fade), unit))
    return rows


def _shares(sheet: Sheet, x: int, y: int, width: int, node: NodeView, look: DrawContext) -> None:
    sample = node.sample
    start = sheet.right(x + width, y, memory(sample.mem_used_bytes, sample.mem_total_bytes, look))
    bar = max(6, (start - 2 - x - 4 - 3 - 4) // 2)
    sheet.put(x, y, "cpu", "muted")
    busy = sample.cpu_percent >= 95
    share_bar(sheet, x + 4, y, bar, sample.cpu_percent / 100, "busy" if busy else "calm")
    sheet.put(x + 4 + bar + 3, y, "mem", "muted")
    share = sample.mem_used_bytes / sample.mem_total_bytes if sample.mem_total_bytes else 0.0
    share_bar(sheet, x + 8 + bar + 3, y, bar, share, "busy" if share >= 0.9 else "mem")


def _jobs_line(sheet: Sheet, x: int, y: int, width: int, node: NodeView, look: DrawContext) -> None:
    own, guests, away, locked = job_counts(node, look)
    at = sheet.put(x, y, "jobs", "muted") + 1
    if not own + guests + away:
        text = "none" if look.view.jobs or look.past else "none yet. A job is a program that omview may move."
        sheet.put(at, y, fmt.cut(text, x + width - at), "faint")
        return
    kinds = (
        (own, "●", "own", "here"),
        (guests, "◆", "guest", "guest" if guests == 1 else "guests"),
        (away, "◇", "own", "away"),
        (locked, "■", "busy", "locked"),
    )
    for count, sign, spec, word in kinds:
        text = f" {count} {word}"
        signs = sign * min(count, 6)
        if count and at + len(signs) + len(text) <= x + width:
            at = sheet.ink(at, y, [(signs, spec), (text, "muted")]) + 2
