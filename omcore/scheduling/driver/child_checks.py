"""Finds out whether the balancer may take a busy process out of its job.

An inspection takes CPU time that a crowded node lacks, so one that finds no obstacle also stands for the process's
siblings of the same name.  That decides only what is offered: `objection` judges each process itself as it leaves.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from omcore.adoption import balancer_rules
from omcore.host.linux.proc import io_counters, stat
from omcore.host.sensors.busy_processes import Unit
from omcore.moves.parts.runner import PartRunner
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.surroundings import Surroundings
from omcore.scheduling.driver.plain_reasons import explain
from omcore.types import Check, JobId

UNKNOWN = "it has not been checked yet"
NOT_COUNTED = "it shares pipes, sockets or semaphores with its job, and its calls have not been counted yet"
STARTING = "it reads and writes much, perhaps only because it is still starting"
_LONGER_TASKS = "Give each task more work and less data, for example with a larger chunksize."
COUNTED_CPU_S = 0.5  # over which a worker's calls are counted
STARTS_CPU_S = 5.0  # until then it may still be loading its libraries
STANDS_FOR_S = 30.0


class Child(msgspec.Struct):
    """What the checks of one process have found."""

    worker: bool = False  # of a pool
    live: bool = False  # it would see its job's /tmp live
    counted: tuple[int, int, float] | None = None  # a worker's I/O calls, bytes and CPU time at the last check
    soon: bool = False  # check again soon: the counts are inconclusive
    restless: bool = False  # its semaphores are busy; each further sample could look calm by chance
    stayed: bool = False  # so a sibling's inspection does not stand for it
    hint: str = ""  # what would let it leave


class Example(msgspec.Struct, frozen=True):
    """An inspection that found no obstacle."""

    until: float
    worker: bool
    live: bool
    locks: bool


class ChildChecks:
    """Checks the busy processes of the jobs on this node."""

    def __init__(self, runner: PartRunner) -> None:
        self._runner = runner
        self._examples: dict[tuple[JobId, int, str], Example] = {}  # by job, parent and name

    async def why_stays(self, job: JobId, unit: Unit, child: Child, now: float) -> str:
        """Return why a process must not be offered to other nodes, or "".  Raises OmError or OSError."""
        self._examples = {key: one for key, one in self._examples.items() if now < one.until}
        found, counters, child.soon = stat(unit.pid), io_counters(unit.pid), False
        child.hint = ""
        example = self._examples.get((job, found.ppid, found.name)) if found else None
        if example is not None and counters is not None and _stands_for(example, child, counters.totals, unit.cpu_s):
            io, unrest = counters.totals, 0.0
        else:
            child.stayed = True
            inspection = await self._runner.look(job, unit.pid)
            standing = inspection.standing
            if why := balancer_rules.why_stays(standing, inspection.checks, unit.cpu_s):
                if obstacle := first_obstacle(inspection.checks, unasked=True):
                    files = (file.path for file in inspection.seen.needs.files) if inspection.seen else ()
                    why, child.hint = explain(obstacle, inspection.checks, standing, files)
                return why
            example = Example(
                now + STANDS_FOR_S, standing.worker and not standing.for_files, standing.worker, standing.semaphores
            )
            io, unrest = standing.io, standing.unrest
            self._examples[job, standing.ppid, standing.name] = example
        child.worker, child.live = example.worker, example.live
        why = _why_worker_stays(child, io, unit.cpu_s, unrest, example.locks) if child.worker else ""
        child.hint = _LONGER_TASKS if why not in ("", UNKNOWN, STARTING) else ""
        child.stayed = bool(why) and not child.soon
        return why


def objection(child: Child, cpu_s: float, standing: Surroundings, checks: Iterable[Check]) -> str:
    """Return why a process that is about to leave must stay after all, or "".  It may run another program by now."""
    uncounted = standing.worker and not standing.for_files and not child.worker
    return balancer_rules.why_stays(standing, checks, cpu_s) or (NOT_COUNTED if uncounted else "")


def _stands_for(example: Example, child: Child, io: tuple[int, int], cpu_s: float) -> bool:
    """Return whether a process needs no inspection.  A worker does unless its reads and writes alone keep it here.

    One sample of busy semaphores can look calm by chance, and must not send a whole pool away.
    """
    talks = bool(balancer_rules.why_worker_stays(*_since(child, io, cpu_s), 0.0, example.locks))
    return not child.stayed and (talks or not example.worker)


def _since(child: Child, io: tuple[int, int], cpu_s: float) -> tuple[int, int, float]:
    """Return a worker's I/O calls, bytes and CPU time since they were last counted."""
    before = child.counted or (0, 0, 0.0)
    return io[0] - before[0], io[1] - before[1], cpu_s - before[2]


def _why_worker_stays(child: Child, io: tuple[int, int], cpu_s: float, unrest: float, locks: bool) -> str:
    """Return why a worker's I/O rules out a move, or "".  Distrusts the first sample: startup reads many files."""
    (transfers, size, used_s), first = _since(child, io, cpu_s), child.counted is None
    why = balancer_rules.why_worker_stays(transfers, size, used_s, unrest, locks)
    child.soon = bool(why) and (first or used_s < COUNTED_CPU_S)
    if first or not child.soon:
        child.counted = *io, cpu_s
    child.restless = unrest > balancer_rules.MOST_UNREST
    if why and not child.restless and cpu_s < STARTS_CPU_S:
        child.soon, why = True, STARTING
    return UNKNOWN if why and first else why
