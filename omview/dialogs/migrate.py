"""The move dialog: shows the possible destinations with their forecasts, and asks for confirmation."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from textual import events
from textual.binding import Binding, BindingType

from omcore.types import (
    COPY_AHEAD,
    NO_CHOICE,
    Check,
    ClusterView,
    Files,
    Forecast,
    JobView,
    MoveChoice,
    MovePlan,
    ProcView,
    replace,
)
from omcore.types.losses import Accepted, word_for
from omcore.types.moves import WHOLE_TERMINAL
from omview import format as fmt
from omview.dialogs.base import Question, buttons, choice_row
from omview.model.cluster import job_label, node_name
from omview.widgets.bars import gain_bar, level, nice_top
from omview.widgets.sheet import Hit, Ink, Sheet

_FILE_CODES = frozenset(
    "file_missing file_mode file_size file_build cwd_missing home_files fuse_missing not_served".split()
)
_NEXT_FILES: dict[Files, Files] = {"auto": "check", "check": "home", "home": "auto"}
_TCP_CODES = frozenset({"tcp_established", "tcp_inside", "tcp_closes"})
Offer = tuple[str, Callable[[], object]]
"""The label of another thing to move, and the callback that opens its dialog."""


class MigrateDialog(Question[tuple[int, MoveChoice]]):
    """Asks where to move a job. The result is a node number and the move options, or None if cancelled.

    `to` is the preselected node. `ask` is called when the user changes an option, and must deliver a new plan to
    `arrived`; None if the move has no options. With `adopts`, `job` stands for a process that must be adopted first.
    """

    on_no: bool | None = None
    BAR = "move"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("f", "other('files')", show=False),
        Binding("c", "other('tcp')", show=False),
        Binding("p", "alone", show=False),
        Binding("a", "ancestor", show=False),
        Binding("s", "next", show=False),
    ]

    def __init__(
        self,
        job: JobView,
        view: ClusterView,
        to: int | None,
        ask: Callable[[MoveChoice], None] | None = None,
        *,
        adopts: bool = False,
    ) -> None:
        super().__init__()
        self.job, self.view, self.adopts, self.ask = job, view, adopts, ask
        self.alone: Offer | None = None  # to move just one process
        self.instead: Callable[[ProcView], object] | None = None  # callback to move the plan's ancestor
        self.next: Offer | None = None  # what else of a login session could move
        self.choice = NO_CHOICE
        self.asking = False  # waiting for a new plan after an option changed
        self.preferred = to
        self.plan: MovePlan | None = None
        self.able: list[Forecast] = []
        self.others: list[Forecast] = []
        self.here: Forecast | None = None
        self.at = 0
        self.no_target = ""  # why the requested node is unavailable; blocks the move while set
        self.shown: Accepted = ()  # accepts the losses that are on the screen
        self._typed = ""

    def arrived(self, plan: MovePlan) -> None:
        """Show the engine's move plan and enable the choice of a destination."""
        at = self.target.node if self.target is not None else self.preferred
        self.plan, self.asking = plan, False
        self.able = [target for target in plan.targets if target.ok]
        self.others = [target for target in plan.targets if not target.ok and target.node != plan.source]
        self.here = next((target for target in plan.targets if target.node == plan.source), None)
        self.at = 0
        wanted = int(self._typed) if self._typed else at
        if wanted is not None:
            self._want(wanted)
        if self.is_mounted:
            self.redraw()

    @property
    def target(self) -> Forecast | None:
        """The forecast for the selected destination; None if there is none."""
        return self.able[self.at] if self.able and not self.no_target else None

    def wanted(self) -> tuple[int, int]:
        if self.plan is None:
            rows = min(len(self.view.nodes), 9)
        else:
            rows = min(len(self.able), 8) + bool(self.here) + min(3, len(self.others)) + bool(self._options(self.plan))
        return (104 if self.size.width >= 108 else self.size.width), min(self.size.height, 22 + rows)

    def _want(self, node: int) -> None:
        """Select a node by number. If it is unavailable, select nothing, so that no other node is used by mistake."""
        refusing = next((target for target in self.others if target.node == node), None)
        place = next((index for index, target in enumerate(self.able) if target.node == node), None)
        self.no_target = ""
        if place is not None:
            self.at = place
        elif refusing is not None:
            self.no_target = f"{node_name(self.view, node)} refuses: {refusing.reason} {refusing.hint}".strip()
        elif self.here is not None and self.here.node == node:
            self.no_target = f"It runs on {node_name(self.view, node)} now."
        else:
            self.no_target = f"There is no node {node}."

    # ---- keys

    @property
    def ready(self) -> bool:
        return self.target is not None and not self.asking

    def answer(self) -> tuple[int, MoveChoice]:
        assert self.target is not None
        return self.target.node, self.choice

    def action_press(self) -> None:
        """Handle Enter as other dialogs do, but close the dialog if no node accepts the job."""
        if self.plan is not None and not self.able:
            self.action_no()
        else:
            super().action_press()

    def action_other(self, what: str) -> None:
        """Change an option of the move to its next value."""
        plan = self.plan
        if plan is None or self.ask is None or self.asking or what not in self._options(plan):
            return
        if what == "files":
            self.choice = replace(self.choice, files=_NEXT_FILES.get(plan.policy, "auto"))
        else:
            self.choice = replace(self.choice, tcp="refuse" if plan.tcp == "close" else "close")
        self.asking = True
        self.ask(self.choice)
        self.redraw()

    def action_alone(self) -> None:
        """Switch to a dialog that moves only the selected process instead of its whole job."""
        if self.alone is not None:
            self.dismiss(None)
            self.alone[1]()

    def action_next(self) -> None:
        """Switch to the dialog of the session's next shell, or back to its busiest program."""
        if self.next is not None:
            self.dismiss(None)
            self.next[1]()

    def action_ancestor(self) -> None:
        """Switch to a dialog that moves the ancestor which the plan offers."""
        if self.instead is not None and self.plan is not None and self.plan.ancestor is not None:
            self.dismiss(None)
            self.instead(self.plan.ancestor)

    def _options(self, plan: MovePlan) -> list[str]:
        """Return the options that would make a difference for this job."""
        if self.ask is None:
            return []
        codes = {check.code for target in plan.targets for check in target.checks} | {c.code for c in plan.checks}
        kept = plan.policy != "auto", plan.tcp != "refuse"
        wanted = codes & _FILE_CODES, codes & _TCP_CODES
        chosen = self.choice.files is not None, bool(self.choice.tcp)
        found = zip(("files", "tcp"), kept, wanted, chosen, strict=True)
        return [what for what, *reasons in found if any(reasons)]

    def action_choose(self, step: int) -> None:
        """Go to the target above or below."""
        self._typed = ""
        if self.able:
            self.at = max(0, min(len(self.able) - 1, self.at + step)) if not self.no_target else self.at
            self.no_target = ""
            self.redraw()

    def on_key(self, event: events.Key) -> None:
        """Choose a node by the digits of its number, even before the engine's plan has arrived."""
        if event.key.isdecimal():
            event.stop()
            numbers = {str(node.number) for node in self.view.nodes}
            longer = self._typed + event.key
            self._typed = longer if any(number.startswith(longer) for number in numbers) else event.key
            if self.plan is not None:
                self._want(int(self._typed))
                self.redraw()

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "target" and isinstance(hit[1], int):
            self.at, self.no_target, self._typed = hit[1], "", ""
            self.redraw()

    # ---- drawing

    def draw(self, sheet: Sheet) -> None:
        roomy = sheet.height >= 26
        y = 1
        self._sentence(sheet, y)
        if self.plan is None:
            sheet.put(3, y + 3, f"Asking where {fmt.cut_middle(job_label(self.job), 24)} could go …", "muted")
            _close(sheet, sheet.height - 3, "Cancel")
            return
        y = self._targets(sheet, y + 3, self.plan)
        y = self._draw_options(sheet, y, self.plan) + 1
        if self.no_target:
            y = sheet.paragraph(3, y, self.no_target, sheet.width - 6, 3, "busy") + 1
        elif self.target is not None:
            y = self._timeline(sheet, y, self.target) + (1 if roomy or sheet.height >= 24 else 0)
        bottom, self.shown = sheet.height - 3, ()
        for check in self._checks(self.plan, bottom - y - (1 if roomy else 0), sheet.width - 8):
            if y >= bottom:
                break
            sign, spec = ("✓", "accent") if check.ok else ("×", "bad") if check.fatal else ("!", "busy b")
            sheet.put(3, y, sign, spec)
            self.shown += (word_for(check),) if check.loss else ()
            y = sheet.paragraph(5, y, _words(check), sheet.width - 8, max(1, min(3, bottom - y)))
        if self.target is not None and not self.asking:
            buttons(sheet, bottom, "Cancel", "Yes, move it", on_no=self.on_no)
        else:
            _close(sheet, bottom, "Cancel" if self.able else "Close")
        if self.instead is not None and (above := self.plan.ancestor) is not None:
            offer = fmt.cut(f"move it with {fmt.with_pid(above.name, above.key.pid)}", sheet.width - 20)
            sheet.hit(3, bottom, fmt.cells(offer) + 2, 1, "key", "a")
            sheet.ink(3, bottom, [("a ", "accent b"), (offer, "text b")])
        elif self.able and sheet.width >= 76:
            keys: Ink = [("↑↓", "accent b"), (" or ", "muted"), ("digit", "accent b"), (" node   ", "muted")]
            if self.on_no is None:
                keys += [("enter", "accent b"), (" select", "muted")]
            sheet.ink(3, bottom, keys)

    def _title(self, width: int) -> Ink:
        """Return "Move nap from node3 to node1 (home)?"."""
        job, room = self.job, min(24, (width - 42) // 3 + 2)
        way = f" from {fmt.cut_middle(node_name(self.view, job.node), room)}"
        if self.target is not None:
            home = " (home)" * (self.target.node == job.home)
            way += f" to {fmt.cut_middle(node_name(self.view, self.target.node), room)}{home}?"
        verb = "Adopt and move " if self.adopts else "Move "
        if self.plan is not None and not self.able:
            verb = "Cannot move "
        return [(verb, "text b"), (fmt.cut_middle(job_label(job), room), "move b"), (way, "text b")]

    def _sentence(self, sheet: Sheet, y: int) -> None:
        job = self.job
        end = sheet.ink(3, y, self._title(sheet.width))
        whose = f"PID {job.pid}, " * bool(job.pid) + f"user {job.user}"
        if end + fmt.cells(whose) + 6 <= sheet.width:
            sheet.right(sheet.width - 3, y, [(whose, "muted")])
        rss_bytes = self.plan.rss_bytes if self.plan is not None else job.rss_bytes
        facts = [f"{fmt.size(rss_bytes)} of memory"]
        if job.tasks:
            facts.append(fmt.count(job.tasks, "thread"))
        text = ", ".join(facts) + "."
        if self.plan is not None and any(check.code == WHOLE_TERMINAL for check in self.plan.checks):
            text += " Its window stays, and shows it as before."
        elif self.adopts:
            text += " Not a job yet: a deputy replaces it in its shell."
        elif job.part_of:
            text += " It moves alone; a deputy replaces it in its job."
        elif job.stdio == "pty" and self.alone is None:
            text += f" Its terminal stays on {node_name(self.view, job.home)}."
        x = sheet.ink(3, y + 1, [(fmt.cut(text, sheet.width - 6), "muted")]) + 3
        if self.alone is not None and (room := sheet.width - x - 5) > 0:
            offer = fmt.cut(f"move only {self.alone[0]}", room)
            sheet.hit(x, y + 1, fmt.cells(offer) + 2, 1, "key", "p")
            sheet.ink(x, y + 1, [("p ", "accent b"), (offer, "text")])
        if self.next is not None:
            offer = fmt.cut(self.next[0], sheet.width - 8)
            sheet.hit(3, y + 2, fmt.cells(offer) + 2, 1, "key", "s")
            sheet.ink(3, y + 2, [("s ", "accent b"), (offer, "text")])

    def _targets(self, sheet: Sheet, y: int, plan: MovePlan) -> int:
        wide = sheet.width >= 100
        bar_x, bar_width = 16, 12 if wide else 10 if sheet.width >= 76 else 0
        load_x = bar_x + bar_width + (1 if bar_width else -1)
        freeze = load_x + (44 if wide else 20)
        sheet.put(5, y, "node", "faint")
        sheet.put(bar_x if bar_width else load_x, y, "load now → after" if bar_width else "now → after", "faint")
        sheet.right(freeze, y, [("freeze", "faint")])
        if wide:
            sheet.right(load_x + 20, y, [("cores", "faint")])
            sheet.right(load_x + 34, y, [("memory free", "faint")])
        sheet.put(freeze + 3, y, "what would happen", "faint")
        scale = nice_top([target.load_with for target in plan.targets], 2.5)
        rows = max(1, min(8, sheet.height - 16 - min(1, len(self.others)) - bool(self._options(plan))))
        first = max(0, min(self.at - rows + 1, len(self.able) - rows))
        for index, target in list(enumerate(self.able))[first : first + rows]:
            y += 1
            choice_row(sheet, y, ("target", index), selected=index == self.at and not self.no_target)
            sheet.right(4, y, [(str(target.node), "accent b")])
            home = " ⌂" if target.node == self.job.home else ""
            sheet.put(5, y, fmt.cut_middle(node_name(self.view, target.node), 8) + home, "text b")
            if bar_width:
                gain_bar(
                    sheet, x=bar_x, y=y, width=bar_width, now=target.load_now, with_it=target.load_with, scale=scale
                )
            spec = level(target.load_with)
            sheet.ink(
                load_x,
                y,
                [
                    (f"{fmt.load(target.load_now):>4}", "muted"),
                    (" → ", "muted"),
                    (fmt.load(target.load_with), f"{spec} b"),
                ],
            )
            if wide:
                sheet.right(load_x + 20, y, [(fmt.cores(target.cores), "text")])
                sheet.right(load_x + 34, y, [(fmt.gib(target.mem_free_bytes), "text"), (" GiB", "text")])
            sheet.right(freeze, y, [(fmt.about(target.freeze_s), "text b")])
            best, verdict, room = target.best, target.verdict, sheet.width - freeze - 6
            if fmt.cells(verdict) > room:  # the row names the node already
                verdict = verdict.replace(f" {node_name(self.view, target.node)} gets", " gets")
            if fmt.cells(verdict) > room:  # the row also shows the home symbol
                verdict = verdict.removesuffix(", its home")
            sheet.put(freeze + 3, y, fmt.cut(verdict, room), "accent" if best else "muted")
        if self.here is not None and wide:
            y += 1
            sheet.put(5, y, fmt.cut_middle(node_name(self.view, self.here.node), 8), "faint")
            sheet.put(load_x, y, fmt.load(self.here.load_now), "faint")
            sheet.right(load_x + 20, y, [(fmt.cores(self.here.cores), "faint")])
            sheet.right(load_x + 34, y, [(fmt.gib(self.here.mem_free_bytes) + " GiB", "faint")])
            home = "it is here, and at home" if self.job.home == self.here.node else "it is here"
            sheet.put(freeze + 3, y, home, "faint")
        with_reason = [target for target in self.others if target.reason]  # the others would take it
        for refusing in with_reason[: 3 if sheet.height >= 26 else 1]:
            y += 1
            more = len(with_reason) - 1 if sheet.height < 26 else 0
            text = f"{node_name(self.view, refusing.node)} refuses: {refusing.reason} {refusing.hint}".strip()
            sheet.put(5, y, fmt.cut(text + (f" ({more} more)" if more else ""), sheet.width - 8), "muted")
        return y + 1

    def _draw_options(self, sheet: Sheet, y: int, plan: MovePlan) -> int:
        """Draw the move options with their keys and current values; return the next free row."""
        now: dict[str, tuple[str, str, str]] = {
            "files": ("f", "files ", plan.policy),
            "tcp": ("c", "connections ", plan.tcp),
        }
        ways = self._options(plan)
        if not ways:
            return y
        x = 3
        for what in ways:
            key, name, value = now[what]
            sheet.hit(x, y, len(key) + len(name) + len(value) + 1, 1, "key", key)
            x = sheet.ink(x, y, [(f"{key} ", "accent b"), (name, "muted"), (value, "text b")]) + 3
        if self.asking:
            sheet.put(x, y, "asking …", "muted")
        return y + 1

    def _timeline(self, sheet: Sheet, y: int, target: Forecast) -> int:
        name = fmt.cut_middle(node_name(self.view, target.node), 14)
        sheet.title(3, y, sheet.width - 6, f"If you move it to {name}", [("forecast", "faint")])
        width = sheet.width - 6
        parts = (
            ("check", 10, "calm"),
            (COPY_AHEAD, 18, "calm") if target.ahead_bytes else ("prepare", 12, "calm"),
            ("freeze", 10, "move"),
            ("ship", 6 if target.ahead_bytes else 12, "move"),
            ("restore", 12, "move"),
        )
        unit = width / 80
        x = 3
        edges: dict[str, int] = {}
        for word, share, spec in parts:
            size = max(len(word) + 1, int(share * unit)) - 1
            edges[word] = x
            sheet.put(x, y + 1, "━" * size, f"{spec} b")
            sheet.put(x, y + 2, word, "text" if spec == "move" else "muted")
            x += size + 1
        sheet.put(x, y + 1, "━" * (sheet.width - 3 - x), "guest b" if target.node != self.job.home else "own b")
        sheet.put(x, y + 2, "resume", "muted")
        sheet.put(3, y + 3, fmt.cut(f"runs on {node_name(self.view, self.job.node)}", edges["freeze"] - 5), "muted")
        sheet.put(edges["freeze"], y + 3, f"frozen about {fmt.about(target.freeze_s)}", "move b")
        sheet.put(x, y + 3, f"runs on {name}", "muted")
        return y + 4

    def _checks(self, plan: MovePlan, room: int, width: int) -> list[Check]:
        """Return the preflight checks to display in `room` rows. If space is short, passed checks share one line."""
        checks = [check for check in plan.checks if not check.ok]
        if self.target is not None:
            checks += [check for check in self.target.checks if not check.ok]
            if why := self.target.ahead_why_not:
                checks.append(Check.warning("ahead", f"Copy ahead is not expected to help: {why}"))
        fine = [check for check in plan.checks if check.ok]
        checks.sort(key=lambda check: (not check.fatal, check.code not in ("as_job", "cpu_one_way", "criu_one_way")))
        if len(checks) + len(fine) > max(1, min(room, 5)) and len(fine) > 1:
            fine = [Check.passed("fine", f"{len(fine)} of {len(fine) + len(checks)} checks passed.")]
        passed = [check for check in self.target.checks if check.ok] if self.target is not None else []
        first = [replace(check, ok=False, hint="") for check in passed if check.code == "home_files"]
        fine = [*(check for check in passed if check.code != "home_files"), *fine]
        fits = sum(len(fmt.wrap(_words(check), width, 3)) for check in (*first, *fine, *checks)) <= room
        rest = [*fine, *checks] if fits and not any(c.fatal for c in checks) else [*checks, *fine]
        return [*first, *rest][: max(0, room)]


def _words(check: Check) -> str:
    return check.text if check.ok else fmt.with_hint(check.text, check.hint)


def _close(sheet: Sheet, y: int, text: str) -> None:
    """Draw the only button of a dialog without a choice."""
    start = sheet.width - 4 - len(text) - 4
    sheet.fill(start, y, len(text) + 4, 1, "accent")
    sheet.put(start, y, f"  {text}  ", "bg b")
    sheet.put(start + 2, y + 1, "esc", "faint")
    sheet.hit(start, y, len(text) + 4, 1, "key", "escape")
