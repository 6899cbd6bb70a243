"""The keys that write a job to the disk and bring it back: checkpoints, suspend and resume."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.protocol.requests import Restore, Resume, Suspend
from omcore.types import CheckpointView, JobView, RestorePlan
from omview import format as fmt
from omview.commands import key_for
from omview.context import AppContext, confirm
from omview.dialogs.base import Confirm, ConfirmAction, Question, buttons, choice_row
from omview.dialogs.text_input import draw_keys
from omview.model.cluster import job_label, restorable_jobs
from omview.widgets.sheet import Hit, Sheet


class CheckpointsDialog(Question[int]):
    """Lists a job's checkpoints. The result is the number of the checkpoint to restore."""

    on_no: bool | None = False  # Enter takes the row at once, because `RestoreDialog` asks next

    def __init__(self, job: JobView, kept: list[CheckpointView], *, lost: bool) -> None:
        super().__init__()
        self.job, self.kept, self.lost = job, kept, lost
        self.at = 0

    def wanted(self) -> tuple[int, int]:
        return 80, 10 + len(self.kept)

    @property
    def ready(self) -> bool:
        return self.lost

    def answer(self) -> int:
        return self.kept[self.at].number

    def action_switch(self) -> None:
        """Do nothing; there are no buttons."""

    def action_choose(self, step: int) -> None:
        self.at = max(0, min(len(self.kept) - 1, self.at + step))
        self.redraw()

    def clicked(self, hit: Hit) -> None:
        if isinstance(hit[1], int):
            self.action_choose(hit[1] - self.at)

    def draw(self, sheet: Sheet) -> None:
        width, room = sheet.width - 6, max(1, sheet.height - 10)
        sheet.ink(3, 1, [("Checkpoints of ", "text b"), (fmt.cut_middle(job_label(self.job), 30), "move b")])
        row = "{:>6}  {:>9}  {:>9}  {}".format
        sheet.put(3, 3, row("number", "age", "size", "stored on"), "faint")
        first = max(0, self.at - room + 1)
        for index, one in enumerate(self.kept[first : first + room], first):
            y = 4 + index - first
            choice_row(sheet, y, ("checkpoint", index), selected=index == self.at)
            text = row(one.number, fmt.age(one.age_s), fmt.size(one.size_bytes), " ".join(one.kept_on))
            sheet.put(3, y, fmt.cut(text, width), "text")
        sheet.paragraph(3, sheet.height - 5, clean(self._note(), 400), width, 2, "muted")
        draw_keys(sheet, [("↑↓", "select"), *[("enter", "restore …")] * self.lost, ("esc", "close")])

    def _note(self) -> str:
        one = self.kept[self.at]
        if not one.goes_on:
            return one.why_not or "Only a lost job can be restored." * (not self.lost)
        when = "" if self.lost else " if the job is lost"
        return f"Can be restored on {fmt.some(one.goes_on)}{when}."


class RestoreDialog(Confirm):
    """Confirms a restore, showing its cost and the risk that the user accepts."""

    WIDTH = 80

    def __init__(self, job: JobView, plan: RestorePlan) -> None:
        super().__init__()
        self.job, self.plan = job, plan
        self.BAR = "bad" if plan.risk else "move"

    def wanted(self) -> tuple[int, int]:
        return self.WIDTH, 6 + sum(len(lines) + 1 for lines, _ in self._paragraphs(self.WIDTH))

    def _paragraphs(self, width: int) -> list[tuple[list[str], str]]:
        texts = ((self.plan.text, "text"), (self.plan.risk, "bad"))
        return [(fmt.wrap(clean(text, 600), width - 7, 4), ink) for text, ink in texts if text]

    def draw(self, sheet: Sheet) -> None:
        name, y = fmt.cut_middle(job_label(self.job), 30), 3
        sheet.ink(3, 1, [("Restore ", "text b"), (name, "move b"), (" from a checkpoint?", "text b")])
        for lines, ink in self._paragraphs(sheet.width):
            for line in lines:
                sheet.put(3, y, line, ink)
                y += 1
            y += 1
        buttons(sheet, sheet.height - 3, "Cancel", "Yes, restore", on_no=self.on_no)


async def take(om: AppContext, job: JobView) -> None:
    """Take a checkpoint now."""
    om.sentence(f"checkpoint {job.id}", f"Taking a checkpoint of {job_label(job)} …")
    om.sentence(f"checkpoint {job.id}", await om.feed.client.checkpoint(job.id))


def suspend_or_resume(om: AppContext, job: JobView) -> None:
    """Resume a suspended job.  Ask before suspending one: in htop this key only pauses the display."""
    if job.suspended:
        om.ask(_suspend_or_resume(om, job), "resume")
    else:
        effect = f"This writes the job to disk and frees its memory. Press {key_for('job.suspend')} to resume it."
        confirm(om, ConfirmAction("Suspend", job_label(job), effect), lambda: _suspend_or_resume(om, job), "suspend")


async def _suspend_or_resume(om: AppContext, job: JobView) -> None:
    client, key = om.feed.client, f"suspend {job.id}"
    om.sentence(key, f"{'Resuming' if job.suspended else 'Suspending'} {job_label(job)} …")
    om.sentence(key, await (client.resume(Resume(job.id)) if job.suspended else client.suspend(Suspend(job.id))))


async def show(om: AppContext, job: JobView) -> None:
    """List the job's checkpoints; if it is lost, offer to restore the chosen one."""
    kept = [one for one in await om.feed.client.checkpoints() if one.job == job.id]
    if not kept:
        om.sentence(f"checkpoint {job.id}", f"No checkpoint of {job_label(job)} was found.")
        return

    def chosen(number: int | None) -> None:
        if number is not None:
            om.ask(ask_restore(om, job, number), "plan")

    lost = om.view is not None and any(one.id == job.id for one in restorable_jobs(om.view))
    om.push_screen(CheckpointsDialog(job, kept, lost=lost), chosen)


async def ask_restore(om: AppContext, job: JobView, number: int = 0) -> None:
    """Ask whether to restore a lost job from the checkpoint with this number; 0 is the newest."""
    plan = await om.feed.client.restore(Restore(job.id, number, dry=True))

    async def restore() -> None:
        om.sentence(f"checkpoint {job.id}", f"Restoring {job_label(job)} …")
        done = await om.feed.client.restore(Restore(job.id, number, sure=bool(plan.risk)))
        om.sentence(f"checkpoint {job.id}", done.text)

    confirm(om, RestoreDialog(job, plan), restore, "restore")
