"""The plan of a drain: which job goes where, which stays and why, and the loads afterwards."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.types import ClusterView, DrainRow, DrainView, JobView, Leaving, NodeState, NodeView, SessionView, replace
from omview import format as fmt
from omview import own_programs
from omview.dialogs.base import Confirm, buttons
from omview.model.cluster import job_sign, live_jobs, node_name
from omview.model.home_files import pausing_words
from omview.own_programs import Programs
from omview.widgets.bars import level, nice_top, plain_bar
from omview.widgets.sheet import Ink, Sheet, ink_width

MOST_JOBS, MOST_NODES = 12, 8
NAME = 16  # cells of the name of a job or a node
BARS = 22


class DrainDialog(Confirm):
    """Shows a drain plan and asks for confirmation. Yes is disabled until the plan arrives."""

    BAR = "busy"
    WIDTH = 104
    BINDINGS: ClassVar[list[BindingType]] = [Binding("a", "adopt", show=False)]

    def __init__(self, node: NodeView) -> None:
        super().__init__()
        self.node = node
        self.plan: DrainView | None = None
        self.people: tuple[SessionView, ...] = ()
        self.programs: Programs | None = None  # until they are known
        self.adopts = False
        self.first = 0

    def arrived(self, plan: DrainView) -> None:
        """Show the drain plan that the engine has returned."""
        self.plan = plan
        self.redraw()

    def action_adopt(self) -> None:
        """Choose whether the user's programs that are not jobs are taken along."""
        self.adopts = bool(self.programs and self.programs.movable) and not self.adopts
        self.redraw()

    def seen(self, people: tuple[SessionView, ...]) -> None:
        """Show who is logged in to the node."""
        self.people = people
        self.redraw()

    @property
    def ready(self) -> bool:
        return self.plan is not None

    def action_choose(self, lines: int) -> None:
        """Scroll through the jobs."""
        last = max(0, len(self.plan.rows) - 1) if self.plan else 0
        self.first = max(0, min(last, self.first + lines))
        self.redraw()

    def wanted(self) -> tuple[int, int]:
        jobs = min(MOST_JOBS, len(self.plan.rows)) if self.plan else 0
        return self.WIDTH, 5 + len(self._words(min(self.WIDTH, self.size.width or self.WIDTH) - 7)) + (
            jobs + 2 if jobs else 0
        ) + self._below()

    def _words(self, width: int) -> Ink:
        """Return the drain's summary as wrapped (line, style) pairs, with the first sentence in bold."""
        left = self.programs and replace(self.programs, movable=() if self.adopts else self.programs.movable)
        first, _, rest = summary(self.node.name, self.plan, left is not None and left.are_none).partition(". ")
        lines = fmt.wrap(first + ("." if rest else ""), width, 2)
        parts = (lines, "text b"), (fmt.wrap(rest, width, 3), "muted"), (fmt.wrap(self._offer(), width, 4), "busy")
        return [(line, spec) for some, spec in parts for line in some if line]

    def _offer(self) -> str:
        """Return what a reboot would harm, and the key that takes programs along."""
        programs, said = self.programs or Programs(), []
        which, them = own_programs.named(programs.movable), "them" if programs.movable[1:] else "it"
        if self.adopts:
            said.append(f"{which} will be adopted and move too, and cannot use sudo then. Press a to leave {them}.")
        elif programs.movable:
            said.append(f"A reboot would end {which}. Press a to take {them} along.")
        return " ".join((*said, harm(self.plan, replace(programs, movable=())))).strip()

    def _below(self) -> int:
        """Return the number of rows needed below the job list, for the resulting loads and the logged-in users."""
        loads = len(self._loads())
        return (loads + 2 if loads else 0) + (3 if self.people else 0)

    def _loads(self) -> list[tuple[NodeView, float]]:
        return loads_after(self.om.view, self.plan)[:MOST_NODES] if self.plan and self.om.view else []

    def draw(self, sheet: Sheet) -> None:
        width, bottom = sheet.width - 6, sheet.height - 4
        y = 1
        for line, spec in self._words(width):
            sheet.put(3, y, line, spec)
            y += 1
        rows = sorted(self.plan.rows, key=lambda row: row.state is Leaving.STAYS) if self.plan else []
        room = bottom - y - 2
        if room - self._below() >= min(len(rows), 3):
            room -= self._below()
        if rows:
            y = self._jobs(sheet, y + 1, rows[self.first : self.first + max(0, room)])
        if bottom - y >= self._below():
            y = self._before_and_after(sheet, y + 1, width)
            self._logged_in(sheet, y, width)
        buttons(sheet, sheet.height - 3, "Cancel", "Yes, drain", on_no=self.on_no)

    def _jobs(self, sheet: Sheet, y: int, rows: Sequence[DrainRow]) -> int:
        """Draw the jobs: user, CPU, memory, target and freeze time, or why it stays."""
        view, wide = self.om.view, sheet.width >= 100
        jobs = {job.id: job for job in view.jobs} if view is not None else {}
        x = 5 + NAME + 2
        sheet.put(5, y, "job", "faint")
        if wide:
            sheet.put(x, y, "user", "faint")
            sheet.right(x + 16, y, [("cpu %", "faint")])
            x += 18
        sheet.right(x + 6, y, [("mem", "faint")])
        sheet.put(x + 9, y, "goes to", "faint")
        sheet.right(x + 33, y, [("freeze", "faint")])
        for row in rows:
            y += 1
            stays, job = row.state is Leaving.STAYS, jobs.get(row.job)
            sheet.put(3, y, *_mark(stays, job))
            sheet.put(5, y, fmt.cut_middle(row.name, NAME), "text b")
            if wide and job is not None:
                sheet.put(x - 18, y, fmt.cut_middle(job.user, 9), "muted")
                sheet.right(x - 2, y, [(fmt.cpu(job.cpu_percent), "text")])
            sheet.right(x + 6, y, [(fmt.mem(row.rss_bytes or (job.rss_bytes if job else None)), "text")])
            if stays:
                at = sheet.put(x + 9, y, "is away" if row.away else "stays", "busy b") + 2
                words, room = f"{row.why} · {row.hint}".removesuffix(" · "), sheet.width - at - 2
                sheet.put(at, y, words if fmt.cells(words) <= room else fmt.cut(row.why, room), "text")
            elif row.dest is not None and view is not None:
                sheet.put(x + 9, y, fmt.cut_middle(node_name(view, row.dest), NAME), "text b")
                sheet.right(x + 33, y, [(fmt.about(row.freeze_s), "text")])
        return y + 1

    def _before_and_after(self, sheet: Sheet, y: int, width: int) -> int:
        loads = self._loads()
        if not loads:
            return y
        sheet.title(3, y, width, "Load before and after", [("per core, forecast", "faint")])
        scale = nice_top([load for node, after in loads for load in (node.sample.load, after)], 2.5)
        bars = max(1, min(BARS, (width - NAME - 17) // 2))
        for node, after in loads:
            y += 1
            sheet.put(3, y, fmt.cut_middle(node.name, NAME), "text b")
            for x, load in ((5 + NAME, node.sample.load), (15 + NAME + bars, after)):
                plain_bar(sheet, x, y, bars, load, scale)
                sheet.right(x + bars + 5, y, [(fmt.load(load), f"{level(load)} b")])
            sheet.put(12 + NAME + bars, y, "→", "muted")
        return y + 2

    def _logged_in(self, sheet: Sheet, y: int, width: int) -> None:
        if not self.people:
            return
        count = fmt.count(len(self.people), "session") + (" stays" if len(self.people) == 1 else " stay")
        sheet.title(3, y, width, f"People on {self.node.name}", [(f"{count} open", "faint")])
        x = 3
        for one in self.people:
            idle = f", idle {fmt.age(one.idle_s)}" if one.idle_s is not None else ""
            ink: Ink = [(one.user, "text b"), (f" {one.tty or 'no terminal'}{idle}", "muted")]
            if x + ink_width(ink) > 3 + width:
                break
            x = sheet.ink(x, y + 1, ink) + 4


def harm(drained: DrainView | None, programs: Programs) -> str:
    """Return the first reason why a reboot is not safe although all jobs have left, or ""."""
    if drained is not None and drained.dependent:
        return f"{drained.dependent[0].name} still depends on {drained.name}: {drained.dependent[0].why}."
    if drained is not None and drained.daemons:
        return own_programs.daemon_words(drained)
    if programs.error:
        return f"A reboot may end programs of yours. {programs.error}"
    reasons = [f" {own_programs.label(one.proc)} stays: {one.why}." for one in (*programs.failed, *programs.unmovable)]
    return f"A reboot would end {own_programs.named(programs.every)}.{''.join(reasons[:1])}" if programs.every else ""


def _mark(stays: bool, job: JobView | None) -> tuple[str, str]:
    if not stays:
        return "✓", "accent"
    return job_sign(job) if job is not None and job.locked else ("!", "busy b")


def loads_after(view: ClusterView, plan: DrainView) -> list[tuple[NodeView, float]]:
    """Return the nodes whose load the drain changes, by number, each with its new load per core.

    A job takes its runnable tasks along; if those are unknown, the number of cores that it keeps busy.
    """
    jobs = {job.id: job for job in view.jobs}
    change: dict[int, float] = {}
    for row in plan.rows:
        job = jobs.get(row.job)
        if job is not None and row.dest is not None and row.state is not Leaving.STAYS and row.dest != job.node:
            tasks = job.load if job.load is not None else (job.cpu_percent or 0.0) / 100.0
            change[job.node] = change.get(job.node, 0.0) - tasks
            change[row.dest] = change.get(row.dest, 0.0) + tasks
    known = [node for node in view.nodes if node.number in change and node.state is not NodeState.LOST]
    return [(node, max(0.0, node.sample.load + change[node.number] / (node.sample.cores or 1.0))) for node in known]


def summary(name: str, plan: DrainView | None, safe: bool = True) -> str:
    """Describe the plan for draining node `name`: how many jobs leave, which stay, and the effect on its jobs away."""
    if plan is None:
        return f"Asking where the jobs of {name} could go …"
    stay, away = ([row.name for row in plan.staying if row.away == is_away] for is_away in (False, True))
    go = len(plan.rows) - len(plan.staying)
    if not go and not stay:
        text = f"No job runs on {name}. None will come or start there until it is undrained."
    elif not stay:
        text = f"{fmt.count(go, 'job')} leave {name}, about {fmt.about(plan.expected_s)}."
        text += " Then it is safe to reboot." * (safe and not away and not plan.dependent and not plan.daemons)
        text = text.replace("1 job leave ", "1 job leaves ")
    else:
        text = f"{go} of {fmt.count(go + len(stay), 'job')} can leave {name}, about {fmt.about(plan.expected_s)}."
        text += f" {name} is not empty until the others are dealt with: {fmt.some(stay)}."
    if away:
        text += f" A reboot would lose {fmt.count(len(away), 'job')} on other nodes: {fmt.some(away)}."
    if plan.pausing:
        text += f" {pausing_words(plan, most=3)}"
    if (free := plan.away - plan.bound) > 0:
        text += f" {fmt.count(free, 'job')} of {name} on other nodes {'keeps' if free == 1 else 'keep'} running."
    if plan.networks:
        text += f" The connections of {fmt.count(plan.networks, 'job')} with --net home break when {name} goes off."
    return text


class UndrainDialog(Confirm):
    """Asks whether to undrain a node, which lets it accept jobs again and brings its drained jobs back."""

    BAR = "move"
    WIDTH, HEIGHT = 76, 11

    def __init__(self, node: NodeView) -> None:
        super().__init__()
        self.node = node
        self.back = "The jobs that its drain sent away come back."

    def arrived(self, drained: DrainView) -> None:
        """Show which jobs an undrain would bring back: those still on the node to which the drain moved them."""
        where = {job.id: job.node for job in live_jobs(self.om.view)} if self.om.view else {}
        rows = [row for row in drained.rows if row.state is Leaving.LEFT and where.get(row.job, 0) == row.dest]
        if rows:
            self.back = f"{fmt.count(len(rows), 'job comes', 'jobs come')} back: {fmt.some([row.name for row in rows])}"
            frozen = max(row.freeze_s for row in rows)
            self.back += f", frozen about {fmt.about(frozen)}." if frozen else "."
            self.redraw()

    def draw(self, sheet: Sheet) -> None:
        sheet.put(3, 1, f"Undrain {self.node.name}?", "text b")
        sheet.paragraph(3, 3, f"{self.back} New jobs and guests may come again.", sheet.width - 7, 4)
        buttons(sheet, sheet.height - 3, "Cancel", "Yes, undrain", on_no=self.on_no)
