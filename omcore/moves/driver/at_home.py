"""Handles requests at a job's home: plan, move, cancel, resolve, set, lock and signal."""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from omcore.errors import Refused, RemoteProtocolError, UsageError
from omcore.jobs.home.stream_files import MOST_SIGNALS
from omcore.jobs.home_networks import HomeNetworks
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.ownership import check_holder, check_owner
from omcore.jobs.registry import Jobs
from omcore.jobs.waiting import until
from omcore.language import ports
from omcore.language.signals import ENDING, signal_name
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.resolve import Resolver
from omcore.moves.driver.takeover import ANYWAY, Takeovers
from omcore.protocol import requests
from omcore.types import Actor, JobId, MovePlan, MoveResult

START_S = 10.0
"""How long a request waits for a start in progress: less than another node waits for the answer."""


class PartMover(Protocol):
    """Moves processes out of their job; see `omcore/moves/parts/home.py`."""

    async def plan(self, job: JobId, pid: int) -> MovePlan:
        """Forecast the move of one process out of its job."""

    async def part(self, request: requests.MovePart) -> MoveResult:
        """Move one process out of its job."""

    async def gather(self, request: requests.Migrate, by: str) -> MoveResult:
        """Move a job and its parts home."""


class Suspensions(Protocol):
    """Suspends jobs to disk; see `omcore/checkpoints/saved/suspension.py`."""

    async def suspend(self, wish: requests.Suspend) -> str:
        """Suspend a job."""

    async def resume(self, wish: requests.Resume) -> str:
        """Resume a suspended job."""

    async def discard(self, job: JobId) -> None:
        """End a suspended job."""


class AtHome:
    """Executes users' requests about the jobs whose home is here."""

    def __init__(
        self,
        jobs: Jobs,
        settings: JobSettings,
        networks: HomeNetworks,
        migrator: Migrator,
        resolver: Resolver,
        takeovers: Takeovers,
        parts: PartMover,
        suspensions: Suspensions,
        queued: Callable[[JobId, object], Awaitable[object]],
    ) -> None:
        """`queued` handles requests about lists and about jobs that have not started."""
        self._queued = queued
        self._jobs = jobs
        self._settings = settings
        self._networks = networks
        self._migrator = migrator
        self._resolver = resolver
        self._takeovers = takeovers
        self._parts = parts
        self._suspensions = suspensions

    def check(self, message: Any, actor: Actor) -> None:
        """Raise `Refused` or `UsageError` unless the job belongs to this user."""
        if isinstance(message, requests.Resolve) and message.choice == "takeover":
            check_holder(self._jobs, message.job, actor)
        else:
            check_owner(self._jobs, message.job, actor)

    async def obey(self, message: Any, actor: Actor) -> object:
        """Execute a request about a job whose home is here, or a takeover.  Raises `OmError`."""
        self.check(message, actor)
        if isinstance(message, requests.AskLife):
            return self._jobs.life_of(message.job)
        await self._wait_for_start(message)
        if self._jobs.is_queued(message.job):
            if isinstance(message, requests.Resolve) and message.choice == "off":
                return requests.Text(await self._resolver.off_for_list(message.job, message.node))
            return await self._queued(message.job, message)
        match message:
            case requests.AskTasks() | requests.AskTaskOutput() | requests.Retry() | requests.RetryTask():
                name = self._jobs.home_of(message.job).meta.name
                raise UsageError(f"{name} is not a list of tasks.", "To make one: omview run -d --each FILE")
            case requests.AskPlan():
                return await self._migrator.plan(message.job, message.choice, message.drains)
            case requests.Migrate():
                by = "undrain" if message.undrain else "you"
                gathers = message.to == "home" and len(self._jobs.family(message.job)) > 1
                return await (self._parts.gather(message, by) if gathers else self._migrator.migrate(message, by))
            case requests.MovePart():
                return await self._parts.part(message)
            case requests.AskPart():
                return await self._parts.plan(message.job, message.pid)
            case requests.CancelMove():
                return requests.Text(await self._resolver.cancel(message.job))
            case requests.Resolve(choice="takeover"):
                return requests.Text(await self._takeovers.take_over(message.job, message.node == ANYWAY))
            case requests.Resolve():
                return requests.Text(await self._resolver.resolve(message.job, message.choice, message.node))
            case requests.SetJob() if any(word in ports.WORDS for word in message.words[::2]):
                return requests.Text(await self._networks.change_ports(message.job, message.words))
            case requests.SetJob():
                return requests.Text(self._settings.set(message.job, message.words))
            case requests.Suspend():
                return requests.Text(await self._suspensions.suspend(message))
            case requests.Resume():
                return requests.Text(await self._suspensions.resume(message))
            case requests.Lock():
                self._jobs.lock(message.job, message.locked)
            case requests.Signal():
                waits = await self._signal(message.job, message.signum)
                return requests.Text(waits) if waits else None
            case _:
                raise RemoteProtocolError("that is not a request for a job's home")
        return None

    async def _wait_for_start(self, message: Any) -> None:
        """Let the start of a queued job finish.  The job can run, and show as running, before its node has answered."""
        home = self._jobs.homes.get(message.job)
        if home is None or home.end is not None or (isinstance(message, requests.Signal) and message.signum in ENDING):
            return
        await until(
            self._jobs.context, lambda: home.id not in self._jobs.homes or not self._jobs.is_queued(home.id), START_S
        )

    async def _signal(self, job: JobId, signum: int) -> str:
        """Signal a job wherever it runs.  Return why the signal is still pending, or ""."""
        home = self._jobs.home_of(job)
        if home.suspended:
            if signum != signal.SIGKILL:
                hint = f"omview resume {home.meta.name}; or, to discard it: omview kill -s KILL {home.meta.name}"
                raise Refused(f"{home.meta.name} is suspended, and cannot take a signal.", hint)
            home.note_cancel(signum)
            await self._suspensions.discard(job)
            return ""
        if home.checkpoints and home.checkpoints.restorable:
            if signum != signal.SIGKILL:
                hint = f"omview restore {home.meta.name}; or, to discard it: omview resolve {home.meta.name} drop"
                raise Refused(f"{home.meta.name} does not run, but has a checkpoint.", hint)
            await self._resolver.resolve(job, "drop")
            return ""
        if home.end is not None:
            raise UsageError(f"{home.meta.name} has ended.")
        if not 1 <= signum <= 64:
            raise UsageError(f"There is no signal {signum}.")
        if not self._jobs.signal_all(home, signum):
            hint = "It gets them when its move is over, or its node is back; SIGKILL is always accepted."
            raise Refused(f"{home.meta.name} has {MOST_SIGNALS} signals waiting for it.", hint)
        if signum == signal.SIGKILL and (home.doubt is not None or home.hearing.silent_s is not None):
            said = await self._resolver.resolve(job, "drop")  # no copy would take the signal
            return "" if home.end is not None else said
        return await home.hearing.undelivered(signal_name(signum))
