"""Brings a job home that is held in front of a call which works only there, and keeps it there.  Runs at the home.

Its runner repeats the question each second.  So whatever may pass needs no answer: the job waits, and asks again.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from omcore.common.text import clean
from omcore.errors import OmError, PeerUnreachable
from omcore.files.places import home_memory
from omcore.host.linux.net import listeners
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.moves.driver.migrate import Migrator
from omcore.preflight.file_numbers import changed_numbers
from omcore.protocol import requests
from omcore.protocol.home_needs import HomeAnswer, HomeNeed
from omcore.protocol.messages import NeedsHome, StaysAway
from omcore.types import BY_HOME, JobId, NodeId, replace

_FORGOTTEN_S = 3.0
_MOST_FAILURES = 3  # of moves that met a bad moment; a held job may never leave that moment
_WITH_OPEN_DIRECTORY = ("lock", "memory lock", "watch", "open log")  # which looks like a walk through a tree
_ERASED = "A reboot of its home has erased that. Run the job again."
_RUN_AT_HOME = "Run such a job at its home: omview run --only {} -- COMMAND"


class _Wait:
    """One job's wait for its return."""

    def __init__(self) -> None:
        self.heard = 0.0
        self.is_served = False
        self.failures = 0


class Returns:
    """Answers `NeedsHome`.  `returned` is told of each job that has come home for that."""

    def __init__(
        self, jobs: Jobs, settings: JobSettings, migrator: Migrator, returned: Callable[[HomeJob], None]
    ) -> None:
        self._jobs, self._context, self._settings, self._migrator = jobs, jobs.context, settings, migrator
        self._returned = returned
        self._waits: dict[JobId, _Wait] = {}

    def heard(self, home: HomeJob, sender: NodeId, message: NeedsHome) -> None:
        """Serve a runner's question, unless that is under way."""
        if sender != home.runner or home.end is not None:
            return
        wait = self._waits.setdefault(home.id, _Wait())
        wait.heard = self._context.now()
        if not wait.is_served:
            wait.is_served = True
            self._context.spawn(self._serve(home, sender, message, wait))

    def tick(self, now: float) -> None:
        """Forget the jobs that wait no longer."""
        for job, wait in list(self._waits.items()):
            if not wait.is_served and now - wait.heard > _FORGOTTEN_S:
                del self._waits[job]
                if home := self._jobs.homes.get(job):
                    self._say_held(home, "")

    async def _serve(self, home: HomeJob, runner: NodeId, message: NeedsHome, wait: _Wait) -> None:
        serial, need = message.question.serial, message.question.need
        try:
            if not await asyncio.to_thread(_is_here, need):
                obstacle = _ERASED if need.kind == "memory" and _has_outlived_a_boot(home) else ""
            elif not (obstacle := await self._obstacle(home, need, wait)):
                return
            self._context.post(runner, StaysAway(home.id, HomeAnswer(serial, obstacle)))
            if obstacle:
                self._explain_obstacle(home, need, obstacle)
        finally:
            wait.is_served, wait.heard = False, self._context.now()

    async def _obstacle(self, home: HomeJob, need: HomeNeed, wait: _Wait) -> str:
        """Try the return, and give the reason if it is impossible."""
        family = self._jobs.ancestry(home)[::-1]
        away = [one for one in family if one.runner != self._context.me and one.end is None]
        if any(one.moving or one.files_stall or one.hearing.view() for one in away):
            return ""
        try:
            for one in away:
                self._migrator.refuse_if_bound(one, self._context.me)
            if self._context.settings.drain:
                step = f"omview undrain {self._context.info.name}"
                self._say_held(home, f"it waits to {need.words} at its home, which is drained: {step}")
                return ""
            self._say_held(home, "")
            for one in away:  # a part may need what its job has, so that comes too
                await self._bring(one, need)
        except PeerUnreachable:
            return ""
        except OmError as error:
            wait.failures += 1
            may_pass = any(one.moving for one in away) or (error.transient and wait.failures < _MOST_FAILURES)
            if not may_pass and home.end is None:  # the error's own hint comes too late for the call
                return f"{clean(error.text, 800)} {_RUN_AT_HOME.format(self._context.info.name)}"
        return ""

    async def _bring(self, home: HomeJob, need: HomeNeed) -> None:
        accept = (changed_numbers.CODE,) if need.kind in _WITH_OPEN_DIRECTORY else ()
        move = requests.Migrate(home.id, "home", accept=("tcp_listen", *accept))
        result = await self._migrator.migrate(move, BY_HOME)
        home.write_down(replace(home.meta, needs_home=need.words))
        self._returned(home)
        self._explain(home, "back", f"it has returned home to {need.words}, and stays there")
        if home.end is None:
            self._settings.tell(home)
        for code, loss in zip(result.loss_codes, result.losses, strict=True):
            if code not in move.accept:
                self._notify(home, f"it had to return home to {need.words}. {loss}.")

    def _say_held(self, home: HomeJob, text: str) -> None:
        if home.held_call != text:
            home.held_call = text
            self._context.changed()
            if text:
                self._notify(home, text)

    def _explain_obstacle(self, home: HomeJob, need: HomeNeed, obstacle: str) -> None:
        text = f"it could not return home to {need.words}. {obstacle}"
        if home.meta.errors and home.note != text and need.error:  # its pod cannot write to that file
            self._notify(home, text)
        self._explain(home, "error", text)

    def _explain(self, home: HomeJob, kind: str, text: str) -> None:
        """Keep a sentence for `omview jobs` and `omview why`."""
        if home.note != text:
            self._context.cluster.event(kind, home.meta.name, text, private=True)
            if home.end is None:
                home.note = text
                self._context.changed()

    def _notify(self, home: HomeJob, text: str) -> None:
        self._jobs.ancestry(home)[-1].terminal.tell(requests.Notice(f"{home.meta.name}: {text}"))


def _has_outlived_a_boot(home: HomeJob) -> bool:
    """Then a missing name in /dev/shm may be a file of the job's that nobody has meant to delete."""
    return home.meta.started < time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)


def _is_here(need: HomeNeed) -> bool:
    """Return whether home has what a call wants to meet."""
    match need.kind:
        case "abstract":
            return listeners.at_abstract_name(need.subject)
        case "tcp" | "udp":
            return need.subject.isdigit() and listeners.at_port(need.kind, int(need.subject))
        case "memory":
            return home_memory.exists(need.subject)
    return True
