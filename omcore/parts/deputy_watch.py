"""A part lives and stops with its deputy.  Signals that no deputy can pass on are found by asking its runner.

Only an answer decides, never silence: the deputy of a job that is moving, or whose node is not heard of, still stands.
"""

from __future__ import annotations

import contextlib
import signal

from omcore.errors import OmError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.protocol.messages import AskDeputies, DeputyStates
from omcore.types import JobId

ASK_S = 10.0


class DeputyWatch:
    """Watches the deputies of the parts whose home is here."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.leaving: set[JobId] = set()  # parts whose first move is not over
        self._stopped: set[JobId] = set()  # parts that we stopped because their deputy was
        self._asking: set[JobId] = set()

    def tick(self) -> None:
        """Once a second: ask about all deputies, and forget parts whose end has reached their job."""
        for part in [home for home in self._jobs.homes.values() if home.meta.part_of]:
            if part.terminal.awaited:
                self.ask_soon(part.meta.part_of)
            elif part.ended.is_set() and not part.needed and part.id not in self.leaving:
                self._jobs.forget_home(part)

    def ask_soon(self, job: JobId) -> None:
        """Ask about the deputies in this job, unless that is under way."""
        if job not in self._asking:
            self._asking.add(job)
            self._context.spawn(self.ask(job)).add_done_callback(lambda _: self._asking.discard(job))

    async def ask(self, job: JobId) -> None:
        """Find out how the deputies in this job are, and have their parts follow."""
        whole = self._jobs.homes.get(job)
        parts = [part for part in self._jobs.parts_of(job) if part.id not in self.leaving]
        states = ""
        if not self._jobs.is_stored(job) or (whole is not None and whole.given_up):
            states = "X" * len(parts)
        elif whole is not None and parts and not self._context.is_lost(whole.owner):
            question = AskDeputies(job, tuple((part.id, part.meta.deputy) for part in parts))
            with contextlib.suppress(OmError):
                states = (await self._context.ask(whole.owner, question, DeputyStates, ASK_S)).states
        for part, state in zip(parts, states, strict=False):
            if part.terminal.awaited:
                self._follow(part, state)

    def _follow(self, part: HomeJob, state: str) -> None:
        if state == "X":
            self._stopped.discard(part.id)
            part.terminal.abandon()
            if not part.given_up:
                part.signal(signal.SIGKILL)
        elif state == "T" and not part.streams.stopped and part.id not in self._stopped:
            self._stopped.add(part.id)
            part.signal(signal.SIGSTOP)
        elif state != "T" and part.id in self._stopped:
            self._stopped.discard(part.id)
            part.signal(signal.SIGCONT)  # the deputy's own may have come before our SIGSTOP
