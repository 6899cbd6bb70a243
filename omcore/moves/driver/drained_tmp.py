"""Finds the temporary directories that a job cannot keep when it leaves a drained home: a reboot would lose it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from omcore.capture.temp_files.home_search import place_of
from omcore.common.text import clean
from omcore.files.places.table import TEMPORARY
from omcore.files.service.server import kept_tmp
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.moves.driver.home_files import HomeFiles
from omcore.preflight.needs import Needs
from omcore.preflight.table import row_of
from omcore.types import Check, JobId

_HOLDS_S = 2.0  # a forecast asks once for each node


class DrainedTmp:
    """Answers that for the jobs of this home."""

    def __init__(self, jobs: Jobs, home_files: HomeFiles) -> None:
        self._jobs, self._home_files = jobs, home_files
        self._searches: dict[JobId, tuple[float, asyncio.Future[str]]] = {}

    async def copied(self, needs: Needs, home: HomeJob | None, forecast: bool) -> dict[str, str]:
        """Return those directories, each with the reason.  `forecast`: of a drain that has not begun."""
        if not (forecast or self._jobs.going_down or self._jobs.context.settings.drain):
            return {}
        reasons = {place_of(path): f"it uses the deleted file {path}" for path in needs.deleted}
        reasons |= {place_of(path): f"it holds a lock on {path}" for path in needs.locked}
        if home is not None and kept_tmp.PLACE not in reasons and (tree := await self._too_large(home)):
            reasons[kept_tmp.PLACE] = f"it may need {clean(tree, 200)}, which is too large to be kept here"
        return {place: why for place, why in reasons.items() if place in TEMPORARY}

    async def _too_large(self, home: HomeJob) -> str:
        now = self._jobs.context.now()
        self._searches = {job: known for job, known in self._searches.items() if now < known[0] + _HOLDS_S}
        if home.id not in self._searches:
            owner = self._jobs.permissions.as_user(self._home_files.owner(home)[1])
            named = frozenset(kept_tmp.named_trees(home.meta.command, home.meta.cwd))
            search = owner.do(kept_tmp.too_large, kept_tmp.Needed(self._home_files.began_ns(home), named))
            self._searches[home.id] = now, asyncio.ensure_future(search)
        return await asyncio.shield(self._searches[home.id][1])


def losses(copied: dict[str, str], apart: tuple[str, ...]) -> Iterator[Check]:
    """Name the loss for each of these directories that is `apart` at the destination."""
    row = row_of("tmp_parted")
    for place in filter(copied.__contains__, apart):
        yield Check.warning(row.code, row.text.format(owner=place, thing=copied[place]), row.hint, loss=True)
