"""Stops or kills a part along with its deputy.  Polls the runner to detect signals that a deputy cannot forward.

Only a reply counts, never silence: a deputy is assumed alive while its job moves or its node is not responding.

A part that stops first has its deputy stop too (`own_stop.c`).  That is ordered only after a reply, so that the wake-up
for one stop, which goes with a question, does not end the next.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable

from omcore.errors import OmError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.protocol import requests
from omcore.protocol.frames import ALONE, STOPPED_LIKE_PART
from omcore.protocol.messages import AskDeputies, DeputyStates
from omcore.protocol.messages.terminal import PartStop
from omcore.types import JobId

ASK_S = 10.0


class DeputyWatch:
    """Watches the deputies of the parts whose home is here."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.leaving: set[JobId] = set()  # parts whose first move is not over
        self._stopped: dict[JobId, int] = {}  # the signal by which we stopped a part because its deputy was
        self.stoppers: set[tuple[JobId, Callable[[PartStop], None]]] = set()  # one for each connection of a deputy
        self._mirrored: set[JobId] = set()  # parts whose deputies may have stopped like them
        self._asking: set[JobId] = set()
        self._waiting: set[JobId] = set()  # jobs with a part on a silent node

    def tick(self) -> None:
        """Once a second: ask about all deputies, and forget parts whose end has reached their job."""
        parts = [home for home in self._jobs.homes.values() if home.meta.part_of]
        self._name_silent([part for part in parts if part.terminal.awaited and part.hearing.silent_s is not None])
        self._mirrored &= {part.id for part in parts}
        for part in parts:
            if part.terminal.awaited:
                self.ask_soon(part.meta.part_of)
            elif part.ended.is_set() and not part.needed and part.id not in self.leaving:
                self._jobs.forget_home(part)

    def _name_silent(self, parts: list[HomeJob]) -> None:
        """Report unreachable parts to their jobs, because a worker may hold a lock that its whole pool waits for."""
        silent: dict[JobId, list[HomeJob]] = {}
        for part in parts:
            silent.setdefault(self._jobs.ancestry(part)[-1].id, []).append(part)
        for job in silent.keys() | self._waiting:
            nodes = sorted({self._context.cluster.name(part.runner) for part in silent.get(job, ())})
            text = f"it waits for {', '.join(nodes[:3])}" if nodes else ""
            if (whole := self._jobs.homes.get(job)) is not None and whole.waits_for != text:
                whole.waits_for = text
                self._context.changed()
                for part in silent.get(job, ())[:1]:
                    more = f" and {len(silent[job]) - 1} more" if len(silent[job]) > 1 else ""
                    told = f"{whole.meta.name} waits for {part.meta.name}{more}, because {nodes[0]} does not answer."
                    whole.terminal.tell(
                        requests.Notice(f"{told} To give the job up: omview resolve {part.meta.name} drop")
                    )
        self._waiting = set(silent)

    def pass_on(self, part: HomeJob, signum: int) -> None:
        """Send a part a signal that its deputy has got."""
        if part.signal(signum) and signum == signal.SIGCONT:
            self._stopped.pop(part.id, None)  # a second SIGCONT could end a stop of its own

    def family_changed(self, part: HomeJob) -> None:
        """Act before the next tick if a part's stop has begun or ended."""
        if part.streams.family.stop or part.id in self._mirrored:
            self.ask_soon(part.meta.part_of)

    def ask_soon(self, job: JobId) -> None:
        """Query the state of a job's deputies in the background, unless a query is already running."""
        if job not in self._asking:
            self._asking.add(job)
            self._context.spawn(self.ask(job)).add_done_callback(lambda _: self._asking.discard(job))

    async def ask(self, job: JobId) -> None:
        """Query the state of a job's deputies, and stop, continue or kill their parts to match."""
        whole = self._jobs.homes.get(job)
        parts = [part for part in self._jobs.parts_of(job) if part.id not in self.leaving and not part.launching]
        told = DeputyStates("")
        if not self._jobs.is_stored(job) or (whole is not None and whole.given_up):
            told = DeputyStates("X" * len(parts))
        elif whole is not None and parts and not self._context.is_lost(whole.runner):
            wake = tuple(part.meta.deputy for part in parts if part.id in self._mirrored and _stop_is_over(part))
            question = AskDeputies(job, tuple((part.id, part.meta.deputy) for part in parts), wake)
            with contextlib.suppress(OmError):
                told = await self._context.ask(whole.runner, question, DeputyStates, ASK_S)
        for part, state in zip(parts, told.states, strict=False):
            if part.terminal.awaited:
                self._follow(part, state, signal.SIGSTOP | (ALONE if part.meta.deputy in told.alone else 0))
                self._mirror(part, state)

    def _mirror(self, part: HomeJob, state: str) -> None:
        """Have a running deputy stop if its part has."""
        if state == STOPPED_LIKE_PART:
            self._mirrored.add(part.id)
        elif state in "RSD" and (stop := _lasting_stop(part)):
            self._mirrored.add(part.id)
            for job, tell in self.stoppers:
                if job == part.id:
                    tell(stop)
        else:
            self._mirrored.discard(part.id)

    def _follow(self, part: HomeJob, state: str, stop: int) -> None:
        if state == "X":
            self._stopped.pop(part.id, None)
            part.terminal.abandon()
            if not part.given_up:
                part.signal(signal.SIGKILL)
        elif state == "T" and part.streams.stopped in (0, signal.SIGSTOP) and self._stopped.get(part.id) != stop:
            self._stopped[part.id] = stop
            part.signal(stop)
        elif state != "T" and part.id in self._stopped:
            del self._stopped[part.id]
            part.signal(signal.SIGCONT)  # the deputy's own may have come before our SIGSTOP


def _stop_is_over(part: HomeJob) -> bool:
    return part.end is not None or part.given_up or bool(part.streams.heard and not part.streams.stopped)


def _lasting_stop(part: HomeJob) -> PartStop | None:
    """Return a part's stop, unless a signal for it is under way or its deputy has yet to hear of a closed stream."""
    stop = part.streams.family.stop
    if stop is None or _stop_is_over(part) or part.moving or stop.sig_taken != part.terminal.signal_seq:
        return None
    offsets = part.terminal.input_state().closed[1:]
    return None if any(closed and at < 0 for closed, at in zip(stop.closed, offsets, strict=True)) else stop
