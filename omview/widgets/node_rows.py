"""Nodes as rows of a table, each with its load bar, and details of the chosen node below."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import jobs_on, node_sign
from omview.model.node_bars import Display
from omview.model.node_words import state_words
from omview.widgets.bars import level, load_bar, plain_bar, share_bar, trend
from omview.widgets.cards import figures, load_graph
from omview.widgets.draw_context import DrawContext
from omview.widgets.gauges import is_tight
from omview.widgets.glance.room import cores_ink, free_bytes, free_cores
from omview.widgets.node_facts import age_spec, job_counts, machine, news
from omview.widgets.programs import program_line, programs_on
from omview.widgets.sheet import Sheet


class _Plan(msgspec.Struct, frozen=True):
    """The column positions of the node table for one window width."""

    name: int
    bar: int
    load: int  # its right end
    trend: int
    trend_width: int
    cpu: int  # right end
    mem: int
    mem_bar: int
    jobs: int
    extra: tuple[tuple[str, int, Callable[[NodeView], str]], ...]  # head, right end, value
    bar_width: int


def _gpu(node: NodeView) -> str:
    return fmt.percent(node.gpu.busy_percent) if node.gpu else "?" if node.gauges is None else ""


def _disk(node: NodeView) -> str:
    if node.gauges is None or (disk := node.gauges.fullest) is None:
        return "?"
    return f"{'! ' * is_tight(disk)}{fmt.mem(disk.free_bytes)} of {fmt.mem(disk.total_bytes):>4}"


def _room(node: NodeView) -> str:
    return f"{fmt.cores(free_cores(node))}/{fmt.cores(node.sample.cores)} {fmt.mem(free_bytes(node)):>9}"


NARROW = 120  # below this width, free cores and memory take the place of the percentages
OLD_S = 5.0  # the age of the data is shown only from this value on
_EXTRAS: tuple[tuple[str, int, Callable[[NodeView], str]], ...] = (
    ("cores, mem free", 16, _room),
    ("gpu %", 5, _gpu),
    ("disk free", 13, _disk),
    ("users", 5, lambda node: str(node.gauges.users or fmt.ZERO) if node.gauges else "?"),
    ("wait %", 6, lambda node: fmt.percent(node.sample.wait_percent) if node.sample.wait_percent is not None else ""),
    ("up", 9, lambda node: fmt.age(node.sample.uptime_s)),
    ("speed", 5, lambda node: f"{node.sample.speed:.2f}"),
    ("net in", 8, lambda node: " ".join(fmt.rate(node.sample.net_in_bps))),
    ("net out", 8, lambda node: " ".join(fmt.rate(node.sample.net_out_bps))),
)


def _plan(width: int, nodes: list[NodeView]) -> _Plan:
    name_width = min(max([8, *(fmt.cells(node.name) for node in nodes)]), 10 if width < 100 else 20)
    mem_bar = 4 if width >= 80 else 0
    trend_width = 8 if width >= 72 else 0
    if width >= 100:  # room for a state, also while there is none: columns must not jump
        name_width += 8 if width < 160 else 20
    elif trend_width and any(map(state_words, nodes)):
        name_width, trend_width = name_width + 8, 0
    fixed = 6 + name_width + 2 + 9 + (trend_width + 3 if trend_width else 0) + 7 + 5 + mem_bar + 1 + 12 + 8
    spare = width - fixed - 13 + (6 if trend_width and width < 100 else 3 if not trend_width else 0)
    extra = []
    for head, size, value in _EXTRAS[width < NARROW :]:
        if spare >= size + 2 and width >= 100 and any(value(node) not in ("", "?") for node in nodes):
            spare -= size + 2
            extra.append((head, size, value))
    bar_width = 13 + max(-5, min(spare, 47))
    more = max(0, spare - 47)
    trend_width = trend_width + min(more, 30) if trend_width else 0
    bar = 6 + name_width + 1
    load = bar + bar_width + 2 + 5
    at = load + 3
    trend_at = at
    at += trend_width + 2 if trend_width else 0
    cpu = at + 5
    mem = cpu + 2
    jobs = mem + mem_bar + 6
    at = jobs + 13
    placed = []
    for head, size, value in extra:
        placed.append((head, at + size, value))
        at += size + 2
    return _Plan(
        name=6,
        bar=bar,
        load=load,
        trend=trend_at,
        trend_width=trend_width,
        cpu=cpu,
        mem=mem,
        mem_bar=mem_bar,
        jobs=jobs,
        extra=tuple(placed),
        bar_width=bar_width,
    )


def rows(
    sheet: Sheet,
    y: int,
    height: int,
    nodes: list[NodeView],
    look: DrawContext,
    scale: float,
    first: int,
    display: Display,
) -> None:
    """Draw the head and as many nodes as fit, from index `first`; `display` chooses the metric of the bars."""
    plan = _plan(sheet.width, nodes)
    _heads(sheet, y, plan, display, look)
    for index, node in enumerate(nodes[first : first + height - 1]):
        _row(sheet, y=y + 1 + index, node=node, look=look, plan=plan, scale=scale, display=display)


def _heads(sheet: Sheet, y: int, plan: _Plan, display: Display, look: DrawContext) -> None:
    sheet.right(5, y, [("#", "faint")])
    sheet.put(plan.name, y, "node", "faint")
    sheet.put(plan.bar, y, fmt.cut(display.title.lower(), plan.load - plan.bar), "faint")
    if plan.trend_width:
        sheet.put(plan.trend, y, fmt.age(look.axis_s), "faint")
    if sheet.width < NARROW and not look.past:
        sheet.put(plan.cpu - 5, y, "cores, mem free", "faint")
    else:
        sheet.right(plan.cpu - 1, y, [("cpu", "faint")])
        sheet.put(plan.mem, y, "mem", "faint")
    sheet.put(plan.jobs, y, "jobs", "faint")
    for head, end, _ in plan.extra:
        sheet.right(end, y, [(head, "faint")])


def _row(sheet: Sheet, y: int, node: NodeView, look: DrawContext, plan: _Plan, scale: float, display: Display) -> None:
    sheet.hit(0, y, sheet.width, 1, "node", node.number)
    if node.number == look.node:
        sheet.fill(0, y, sheet.width, 1, "selrow")
        sheet.put(0, y, "▌", "accent")
    sign, spec = node_sign(node, look.view)
    sheet.put(1, y, sign, spec)
    sheet.right(5, y, [(str(node.number), "muted")])
    if node.number in look.tagged:
        sheet.put(5, y, "+", "move b")
    end = sheet.put(plan.name, y, fmt.cut_middle(node.name, plan.bar - plan.name - 1), "text b")
    states, room = state_words(node), plan.bar - end - 2
    words = ", ".join(states)
    sheet.put(
        end + 1,
        y,
        words if len(words) <= room or not states else fmt.cut(states[0] + "…" * (len(states) > 1), room),
        "busy",
    )
    fresh = node.state is NodeState.UP and (look.age(node) or 0.0) < OLD_S
    age = "" if look.past or fresh else fmt.age(look.age(node))
    sheet.right(sheet.width - 1, y, [(age, age_spec(node))])
    if node.age_s is None or node.state is NodeState.LOST:
        word = news(node, look)[0] if node.age_s is None else f"lost, silent for {fmt.age(look.age(node))}"
        sheet.put(plan.bar, y, word, "bad" if node.age_s is not None else "muted")
        _counts(sheet, plan.jobs, y, node, look)
        return
    sample, stale = node.sample, node.state is NodeState.STALE
    other = max(0.0, sample.load - sample.load_own - sample.load_guest)
    if display.colour != "load":
        shown = display.of(node)
        share_bar(sheet, plan.bar, y, plan.bar_width, (shown or 0.0) / scale, display.colour)
        sheet.right(plan.load, y, [(display.form(shown), "text b")])
    elif look.past:  # the history does not split the load by origin
        plain_bar(sheet, plan.bar, y, plan.bar_width, sample.load, scale)
    else:
        load_bar(sheet, plan.bar, y, plan.bar_width, (sample.load_own, sample.load_guest, other), scale, stale=stale)
    italic = " i" if stale else ""
    arrow = " " if stale else look.book.direction(node.number, sample.load, look.now)
    mark = "~" if stale else ""
    if display.colour == "load":
        sheet.right(plan.load, y, [(mark + fmt.load(sample.load), f"{level(sample.load)} b{italic}")])
        sheet.put(plan.load, y, arrow, "muted")
    if plan.trend_width:
        values = look.columns(node, "load", plan.trend_width).values
        sheet.put(plan.trend, y, trend(values, max(scale, 2.5) if display.colour == "load" else 2.5), "calm")
    share = sample.mem_used_bytes / sample.mem_total_bytes if sample.mem_total_bytes else 0.0
    if plan.mem_bar:
        share_bar(sheet, plan.mem, y, plan.mem_bar, share, "busy" if share >= 0.9 else "mem")
    if sheet.width < NARROW and not look.past:
        sheet.right(plan.cpu, y, cores_ink(node))
        sheet.right(plan.mem + plan.mem_bar + 5, y, [(fmt.mem(free_bytes(node)), "text" + italic)])
    else:
        sheet.right(plan.cpu, y, [(mark + fmt.percent(sample.cpu_percent), "text" + italic), ("%", "faint")])
        sheet.right(plan.mem + plan.mem_bar + 4, y, [(fmt.percent(share * 100), "text" + italic), ("%", "faint")])
    _counts(sheet, plan.jobs, y, node, look)
    for _, end, value in plan.extra:
        text = "?" if look.past and value is not _gpu else value(node)
        sheet.right(end, y, [(text, ("busy" if text.startswith("!") else "muted") + italic)])


def _counts(sheet: Sheet, x: int, y: int, node: NodeView, look: DrawContext) -> None:
    own, guests, away, _ = job_counts(node, look)
    end = sheet.width - 2 - len(fmt.age(look.age(node)))  # the age is shown at the right
    if not own + guests + away:
        sheet.put(x, y, "·", "faint")
    for count, sign, spec in ((own, "●", "own"), (guests, "◆", "guest"), (away, "◇", "own")):
        if count and x + 1 + len(str(count)) <= end:
            x = sheet.ink(x, y, [(sign, spec), (str(count), "text")]) + 1


def detail(sheet: Sheet, y: int, height: int, node: NodeView, look: DrawContext) -> None:
    """Draw the chosen node below the rows: a chart, its metrics, and the busiest programs of all nodes."""
    width = sheet.width
    split = width // 2 if width < 120 else width - max(62, width * 2 // 5)
    sheet.title(2, y, split - 2, f"{node.number} {node.name}")
    side = split + 2
    at = side
    for part in reversed(machine(node, look)[1:]):
        if at + sum(len(text) for text, _ in part) <= width - 1:
            at = sheet.ink(at, y, part) + 2
    load_graph(sheet, x=5, y=y + 1, width=split - 6, height=height - 2, node=node, look=look, axis=True)
    line = y + 1
    if node.state is NodeState.LOST and not look.past:
        line = sheet.paragraph(side, line, lost_words(node, look), width - side - 2, 5, "bad") + 1
    shown = figures(node, look)[1 if width >= 100 else 2 :] if node.state is not NodeState.LOST else []
    beside = max(1, (width - side) // 24)
    shown = shown[: beside * max(1, (height - 6) // 3)]
    for index, (name, value, unit) in enumerate(shown):
        x, row = side + index % beside * 24, line + index // beside
        sheet.put(x, row, name, "muted")
        sheet.right(x + 11, row, [value])
        sheet.put(x + 12, row, unit, "faint")
    _busiest(sheet, side, line + -(-len(shown) // beside) + bool(shown), width - side - 2, y + height, look)


def _busiest(sheet: Sheet, x: int, y: int, width: int, bottom: int, look: DrawContext) -> None:
    if y + 1 >= bottom:
        return
    here = look.node if len(look.view.nodes) == 1 else None
    more = [(key_for("go.processes"), "accent b"), (" all", "muted")]
    sheet.title(x, y, width, "Busiest programs" if here else "Busiest on all nodes", more)
    found = programs_on(look.view, [node for node in look.view.nodes if node.state is not NodeState.LOST])
    if not found:
        sheet.put(x, y + 1, "Past jobs are not recorded." if look.past else "No jobs yet.", "faint")
    for row, one in enumerate(found[: bottom - y - 1], y + 1):
        program_line(sheet, x, y=row, width=width, one=one, view=look.view, here=here)


def lost_words(node: NodeView, look: DrawContext) -> str:
    """Return what is known of a lost node."""
    age = look.age(node)
    if age is None:
        return f"{node.name} has never responded."
    jobs = len(jobs_on(look.view, node.number))
    text = f"{node.name} has not responded for {fmt.age(age)}. Its data is from {fmt.clock(look.now - age)}."
    if jobs:
        runs = "job runs" if jobs == 1 else "jobs run"
        text += f" {jobs} {runs} there; nothing is started again until it is known to be gone."
    return text
