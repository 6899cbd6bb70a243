"""Details of a program with many processes: their sums, their nodes, and which of their jobs can move."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from omcore.language.fields import Seen
from omcore.types import ProcView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import movable
from omview.widgets.bars import share_bar
from omview.widgets.sheet import Ink, Sheet

BAR = 12


class VerdictLine(msgspec.Struct, frozen=True):
    """A line of "Can they move?": a verdict shared by some of a program's jobs."""

    mark: str
    spec: str
    text: str


_MARKS = {"yes": ("✓", "accent"), "loss": ("✓", "accent"), "moving": ("»", "move b"), "locked": ("■", "busy"),
          "fix": ("!", "busy b"), "doubt": ("!", "busy b"), "disk": ("■", "busy")}  # fmt: skip
_WORDS = {"yes": "can move now", "loss": "can move", "moving": "on the way", "locked": "locked", "fix": "to be fixed",
          "doubt": "in doubt", "disk": "suspended", "no": "cannot move", "?": "not checked yet"}  # fmt: skip


def can_move(members: Sequence[Seen]) -> tuple[int, int]:
    """Return how many jobs can move, and how many there are."""
    jobs = {seen.job.id: seen.job for seen in members if seen.job is not None}
    return sum(movable(job)[0] in ("yes", "loss") for job in jobs.values()), len(jobs)


def answers(members: Sequence[Seen]) -> list[VerdictLine]:
    """Return the jobs' move verdicts, most frequent first, followed by the count of processes outside jobs."""
    jobs = {seen.job.id: seen.job for seen in members if seen.job is not None}
    shared = Counter((movable(job)[0], "" if job.locked else job.why_not.rstrip(".")) for job in jobs.values())
    found = []
    for (word, why), count in shared.most_common():
        mark, spec = _MARKS.get(word, ("·", "faint"))
        found.append(VerdictLine(mark, spec, f"{count} {_WORDS.get(word, word)}{f': {why}' if why else ''}"))
    if strangers := sum(seen.job is None for seen in members):
        found.append(VerdictLine("·", "faint", f"{fmt.count(strangers, 'process', 'processes')} in no job"))
    return found


def side(sheet: Sheet, x: int, y: int, width: int, height: int, whole: ProcView, members: Sequence[Seen]) -> None:
    """Draw a program's details in the side pane, with as many sections as fit."""
    sheet.clear(x, y, width, height, "surface")
    sheet.fill(x, y, width, 1, "panel")
    sheet.ink(x + 2, y, [(fmt.cut_middle(whole.name, 24), "text b"), (f"  {_processes(len(members))}", "muted")])
    sheet.right(x + width - 2, y, [(key_for("show.side"), "accent b"), (" close", "muted")])
    left, inner, bottom = x + 2, width - 4, y + height
    line = _sums(sheet, left, y + 2, whole, members)
    line = _nodes(sheet, left, line + 1, inner, bottom, members)
    able, jobs = can_move(members)
    if line + 1 < bottom:
        sheet.title(left, line, inner, "Can they move?", [(f"{able} of {fmt.count(jobs, 'job')}", "muted")])
        for answer in answers(members):
            for index, part in enumerate(fmt.wrap(answer.text, inner - 2, 3)):
                line += 1
                if line >= bottom:
                    return
                sheet.ink(left, line, [("  " if index else f"{answer.mark} ", answer.spec), (part, "text")])
    _members(sheet, left, line + 2, inner, bottom, members)


def _sums(sheet: Sheet, x: int, y: int, whole: ProcView, members: Sequence[Seen]) -> int:
    users = Counter(seen.proc.user for seen in members).most_common(3)
    rows: tuple[tuple[str, Ink], ...] = (
        ("cpu", [(fmt.cpu(whole.cpu_percent), "text b"), (" % of one core   ", "faint"),
                 (fmt.cpu_time(whole.cpu_time_s), "text"), (" so far", "faint")]),
        ("memory", [(fmt.size(whole.rss_bytes), "text b")]),
        ("threads", [(str(whole.threads), "text")]),
        ("users", [(", ".join(f"{fmt.cut_middle(name, 10)} {count}" for name, count in users), "text")]),
    )  # fmt: skip
    for line, (label, ink) in enumerate(rows, y):
        sheet.put(x, line, label, "muted")
        sheet.ink(x + 10, line, ink)
    return y + len(rows)


def by_node(members: Sequence[Seen]) -> list[tuple[str, int, float, int]]:
    """Return for each node its name, the number of processes, their CPU and memory; the busiest first."""
    found: dict[str, tuple[int, float, int]] = {}
    for seen in members:
        count, cpu, memory = found.get(seen.node, (0, 0.0, 0))
        found[seen.node] = count + 1, cpu + seen.proc.cpu_percent, memory + seen.proc.rss_bytes
    return sorted(((name, *sums) for name, sums in found.items()), key=lambda row: (-round(row[2]), -row[1], row[0]))


def _nodes(sheet: Sheet, x: int, y: int, width: int, bottom: int, members: Sequence[Seen]) -> int:
    rows = by_node(members)
    if y + 1 >= bottom:
        return y
    sheet.title(x, y, width, "Where they run", [(fmt.count(len(rows), "node"), "muted")])
    most = max(1.0, *(cpu for _, _, cpu, _ in rows)) if rows else 1.0
    for name, count, cpu, memory in rows[: max(0, min(8, bottom - y - 2))]:
        y += 1
        sheet.put(x, y, fmt.cut_middle(name, 9), "text")
        share_bar(sheet, x + 10, y, BAR, cpu / most, "calm")
        sheet.right(x + 28, y, [(fmt.cpu(cpu), "text b")])
        sheet.put(x + 29, y, "%", "faint")
        sheet.right(x + 37, y, [(fmt.mem(memory), "text")])
        sheet.right(x + width, y, [(_processes(count), "muted")])
    return y + 2


def _processes(count: int) -> str:
    return fmt.count(count, "process", "processes")


def _members(sheet: Sheet, x: int, y: int, width: int, bottom: int, members: Sequence[Seen]) -> None:
    if y + 2 >= bottom:
        return
    sheet.title(x, y, width, "The busiest", [(f"{key_for('job.details')} lists all", "muted")])
    ranked = sorted(members, key=lambda seen: (-round(seen.proc.cpu_percent), -seen.proc.rss_bytes))
    for line, seen in enumerate(ranked[: bottom - y - 2], y + 1):
        proc = seen.proc
        sheet.right(x + 7, line, [(str(proc.key.pid), "muted")])
        sheet.put(x + 9, line, fmt.cut_middle(seen.node, 8), "text")
        sheet.right(x + 22, line, [(fmt.cpu(proc.cpu_percent), "text b" if proc.cpu_percent >= 10 else "muted")])
        rest = proc.command.partition(" ")[2] or proc.command
        sheet.put(x + 24, line, fmt.cut_middle(rest, width - 24), "muted")


def below(sheet: Sheet, y: int, whole: ProcView, members: Sequence[Seen]) -> None:
    """Draw four lines at the bottom: name, sums, nodes, and what keeps the jobs there."""
    width = sheet.width
    able, jobs = can_move(members)
    head = f"{fmt.cut_middle(whole.name, 24)}  {_processes(len(members))}"
    sheet.title(
        2, y, width - 3, head, [(f"{able} of {fmt.count(jobs, 'job')} can move", "accent" if able else "muted")]
    )
    sheet.ink(2, y + 1, [("cpu ", "muted"), (fmt.cpu(whole.cpu_percent), "text b"), ("%   ", "faint"),
                         ("memory ", "muted"), (fmt.size(whole.rss_bytes), "text"), ("   ", "text"),
                         (fmt.count(whole.threads, "thread"), "text"), (f"   {whole.user}", "muted")])  # fmt: skip
    where = "   ".join(f"{fmt.cut_middle(name, 12)} {count}" for name, count, _, _ in by_node(members))
    sheet.ink(2, y + 2, [("on ", "muted"), (fmt.cut(where, width - 8), "text")])
    told = "   ".join(answer.text for answer in answers(members) if answer.mark != "✓")  # those are in the title
    busiest = max(members, key=lambda seen: seen.proc.cpu_percent).proc
    sheet.put(2, y + 3, fmt.cut(told or busiest.command, width - 4), "muted")
