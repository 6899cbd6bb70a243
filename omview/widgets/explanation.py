"""The explanation beside the list of screen 6: why, what was known of each node, why this job, and what came of it."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from omcore.types import Considered, DecisionView, MoveView, Step, Weighed
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import Columns, job_label, node_name, per_core
from omview.model.decisions import LogEntry, answer, considered_job_sign, failed, measured, move_of, question, verdict
from omview.widgets.bars import LOAD_TOP, area, fit_top, gain_bar, nice_top
from omview.widgets.cards import labels
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink, Sheet

BAR = 12
CHART_ROWS = 6
OFF = 1.5
"""A move counts as matching its forecast if it is within this factor of it."""


class ExplanationSection(msgspec.Struct, frozen=True):
    """A section of the explanation: how many rows it needs and can use, and what draws it."""

    least: int
    most: int
    draw: Callable[[int, int], None]
    rank: int  # what is drawn first where there is little room


def draw_answer(sheet: Sheet, x: int, y: int, width: int, height: int, entry: LogEntry, look: DrawContext) -> None:
    """Draw the explanation of a log entry in `height` rows, dropping the least important sections first."""
    end = y + height
    sheet.title(x, y, width, fmt.cut(question(entry, look.view), width - 12), [(fmt.clock(entry.at), "muted")])
    roomy = height > 16
    y += 2 if roomy else 1
    y = sheet.paragraph(x, y, answer(entry, look.view), width, 4 if height > 10 else 2)
    blank = 1 if roomy else 0
    parts = _parts(sheet, x, width, entry, look)
    chosen, room = [], end - y
    for part in sorted(parts, key=lambda part: part.rank):
        if part.least + blank <= room:
            chosen.append(part)
            room -= part.least + blank
    for part in parts:
        if part in chosen:
            more = min(room, part.most - part.least)
            room -= more
            y += blank
            part.draw(y, part.least + more)
            y += part.least + more


def _parts(sheet: Sheet, x: int, width: int, entry: LogEntry, look: DrawContext) -> list[ExplanationSection]:
    """Return the sections that have content, from top to bottom."""
    parts = []
    one = entry.decision
    move = move_of(entry, look.moves())
    if one is not None and one.considered:
        most = len(one.considered) + 2
        parts.append(
            ExplanationSection(
                min(most, 5),
                most,
                lambda y, rows: _draw_considered(sheet, x, y, width, rows=rows, one=one, look=look),
                2,
            )
        )
    if one is not None and one.weighed:
        most = len(one.weighed) + 2
        parts.append(
            ExplanationSection(
                min(most, 4), most, lambda y, rows: _weighed(sheet, x, y, width, rows=rows, one=one, look=look), 1
            )
        )
    if move is not None and move.total_s is not None:
        parts.append(ExplanationSection(4, 4, lambda y, rows: _draw_outcome(sheet, x, y, width, move), 0))
    around = _around(entry, width, look)
    if around:
        rows = CHART_ROWS + 2
        parts.append(
            ExplanationSection(
                rows,
                3 * rows,
                lambda y, rows: _draw_around(sheet, x, y, width, rows=rows - 2, around=around, look=look),
                4,
            )
        )
    if one is not None and one.job is not None:
        parts.append(ExplanationSection(3, 3, lambda y, rows: _draw_overrides(sheet, x, y, width, one), 3))
    return parts


def _draw_considered(sheet: Sheet, x: int, y: int, width: int, rows: int, one: DecisionView, look: DrawContext) -> None:
    """Draw the nodes that the balancer considered, with their loads then, with and without the job."""
    sheet.title(x, y, width, "Nodes considered", [("values at that time", "muted")])
    load = x + 14 + BAR + 1
    sheet.put(x + 2, y + 1, "node", "faint")
    sheet.put(x + 14, y + 1, "load then → after", "faint")
    sheet.right(load + 21, y + 1, [("age", "faint")])
    sheet.put(load + 23, y + 1, "verdict", "faint")
    shown = _fitting(sheet, x, y + rows - 1, len(one.considered), rows - 2)
    loads = [per_core(look.view, seen.node, seen.load_with or seen.load) for seen in one.considered]
    top = nice_top([*loads, per_core(look.view, one.node, one.load)], 2.5)
    for row, seen in enumerate(one.considered[:shown], y + 2):
        _node(sheet, x, y=row, width=width, seen=seen, top=top, look=look)


def _node(sheet: Sheet, x: int, y: int, width: int, seen: Considered, top: float, look: DrawContext) -> None:
    sign, spec, words = verdict(seen)
    then = per_core(look.view, seen.node, seen.load)
    with_it = then if seen.load_with is None else per_core(look.view, seen.node, seen.load_with)
    load = x + 14 + BAR + 1
    sheet.put(x, y, sign, spec)
    sheet.put(x + 2, y, fmt.cut_middle(node_name(look.view, seen.node), 11), "text b" if sign == "✓" else "text")
    gain_bar(sheet, x=x + 14, y=y, width=BAR, now=then, with_it=with_it, scale=top)
    sheet.right(load + 4, y, [(fmt.load(then), "muted")])
    if seen.load_with is not None:
        sheet.ink(load + 4, y, [(" → ", "muted"), (fmt.load(with_it), "text b" if sign == "✓" else "text")])
    sheet.right(load + 21, y, [(fmt.age(seen.age_s), "busy" if seen.age_s > 10 else "muted")])
    room = x + width - load - 23
    if fmt.cells(words) > room:
        words = words.removeprefix("refused: ")  # the symbol says it, too
    sheet.put(load + 23, y, fmt.cut(words, room), spec if sign != fmt.ZERO else "muted")


def _weighed(sheet: Sheet, x: int, y: int, width: int, rows: int, one: DecisionView, look: DrawContext) -> None:
    """Draw the jobs that the balancer considered: their load, the expected gain, and the verdict."""
    sheet.title(x, y, width, "Why this job and not another" if one.job else "Why none of the jobs here")
    sheet.put(x + 2, y + 1, "job", "faint")
    for column, name in ((21, "load"), (28, "memory"), (35, "gain")):
        sheet.right(x + column, y + 1, [(name, "faint")])
    sheet.put(x + 37, y + 1, "verdict", "faint")
    shown = _fitting(sheet, x, y + rows - 1, len(one.weighed), rows - 2)
    names = {job.id: job_label(job) for job in look.view.jobs}  # a balancer may not know those of guests
    for row, job in enumerate(one.weighed[:shown], y + 2):
        _job(sheet, x, y=row, width=width, job=job, one=one, name=names.get(job.job, job.name))


def _job(sheet: Sheet, x: int, y: int, width: int, job: Weighed, one: DecisionView, name: str) -> None:
    sign, spec = considered_job_sign(job, one)
    chosen = job.job == one.job
    sheet.put(x, y, sign, spec)
    sheet.put(x + 2, y, fmt.cut_middle(name, 14), "text b" if chosen else "text")
    sheet.right(x + 21, y, [(fmt.load(job.load), "text")])
    sheet.right(x + 28, y, [(fmt.mem(job.rss_bytes), "text")])
    if job.gain_s is not None:
        sheet.right(x + 35, y, [(fmt.gain(job.gain_s), "text")])
    sheet.put(x + 37, y, fmt.cut(job.why, width - 37), spec)


def _fitting(sheet: Sheet, x: int, last: int, count: int, rows: int) -> int:
    """Return how many of `count` lines fit in `rows`; the last row may say how many more there are."""
    if count <= rows:
        return count
    sheet.put(x + 2, last, f"… and {count - rows + 1} more", "faint")
    return rows - 1


def _draw_outcome(sheet: Sheet, x: int, y: int, width: int, move: MoveView) -> None:
    """Draw what the move was expected to take and what it took."""
    rows = measured(move)
    pairs = [(said, was) for _, said, was in rows if said is not None and was is not None]
    word: Ink = [("as forecast", "accent")]
    if any(was > OFF * said for said, was in pairs):
        word = [("slower than forecast", "busy")]
    elif any(OFF * was < said for said, was in pairs):
        word = [("faster than forecast", "accent")]
    if move.step is not Step.DONE:
        word = [("it resumed where it was", "busy")]
    sheet.title(x, y, width, "Outcome", word if move.forecast_total_s is not None else None)
    sheet.right(x + 26, y + 1, [("forecast", "faint")])
    sheet.right(x + 37, y + 1, [("measured", "faint")])
    for row, (name, said, was) in enumerate(rows, y + 2):
        sheet.put(x, row, name, "muted")
        sheet.right(x + 26, row, [("·" if said is None else fmt.about(said), "text")])
        sheet.right(x + 37, row, [("·" if was is None else fmt.freeze(was), "text b")])
    size = [("memory sent ", "muted"), (fmt.size(move.bytes_total), "text")] if move.bytes_total else []
    sheet.ink(x + 44, y + 2, size)


def _around(entry: LogEntry, width: int, look: DrawContext) -> list[tuple[int, Columns]]:
    """Return the loads of source and target before and after the move; nothing if there was none."""
    one = entry.decision
    if one is None or one.dest is None or failed(one) or width < 60:
        return []
    count = (width - 3) // 2 - 5
    found = [(node, look.book.around(node, entry.at, count, look.now)) for node in (one.node, one.dest)]
    return found if any(value is not None for _, columns in found for value in columns.values) else []


def _draw_around(
    sheet: Sheet, x: int, y: int, width: int, rows: int, around: list[tuple[int, Columns]], look: DrawContext
) -> None:
    """Draw two charts on one scale, with the moment of the move marked."""
    half = (width - 3) // 2
    top = fit_top(nice_top([value for _, columns in around for value in columns.values], LOAD_TOP), rows)
    for node, columns in around:
        sheet.title(x, y, half, node_name(look.view, node), [("load, 5 min before and after", "muted")])
        area(sheet, x + 5, y + 1, rows, columns.values, top)
        labels(sheet, x + 4, y + 1, rows, top)
        middle = x + 5 + (half - 5) // 2
        for row in range(rows):
            sheet.put(middle, y + 1 + row, "│", "move b")
        sheet.put(middle - 2, y + 1 + rows, "move", "move b")
        x += half + 3


def _draw_overrides(sheet: Sheet, x: int, y: int, width: int, one: DecisionView) -> None:
    """Draw the keys with which the user can override a balancer's decision."""
    sheet.title(x, y, width, "To override")
    ink: Ink = [(key_for("job.lock"), "accent b"), (" lock it where it is   ", "muted")]
    if one.dest is not None:
        ink = [(key_for("job.undo"), "accent b"), (" bring it back   ", "muted"), *ink]
    sheet.ink(x, y + 1, ink)
    sheet.ink(x, y + 2, [("the same in a shell: ", "faint"), (f"omview why {one.name}", "muted")])
