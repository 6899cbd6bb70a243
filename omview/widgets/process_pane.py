"""The table of screen 3 with the line above it, and the messages for an empty table."""

from __future__ import annotations

from collections.abc import Collection, Container

from omcore.language.fields import Seen
from omcore.types import NodeState, replace
from omview import format as fmt
from omview.commands import key_for
from omview.model import process_rows as procs
from omview.model.cluster import live_jobs, movable, node_name, running_moves
from omview.model.process_list import ProcList
from omview.widgets import process_table
from omview.widgets.draw_context import DrawContext
from omview.widgets.program import can_move
from omview.widgets.sheet import Ink, Sheet


def second_line(sheet: Sheet, y: int, shown: ProcList, look: DrawContext) -> None:
    """Draw which nodes are listed, what is tagged and the order; at the right the counts."""
    count = len(look.view.nodes)
    where = f"All {count} nodes" if shown.only is None else node_name(look.view, shown.only)
    x = sheet.put(2, y, where if count != 1 else node_name(look.view, look.view.number), "text b") + 3
    if count > 1:
        keys = f"{key_for('show.previous')} {key_for('show.next')}"
        x = sheet.ink(x, y, [(keys, "accent b"), (" one node" if shown.only is None else " other node", "muted")])
        if shown.only is not None:
            x = sheet.ink(x + 3, y, [(key_for("show.all"), "accent b"), (" all nodes", "muted")])
        x += 5
    if shown.tagged:
        x = sheet.ink(x, y, [("+ ", "move b"), (str(len(shown.tagged)), "move b"), (" tagged", "muted")]) + 3
    if shown.followed is not None:
        name = fmt.cut_middle(shown.followed.proc.name, 16)
        x = sheet.ink(x, y, [("following ", "muted"), (name, "text b")]) + 3
    if shown.as_tree or shown.by_program:
        x = (
            sheet.put(x, y, "tree" if not shown.by_program else "by user" if shown.by_user else "by program", "text b")
            + 3
        )
    if shown.jobs_only:
        x = sheet.put(x, y, "jobs only", "text b") + 3
    x = sheet.ink(x, y, [("sort ", "muted"), (shown.order + (", reversed" if shown.reversed else ""), "text b")])
    jobs = live_jobs(look.view)
    can = sum(movable(job)[0] in ("yes", "loss") for job in jobs)
    away, moving = sum(job.node != job.home for job in jobs), len(running_moves(look.view))
    ink: Ink = [
        (str(shown.total), "text b"),
        (" processes   ", "muted"),
        (str(can), "text b"),
        (" job can move   " if can == 1 else " jobs can move   ", "muted"),
        (str(away), "text b"),
        (" away", "muted"),
    ]
    if moving:
        ink += [("   ", "text"), (str(moving), "move b"), (" moving", "muted")]
    hidden: Ink = []
    if shown.hides_machinery and shown.left_out and not shown.jobs_only:
        hidden = [(f"   {shown.left_out} hidden ", "muted"), (key_for("show.machinery"), "accent b")]
    for words in ([*ink, *hidden], hidden):
        if x + sum(len(text) for text, _ in words) + 3 < sheet.width:
            sheet.right(sheet.width - 2, y, words)
            break


def orders(sheet: Sheet, y: int, chosen: str) -> None:
    """Draw the clickable sort orders, in the sequence in which `o` cycles through them."""
    sheet.clear(0, y, sheet.width, 1, "panel")
    x = sheet.ink(1, y, [(key_for("show.order"), "accent b"), (" sort by ", "muted")])
    for order in procs.ORDERS:
        sheet.fill(x, y, len(order) + 2, 1, "accent" if order == chosen else "panel")
        sheet.hit(x, y, len(order) + 2, 1, "order", order)
        x = sheet.put(x, y, f" {order} ", "bg b" if order == chosen else "text")


def pointless(shown: ProcList, look: DrawContext) -> set[str]:
    """Return the columns that would say the same in every row."""
    alone, engineless = len(look.view.nodes) < 2, any(node.view_only for node in look.view.nodes)
    same = {
        "node": alone or shown.only is not None,
        "move": alone and not live_jobs(look.view),
        "pid": shown.by_program,
        "gpu": not shown.has_gpus,
        "disk": engineless,
        "net": engineless,
    }
    return {name for name, holds in same.items() if holds}


def table(
    sheet: Sheet, y: int, width: int, bottom: int, shown: ProcList, look: DrawContext, hidden: Collection[str]
) -> None:
    """Draw the process table, with headings at row `y` and processes down to `bottom`."""
    names = {node.number: node.name for node in look.view.nodes}
    longest = max((fmt.cells(name) for name in names.values()), default=4)
    longest = max(longest, len("12 nodes") * shown.by_program)
    columns = process_table.places(width, names=longest, hidden=hidden, order=shown.order, sums=shown.jobs_only)
    process_table.heads(sheet, 0, y, columns, shown.order, shown.reversed)
    room = max(1, bottom - y - 1)
    shown.fit(room)
    finds = shown.filter.finds
    marks = {alert.job or (alert.node, alert.pid) for alert in look.view.alerts if "mark" in alert.deeds}
    stale = {*shown.book.missing, *(node.number for node in look.view.nodes if node.state is not NodeState.UP)}
    for line, (seen, before) in enumerate(shown.rows(shown.top, room), y + 1):
        row = procs.row(seen, before, names, shown.only, seen.proc.key.node in stale)
        able, jobs = can_move(shown.members(seen.proc.key)) if shown.by_program else (0, 0)
        if jobs:
            row = replace(row, move=(f"{able}/{jobs}", "accent" if able else "busy"))
        elif seen.job is None and seen.proc.key.pid > 0 and "move" not in hidden:
            verdict = shown.adoptable.of(seen.proc, look.view)
            why = verdict.why.removeprefix(f"{seen.proc.name} {seen.proc.key.pid} ") if verdict.own else ""
            row = replace(row, move=(verdict.word, verdict.token), why_not=why)
        tag = "+" if shown.is_tagged(seen.proc.key) else "!" if _marked(seen, marks) else ""
        if not tag and shown.pinned is not None and shown.pinned[0] == seen.proc.key:
            tag = shown.pinned[1]
        ground = process_table.CHOSEN if seen.proc.key == shown.key else "panel" if finds and finds(seen) else "bg"
        sheet.paste(process_table.drawn_row(width - 1, tuple(columns), row, ground, tag), 0, line)
    process_table.scroll_bar(sheet, width - 1, y + 1, room, shown.top, len(shown))
    if not len(shown):
        sheet.paragraph(4, y + 2, _empty(shown, look), width - 6, 3, "muted")


def _marked(seen: Seen, marks: Container[object]) -> bool:
    """Return True if an alert rule marks the process."""
    return (seen.proc.job in marks) if seen.proc.job else (seen.proc.key.node, seen.proc.key.pid) in marks


def _empty(shown: ProcList, look: DrawContext) -> str:
    if not shown.book.asked:
        which = node_name(look.view, shown.only) if shown.only is not None else "the nodes"
        return f"Asking {which} for the processes …"
    if shown.filter.hides is not None:
        clear = f"{key_for('app.escape')} clears the filter."
        return f"Nothing matches {shown.filter.text}. {shown.total} processes are hidden. {clear}"
    if shown.jobs_only:
        return "No jobs here. A job is a program that omview may move. Start one: omview run COMMAND"
    return "No processes are known."
