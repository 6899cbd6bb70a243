"""The map of moves: nodes as tiles with their jobs, moves as lines that grow from source to target."""

from __future__ import annotations

import msgspec

from omcore.types import ClusterView, JobState, JobView, NodeState, NodeView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import (
    RUNS_THERE,
    job_label,
    job_sign,
    jobs_away,
    jobs_on,
    move_share,
    node_name,
    node_sign,
    per_core,
    refusal,
    running_moves,
)
from omview.model.move_map import Tile, Trail
from omview.widgets.bars import level, load_bar, nice_top, plain_bar
from omview.widgets.draw_context import DrawContext
from omview.widgets.moves import running_words
from omview.widgets.node_facts import job_counts, news
from omview.widgets.programs import cpu_ink
from omview.widgets.sheet import Ink, Sheet, ink_width

_LINES = {"runs": "faint", "aim": "accent", "best": "busy", "past": "faint"}


class Pointed(msgspec.Struct, frozen=True):
    """What is chosen on the map: a job, and its target while one is being chosen."""

    job: str = ""  # its id
    aiming: JobView | None = None
    target: int = 0


def draw_map(sheet: Sheet, placed: list[Tile], trails: list[Trail], look: DrawContext, pointed: Pointed) -> None:
    """Draw the map of moves: the lines (most important on top), their labels where they fit, then the tiles."""
    nodes = {node.number: node for node in look.view.nodes}
    scale = nice_top([nodes[tile.node].sample.load for tile in placed], 2.5)
    for trail in reversed(trails):
        _line(sheet, trail)
    for trail in trails:
        _words(sheet, trail, placed, look)
    for tile in placed:
        _tile(sheet, tile, nodes[tile.node], look, scale, pointed)


# ---- tiles


def _tile(sheet: Sheet, tile: Tile, node: NodeView, look: DrawContext, scale: float, pointed: Pointed) -> None:
    x, y, width = tile.x, tile.y, tile.width
    chosen = node.number == (pointed.target if pointed.aiming else look.node)
    why_not = refusal(look.view, pointed.aiming, node.number) if pointed.aiming else ""
    coming = any(move.dest == node.number for move in running_moves(look.view))
    sheet.clear(x, y, width, tile.height, "surface")
    sheet.hit(x, y, width, tile.height, "node", node.number)
    sheet.fill(x, y, width, 1, "selrow" if chosen else "panel")
    known = node.age_s is not None and node.state is not NodeState.LOST
    sign, spec = node_sign(node)
    load = fmt.load(node.sample.load) if known else fmt.UNKNOWN
    mark = "~" if known and node.state is NodeState.STALE else ""
    sheet.ink(x + 2, y, [(f"{sign} ", spec), (f"{node.number} ", "muted")])
    sheet.put(x + 5 + len(str(node.number)), y, fmt.cut_middle(node.name, width - 15), "text b")
    sheet.right(x + width - 2, y, [(mark + load, f"{level(node.sample.load) if known else 'muted'} b")])
    if known and look.past:
        plain_bar(sheet, x + 2, y + 1, width - 4, node.sample.load, scale)
    elif known:
        sample = node.sample
        parts = (sample.load_own, sample.load_guest, max(0.0, sample.load - sample.load_own - sample.load_guest))
        load_bar(sheet, x + 2, y + 1, width - 4, parts, scale, stale=node.state is NodeState.STALE)
    else:
        word = news(node, look)[0] if node.age_s is None else "lost"
        sheet.put(x + 2, y + 1, word, "bad" if node.age_s else "muted")
    if why_not:
        for row in range(y, y + tile.height):
            sheet.specs[row][x : x + width] = ["faint"] * width
        sheet.put(x + 2, y + 2, fmt.cut(why_not, width - 4), "busy" if why_not != RUNS_THERE else "muted")
    _jobs(sheet, tile, node, look, pointed, from_row=2 + bool(why_not), faint=bool(why_not))
    if chosen or coming:
        for row in range(y, y + tile.height):
            sheet.put(x, row, "▌", "accent" if chosen else "move")


def tile_jobs(view: ClusterView, number: int) -> list[JobView]:
    """Return the jobs of a tile that the cursor visits: those that run there, moving ones first."""
    return sorted(jobs_on(view, number), key=lambda job: job.state is not JobState.MOVING)


class _Line(msgspec.Struct, frozen=True):
    """A job on a tile."""

    job: JobView
    sign: tuple[str, str]
    text: str
    right: Ink
    here: bool = True


def _lines(node: NodeView, look: DrawContext) -> list[_Line]:
    """Return a tile's lines: the node's arriving jobs, those running on it, and those away from it."""
    jobs = {job.id: job for job in look.view.jobs}
    moves = running_moves(look.view)
    going = {move.job for move in moves if move.source == node.number}
    coming = [jobs[move.job] for move in moves if move.dest == node.number and move.job in jobs]
    found = [
        _Line(job, ("»", "move b"), job_label(job), [("coming", "move")], here=False)
        for job in coming
        if job.node != node.number
    ]
    for job in tile_jobs(look.view, node.number):
        right: Ink = [("going", "move")] if job.id in going else cpu_ink(job.cpu_percent)
        found.append(_Line(job, job_sign(job), job_label(job), right))
    for job in jobs_away(look.view, node.number):
        text = f"{job_label(job)} → {node_name(look.view, job.node)}"
        found.append(_Line(job, ("◇", "own"), text, [], here=False))
    return found


def _jobs(
    sheet: Sheet, tile: Tile, node: NodeView, look: DrawContext, pointed: Pointed, *, from_row: int, faint: bool
) -> None:
    lines, room, top = _lines(node, look), tile.height - from_row, tile.y + from_row
    if look.past or (room < 2 and len(lines) > room):
        chosen = next((line for line in lines if line.here and line.job.id == pointed.job), None)
        if chosen is not None and room:
            _job(sheet, tile, top, chosen, chosen=True, faint=faint)
        else:
            _signs(sheet, tile, node, look, top, faint)
        return
    first = 0
    if len(lines) > room:  # the last row says how many more; the chosen job is always seen
        index = next((place for place, line in enumerate(lines) if line.here and line.job.id == pointed.job), 0)
        first = max(0, min(index - room + 2, len(lines) - room + 1))
        sheet.put(tile.x + 4, tile.y + tile.height - 1, f"… {len(lines) - room + 1} more", "faint")
        room -= 1
    if not lines:
        sheet.put(tile.x + 4, top, "no jobs", "faint")
    for row, line in enumerate(lines[first : first + room], top):
        _job(sheet, tile, row, line, chosen=line.here and line.job.id == pointed.job, faint=faint)


def _job(sheet: Sheet, tile: Tile, y: int, line: _Line, *, chosen: bool, faint: bool) -> None:
    x, width = tile.x, tile.width
    sheet.hit(x + 1, y, width - 1, 1, "job", line.job.id)
    if chosen:
        sheet.fill(x + 1, y, width - 1, 1, "selrow")
    end = sheet.right(x + width - 2, y, [(text, "faint" if faint else spec) for text, spec in line.right])
    sheet.put(x + 2, y, line.sign[0], "faint" if faint else line.sign[1])
    spec = "faint" if faint else "text b" if chosen else "text" if line.here else "muted"
    sheet.put(x + 4, y, fmt.cut_middle(line.text, end - x - 5), spec)


def _signs(sheet: Sheet, tile: Tile, node: NodeView, look: DrawContext, y: int, faint: bool) -> None:
    """Draw a node's jobs as symbols, for a tile too short to list them."""
    if y >= tile.y + tile.height:
        return
    x = tile.x + 2
    own, guests, away, _ = job_counts(node, look)
    if not own + guests + away:
        sheet.put(x, y, "no jobs", "faint")
    for count, sign, spec in ((own, "●", "own"), (guests, "◆", "guest"), (away, "◇", "own")):
        if count:
            x = sheet.ink(x, y, [(sign * min(count, 6), "faint" if faint else spec), (f" {count}", "muted")]) + 2


# ---- lines


def _line(sheet: Sheet, trail: Trail) -> None:
    kind, cells = trail.link.kind, trail.cells
    share = 0.0
    if kind == "runs" and trail.link.move is not None:
        share = move_share(trail.link.move) or 0.0
    done = round(share * (len(cells) - 2))
    for index, (x, y) in enumerate(cells):
        before = cells[index - 1] if index else (2 * x - cells[1][0], y)
        after = cells[index + 1] if index + 1 < len(cells) else (2 * x - before[0], y)
        heavy = kind == "runs" and index < done
        sign = _sign(before, (x, y), after, heavy=heavy)
        if index == len(cells) - 1:
            sign = "►" if x > before[0] else "◄"
        elif kind == "runs" and index == done:
            sign, heavy = "●", True
        last = index == len(cells) - 1
        sheet.put(x, y, sign, "move b" if heavy or (kind == "runs" and last) else _LINES[kind])


def _sign(before: tuple[int, int], at: tuple[int, int], after: tuple[int, int], *, heavy: bool) -> str:
    """Return the character that joins a cell to its neighbours."""
    if before[1] == after[1]:
        return "━" if heavy else "┈"
    if before[0] == after[0]:
        return "┃" if heavy else "┊"
    level_side = before if before[1] == at[1] else after
    steep_side = after if level_side is before else before
    corner = (level_side[0] > at[0], steep_side[1] > at[1])  # goes right, goes down
    light = {(True, True): "┌", (False, True): "┐", (True, False): "└", (False, False): "┘"}
    strong = {(True, True): "┏", (False, True): "┓", (True, False): "┗", (False, False): "┛"}
    return (strong if heavy else light)[corner]


def _words(sheet: Sheet, trail: Trail, placed: list[Tile], look: DrawContext) -> None:
    """Draw a move's name and progress in the free space next to its line."""
    above, below = _texts(trail, look)
    left = max((tile.x + tile.width for tile in placed if tile.left), default=0) + 1
    right = min((tile.x for tile in placed if not tile.left), default=sheet.width) - 1
    rows = sorted({y for _, y in trail.cells}, key=lambda row: -sum(y == row for _, y in trail.cells))
    xs = [x for x, y in trail.cells if y == rows[0]]
    middle = (min(xs) + max(xs)) // 2
    if trail.link.kind in {"best", "aim"} and len(rows) > 4:  # a vertical segment has room beside it
        lane = next(x for x, y in trail.cells if y not in (trail.cells[0][1], trail.cells[-1][1]))
        top = min(trail.cells[0][1], trail.cells[-1][1])
        size = max(ink_width(above), ink_width(below))
        for x in (lane + 2, lane - 2 - size):
            for y in range(top + 1, top + len(rows) - 2):
                if x > left and _free(sheet, x - 1, y, size + 2, right) and _free(sheet, x - 1, y + 1, size + 2, right):
                    sheet.ink(x, y, above)
                    sheet.ink(x, y + 1, below)
                    return
    for ink, y in ((above, rows[0] - 1), (below, rows[0] + 1)):
        x = max(left + 1, middle - ink_width(ink) // 2)
        if ink and _free(sheet, x - 1, y, ink_width(ink) + 2, right):
            sheet.ink(x, y, ink)


def _free(sheet: Sheet, x: int, y: int, width: int, right: int) -> bool:
    return 0 <= y < sheet.height and x + width <= right and not "".join(sheet.chars[y][x : x + width]).strip()


def _texts(trail: Trail, look: DrawContext) -> tuple[Ink, Ink]:
    link = trail.link
    name = fmt.cut_middle(link.name, 16)
    if link.kind == "aim":
        words: Ink = [(f"{name} to {fmt.cut_middle(node_name(look.view, link.dest), 14)}?", "accent b")]
        return words, [(key_for("node.there"), "accent b"), (" shows the forecast", "muted")]
    if link.kind == "best" and look.view.best_move is not None:
        best = look.view.best_move
        before, after = (fmt.load(per_core(look.view, best.source, load)) for load in best.source_loads)
        load = f"load {before} → {after}  "
        return [(f"best next move: {name}", "busy")], [
            (load, "muted"),
            (key_for("app.best"), "accent b"),
            (" look", "muted"),
        ]
    if link.move is None:
        return [], []
    age = link.move.started_age_s + look.behind_s
    if link.kind == "past":
        return [(f"{name}  {fmt.age(age)} ago", "faint")], []
    share = move_share(link.move)
    figures = f"  {share * 100:.0f}%" if share is not None else f"  {link.move.step.value}"
    head: Ink = [(name, "move b"), (figures, "move b")]
    if link.move.forecast_total_s and link.move.forecast_total_s > age:
        head.append((f"  about {fmt.about(link.move.forecast_total_s - age)} left", "move"))
    return head, running_words(link.move)
