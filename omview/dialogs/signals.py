"""The signal menu: lists signals with their effects and asks for confirmation."""

from __future__ import annotations

import signal
from typing import ClassVar

from textual import events
from textual.binding import Binding, BindingType

from omcore.language.signals import signal_name
from omcore.types import ClusterView, JobView, ProcView
from omview import format as fmt
from omview.dialogs.base import Question, buttons, choice_row
from omview.dialogs.prompt import Prompt
from omview.model.cluster import job_label, node_name
from omview.model.typed import signal_number
from omview.widgets.sheet import Hit, Ink, Sheet

SIGNALS = (
    (signal.SIGTERM, "asks it to end, and lets it clean up"),
    (signal.SIGINT, "like ctrl+c in its terminal"),
    (signal.SIGHUP, "hangup; some programs reload their settings"),
    (signal.SIGSTOP, "stops it until it gets CONT"),
    (signal.SIGCONT, "continues a stopped process"),
    (signal.SIGUSR1, "defined by the program"),
    (signal.SIGUSR2, "defined by the program"),
    (signal.SIGQUIT, "it ends and leaves a core file"),
    (signal.SIGKILL, "it ends at once and loses what is not saved"),
)
CANCELLING = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGKILL)


class SignalDialog(Question[int]):
    """Asks which signal to send. The result is its number, or None if cancelled."""

    on_no: bool | None = None
    BAR = "bad"
    WIDTH, HEIGHT = 76, 19
    BINDINGS: ClassVar[list[BindingType]] = [Binding("slash", "other", show=False)]

    def __init__(self, job: JobView | None, proc: ProcView | None, view: ClusterView, warning: str = "") -> None:
        super().__init__()
        self.job, self.proc, self.view, self.warning = job, proc, view, warning
        self.signals: list[tuple[int, str]] = list(SIGNALS)
        self.queue = job.queue if job is not None else None
        if self.queue is not None:
            self.signals = [one for one in SIGNALS if one[0] in CANCELLING]
            waiting = fmt.count(self.queue.waiting, "waiting task") if self.queue.is_list else "the waiting job"
            self.warning = f"Each of these cancels {waiting}." if self.queue.waiting else ""
        self.at = 0

    def answer(self) -> int:
        return int(self.signals[self.at][0])

    def action_other(self) -> None:
        """Ask for any signal by its name, and choose it."""
        about = "Its name or number, such as WINCH, abrt, RTMIN+3 or 28."
        if self.queue is None:
            self.om.push_screen(Prompt("Another signal", about, "choose it", signal_number), self._add)

    def _add(self, number: int | None) -> None:
        if number is not None:
            self.signals, self.at = [*SIGNALS, (number, (signal.strsignal(number) or "").lower())], len(SIGNALS)
            self.redraw()

    def action_choose(self, step: int) -> None:
        """Select the previous or next signal."""
        self.at = max(0, min(len(self.signals) - 1, self.at + step))
        self.redraw()

    def on_key(self, event: events.Key) -> None:
        """Select a signal by the digit of its row."""
        if event.key.isdecimal() and 1 <= int(event.key) <= len(self.signals):
            event.stop()
            self.at = int(event.key) - 1
            self.redraw()

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "signal" and isinstance(hit[1], int):
            self.at = hit[1]
            self.redraw()

    def draw(self, sheet: Sheet) -> None:
        if self.job is not None:
            name, user, node = job_label(self.job), self.job.user, self.job.node
            pid, tail = self.job.pid, ", whole job"
        else:
            assert self.proc is not None
            name, user, node = self.proc.name, self.proc.user, self.proc.key.node
            pid, tail = self.proc.key.pid, ""
        tail += f" on {node_name(self.view, node)}"
        if self.queue is not None:
            tail = (
                f" and its {fmt.count(self.queue.running, 'running task')}" if self.queue.running else " in the queue"
            )
        ink: Ink = [
            ("Send a signal to ", "text b"),
            (fmt.cut_middle(name, 20), "move b"),
            (fmt.pid_suffix(pid), "faint"),
            (f"{tail}, user {user}", "muted"),
        ]
        sheet.ink(3, 1, ink)
        sheet.put(3, 2, fmt.cut(self.warning, sheet.width - 5), "bad b")
        if self.queue is None:
            sheet.ink(3, sheet.height - 2, [("/", "accent b"), (" another signal", "muted")])
        room = sheet.height - 6
        first = max(0, min(self.at - room + 1, len(self.signals) - room))
        for index, (number, text) in list(enumerate(self.signals))[first : first + room]:
            y = 3 + index - first
            choice_row(sheet, y, ("signal", index), selected=index == self.at)
            sheet.right(4, y, [(str(index + 1) if index < len(SIGNALS) else "/", "accent b")])
            ends = number in {signal.SIGKILL, signal.SIGQUIT, signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
            sheet.put(6, y, signal_name(number).removeprefix("SIG"), "text b")
            sheet.right(16, y, [(str(int(number)), "faint")])
            sheet.put(
                18,
                y,
                fmt.cut(text, sheet.width - 21),
                "bad" if number == signal.SIGKILL else "text" if ends else "muted",
            )
        buttons(sheet, sheet.height - 3, "Cancel", f"Yes, send {signal_name(self.answer())}", on_no=self.on_no)
