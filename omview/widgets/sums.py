"""The first lines of screen 1: sums of the cluster, and the move that would help most."""

from __future__ import annotations

from omcore.types import NodeState, ProposedMove, replace
from omview import format as fmt
from omview.commands import by_id, key_for
from omview.model.cluster import node_name, per_core, sums
from omview.widgets.bars import load_bar, nice_top, plain_bar, share_bar
from omview.widgets.draw_context import DrawContext
from omview.widgets.node_facts import memory
from omview.widgets.sheet import Ink, Sheet, ink_width


def sums_line(sheet: Sheet, y: int, look: DrawContext, *, totals: bool) -> None:
    """Draw load, balance, memory, nodes and jobs of the whole cluster, leaving out what does not fit."""
    total = sums(look.view)
    if look.past:  # the history stores only job counts
        home = sum(node.sample.jobs_here for node in look.view.nodes)
        away = sum(node.sample.jobs_guest for node in look.view.nodes)
        total = replace(total, jobs=home + away, home=home, away=away)
    wide = sheet.width >= 120
    x = 2 if sheet.width >= 100 else 1
    at = sheet.ink(
        x, y, [("Load ", "muted"), (fmt.load(total.load), "text b"), (" per core" if wide else "", "faint")]
    ) + (2 if wide else 1)
    bar = 16 if wide else 8
    other = max(0.0, total.load - total.own - total.guest)
    if look.past:
        plain_bar(sheet, at, y, bar, total.load, nice_top([total.load], 1.25))
    else:
        load_bar(sheet, at, y, bar, (total.own, total.guest, other), nice_top([total.load], 1.25))
    at += bar + (4 if wide else 2)
    parts: list[Ink] = []
    if look.tagged:
        parts.append([("+ ", "move b"), (str(len(look.tagged)), "move b"), (" tagged", "muted")])
    if totals:
        known = [node for node in look.view.nodes if node.age_s is not None and node.state is not NodeState.LOST]
        cores = sum(node.sample.cores for node in known)
        parts.append(
            [
                ("Threads ", "muted"),
                (fmt.load(total.load * cores), "text b"),
                (" for ", "muted"),
                (fmt.cores(cores), "text b"),
                (" cores", "muted"),
            ]
        )
    lost: Ink = []
    for number, word, spec in ((total.stale, "stale", "busy"), (total.lost, "lost", "bad")):
        if number:
            lost += [(f"  {number} {word}", spec)]
    parts.append([("Nodes ", "muted"), (str(total.up), "text b"), *lost])
    jobs: Ink = [("Jobs ", "muted"), (str(total.jobs), "text b")]
    if total.jobs:
        jobs += [("  ● ", "own"), (f"{total.home} at home" if wide else str(total.home), "muted")]
        if total.away:
            jobs += [("  ◆ ", "guest"), (f"{total.away} away" if wide else str(total.away), "muted")]
        if total.locked:
            jobs += [("  ■ ", "busy"), (f"{total.locked} locked" if wide else str(total.locked), "muted")]
    used: Ink = [("Memory " if wide else "mem ", "muted")]
    used += memory(total.mem_used_bytes, total.mem_total_bytes, look)
    parts += [used, jobs]
    if total.balance_percent is not None:
        parts.append([("Balance ", "muted"), (f"{total.balance_percent:.0f}%", "text b")])
    for part in parts:
        size = ink_width(part)
        bar = 12 if sheet.width >= 150 and part is used else 0
        if at + size + (bar + 1 if bar else 0) > sheet.width - 1:
            continue
        at = sheet.ink(at, y, part)
        if bar and total.mem_total_bytes:
            share_bar(sheet, at + 1, y, bar, total.mem_used_bytes / total.mem_total_bytes, "mem")
            at += bar + 1
        at += 4 if wide else 2


def best_strip(sheet: Sheet, y: int, look: DrawContext, move: ProposedMove | None) -> None:
    """Draw whether balancing is on, and the one move that helps most, with the key that shows it."""
    if look.past:
        return
    margin = 2 if sheet.width >= 100 else 1
    x = sheet.ink(margin, y, _balancing(look)) + 2
    if move is None:
        sheet.put(x + 1, y, "No move would help now.", "faint")
        return
    sheet.fill(x, y, sheet.width - x - margin, 1, "panel")
    source, dest = (fmt.cut_middle(node_name(look.view, number), 12) for number in (move.source, move.dest))
    head: Ink = [("Best next move  ", "move b"), (fmt.cut_middle(move.name, 20), "text b")]
    parts: list[Ink] = [
        [*head, (f"  {source} → {dest}", "text")],
        [(f"{source} ", "muted"), (_change(look, move.source, move.source_loads), "text")],
        [(f"{dest} ", "muted"), (_change(look, move.dest, move.dest_loads), "text")],
    ]
    if move.gain_s is not None:
        parts.append([("saves it about ", "muted"), (fmt.gain(move.gain_s), "text")])
    sheet.fitting(x + 1, y, sheet.width - margin - 8, parts)
    sheet.right(sheet.width - margin - 1, y, [(key_for("app.best"), "accent b"), (" look", "muted")])
    sheet.hit(x, y, sheet.width - x - margin, 1, "key", by_id("app.best").keys[0])


def _balancing(look: DrawContext) -> Ink:
    nodes = [node for node in look.view.nodes if not node.view_only and node.state is not NodeState.LOST]
    on = sum(bool(node.info.settings.balance) for node in nodes)
    state = (
        ("off", "text b") if not on else ("on", "accent b") if on == len(nodes) else (f"on {on}/{len(nodes)}", "busy b")
    )
    return [("Balancing ", "muted"), state]


def _change(look: DrawContext, node: int, loads: tuple[float, float]) -> str:
    return " → ".join(fmt.load(per_core(look.view, node, load)) for load in loads)
