"""The keys that write a job to the disk and bring it back: checkpoints, suspend and resume."""

from __future__ import annotations

from omcore.protocol.requests import Restore, Resume, Suspend
from omcore.text import clean
from omcore.types import JobView, RestorePlan
from omview import format as fmt
from omview.context import AppContext
from omview.dialogs.base import Confirm, buttons
from omview.model.cluster import job_label
from omview.widgets.sheet import Ink, Sheet

SHOWN = 5


class RestoreDialog(Confirm):
    """Says what a restart costs, and what the user vouches for."""

    BAR = "bad"
    WIDTH, HEIGHT = 80, 15

    def __init__(self, job: JobView, plan: RestorePlan) -> None:
        super().__init__()
        self.job, self.plan = job, plan

    def draw(self, sheet: Sheet) -> None:
        name, y = fmt.cut_middle(job_label(self.job), 30), 3
        sheet.ink(3, 1, [("Let ", "text b"), (name, "move b"), (" go on from its checkpoint?", "text b")])
        for text, ink in ((self.plan.text, "text"), (self.plan.risk, "bad")):
            for line in fmt.wrap(clean(text, 600), sheet.width - 7, 4) if text else ():
                sheet.put(3, y, line, ink)
                y += 1
            y += 1
        buttons(sheet, sheet.height - 3, "No, leave it", "Yes, go on", on_no=self.on_no)


async def take(om: AppContext, job: JobView) -> None:
    """Take a checkpoint now."""
    om.sentence(f"checkpoint {job.id}", f"Taking a checkpoint of {job_label(job)} …")
    om.sentence(f"checkpoint {job.id}", await om.feed.client.checkpoint(job.id))


async def suspend_or_resume(om: AppContext, job: JobView) -> None:
    """Suspend a running job, or resume a suspended one."""
    client, key = om.feed.client, f"suspend {job.id}"
    om.sentence(key, f"{'Resuming' if job.suspended else 'Suspending'} {job_label(job)} …")
    om.sentence(key, await (client.resume(Resume(job.id)) if job.suspended else client.suspend(Suspend(job.id))))


async def show(om: AppContext, job: JobView) -> None:
    """List the job's newest checkpoints in a note."""
    kept = [one for one in await om.feed.client.checkpoints() if one.job == job.id]
    lines: list[Ink] = [[(f"{fmt.cut_middle(job_label(job), 24)} has {fmt.count(len(kept), 'checkpoint')}", "text b")]]
    for one in kept[:SHOWN]:
        facts = f"  {fmt.age(one.age_s)} ago  {fmt.size(one.size_bytes)}  "
        lines.append([(str(one.number), "accent b"), (facts, "text"), (fmt.cut(" ".join(one.kept_on), 26), "muted")])
    om.toast(f"checkpoint {job.id}", lines, spec="accent")


async def ask_restore(om: AppContext, job: JobView) -> None:
    """Ask whether a lost job shall go on."""
    plan = await om.feed.client.restore(Restore(job.id, dry=True))

    async def restore() -> None:
        om.sentence(f"checkpoint {job.id}", f"Restoring {job_label(job)} …")
        om.sentence(f"checkpoint {job.id}", (await om.feed.client.restore(Restore(job.id, sure=bool(plan.risk)))).text)

    def answered(yes: bool | None) -> None:
        if yes:
            om.ask(restore(), "restore")

    om.push_screen(RestoreDialog(job, plan), answered)
