"""Sessions as rows, as a tree of processes, as a path over nodes, and as strips of the last hours."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.types import NodeState, ProcKey, SessionEvent, SessionView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import job_sign, live_job, live_jobs, node_name
from omview.model.session_groups import IDLE_S, Path, SessionGroup, Sums, addresses, in_front, through
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink, Sheet, ink_width

STRIPS_S = 12 * 3600.0
MARKS = 6  # number of time labels below the strips
ARROW = " → "


class ColumnEdges(msgspec.Struct, frozen=True):
    """Column positions in the session table: the right edge for numbers, the left for text, -1 if omitted."""

    node: int
    tty: int
    since: int
    idle: int
    cpu: int
    mem: int
    movable: int
    front: int


def plan(width: int) -> ColumnEdges:
    """Return the layout of the session table for this width."""
    if width >= 130:
        path = min(60, width - 108)
        return ColumnEdges(
            node=path + 3,
            tty=path + 13,
            since=path + 29,
            idle=path + 39,
            cpu=path + 46,
            mem=path + 54,
            movable=path + 63,
            front=path + 65,
        )
    if width >= 100:
        return ColumnEdges(node=-1, tty=38, since=54, idle=64, cpu=71, mem=78, movable=-1, front=80)
    return ColumnEdges(node=-1, tty=29, since=-1, idle=46, cpu=51, mem=58, movable=-1, front=60)


def draw_head(sheet: Sheet, y: int, columns: ColumnEdges, by: str) -> None:
    """Draw the names of the columns."""
    sheet.put(2, y, "person and path" if by == "person" else f"{by}, person and path", "faint")
    for name, x in (("node", columns.node), ("tty", columns.tty), ("in front", columns.front)):
        if x >= 0:
            sheet.put(x, y, name, "faint")
    numbers = (
        ("since", columns.since),
        ("idle", columns.idle),
        ("cpu %" if sheet.width >= 100 else "cpu", columns.cpu),
        ("mem", columns.mem),
    )
    for name, x in (*numbers, ("movable", columns.movable)):
        if x >= 0:
            sheet.right(x, y, [(name, "faint")])


def draw_group(sheet: Sheet, y: int, group: SessionGroup) -> None:
    """Draw the heading of a group."""
    x = sheet.put(2, y, fmt.cut_middle(group.name, 24), "text b") + 2
    sheet.put(x, y, fmt.cut(group.note, sheet.width - x - 2), "faint")


def draw_path(
    sheet: Sheet, y: int, columns: ColumnEdges, path: Path, look: DrawContext, by: str, *, chosen: bool
) -> None:
    """Draw one session of the list."""
    one = path.session
    if chosen:
        sheet.fill(0, y, sheet.width - 1, 1, "sel")
        sheet.put(0, y, "▌", "accent")
    sheet.hit(0, y, sheet.width - 1, 1, "session", one.key)
    room = (columns.node if columns.node >= 0 else columns.tty) - 5
    who: Ink = [] if by == "person" else [(fmt.cut_middle(one.user, 12) + "  ", "text")]
    sheet.ink(4, y, who + way(path, room - ink_width(who)))
    node = look.node_view(one.key.node)
    stale = node is not None and node.state is not NodeState.UP
    if columns.node >= 0:
        name = node_name(look.view, one.key.node)
        sheet.put(columns.node, y, fmt.cut_middle(("~" if stale else "") + name, 9), "busy" if stale else "text")
    sheet.put(columns.tty, y, one.tty or ("·" if one.ssh or one.detached else "console"), "muted")
    if columns.since >= 0:
        day = one.age_s < 86400
        sheet.right(columns.since, y, [(fmt.clock(look.now - one.age_s, False) if day else fmt.age(one.age_s), "text")])
    long = one.idle_s is not None and one.idle_s >= IDLE_S
    sheet.right(columns.idle, y, [(_idle(one.idle_s), "busy b" if long else "text")])
    sheet.right(columns.cpu, y, [(fmt.cpu(one.cpu_percent), "text b" if (one.cpu_percent or 0) >= 1 else "faint")])
    sheet.right(columns.mem, y, [(fmt.mem(one.rss_bytes), "text")])
    if columns.movable >= 0:
        count = "?" if one.movable is None else str(one.movable)
        sheet.right(columns.movable, y, [(count, "accent" if one.movable else "faint")])
    end = sheet.width - 2
    if node is not None and node.info.settings.drain and columns.movable >= 0:
        end = sheet.right(end, y, [("blocks drain", "busy b")]) - 1
    program, _, rest = one.front.partition(" ")
    ink: Ink = [(program.rsplit("/", 1)[-1] if program.startswith("/") else program, "text b"), (" " + rest, "muted")]
    ink.insert(0, (in_front(one).removesuffix(one.front), "guest"))
    text = "".join(part for part, _ in ink)
    if fmt.cells(text) > end - columns.front:
        ink = [ink[0], (fmt.cut_middle(text[len(ink[0][0]) :], end - columns.front - len(ink[0][0])), "text")]
    sheet.ink(columns.front, y, ink)


def _idle(seconds: float | None) -> str:
    """Return an idle time without decimals, as the kernel rounds it to some seconds."""
    if seconds is None:
        return fmt.ZERO
    return f"{int(seconds)} s" if seconds < 60 else fmt.age(seconds)


def way(path: Path, room: int) -> Ink:
    """Format a chain of logins in `room` cells, with the last host in bold. The middle is elided if necessary."""
    names = [hop.name for hop in path.hops]
    text = ARROW.join(names)
    if fmt.cells(text) > room and len(names) > 2:
        text = ARROW.join([names[0], "…", names[-1]])
    last = fmt.cut_middle(names[-1], max(4, room))
    head = fmt.cut_middle(text[: len(text) - len(names[-1])].removesuffix(ARROW), max(0, room - fmt.cells(last) - 3))
    return [(head, "faint" if path.is_chain else "muted"), (ARROW if head else "", "faint"), (last, "text b")]


def sums_line(sheet: Sheet, y: int, total: Sums, by: str, blocking: int) -> None:
    """Draw the counts of sessions, users and login chains."""
    ink: Ink = [
        (fmt.count(total.sessions, "session"), "text b"),
        ("  of ", "muted"),
        (fmt.count(total.people, "person", "people"), "text b"),
    ]
    if total.detached:
        ink += [("      ", "text"), (str(total.detached), "text b"), (" detached", "muted")]
    if total.chains:
        ink += [("      ", "text"), (fmt.count(total.chains, "chain"), "text b"), ("  over several nodes", "muted")]
    x = sheet.ink(2, y, ink)
    if sheet.width >= 100:
        x = sheet.ink(x + 6, y, [("grouped by ", "muted"), (by, "text b")])
    right: Ink = []
    if total.idle:
        right += [(str(total.idle), "busy b"), (" idle over 1 h", "muted")]
    if blocking:
        right += [("   ", "text"), (str(blocking), "busy b"), (" on nodes that are drained", "muted")]
    if x + ink_width(right) + 4 < sheet.width:
        sheet.right(sheet.width - 2, y, right)


def draw_short(sheet: Sheet, x: int, y: int, width: int, every: Sequence[Path]) -> None:
    """Draw a line for each session: user, origin, terminal, idle time, foreground program."""
    for row, path in enumerate(every, y):
        one = path.session
        sheet.put(x, row, fmt.cut_middle(one.user, 8), "text")
        sheet.put(x + 9, row, fmt.cut_middle(path.hops[-2 if len(path.hops) > 1 else 0].name, 13), "muted")
        sheet.put(x + 23, row, fmt.cut(one.tty or fmt.ZERO, 7), "faint")
        long = one.idle_s is not None and one.idle_s >= IDLE_S
        sheet.right(x + 38, row, [(_idle(one.idle_s), "busy b" if long else "text")])
        sheet.put(x + 40, row, fmt.cut_middle(one.front.split(" ")[0].rsplit("/", 1)[-1], width - 40), "muted")


def draw_tree(sheet: Sheet, x: int, y: int, width: int, height: int, one: SessionView, look: DrawContext) -> None:
    """Draw a session's process tree, with foreground processes highlighted and jobs marked by their symbol."""
    where = node_name(look.view, one.key.node)
    jobs = {(job.node, job.pid): job for job in live_jobs(look.view)}
    title = f"Tree of {one.user} on {where}" + (f", {one.tty}" if one.tty else "")
    sheet.title(x, y, width, title, [(key_for("session.open"), "accent b"), (" full", "muted")])
    rows = one.procs[: height - 1]
    if not rows:
        sheet.put(x, y + 1, "No program runs in it: it only forwards connections.", "faint")
    for line, proc in enumerate(rows, y + 1):
        branch = "  " * max(0, proc.depth - 1) + ("└ " if proc.depth else "")
        sheet.put(x, line, *job_sign(live_job(look.view, proc.job) or jobs.get((proc.key.node, proc.key.pid))))
        at = sheet.put(x + 2, line, branch, "faint")
        pid = str(proc.key.pid)
        sheet.put(
            at, line, fmt.cut_middle(proc.command, x + width - at - len(pid) - 1), "text" if proc.front else "muted"
        )
        sheet.right(x + width, line, [(pid, "faint")])
    if one.count > len(rows) and rows:
        sheet.right(x + width, y + len(rows), [(f"… {one.count - len(rows) + 1} more", "faint")])


def draw_way(sheet: Sheet, x: int, y: int, width: int, path: Path, every: Sequence[Path], look: DrawContext) -> None:
    """Draw a user's chain of logins, and the sessions that depend on it."""
    user = path.session.user
    if path.session.detached:
        sheet.title(x, y, width, f"Detached work of {user}")
        sheet.put(
            x, y + 1, fmt.cut(f"It runs without a login, and ends if {path.hops[-1].name} goes down.", width), "text"
        )
        return
    hops = len(path.hops) - 1
    sheet.title(x, y, width, f"Path of {user}", [(fmt.count(hops, "hop"), "muted")])
    room = min(24, max(10, width // len(path.hops) - 4))
    at = x
    known = {each.session.key: each.session for each in every}
    for number, hop in enumerate(path.hops):
        if number:
            at = sheet.put(at, y + 1, "──▶ " if number else "", "own")
        session = known.get(hop.session) if hop.session else None
        name = fmt.cut_middle(hop.name, room)
        end = sheet.put(at, y + 1, name, "text b")
        if session is not None and session.tty:
            sheet.put(end + 1, y + 1, session.tty, "faint")
        below = ""
        if session is not None:
            below = f"{fmt.age(session.age_s)}, {session.front.split(' ')[0].rsplit('/', 1)[-1]}"
        elif number == 0 and path.hops[0].node is None:
            below = _far_address(path, known)
        sheet.put(at, y + 2, fmt.cut(below, room + 3), "muted")
        at += max(room, fmt.cells(name) + (len(session.tty) + 1 if session else 0)) + 1
    for row, text in enumerate(_outage_effects(path, every, look)):
        sheet.put(x, y + 4 + row, fmt.cut(text, width), "text" if row == 0 else "muted")


def _far_address(path: Path, known: dict[ProcKey, SessionView]) -> str:
    first = path.hops[1].session if len(path.hops) > 1 else None
    session = known.get(first) if first is not None else None
    return session.came_by.far_address if session is not None and session.came_by is not None else ""


def _outage_effects(path: Path, every: Sequence[Path], look: DrawContext) -> list[str]:
    """Return lines that say how many sessions would end if each node in the chain went down."""
    lines: list[str] = []
    for hop in path.hops:
        if hop.node is None or any(hop.name in line for line in lines):
            continue
        gone = through(every, hop.node)
        people = len({each.session.user for each in gone})
        of = f" of {path.session.user}" if people == 1 else f" of {fmt.count(people, 'person', 'people')}"
        verb = "ends" if len(gone) == 1 else "end"
        lines.append(f"If {node_name(look.view, hop.node)} goes down, {fmt.count(len(gone), 'session')}{of} {verb}.")
    return lines[:3]


def draw_strips(
    sheet: Sheet,
    x: int,
    y: int,
    width: int,
    height: int,
    every: Sequence[Path],
    events: Sequence[SessionEvent],
    look: DrawContext,
) -> int:
    """Draw when each person was logged in during the last hours; return the number of rows."""
    people = sorted({path.session.user for path in every} | {event.user for event in events}, key=str.casefold)
    shown = people[: max(0, height - 2)]
    begin = f"{fmt.clock(look.now - STRIPS_S, False)} to now"
    more = f", {len(people) - len(shown)} more people" if len(people) > len(shown) else ""
    sheet.title(x, y, width, "Sessions over the last 12 hours", [(begin + more, "muted")])
    left, span = x + 9, width - 9 - 8
    for row, user in enumerate(shown, y + 1):
        sheet.put(x, row, fmt.cut_middle(user, 8), "muted")
        sheet.put(left, row, "─" * span, "line")
        now = [path.session for path in every if path.session.user == user and not path.session.detached]
        past = [event for event in events if event.user == user and not event.opened]
        spans = [(one.age_s, 0.0) for one in now] + [(event.age_s + event.lasted_s, event.age_s) for event in past]
        for since, until in spans:
            start = max(0, min(span - 1, round(span * (1 - since / STRIPS_S))))
            end = min(span, max(start + 1, round(span * (1 - until / STRIPS_S))))
            if until < STRIPS_S:
                sheet.put(left + start, row, "━" * (end - start), "own" if user != "root" else "muted")
        sheet.right(x + width, row, [(f"{len(now)} now", "text" if now else "faint")])
    foot = y + 1 + len(shown)
    for mark in range(MARKS):
        moment = look.now - STRIPS_S * (1 - mark / MARKS)
        sheet.put(left + span * mark // MARKS, foot, fmt.clock(moment, False), "faint")
    return len(shown) + 2


def draw_lately(
    sheet: Sheet, x: int, y: int, width: int, height: int, events: Sequence[SessionEvent], look: DrawContext
) -> None:
    """Draw the latest logins and logouts, in two columns if there is room."""
    sheet.title(x, y, width, "Events", [("logins and logouts", "muted")])
    if not events:
        sheet.put(x, y + 1, "No logins or logouts since the engines started.", "faint")
    columns = 2 if width >= 120 else 1
    each = width // columns
    nodes = addresses(look.view)
    outside = {node.number for node in look.view.nodes if node.view_only}
    for place, event in enumerate(events[: (height - 1) * columns]):
        column, row = divmod(place, height - 1)
        at = sheet.put(x + column * each, y + 1 + row, fmt.clock(look.now - event.age_s), "faint") + 2
        at = sheet.put(at, y + 1 + row, fmt.cut_middle(event.user, 10), "text b") + 2
        where = node_name(look.view, event.node)
        if event.opened:
            number = nodes.get(event.origin)
            origin = node_name(look.view, number) if number is not None else event.origin
            text = f"{'came' if number is None else 'went on'} to {where}" + (f" from {origin}" if origin else "")
        else:
            text = f"left {where} after {fmt.age(event.lasted_s)}"
        if event.node in outside:
            text += ", seen from outside"
        sheet.put(at, y + 1 + row, fmt.cut(text, x + (column + 1) * each - at - 1), "muted")
