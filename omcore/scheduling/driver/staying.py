"""Tells users why the busy processes of a job stay on its node.

The runner keeps the present reasons for `omview why`.  When other nodes have been idle for a while, it sends the main
one to the job's home, which writes it on the job's terminal once.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable

from omcore.common.text import clean
from omcore.decisions.balancing_rules import why_files_hold
from omcore.decisions.facts import Candidate, Seen
from omcore.errors import OmError, Refused
from omcore.host.linux import procfs
from omcore.host.sensors.busy_processes import Unit
from omcore.jobs.registry import Jobs
from omcore.protocol import messages, requests
from omcore.runtime.peer_text import said_by
from omcore.scheduling.driver.busy_processes import BusyProcesses
from omcore.scheduling.driver.seen_nodes import seen_nodes
from omcore.types import JobId, NodeId
from omcore.types.jobs import LEAVES, Staying

TELL_AFTER_S, LOOK_S, ANSWER_S = 30.0, 3.0, 5.0
_MOST_JOBS, _MOST_REASONS, _MOST_PIDS = 12, 4, 64  # they travel with every list of jobs
_IDLE_BELOW = 0.5  # runnable tasks for each core


class StayReasons:
    """Explains the jobs that run here, and passes on what their runners say of those whose home is here."""

    def __init__(self, jobs: Jobs, processes: BusyProcesses) -> None:
        self._jobs, self._context, self._processes = jobs, jobs.context, processes
        self._look_at = 0.0
        self._since: dict[JobId, float] = {}  # when other nodes became idle while its processes were busy
        self._sent: set[JobId] = set()

    def tick(self, candidates: Iterable[Candidate], balances: bool, now: float) -> None:
        """Bring the reasons up to date; called once a second."""
        if now < self._look_at:
            return
        self._look_at = now + LOOK_S
        jobs, before = self._jobs, self._since
        loads = ((figures, job) for job in candidates if (figures := jobs.usage.of(job.id)) and figures.load >= 1)
        busiest = sorted(loads, key=lambda one: -one[0].load)[:_MOST_JOBS]
        others = seen_nodes(self._context, and_back=True) if busiest else ()
        jobs.usage.staying, self._since = {}, {}
        self._sent &= jobs.copies.keys()
        for figures, job in busiest if others else ():
            usable = [node for node in others if node.open and job.may_go(node.number)]
            if not (reasons := self._reasons(job, jobs.host.units(figures.pid), usable, balances)):
                continue
            jobs.usage.staying[job.id] = reasons
            if jobs.settings.of(job.id).spreads and reasons[0].why != LEAVES and any(map(_is_idle, usable)):
                self._since[job.id] = before.get(job.id, now)
                if now - self._since[job.id] >= TELL_AFTER_S and job.id not in self._sent:
                    self._sent.add(job.id)
                    self._context.spawn(self._send(job.id, reasons[0]))

    def _reasons(
        self, job: Candidate, units: tuple[Unit, ...], usable: list[Seen], balances: bool
    ) -> tuple[Staying, ...]:
        """Group the busy processes by their reasons, the most common first."""
        common, groups = self._forbidden(job, usable, balances), defaultdict(list)
        for unit in units:
            why, hint = common or self._processes.why_stays(unit) or self._not_worth_it(usable)
            groups[re.sub(rf" {unit.pid}\b", "", why), hint].append(unit.pid)  # siblings differ only in that
        ordered = sorted(groups.items(), key=lambda one: -len(one[1]))[:_MOST_REASONS]
        return tuple(
            Staying(tuple((procfs.inner_pid(pid), pid) for pid in pids[:_MOST_PIDS]), clean(why, 240), clean(hint, 120))
            for (why, hint), pids in ordered
        )

    def _forbidden(self, job: Candidate, usable: list[Seen], balances: bool) -> tuple[str, str] | None:
        here, settings = self._context.info.name, self._context.settings
        if not self._jobs.settings.of(job.id).spreads:
            return "the job is locked, has a network of its own, or is kept together", "See: omview job JOB"
        if not balances:
            return f"balancing is off on {here}", "To switch it on: omview node all balance on"
        if settings.together or settings.stay or (settings.lstay and not job.guest) or not settings.takes_part:
            return f"{here} is set to {', '.join(settings.words)}", f"See: omview node {here}"
        if job.moves_left == 0 or job.near_files:
            return "its settings allow no automatic move now", "See: omview job JOB"
        if why := why_files_hold(job, usable or [node for node in seen_nodes(self._context) if node.open]):
            return why, "Work on a disk that the nodes share; see: omview doctor"
        return None if usable else ("no other node takes this job", "See: omview nodes")

    def _not_worth_it(self, usable: list[Seen]) -> tuple[str, str]:
        sample = self._context.sample
        if not (idle := sum(node.cores for node in usable if _is_idle(node))):
            return "the other nodes are busy too", ""
        if round(sample.load * sample.cores) <= sample.cores:
            hint = f"With the idle nodes, the job could use {int(sample.cores + idle)} processes."
            return f"{self._context.info.name} has a core for each", hint
        return "balancing has found no move that is worth its cost yet", "See: omview decisions"

    async def _send(self, job: JobId, reason: Staying) -> None:
        copy = self._jobs.copies.get(job)
        if copy is None or copy.pod is None or copy.pod.has_deputies or (home := copy.home()) is None:
            return
        with contextlib.suppress(OmError):  # `omview why` still has it
            await self._context.ask(home, messages.Stays(job, reason.why, reason.hint), messages.Nothing, ANSWER_S)

    def heard(self, sender: NodeId, told: messages.Stays) -> None:
        """Write a runner's reason on the job's terminal.  Pipes and files get none: they hold the job's own output."""
        home, node = self._jobs.home_of(told.job), self._context.cluster.name(sender)
        if home.runner != sender:
            raise Refused(f"{home.meta.name} does not run on {node}.")
        if 2 in home.meta.tty and not (home.meta.part_of or home.knows_why_it_stays):
            home.knows_why_it_stays = True
            hint = said_by("" if sender == self._context.me else node, told.hint)
            text = f"other nodes are idle, but the processes of {home.meta.name} stay on {node}: {told.why}. {hint}"
            home.terminal.tell(requests.Notice(clean(text.rstrip(), 600), routine=True))


def _is_idle(node: Seen) -> bool:
    return node.load * node.speed < _IDLE_BELOW
