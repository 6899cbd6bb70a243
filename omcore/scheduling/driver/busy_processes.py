"""Single processes as balancer candidates: busy children of jobs and, with `adopt = "auto"`, other programs.

Each gets its future job id up front, so that a reservation made for it stays valid, and is checked before it is
offered.  A job whose busy processes cannot leave it remains a candidate as a whole.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import AbstractContextManager

import msgspec

from omcore.adoption import balancer_rules
from omcore.common.text import clean
from omcore.decisions.facts import Candidate
from omcore.errors import OmError, Refused
from omcore.host.linux.proc import tree
from omcore.host.linux.user_name import user_name
from omcore.host.sensors.busy_processes import Unit
from omcore.host.sensors.long_runners import LongRunners
from omcore.jobs.registry import Jobs
from omcore.jobs.store import new_job_id
from omcore.moves.adopting.adopt import Adoptions
from omcore.moves.parts.runner import PartRunner
from omcore.pods.control.part import inner_pid
from omcore.preflight.room import streamed_bytes
from omcore.preflight.survey import identify
from omcore.scheduling.driver.child_checks import UNKNOWN, Child, ChildChecks, objection
from omcore.types import JobId, NodeId, Step, replace
from omcore.types.jobs import LEAVES
from omcore.users.accounts import is_ordinary

LEAST_BUSY_S, LEAST_CPU_S = 2.0, 0.9
"""Younger children, like most of `make` and `xargs`, tend to end soon.  The CPU time is three times a move's cost."""
CROWDED_BUSY_S, CROWDED_CPU_S = 4.0, 0.15
"""A process that has waited this long for this little CPU gains by a move even if it ends soon."""
ADOPT_BUSY_S, ADOPT_CPU_S = 60.0, 10.0
NEW_S = 3.0  # until the meters tell a new job's children apart
START_CPU_S = 0.1  # CPU time that a script may use before it starts its first child
REMEMBER_S = 5.0  # a process that is not busy any more: all of a pool pauses when its first worker leaves
SEARCH_S, LOOK_AGAIN_S = 3.0, 60.0
DOUBT_S = 4.0
"""A reason to stay is checked again after half the time for which it has been known, but not sooner than this."""
AGAIN_S, AGAIN_MOST_S = 5.0, 600.0  # after a move that failed, doubling each time


class Process(msgspec.Struct):
    """A single process that the balancer may move."""

    id: JobId
    unit: Unit
    job: JobId | None  # the job it belongs to
    name: str = ""  # for a process of a job, its PID inside the pod
    uid: int = 0
    why_stays: str = UNKNOWN
    look_at: float = 0.0
    first_look_at: float | None = None
    busy_at: float = 0.0
    pause_s: float = 0.0
    leaving: bool = False
    child: Child = msgspec.field(default_factory=Child)


class BusyProcesses:
    """Tracks the processes on this node that could be moved individually."""

    def __init__(self, jobs: Jobs, runner: PartRunner, adoptions: Adoptions, forget: Callable[[JobId], None]) -> None:
        """`forget` tells the balancer that a candidate is gone."""
        self._jobs = jobs
        self._context = jobs.context
        self._runner = runner
        self._children = ChildChecks(runner)
        self._adoptions = adoptions
        self._forget = forget
        self._known: dict[tuple[int, int], Process] = {}  # by PID and start
        self._seen: dict[JobId, float] = {}  # when each job was first seen
        self._rests: dict[JobId, float] = {}  # each job's load without the processes that can leave it
        self._one_look = asyncio.Lock()
        self._long_runners = LongRunners()
        self._outside: list[Unit] = []
        self._search_at = 0.0

    def get(self, candidate: JobId) -> Process | None:
        """Return the process with this candidate id, unless it has become a job."""
        return next((one for one in self._known.values() if one.id == candidate), None)

    def why_stays(self, unit: Unit) -> tuple[str, str] | None:
        """Return what keeps a busy process of a job from being offered to other nodes, and a remedy."""
        if (one := self._known.get((unit.pid, unit.start))) is None:
            return "it has only just started", f"Only a process that is busy for {LEAST_BUSY_S:.0f} s or more leaves."
        if one.leaving:
            return LEAVES, ""
        return (one.why_stays, one.child.hint) if one.why_stays else None

    def beside(self, jobs: list[Candidate], now: float) -> list[Candidate]:
        """Return jobs and single processes as balancer candidates.  A movable process's load is taken off its job."""
        before, rests = self._known, self._rests
        self._known = {key: one for key, one in before.items() if one.leaving or now < one.busy_at + REMEMBER_S}
        self._rests = {}

        def candidate(unit: Unit, job: Candidate | None) -> Candidate:
            key = unit.pid, unit.start
            one = self._known[key] = before.get(key) or Process(new_job_id(), unit, job.id if job else None)
            one.unit, one.busy_at = unit, now
            if now >= one.look_at and not one.leaving:
                one.look_at = math.inf
                self._context.spawn(self._look(one))
            found = replace(
                job or Candidate(one.id, allowed=self._adoptions.hosts()), id=one.id, pinned=one.why_stays, moved_s=None
            )
            if found.streamed_bytes:
                found = replace(found, streamed_bytes=streamed_bytes(tree(unit.pid), unit.rss_bytes))
            unfit = found.unfit | self._without_live_tmp() if one.child.live else found.unfit
            return replace(found, unfit=unfit, load=unit.load, cpu_s=unit.cpu_s, rss_bytes=unit.rss_bytes)

        self._seen = {job.id: self._seen.get(job.id, now) for job in jobs}
        leaving = {one.id: one.job for one in self._known.values() if one.leaving}
        found = [candidate(unit, None) for unit in self._programs(now)]
        for job in (job for job in jobs if job.id not in leaving):
            units = self._units(job)
            old = [candidate(unit, job) for unit in old_enough(units)]
            able = [one for one in old if one.pinned in ("", UNKNOWN)]
            # Children that account for all of the job's CPU may yet qualify; a job of many short ones moves whole.
            growing = len(old) < len(units) and job.cpu_s < sum(unit.cpu_s for unit in units) + LEAST_BUSY_S
            rest = max(0.0, job.load - sum(one.load for one in able))
            if parting := job.id in leaving.values():  # saving a process counts as its job's load, but will soon end
                rest = min(rest, rests.get(job.id, rest))
            self._rests[job.id] = rest
            found += [one if one in able else replace(one, load=0.0) for one in old]
            whole = replace(job, load=rest, scattered=bool(able) or growing or parting)
            found.append(self._new(whole) if now - self._seen[job.id] < NEW_S * self._context.patience() else whole)
        for key in before.keys() - self._known.keys():
            self._forget(before[key].id)
        return found

    def _without_live_tmp(self) -> frozenset[int]:
        """Return the nodes that cannot take a worker.  The system service does not know that beforehand."""
        infos = self._context.cluster.infos.values() if self._context.info.live_tmp else ()
        return frozenset(info.number for info in infos if not info.live_tmp)

    def _new(self, job: Candidate) -> Candidate:
        """Keep the balancer from moving a new job while it is not known whether it will have busy children."""
        if len(tree(self._jobs.copies[job.id].root_pid())) > 1:
            return replace(job, scattered=True)
        if job.load > 0 and job.cpu_s < START_CPU_S * self._context.patience():
            return replace(job, pinned=job.pinned or "it has only just started")
        return job

    def _units(self, job: Candidate) -> tuple[Unit, ...]:
        if self._context.settings.together or job.load < 1.0 or not self._jobs.settings.of(job.id).spreads:
            return ()
        return self._jobs.host.units(self._jobs.copies[job.id].root_pid())

    def _programs(self, now: float) -> list[Unit]:
        """Return the programs outside of jobs that are old enough."""
        if self._context.config.adopt == "auto" and now >= self._search_at:
            self._search_at = math.inf
            self._context.spawn(self._search(now))
        return [unit for unit in self._outside if unit.busy_s >= ADOPT_BUSY_S and unit.cpu_s >= ADOPT_CPU_S]

    async def _search(self, now: float) -> None:
        try:
            self._outside = await asyncio.to_thread(self._long_runners.look, self._jobs.roots(), now)
        finally:
            self._search_at = now + SEARCH_S

    async def _look(self, one: Process) -> None:
        async with self._one_look:
            try:
                one.why_stays = await self._why_stays(one)
            except OmError as error:
                one.why_stays = error.text.rstrip(".")
            except OSError:
                one.why_stays = "it changed while it was checked"
            now = self._context.now()
            one.first_look_at = now if one.first_look_at is None else one.first_look_at
            one.look_at = now + _next_look_s(one, now - one.first_look_at)

    async def _why_stays(self, one: Process) -> str:
        pid = one.unit.pid
        if one.job is not None:
            one.name = str(inner_pid(pid))
            return await self._children.why_stays(one.job, one.unit, one.child, self._context.now())
        if self._adoptions.hosts() == frozenset():
            return "may_host names no node for programs that are adopted automatically"
        # Inspections are slow and take turns, so those of excluded programs would delay the ones that can leave.
        if why := await asyncio.to_thread(self._why_excluded, one):
            return why
        look = await self._adoptions.look(pid)
        one.name, one.uid = clean(f"{look.standing.name} {pid}", 60), look.standing.uids[0]
        why = balancer_rules.why_not_adopted(
            look.standing, self._context.config, user_name(one.uid), is_ordinary(one.uid)
        )
        return why or balancer_rules.why_stays(look.standing, look.checks, one.unit.cpu_s)

    def _why_excluded(self, one: Process) -> str:
        """Return why a process is excluded from adoption; "" if not, or if unreadable (the inspection says why)."""
        try:
            found = identify(one.unit.pid)
        except OSError:
            return ""
        if not found.uids:
            return ""
        one.name, one.uid = clean(f"{found.name} {found.pid}", 60), found.uids[0]
        return balancer_rules.why_excluded(found, self._context.config, user_name(one.uid), is_ordinary(one.uid))

    def guarded(self, one: Process) -> AbstractContextManager[None]:
        """Within this context the balancer's rules are applied to a process again as it leaves its job."""
        return self._runner.unless(
            one.id, lambda standing, checks: objection(one.child, one.unit.cpu_s, standing, checks)
        )

    async def adopt(self, one: Process, dest: NodeId) -> None:
        """Make a program a job and move it, if it still passes all guards; raises OmError."""
        if why := await self._why_stays(one):
            raise Refused(f"{one.name} stays: {why}.")
        await self._adoptions.adopt(one.unit.pid, dest, start=one.unit.start, unasked=one.id)
        self._outside = [unit for unit in self._outside if unit.pid != one.unit.pid]

    def ended(self, one: Process, outcome: str, momentary: bool) -> None:
        """Record the end of a process's move.  If it is still here, it backs off and gets a new, unused id.

        A first failure that is `momentary` needs no pause.
        """
        self._forget(one.id)
        why = LEAVES if outcome == Step.DONE.value else f"its move has failed: {outcome.rstrip('.')}"
        one.id, one.leaving, one.why_stays = new_job_id(), False, why
        one.child.stayed, one.child.hint = True, ""
        one.pause_s = min(AGAIN_MOST_S, 2 * one.pause_s or AGAIN_S)
        one.look_at = self._context.now() + (0.0 if momentary and one.pause_s == AGAIN_S else one.pause_s)


def _next_look_s(one: Process, known_s: float) -> float:
    """Return when to check a process again.  Much that keeps one with its job holds only while a program starts."""
    if one.child.soon:
        return LEAST_BUSY_S
    if one.job is None or not one.why_stays or one.child.restless:
        return LOOK_AGAIN_S
    return min(LOOK_AGAIN_S, max(DOUBT_S, known_s / 2))


def old_enough(units: tuple[Unit, ...]) -> list[Unit]:
    """Return the busy processes of a job that have run long enough to be worth a move.

    A crowded node shares CPU unevenly, so once one qualifies, others that waited as long need less CPU time.
    """
    crowded = any(one.busy_s >= CROWDED_BUSY_S and one.cpu_s >= CROWDED_CPU_S for one in units)
    return [
        one
        for one in units
        if (one.busy_s >= LEAST_BUSY_S and one.cpu_s >= LEAST_CPU_S)
        or (crowded and one.busy_s >= CROWDED_BUSY_S and one.cpu_s >= CROWDED_CPU_S / 3)
    ]
