"""`omview drain --suspend`: suspends the jobs that could not leave a node; `undrain` resumes them."""

from __future__ import annotations

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.protocol.requests import Resume, Suspend
from omcore.types import DrainView, JobId, SuspendReason, replace
from omcore.types.losses import Accepted, for_job

REASON: SuspendReason = "for a drain"


class DrainToDisk:
    """Suspends and resumes the jobs that cannot leave a drained node. Prints each result unless `quiet` is set."""

    def __init__(self, quiet: bool) -> None:
        self._quiet = quiet
        self.suspended: list[JobId] = []
        self.resumed: list[JobId] = []
        self.failed = False

    async def suspend(self, client: Client, drained: DrainView, accept: Accepted = ()) -> DrainView:
        """Suspend the jobs that could not leave, and return the drain report without them."""
        rows = {row.job: row for row in drained.rows}
        left = {job.id: job.part_of for job in (await client.snapshot()).jobs if job.part_of}
        for row in drained.staying:
            whole = row.job
            for _ in left:  # a part is suspended with its job
                whole = left.get(whole, whole)
            try:
                if whole not in self.suspended:
                    self._say(await client.suspend(Suspend(whole, reason=REASON, accept=for_job(whole, accept))))
                    self.suspended.append(whole)
            except OmError as error:
                rows[row.job] = replace(row, why=error.text.rstrip("."), hint=error.hint)
            else:
                del rows[row.job]
        asleep = {row.name for row in drained.rows if row.job not in rows} - {row.name for row in rows.values()}
        pausing = tuple(name for name in drained.pausing if name not in asleep)
        drained = replace(drained, rows=tuple(rows.values()), pausing=pausing)
        return replace(drained, late=drained.late and bool(drained.staying))

    def foresee(self, plan: DrainView) -> None:
        """Name the jobs that `suspend` would try."""
        if plan.staying:
            self._say(f"--suspend would then try to suspend: {', '.join(row.name for row in plan.staying)}")

    async def resume(self, client: Client, node: int) -> None:
        """Resume the jobs that `drain --suspend` suspended and whose home is `node`."""
        for job in (await client.snapshot()).jobs:
            if job.suspended == REASON and job.home == node:
                try:
                    self._say(await client.resume(Resume(job.id, "home")))
                    self.resumed.append(job.id)
                except OmError as error:
                    self.failed = True
                    click.echo(clean(f"omview: {job.name} stays suspended: {error.text} {error.hint}", 1000), err=True)

    def _say(self, text: str) -> None:
        if not self._quiet:
            click.echo(clean(text, 1000))
