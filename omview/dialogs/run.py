"""The dialog that starts a new job: its command, its node, and the engine's response."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.errors import OmError, UsageError
from omcore.language.ports import parse_ports
from omcore.types import JobId, JobPort, NodeState, NodeView, Resources, RunSpec, replace
from omview import format as fmt
from omview import net_consent
from omview.commands import key_for
from omview.context import AppContext
from omview.dialogs.base import Confirm, buttons
from omview.dialogs.prompt import Prompt
from omview.dialogs.text_input import ChosenDialog, draw_keys
from omview.model import typed
from omview.model.output_lines import Printed
from omview.widgets.sheet import Hit, Sheet
lazy from omview.terminal.caller import make_spec

AT_ONCE_S = 2.0  # a job that ends within this time is reported with its last line of output
NETS = {
    "": "as configured",
    "home": "home: its connections move with it",
    "host": "host: that of the node where it runs",
    "none": "none: only its own loopback",
}
EXAMPLE = "make -j8 all"
Place = tuple[str, str, str, str]
"""A row of the node list: the value for the engine, the name, its load, and why it is unavailable."""


class HomeNetDialog(Confirm):
    """Asks for the user's consent before their first job with `--net home` in this cluster."""

    BAR = "busy"
    WIDTH, HEIGHT = 76, 10

    def draw(self, sheet: Sheet) -> None:
        sheet.paragraph(3, 1, net_consent.RISK, sheet.width - 7, 3)
        sheet.put(3, 4, net_consent.QUESTION, "text b")
        buttons(sheet, sheet.height - 3, "Cancel", "Yes, start it", on_no=self.on_no)


class RunDialog(ChosenDialog[None]):
    """Asks for a command and a node to run it on. Stays open until the engine has started the job."""

    WIDTH, HEIGHT = 90, 24
    LONGEST = 4000
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("enter", "start", show=False),
        Binding("tab", "queue", show=False),
        Binding("ctrl+t", "name", show=False),
        Binding("ctrl+r", "request", show=False),
        Binding("ctrl+k", "network", show=False),
        Binding("ctrl+o", "ports", show=False),
    ]

    def __init__(self, nodes: tuple[NodeView, ...], here: int) -> None:
        """Create the dialog. `nodes` is a snapshot, so rows do not shift; `here` is the connected node's number."""
        super().__init__()
        self.best, self.error, self.asked = "", "", False
        self.net, self.queued = "", False
        self.ports: tuple[JobPort, ...] = ()
        self.job_name, self.request = "", Resources()
        self.directory = "it has been removed"
        with suppress(FileNotFoundError):
            self.directory = os.getcwd()
        own = [node for node in nodes if node.number == here]
        others = [node for node in nodes if node.number != here]
        others.sort(key=lambda node: (bool(_why_not(node)), node.sample.load / (node.sample.speed or 1.0)))
        self._here = here
        self.home = own[0].name if own else "this node"
        self.places: list[Place] = [("best", "best", "", "")]
        self.places += [("", node.name, "this node, " + _figures(node), "") for node in own]
        # Node numbers are unique; names may not be.
        self.places += [(str(node.number), node.name, _figures(node), _why_not(node)) for node in others]

    def count(self) -> int:
        return len(self.places)

    def typed(self) -> None:
        self.error = ""

    def on_mount(self) -> None:
        super().on_mount()
        self.om.ask(self._find_best(), "best")

    async def _find_best(self) -> None:
        with suppress(OmError):  # on failure, the best node is not named
            found = await self.om.feed.client.best()
            self.best = found[0].name if found else ""
            if self.is_current:
                self.redraw()

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "place" and isinstance(hit[1], int):
            self.at = hit[1]
            self.redraw()

    def action_queue(self) -> None:
        """Choose whether the job starts at once or waits for a free core."""
        self.queued, self.request = not self.queued, Resources()
        self.redraw()

    def action_name(self) -> None:
        """Ask for the job's name."""

        def answered(name: str | None) -> None:
            self.job_name = self.job_name if name is None else name
            self.redraw()

        about = "Commands such as omview logs take it. Without one, the job is named after its program."
        self.om.push_screen(Prompt("Name of the job", about, "accept", str), answered)

    def action_request(self) -> None:
        """Ask for the cores and the memory that the job needs.  The queue reserves them."""

        def answered(request: Resources | None) -> None:
            if request is not None:
                self.request, self.queued = request, self.queued or bool(request)
                self.redraw()

        about = "For example: 4 8G. The job is queued until a node has that much free."
        self.om.push_screen(Prompt("Cores and memory that the job needs", about, "accept", typed.request), answered)

    def action_network(self) -> None:
        """Choose the next kind of network."""
        kinds = list(NETS)
        self.net, self.ports = kinds[(kinds.index(self.net) + 1) % len(kinds)], ()
        self.redraw()

    def action_ports(self) -> None:
        """Ask which of the home's ports to forward to the job. Forwarding implies the home network."""

        def answered(ports: tuple[JobPort, ...] | None) -> None:
            if ports is not None:
                self.net, self.ports = "home" if ports else self.net, ports
                self.redraw()

        question, about = f"Ports of {self.home} to forward to the job", "For example: 8080 9000:80 127.0.0.1:5000"
        self.om.push_screen(Prompt(question, about, "accept", lambda text: parse_ports(text.split())), answered)

    def _agreed(self, yes: bool | None) -> None:
        if yes and self.om.view is not None:
            net_consent.remember(self.om.view)
            self.action_start(agreed=True)

    def action_start(self, agreed: bool = False) -> None:
        """Start the typed command, or show why it is invalid."""
        if self.asked:
            return
        try:
            words, name = typed.command(self.text, _shell())
        except UsageError as error:
            self.error = f"{error.text} {error.hint}."
        else:
            if words and self.net == "home" and not agreed and self.om.view and net_consent.is_needed(self.om.view):
                self.om.push_screen(HomeNetDialog(), self._agreed)
            elif words:
                self.asked, self.error = True, ""
                self.om.ask(self._start(words, self.job_name or name, self.places[self.at][0]), "run")
        self.redraw()

    def _needs(self) -> Resources:
        return replace(self.request, cores=self.request.cores or 1)

    async def _start(self, words: tuple[str, ...], name: str, on: str) -> None:
        try:
            spec = _spec(words, name, on)
            if self.queued:  # to the queue, no node means any node
                spec = replace(spec, queue=self._needs(), mem_bytes=self.request.mem_bytes, on=on or str(self._here))
            if self.net:
                spec = replace(spec, net=self.net, net_chosen=True, ports=tuple(port.word for port in self.ports))
            begun = await self.om.feed.client.start(spec)
        except OmError as error:
            self.asked, self.error = False, fmt.with_hint(error.text, error.hint)
            if not self.is_current:  # closed meanwhile
                raise
            self.redraw()
            return
        if self.is_current:
            self.dismiss(None)
        name, seen = begun.name or words[0], ""
        if spec.queue:
            self.om.sentence(f"run {begun.job}", f"{name} is queued. {key_for('go.jobs')} shows it.")
            return
        if self.om.current_mode != "processes":  # on that screen, the cursor must stay on its row
            self.om.chosen_job, seen = begun.job, f" {key_for('go.processes')} shows it."
        self.om.just_run = begun.job, name
        self.om.sentence(f"run {begun.job}", f"{name} is started.{seen} {_to_output(self.om)}")
        await _tell_early_end(self.om, begun.job, name)

    def draw(self, sheet: Sheet) -> None:
        width = sheet.width - 6
        sheet.put(3, 1, "Run a new job", "text b")
        sheet.right(sheet.width - 3, 1, [(f"a job with its home on {fmt.cut_middle(self.home, 20)}", "faint")])
        shown = self.text if fmt.cells(self.text) < width - 10 else "…" + self.text[-(width - 12) :]
        self.draw_input(sheet, 3, ("command  ", "muted"), shown, (EXAMPLE, "faint"))
        sheet.put(3, 4, "─" * width, "line")
        text, spec = self._said()
        sheet.paragraph(3, 5, text, width, 2, spec)
        net = f"home, ports {' '.join(port.word for port in self.ports)}" if self.ports else NETS[self.net]
        start = f"queued: when {self._needs()} {'are' if self._needs() != Resources(1) else 'is'} free"
        rows = (
            ("directory", self.directory, False, ""),
            ("name", self.job_name or "that of its program", bool(self.job_name), "ctrl+t"),
            ("needs", str(self.request) if self.request else "no cores or memory stated", bool(self.request), "ctrl+r"),
            ("start", start if self.queued else "at once", self.queued, "tab"),
            ("network", net, bool(self.net), "ctrl+k"),
        )
        for y, (label, value, chosen, key) in enumerate(rows, 7):
            sheet.put(3, y, label, "muted")
            sheet.put(14, y, fmt.cut_middle(value, width - 19), "text b" if chosen else "faint" if key else "text")
            if key:
                sheet.right(sheet.width - 3, y, [(key, "accent b")])
                sheet.hit(3, y, width, 1, "key", key)
        sheet.title(3, 12, width, "Where", [("↑ ↓", "accent b")])
        for row, index in enumerate(self.seen(sheet.height - 16), 13):
            _, name, figures, why_not = self.places[index]
            if index == self.at:
                sheet.fill(2, row, sheet.width - 4, 1, "sel")
                sheet.put(2, row, "▌", "accent")
            sheet.hit(2, row, sheet.width - 4, 1, "place", index)
            sheet.put(4, row, fmt.cut_middle(name, 22), "muted" if why_not else "text b")
            if index == 0:
                figures = f"now {self.best}" if self.best else "where it would run fastest"
            sheet.put(28, row, fmt.cut(why_not or figures, sheet.width - 31), "busy" if why_not else "muted")
        draw_keys(
            sheet,
            (("enter", "start"), ("ctrl+o", "ports"), ("esc", "clear, close")),
        )

    def _said(self) -> tuple[str, str]:
        if self.error:
            return self.error, "busy"
        if self.asked:
            return "Starting it …", "muted"
        if typed.needs_shell(self.text):
            return f"{_shell()} reads this line. All that it starts is one job.", "muted"
        return "It outlives this terminal and can move. Its output is saved.", "muted"


def _shell() -> str:
    return os.environ.get("SHELL") or "/bin/sh"


def _to_output(om: AppContext) -> str:
    first = f"{key_for('go.jobs')}, then " if om.current_mode == "cluster" else ""
    return f"Its output: {first}{key_for('job.output')}"


async def _tell_early_end(om: AppContext, job: JobId, name: str) -> None:
    printed = Printed()
    with suppress(TimeoutError, OmError):  # the job is still running, or its output is unavailable
        async with asyncio.timeout(AT_ONCE_S):
            await om.feed.output(job, printed, 4096, 0.2)
        last = fmt.cut(printed.last_line().rstrip("."), 130)
        text = f"{name} ended at once{printed.how_ended()}" + (f": {last}. {_to_output(om)}" if last else ".")
        om.sentence(f"run {job}", text, spec="bad" if printed.status else "accent")


def _figures(node: NodeView) -> str:
    sample = node.sample
    free = fmt.gib(max(0, sample.mem_total_bytes - sample.mem_used_bytes))
    return f"load {fmt.load(sample.load)}, {free} GiB free"


def _why_not(node: NodeView) -> str:
    """Return why another node's job cannot start on `node`, or "" if it can."""
    if node.state is NodeState.LOST:
        return "it is not responding"
    return "" if node.can_guest else node.why_not or "it takes no guests"


def _spec(words: tuple[str, ...], name: str, on: str) -> RunSpec:
    """Build the RunSpec of `omview run --detach --on`, with default terminal settings instead of the app's."""
    return replace(make_spec(words, name=name, on=on, detach=True, tty=True), term=b"", ignored=(), blocked=())
