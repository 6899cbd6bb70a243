"""Brings a job and its parts to their home, and keeps them there while they are saved."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from omcore.checkpoints.saved.order import Order
from omcore.errors import NOT_RUNNING, MigrationError, NotMovable, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.progress import BY_SUSPENSION
from omcore.jobs.registry import Jobs
from omcore.jobs.waiting import until
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.options import HAS_GPUS
from omcore.protocol.requests import Migrate
from omcore.types import PACE, replace

SETTLE_S = 10.0
ENDING_S = 1.0
"""How long to wait for the end of a part that has failed to come home, in case that was the reason."""


class Gathering:
    """Brings a job and its parts home for one save.  Methods raise `OmError`."""

    def __init__(self, jobs: Jobs, migrator: Migrator, order: Order) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._migrator = migrator
        self._order = order
        self._kept: list[HomeJob] = []

    @contextlib.asynccontextmanager
    async def at_home(self) -> AsyncIterator[None]:
        """Bring the job home, and keep it and its processes there for the duration of the context."""
        try:
            self._check()
            await self._fetch(self._order.home)
            for part in self._parts():  # one that is just leaving is traced, which would fail the job's preflight
                await self._await_rest(part)
            self._check()
            yield
        finally:
            for one in self._kept:
                one.saving = one.terminal.saving = False

    async def parts(self) -> list[HomeJob]:
        """Bring the job's parts home and return them, parents before their children."""
        while away := [one for one in self._parts() if one not in self._kept and one.end is None]:
            for failure in await asyncio.gather(*map(self._fetch, away), return_exceptions=True):
                if failure is not None:
                    raise failure
        if not await until(self._context, lambda: all(map(self._runs, self._parts())), self._settle_s()):
            text = f"{self._order.failure}: one of its parts has ended, and the job has not read all of its output yet."
            raise Refused(text, "Try again later.")
        return self._parts()

    def _parts(self) -> list[HomeJob]:
        """Return all of the job's parts, including those that are leaving or ending."""
        found = [self._order.home]
        for one in found:  # grows
            found += self._jobs.parts_of(one.id)
        return found[1:]

    def _runs(self, part: HomeJob) -> bool:
        return part.end is None and self._jobs.running_pod(part.id) is not None

    def _settle_s(self) -> float:
        return SETTLE_S * self._context.patience()

    def _check(self) -> None:
        home, name, failure = self._order.home, self._order.home.meta.name, self._order.failure
        if home.suspended:
            raise Refused(f"{name} is suspended.", f"omview resume {name}")
        if home.end is not None:
            raise NotMovable(f"{name} has ended.", "See: omview jobs --all")
        if home.meta.part_of:
            raise Refused(f"{failure}: it is only a part of a job.", "Name the whole job.")
        if home.meta.request and home.meta.request.gpus:
            raise Refused(f"{failure}: {HAS_GPUS[0]}.", HAS_GPUS[1])
        if home.meta.ties.net not in ("host", "none"):
            text = f"{failure}: its network (--net {home.meta.ties.net}) cannot be stored."
            raise Refused(text, "Start it with --net host or --net none.")

    async def _fetch(self, one: HomeJob) -> None:
        order = self._order
        by, pace = (BY_SUSPENSION, replace(PACE, ahead=False)) if order.unasked else ("you", PACE)
        await self._await_rest(one)
        if one.runner != self._context.me and one.end is None:
            try:
                tcp = "" if order.wish.keep_running else order.wish.tcp
                await self._migrator.migrate(Migrate(one.id, "home", tcp, pace=pace, accept=order.wish.accept), by)
            except MigrationError as error:
                news_s = self._settle_s() if error.code == NOT_RUNNING else ENDING_S
                if not (one.meta.part_of and await until(self._context, lambda: one.end is not None, news_s)):
                    text = f"{order.failure}, because it must come home first. {error.text}"
                    raise Refused(text, error.hint, code=error.code) from error
            await self._await_rest(one)
        one.saving = True
        self._kept.append(one)

    async def _await_rest(self, one: HomeJob) -> None:
        def rests() -> bool:
            copy = self._jobs.copies.get(one.id)
            return not (one.moving or one.launching or (copy and copy.part))

        if not await until(self._context, rests, self._settle_s()):
            raise Refused(f"{self._order.failure}: it is moving, or being saved.", "Try again when that has ended.")
