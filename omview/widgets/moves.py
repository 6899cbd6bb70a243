"""Moves and events in words and bars: running moves with their steps, ended ones with their freeze times."""

from __future__ import annotations

from omcore.types import COPY_AHEAD, EventView, JobView, MoveView, Step
from omview import format as fmt
from omview.commands import by_id, key_for
from omview.model.cluster import STEPS, doubtful_jobs, ended_moves, move_share, node_name, running_moves
from omview.model.decisions import LogEntry, event_text
from omview.model.move_log import asker, is_about_job, outcomes
from omview.model.workflows import shown_as
from omview.widgets.bars import share_bar
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink, Sheet

_RESULT = {Step.DONE: ("moved", "accent"), Step.BACK: ("taken back", "busy b"), Step.REFUSED: ("refused", "muted")}


def running_words(move: MoveView) -> Ink:
    """Return styled text that says whether a moving job is running or frozen."""
    if move.frozen_for_s is not None:
        return [(f"frozen for {fmt.about(move.frozen_for_s)}", "move b")]
    if move.step in {Step.FREEZE, Step.SHIP, Step.RESTORE, Step.COMMIT}:
        return [("frozen", "move b")]
    return [("still running", "text b")]


def one_line(sheet: Sheet, x: int, y: int, width: int, look: DrawContext, move: MoveView) -> None:
    """Draw a running move in one line: job, nodes, step, bar, bytes, running or frozen."""
    end = x + width
    at = sheet.ink(x, y, [("» ", "move b"), (fmt.cut_middle(move.name, 16), "text b")])
    at = sheet.ink(at + 2, y, route(look, move, 16)) + 2
    at = sheet.put(at, y, move.stage, "text") + 1
    share = move_share(move)
    words = running_words(move)
    size = sum(len(text) for text, _ in words)
    if share is not None:
        bar = max(6, min(24, end - at - 6 - size - 4))
        share_bar(sheet, at, y, bar, share, "move")
        at = sheet.ink(at + bar, y, [(f"{share * 100:4.0f}%", "text b"), ("  ", "text")])
    far = fmt.moved(move)
    if far and at + len(far) + 2 + size <= end:
        at = sheet.put(at, y, far, "muted") + 2
    if at + size <= end:
        sheet.ink(at, y, words)


def two_lines(sheet: Sheet, x: int, y: int, width: int, look: DrawContext, move: MoveView) -> None:
    """Draw a running move with all its steps, and below them bytes, state and who asked for it."""
    end = x + width
    at = sheet.ink(x, y, [("» ", "move b"), (fmt.cut_middle(move.name, 20), "text b")])
    at = sheet.ink(at + 2, y, [(move.user, "muted"), ("  ", "text"), *route(look, move, 16)]) + 3
    narrow = end - at < 60
    if not narrow:
        steps_line(sheet, at, y, end - at, move)
    parts: list[Ink] = []
    if narrow:
        parts.append([(move.stage, "text b")])
    if fmt.moved(move):
        parts.append([(fmt.moved(move), "text")])
    parts += [running_words(move), [("for ", "muted"), (fmt.age(move.started_age_s + look.behind_s), "text")]]
    parts.append([("asked by ", "muted"), (asker(move), "text")])
    sheet.fitting(x + 2, y + 1, end, parts)


def in_words(look: DrawContext, move: MoveView) -> str:
    """Return a move as a line of text: time, job, nodes, result."""
    began = look.moments.of_move(move, look.now)
    text = f"{fmt.day(began)} {fmt.clock(began)}  {move.name} ({move.user})  "
    text += f"{node_name(look.view, move.source)} → {node_name(look.view, move.dest)}  "
    text += _RESULT[move.step][0] if move.step in _RESULT else move.stage
    if move.freeze_s is not None:
        text += f", frozen {fmt.freeze(move.freeze_s)}"
    if move.total_s is not None:
        text += f", {fmt.size(move.bytes_done)} in {fmt.about(move.total_s)}"
    return text + (f": {move.error}" if move.error else "")


def doubts_section(sheet: Sheet, x: int, y: int, width: int, look: DrawContext) -> int:
    """Draw up to three jobs in doubt, with their choices; return the row below, `y` if there is none."""
    doubts = doubtful_jobs(look.view)
    if not doubts:
        return y
    sheet.title(x, y, width, "In doubt", [(str(len(doubts)), "busy b")])
    for job in doubts[:3]:
        assert job.doubt is not None
        cut = job.doubt.cut_age_s
        head: Ink = [
            ("! ", "busy b"),
            (fmt.cut_middle(job.name, 16), "text b"),
            (f"  frozen {fmt.age(cut + look.behind_s)} ago" if cut is not None else "", "muted"),
            ("  ", "text"),
        ]
        at = sheet.ink(x, y + 1, [part for part in head if part[0]])
        sheet.put(at, y + 1, fmt.cut(f"{job.doubt.text}.", x + width - at), "text")
        words: Ink = [(key_for("job.decide"), "accent b"), (" decides: ", "muted")]
        words.append((fmt.cut(" or ".join(choice.word for choice in job.doubt.choices), width - 14), "text"))
        sheet.ink(x + 2, y + 2, words)
        y += 2
    return y + 2


def steps_line(sheet: Sheet, x: int, y: int, width: int, move: MoveView) -> None:
    """Draw the steps of a move, such as `✓ check » ship ━━━── 62% · restore · commit`."""
    stages = [step.value for step in STEPS]
    if move.ahead is not None and move.ahead.rounds:
        stages[:2] = [COPY_AHEAD]  # in place of the two steps before it, which leaves room for the bar
    done = stages.index(move.stage) if move.stage in stages else len(stages)
    words = sum(len(stage) + 4 for stage in stages)
    share = move_share(move)
    bar = min(24, width - words - 6) if share is not None else 0
    at = x
    for index, stage in enumerate(stages):
        sign, spec, text = ("✓", "accent", "muted") if index < done else ("·", "faint", "faint")
        if index == done:
            sign, spec, text = "»", "move b", "text b"
        at = sheet.ink(at, y, [(sign + " ", spec), (stage, text)])
        if index == done and bar >= 6 and share is not None:
            share_bar(sheet, at + 1, y, bar, share, "move")
            at = sheet.put(at + 1 + bar, y, f"{share * 100:4.0f}%", "text b")
        at += 2


def event_line(sheet: Sheet, x: int, y: int, width: int, look: DrawContext, event: EventView) -> None:
    """Draw an event: time, kind, name, and the rest in words."""
    specs = {"moved": "text", "failed": "bad b", "lost": "bad", "error": "bad", "taken back": "busy", "refused": "busy"}
    narrow = width < 90
    at = sheet.put(x, y, fmt.stamp(look.moments.of_event(event, look.now), look.now), "faint") + 2
    sheet.put(at, y, fmt.cut(event.kind, 10), specs.get(event.kind, "muted"))
    at += 12
    subject = 16 if narrow else 28
    sheet.put(at, y, fmt.cut_middle(shown_as(event.subject, look.view.jobs), subject), "text")
    at += subject + 2
    sheet.put(
        at, y, fmt.cut(event_text(event, look.view), x + width - at), "text" if event.kind == "failed" else "muted"
    )


def now_section(sheet: Sheet, y: int, height: int, look: DrawContext) -> None:
    """Draw the section "Events": running moves, then the newest events, in `height` rows with the title."""
    moving = running_moves(look.view)
    margin = 2 if sheet.width >= 100 else 1
    width = sheet.width - 2 * margin
    figures: Ink = []
    if moving:
        figures = [(f"{len(moving)} moving", "move")]
    ended = ended_moves(look.view)
    if ended and sheet.width >= 100:
        figures += [("  " if figures else "", "text"), (outcomes(ended), "muted")]
    sheet.title(margin, y, width, "Events", figures)
    line = y + 1
    for move in moving[: height - 1]:
        one_line(sheet, margin, line, width, look, move)
        line += 1
    if not moving and not look.view.events:
        sheet.put(margin, line, "Nothing has happened yet.", "faint")
    for event in look.view.events[: max(0, y + height - line)]:
        event_line(sheet, margin, line, width, look, event)
        line += 1


def history_head(sheet: Sheet, y: int, worst_s: float) -> None:
    """Draw the column headings of the move log. A full bar represents `worst_s` seconds."""
    plan = _history_plan(sheet.width)
    for head, x in plan.items():
        if head in {"frozen", "shipped", "total"}:
            sheet.right(x, y, [(head, "faint")])
        elif head == "bar":
            sheet.put(x, y, "0 s", "faint")
            sheet.right(x + 23, y, [(fmt.about(worst_s), "faint")])
        else:
            sheet.put(x, y, head, "faint")


def _history_plan(width: int) -> dict[str, int]:
    """Return the left edges of the columns (right ends for numbers); narrow windows have fewer columns."""
    if width < 90:
        return {"time": 2, "job": 12, "from → to": 27, "frozen": 58, "result": 61}
    if width < 137:  # then the result has no room behind the bars
        plan = {"time": 2, "job": 12, "user": 30, "from → to": 39, "frozen": 68, "shipped": 79, "result": 82}
        return plan | ({"note": 94} if width >= 106 else {})
    plan = {
        "time": 2,
        "job": 12,
        "user": 31,
        "from → to": 40,
        "by": 60,
        "frozen": 80,
        "bar": 82,
        "shipped": 115,
        "total": 123,
        "result": 126,
    }
    return plan | ({"note": 138} if width >= 150 else {})


def history_line(
    sheet: Sheet, y: int, look: DrawContext, move: MoveView, worst_s: float, *, chosen: bool, focused: bool = True
) -> None:
    """Draw an ended move; freeze times are bars on one scale, `worst_s` long."""
    width = sheet.width
    plan = _history_plan(width)
    sheet.hit(0, y, width, 1, "move", move.id)
    if chosen:
        sheet.fill(0, y, width, 1, "selrow" if focused else "bg")
        sheet.put(0, y, "▌", "accent" if focused else "faint")
    sheet.put(plan["time"], y, fmt.stamp(look.moments.of_move(move, look.now), look.now), "faint")
    following = plan.get("user", plan["from → to"])
    sheet.put(plan["job"], y, fmt.cut_middle(move.name, following - plan["job"] - 1), "text b")
    if "user" in plan:
        sheet.put(plan["user"], y, fmt.cut_middle(move.user, 8), "muted")
    sheet.ink(plan["from → to"], y, route(look, move, 8))
    if "by" in plan:
        sheet.put(plan["by"], y, fmt.cut(asker(move), 12), "muted")
    if move.freeze_s is not None:
        sheet.right(plan["frozen"], y, [(fmt.freeze(move.freeze_s), "text")])
        if "bar" in plan:
            share_bar(sheet, plan["bar"], y, 22, move.freeze_s / worst_s, "calm" if move.step is Step.DONE else "busy")
    if "shipped" in plan and move.bytes_done:
        sheet.right(plan["shipped"], y, [(fmt.size(move.bytes_done), "text")])
    if "total" in plan and move.total_s is not None:
        sheet.right(plan["total"], y, [(fmt.about(move.total_s), "muted")])
    word, spec = _RESULT[move.step]
    sheet.put(plan["result"], y, word, spec)
    if "note" in plan:
        sheet.put(plan["note"], y, fmt.cut(move.error, width - 1 - plan["note"]), "muted")


def between_line(sheet: Sheet, y: int, entry: LogEntry | int, look: DrawContext) -> None:
    """Draw an event or decision in the move log. An integer `entry` is a count of omitted lines: "… 3 more"."""
    plan = _history_plan(sheet.width)
    sheet.hit(0, y, sheet.width, 1, "key", by_id("go.decisions").keys[0])
    if isinstance(entry, int):
        sheet.ink(plan["job"], y, [(f"… {entry} more on ", "faint"), (key_for("go.decisions"), "accent b")])
        return
    x, what = plan["from → to"], f"{entry.word} {entry.where}" if entry.decision and entry.decision.job else entry.word
    sheet.put(plan["time"], y, fmt.stamp(entry.at, look.now), "faint")
    if is_about_job(entry, look.view):
        sheet.put(plan["job"], y, fmt.cut_middle(entry.subject, x - plan["job"] - 1), "muted")
    else:
        what = entry.subject if entry.what == "set" else f"{entry.subject} {what}"
    text = f"{what}: {entry.reason}"
    sheet.put(x, y, fmt.cut(text, sheet.width - x - 2), entry.spec if entry.loud else "faint")


def route(look: DrawContext, move: MoveView, width: int) -> Ink:
    """Return a move's "source → destination" as styled text, with each name cut to `width` cells."""
    source, dest = node_name(look.view, move.source), node_name(look.view, move.dest)
    return [(fmt.cut_middle(source, width), "text"), (" → ", "muted"), (fmt.cut_middle(dest, width), "text")]


def moves_of(look: DrawContext, job: JobView) -> list[MoveView]:
    """Return all known moves of a job, newest first."""
    return [move for move in look.view.moves if move.job == job.id]


def now_line(sheet: Sheet, y: int, look: DrawContext) -> None:
    """Draw the running move or the newest event in one line, for short windows."""
    moving = running_moves(look.view)
    if moving:
        one_line(sheet, 1, y, sheet.width - 2, look, moving[0])
    elif look.view.events:
        event_line(sheet, 1, y, sheet.width - 2, look, look.view.events[0])
