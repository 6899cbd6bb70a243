"""Details of one process or job: beside the list, below it, or on the whole screen."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from omcore.language.fields import Seen
from omcore.types import Check, Forecast, Movable, MovePlan
from omview import format as fmt
from omview.commands import by_id, key_for
from omview.model.adoptable import Adoptability
from omview.model.cluster import job_label, job_sign, movable, move_share, node_name, running_moves
from omview.model.parts import Families
from omview.model.recent_usage import SPAN_S, Trails
from omview.widgets.bars import area, gain_bar, level, nice_top, share_bar
from omview.widgets.draw_context import DrawContext
from omview.widgets.moves import _RESULT, moves_of, route, running_words
from omview.widgets.node_facts import rate_ink
from omview.widgets.sheet import Ink, Sheet

OBSTACLES_FROM = 70
STATES = {
    "R": "running",
    "S": "sleeping",
    "D": "waiting for a device",
    "T": "stopped",
    "t": "traced",
    "Z": "zombie",
    "I": "idle",
}


class About(msgspec.Struct, frozen=True):
    """All that is known of the row under the cursor."""

    seen: Seen
    plan: MovePlan | str | None  # or why there is none
    verdict: Adoptability  # applies only to processes outside jobs
    trails: Trails
    output: Sequence[str]

    @property
    def answer(self) -> tuple[str, str]:
        """The text and colour for the `move?` column, which says whether the process can move."""
        return movable(self.seen.job) if self.seen.job else (self.verdict.word, self.verdict.token)

    @property
    def no_job(self) -> str:
        """Text that explains whether `m` would adopt this ordinary process."""
        key = key_for("job.migrate")
        return (
            self.verdict.why
            or f"It is not a job yet: {key} adopts it{' and moves it' if self.verdict.able else ', if it can'}."
        )


def side(sheet: Sheet, x: int, y: int, width: int, height: int, about: About, look: DrawContext) -> None:
    """Draw a process's details in the side pane or full screen, with as many sections as fit."""
    seen, plan, trails = about.seen, about.plan, about.trails
    sheet.clear(x, y, width, height, "surface")
    bottom = y + height
    sheet.fill(x, y, width, 1, "panel")
    sign, spec = job_sign(seen.job)
    name = job_label(seen.job) if seen.job else seen.proc.name
    pid = fmt.pid_suffix(seen.proc.key.pid)
    end = sheet.ink(x + 2, y, [(f"{sign} ", spec), (fmt.cut_middle(name, 24), "text b"), (pid, "muted")])
    more: Ink = [(key_for("job.inside"), "accent b"), (" more   ", "muted")] if end + 20 <= x + width else []
    sheet.right(x + width - 2, y, [*more, (key_for("show.side"), "accent b"), (" close", "muted")])
    inner, left = width - 4, x + 2
    line = y + 2
    command = fmt.wrap(seen.proc.command, inner, 4)
    for index, text in enumerate(command):
        sheet.put(
            left + (2 if index else 0), line, fmt.crop(text, inner - (2 if index else 0)), "muted" if index else "text"
        )
        line += 1
    line += 1
    for label, value in _facts(seen, look):
        if line >= bottom:
            return
        sheet.put(left, line, label, "muted")
        sheet.ink(left + 10, line, value)
        line += 1
    line = _trail(sheet, left, line, inner, height, trails.columns(seen.proc, inner - 10, look.now)) + 1
    line = _answer(sheet, left, line, inner, bottom, about)
    if seen.job is None or seen.job.doubt is None:
        line = _targets(sheet, x=left, y=line, width=inner, bottom=bottom, look=look, plan=plan)
    if seen.job is not None:
        line = _moves(sheet, x=left, y=line, width=inner, bottom=bottom, seen=seen, look=look)
    if about.output and line + 1 < bottom:
        sheet.title(left, line, inner, "Output", [(key_for("job.output"), "accent b"), (" all", "muted")])
        for row, text in enumerate(about.output[line + 1 - bottom :], line + 1):
            sheet.put(left, row, fmt.cut(text, inner), "muted")


def _trail(sheet: Sheet, x: int, y: int, width: int, height: int, values: Sequence[float | None]) -> int:
    """Draw the CPU of the last minutes, as high as there is room; return the row below."""
    if not any(values) or height < 14:
        return y
    rows = 1 if height < 34 else 3 if width < OBSTACLES_FROM else 5
    top = nice_top(values, 100.0)
    sheet.put(x, y, fmt.age(SPAN_S), "muted")
    if rows > 1:
        sheet.right(x + 8, y + 1, [(f"{top:.0f}%", "faint")])
        sheet.right(x + 8, y + rows - 1, [("0", "faint")])
    area(sheet, x=x + 10, y=y, height=rows, values=values, top=top, colour="calm")
    return y + rows


def _facts(seen: Seen, look: DrawContext) -> list[tuple[str, Ink]]:
    proc, job = seen.proc, seen.job
    facts: list[tuple[str, Ink]] = [
        (
            "cpu",
            [
                (fmt.cpu(proc.cpu_percent), "text b"),
                (" % of one core   ", "faint"),
                (fmt.cpu_time(proc.cpu_time_s), "text"),
                (" so far", "faint"),
            ],
        ),
        ("memory", [(fmt.size(proc.rss_bytes), "text b")]),
        (
            "threads",
            [
                (str(proc.threads), "text"),
                ("   nice ", "faint"),
                (str(proc.nice), "text"),
                ("   ", "text"),
                (STATES.get(proc.state, proc.state), "muted"),
            ],
        ),
        ("user", [(proc.user, "text"), ("   terminal ", "faint"), (proc.tty or "none", "text")]),
    ]
    if proc.disk_bps or proc.net_bps:
        disk, net = rate_ink(proc.disk_bps), rate_ink(proc.net_bps)
        facts.append(("disk", [*disk, ("   network ", "faint"), *net]))
    if proc.gpu_percent or proc.gpu_bytes:
        facts.append(
            ("gpu", [(str(proc.gpu_percent), "text b"), (" %   ", "faint"), (fmt.size(proc.gpu_bytes), "text")])
        )
    if proc.container:
        facts.append(("container", [(fmt.cut(proc.container, 40), "text")]))
    if job is not None:
        home = [(node_name(look.view, job.home), "text")]
        if job.home != job.node:
            home += [(", runs on ", "faint"), (node_name(look.view, job.node), "guest")]
        facts.append(("home", home))
        if job.ports:
            facts.append(("ports", [(fmt.cut(" ".join(port.word for port in job.ports), 40), "text")]))
        families = Families(look.view)
        if parts := families.parts_of(job):
            whole, nodes = families.summed(job), sorted({node_name(look.view, part.node) for part in parts})
            facts.append(
                ("parts", [(str(len(parts)), "text b"), (" on ", "faint"), (fmt.cut(fmt.some(nodes), 28), "guest")])
            )
            sums = (fmt.cpu(whole.cpu_percent), "text b"), (" %   ", "faint"), (fmt.size(whole.rss_bytes), "text b")
            facts.append(("in all", list(sums)))
        facts.append(
            (
                "started",
                [(fmt.age(job.age_s) + " ago", "text"), ("   moved ", "faint"), (fmt.count(job.moves, "time"), "text")],
            )
        )
        if saved := job.checkpoints:
            last = "no checkpoint yet" if saved.age_s is None else f"checkpoint {fmt.age(saved.age_s)} ago"
            facts.append(("saved", [(last, "busy" if saved.failed else "text")]))
        if job.note:
            facts.append(("note", [(fmt.cut(job.note, 40), "muted")]))
    return facts


def _answer(sheet: Sheet, x: int, y: int, width: int, bottom: int, about: About) -> int:
    word, token = about.answer
    if y + 1 >= bottom:
        return y
    sheet.title(x, y, width, "Can it move?", [(word, token)])
    y += 1
    for mark, spec, text, ground in _reasons(about):
        for index, part in enumerate(fmt.wrap(text, width - 2, 3)):
            if y >= bottom:
                return y
            if index == 0:
                sheet.put(x, y, mark, spec)
            sheet.put(x + 2, y, part, ground)
            y += 1
    return y + 1


def _reasons(about: About) -> Iterator[tuple[str, str, str, str]]:
    """Yield the lines of "Can it move?" as (mark, style, text, style). Each fix follows its problem."""
    job, plan = about.seen.job, about.plan
    if job is not None and job.doubt is not None:
        yield "!", "busy b", f"{job.doubt.text}. {key_for('job.decide')} decides.", "text"
        for choice in job.doubt.choices:
            yield "·", "faint", f"{choice.word}: {choice.meaning}.", "text"
        return
    if job is None:
        if not (isinstance(plan, MovePlan) and about.verdict.why):  # the plan's checks say it, too
            yield "·", "faint", about.no_job, "muted"
    elif job.locked:
        yield "■", "busy", f"It is locked. {key_for('job.lock')} unlocks it.", "text"
    if isinstance(plan, str):
        yield "×", "bad", plan, "text"
    elif plan is not None:
        yield from _checks([check for check in plan.checks if check.code != "locked"])
    elif job is not None and job.why_not:
        yield "!", "busy b", job.why_not, "text"
    elif job is not None and not job.locked:
        yield "…", "faint", "asking …", "text"


def _checks(checks: Iterable[Check]) -> Iterator[tuple[str, str, str, str]]:
    for check in checks:
        mark, spec = ("✓", "accent") if check.ok else ("×", "bad") if check.fatal else ("!", "busy b")
        yield mark, spec, check.text, "text"
        if check.hint and not check.ok:
            yield " ", "faint", check.hint, "muted"


def _targets(
    sheet: Sheet, x: int, y: int, width: int, bottom: int, look: DrawContext, plan: MovePlan | str | None
) -> int:
    if not isinstance(plan, MovePlan):
        return y
    targets = [target for target in plan.targets if target.node != plan.source]
    if not targets or y + 2 >= bottom:
        return y
    sheet.title(x, y, width, "Where it could go", [("load after", "faint")])
    scale = nice_top([target.load_with for target in targets], 2.5)
    for target in targets[: max(0, min(8, bottom - y - 2))]:
        y += 1
        sheet.put(x, y, fmt.cut_middle(node_name(look.view, target.node), 9), "text b" if target.ok else "faint")
        if not target.ok:
            sheet.put(x + 10, y, fmt.cut(target.reason, width - 10), "muted")
            continue
        gain_bar(sheet, x=x + 10, y=y, width=14, now=target.load_now, with_it=target.load_with, scale=scale)
        sheet.ink(
            x + 26,
            y,
            [
                (fmt.load(target.load_now), "muted"),
                (" → ", "muted"),
                (fmt.load(target.load_with), f"{level(target.load_with)} b"),
            ],
        )
        best = target.best
        if best:
            sheet.put(x + 39, y, "best", "accent")
    return _obstacles(sheet, x, y=y + 2, width=width, bottom=bottom, targets=targets, look=look)


def _obstacles(
    sheet: Sheet, x: int, y: int, width: int, bottom: int, targets: Sequence[Forecast], look: DrawContext
) -> int:
    """Draw each destination's problems and their fixes, if there is room."""
    told = [target for target in targets if target.checks]
    if not told or y + 2 >= bottom or width < OBSTACLES_FROM:
        return y
    sheet.title(x, y, width, "What the nodes say", [])
    for target in told:
        name = fmt.cut_middle(node_name(look.view, target.node), 9)
        for mark, spec, text, ground in _checks(target.checks):
            for index, part in enumerate(fmt.wrap(text, width - 12, 2)):
                y += 1
                if y >= bottom:
                    return y
                if index == 0:
                    sheet.put(x, y, name, "text b")
                    sheet.put(x + 10, y, mark, spec)
                    name = ""
                sheet.put(x + 12, y, part, ground)
    return y + 2


def _moves(sheet: Sheet, x: int, y: int, width: int, bottom: int, seen: Seen, look: DrawContext) -> int:
    assert seen.job is not None
    moves = moves_of(look, seen.job)
    if not moves or y + 2 >= bottom:
        return y
    sheet.title(x, y, width, "Moves so far", [(str(len(moves)), "muted")])
    for move in moves[: bottom - y - 2]:
        y += 1
        at = sheet.put(x, y, fmt.clock(look.moments.of_move(move, look.now)), "faint") + 2
        at = sheet.ink(at, y, route(look, move, 8)) + 2
        word, spec = _RESULT.get(move.step, (f"{move.stage} …", "move"))
        if move.freeze_s is not None:
            sheet.ink(at, y, [("frozen ", "muted"), (fmt.freeze(move.freeze_s), "text")])
        sheet.right(x + width, y, [(word, spec)])
    if y + 1 < bottom and not look.past:
        sheet.ink(x + 10, y + 1, [(key_for("job.why"), "accent b"), (" why?", "muted")])
        sheet.hit(x + 10, y + 1, 6, 1, "key", by_id("job.why").keys[0])
    return y + 3


def below(sheet: Sheet, y: int, about: About, look: DrawContext) -> None:
    """Draw four lines at the bottom: name, home and moves, best target or running move, command."""
    width, seen = sheet.width, about.seen
    job, proc = seen.job, seen.proc
    word, token = about.answer
    answers = {
        "yes": "can move",
        "loss": "can move, with a loss",
        "fix": "needs a fix",
        "locked": "locked",
        "moving": "moving",
        "doubt": "in doubt",
        "disk": "suspended",
        "no": "cannot move",
        "?": "not known",
    }
    name = job_label(job) if job else proc.name
    answer = "not a job" if job is None and word == "?" else answers[word]
    sheet.title(
        2,
        y,
        width - 3,
        fmt.with_pid(fmt.cut_middle(name, 24), proc.key.pid),
        [(answer, token)],
    )
    parts: list[Ink] = []
    if job is not None:
        parts.append([("home ", "muted"), (node_name(look.view, job.home), "text")])
        parts.append([(fmt.count(job.moves, "move") if job.moves else "never moved", "text")])
    else:
        parts.append([(f"on {seen.node}", "text")])
    if proc.key.pid:
        parts.append([(fmt.count(proc.threads, "thread"), "text")])
        parts.append([(fmt.size(proc.rss_bytes), "text")])
    parts.append([(STATES.get(proc.state, proc.state), "muted")])
    if proc.tty:
        parts.append([(proc.tty, "text")])
    sheet.fitting(2, y + 1, width - 2, parts)
    _move_line(sheet, y + 2, about, look)
    sheet.put(2, y + 3, fmt.cut_middle(proc.command, width - 4), "muted")


def _move_line(sheet: Sheet, y: int, about: About, look: DrawContext) -> None:
    job, plan, width = about.seen.job, about.plan, sheet.width
    if job is None:
        sheet.put(2, y, fmt.cut(about.no_job, width - 4), "muted")
        return
    if job.doubt is not None:
        sheet.put(2, y, fmt.cut(f"{job.doubt.text}. {key_for('job.decide')} decides.", width - 4), "busy")
        return
    move = next((move for move in running_moves(look.view) if move.job == job.id), None)
    if move is not None:
        at = sheet.ink(2, y, [("» ", "move b"), (move.stage, "text b"), ("  ", "text")])
        share = move_share(move)
        if share is not None:
            share_bar(sheet, at, y, 16, share, "move")
            at = sheet.put(at + 16, y, f"{share * 100:4.0f}%", "text b")
        sent: list[Ink] = [[(fmt.moved(move), "muted")]] if fmt.moved(move) else []
        sheet.fitting(at + 2, y, width - 2, [*sent, running_words(move)])
        return
    against = "" if job.movable is Movable.LOSS else job.why_not
    if job.locked or against or isinstance(plan, str):
        text = f"It is locked. {key_for('job.lock')} unlocks it." if job.locked else against or str(plan)
        sheet.put(2, y, fmt.cut(text, width - 4), "busy")
        return
    if plan is None:
        sheet.put(2, y, "asking where it could go …", "faint")
        return
    best: Forecast | None = next((target for target in plan.targets if target.ok and target.node != plan.source), None)
    if best is None:
        sheet.put(2, y, "No other node takes it now.", "muted")
        return
    name = node_name(look.view, best.node)
    sheet.fitting(
        2,
        y,
        width - 2,
        [
            [("best ", "muted"), (name, "text b")]
            if best.best
            else [("to ", "muted"), (name, "text b"), (f"  {best.verdict}" if best.verdict else "", "muted")],
            [
                ("load ", "muted"),
                (f"{fmt.load(best.load_now)} → ", "text"),
                (fmt.load(best.load_with), level(best.load_with)),
            ],
            [("freeze about ", "muted"), (fmt.about(best.freeze_s), "text")],
        ],
    )
