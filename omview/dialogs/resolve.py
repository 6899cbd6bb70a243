"""The dialog for a job in doubt: when it was frozen, where its copy is, and the choices. None is preselected."""

from __future__ import annotations

import time

from textual import events

from omcore.types import ClusterView, DoubtView, JobView
from omview import format as fmt
from omview.dialogs.base import Question, buttons
from omview.model.cluster import job_label, node_name
from omview.widgets.sheet import Hit, Ink, Sheet


class DecideDialog(Question[str]):
    """Asks how to resolve a job in doubt. The result is the choice's keyword, or None to change nothing."""

    on_no: bool | None = None
    BAR = "bad"
    WIDTH, HEIGHT = 84, 17

    def __init__(self, job: JobView, doubt: DoubtView, view: ClusterView) -> None:
        super().__init__()
        self.job, self.doubt, self.view = job, doubt, view
        self.at: int | None = None

    @property
    def ready(self) -> bool:
        return self.at is not None

    def answer(self) -> str:
        assert self.at is not None
        return self.doubt.choices[self.at].word

    def action_choose(self, step: int) -> None:
        """Select the previous or next choice."""
        last = len(self.doubt.choices) - 1
        if last < 0:
            return
        self.at = (0 if step > 0 else last) if self.at is None else max(0, min(last, self.at + step))
        self.redraw()

    def on_key(self, event: events.Key) -> None:
        """Select a choice by its digit."""
        if event.key.isdecimal() and 1 <= int(event.key) <= len(self.doubt.choices):
            event.stop()
            self.at = int(event.key) - 1
            self.redraw()

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "choice" and isinstance(hit[1], int):
            self.at = hit[1]
            self.redraw()

    def draw(self, sheet: Sheet) -> None:
        doubt, width = self.doubt, sheet.width - 7
        what = " waits for a node that does not answer" if doubt.waits else " is in doubt"
        if doubt.runs:
            what = " runs, but its home is not responding"
        elif doubt.unheard_s is not None:
            what = " may be lost"
        head: Ink = [(fmt.cut_middle(job_label(self.job), 24), "move b"), (what, "text b"), (".", "text b")]
        sheet.ink(3, 1, head)
        y = sheet.paragraph(3, 3, f"{doubt.text}.", width, 4)
        where = node_name(self.view, doubt.holder)
        facts = [f"runs on {where}" if doubt.runs else f"stopped copy on {where}"]
        if doubt.cut_age_s is not None:
            then = time.strftime("%H:%M:%S", time.localtime(self.om.clock() - doubt.cut_age_s))
            facts.insert(0, f"frozen at {then}, {fmt.age(doubt.cut_age_s)} ago")
        if doubt.unheard_s is None:
            sheet.put(3, y, fmt.cut("   ".join(facts), width), "muted")
            y += 1
        y += 1
        for index, choice in enumerate(doubt.choices):
            lines = fmt.wrap(f"{choice.meaning}.", width - 14, 3)
            if index == self.at:
                sheet.fill(2, y, sheet.width - 4, len(lines), "sel")
            sheet.hit(2, y, sheet.width - 4, len(lines), "choice", index)
            sheet.right(4, y, [(str(index + 1), "accent b")])
            sheet.put(6, y, fmt.cut(choice.word, 11), "text b")
            for number, line in enumerate(lines):
                sheet.put(18, y + number, line, "bad" if choice.word == "drop" else "text")
            y += len(lines)
        chosen = "choose one first" if self.at is None else f"Yes, {doubt.choices[self.at].word}"
        buttons(sheet, sheet.height - 3, "Cancel", chosen, on_no=self.on_no)
