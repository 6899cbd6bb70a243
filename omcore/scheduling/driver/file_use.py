"""Measures how much the busy jobs on this node use their files, and finds the nodes that have those on a disk."""

from __future__ import annotations

from omcore.decisions.balancing_rules import LEAST_LOAD
from omcore.decisions.file_cost import Done, FileCost
from omcore.host.linux import procfs
from omcore.host.linux.proc import io_counters
from omcore.jobs.registry import Jobs
from omcore.scheduling.file_reach import FileReach, Where
from omcore.types import JobId, NodeId
from omcore.types.balance import FileUse

_NOTABLE_S = 0.02  # for each second of CPU time; less is not worth a question to every node
_MOST_PROCESSES, _MOST_PATHS = 256, 64


class FileUses:
    """Keeps `UsageMeter.file_use` up to date for the balancer and for `omview rebalance`."""

    def __init__(self, jobs: Jobs, reach: FileReach) -> None:
        self._jobs, self._context, self._reach = jobs, jobs.context, reach
        self._costs: dict[JobId, FileCost] = {}
        self._wheres: dict[JobId, Where] = {}

    def tick(self, balances: bool, now: float) -> None:
        """Called once a second.  No job leaves a node that neither balances nor is overloaded."""
        usage = self._jobs.usage
        jobs = usage.jobs() if balances or self._context.sample.load > 1 else ()
        self._costs = {job: self._costs.get(job) or FileCost(now) for job in jobs if job in self._jobs.copies}
        self._wheres = {job: where for job, where in self._wheres.items() if job in self._costs}
        doubtful = self._reach.doubtful() if self._costs else []
        uses = ((job, self._use(job, doubtful, now)) for job in self._costs)
        usage.file_use = {job: use for job, use in uses if use.wait_s or use.closed}

    def _use(self, job: JobId, doubtful: list[NodeId], now: float) -> FileUse:
        jobs, context, figures = self._jobs, self._context, self._jobs.usage.of(job)
        waiting = jobs.usage.awaiting_home.get(job, 0)
        if figures is None:
            return FileUse()
        pids = jobs.host.trees.processes(figures.pid)[:_MOST_PROCESSES] if figures.load >= LEAST_LOAD or waiting else []
        cpu_s = figures.cpu_s - jobs.settings.of(job).cpu_s
        wait_s = self._costs[job].measure(_done(pids, cpu_s), waiting, now) if pids else 0.0
        wait_s *= wait_s >= _NOTABLE_S
        if not (wait_s or doubtful):
            return FileUse()
        where = self._wheres[job] = self._wheres.get(job) or self._reach.where(job)
        is_served = job in jobs.usage.awaiting_home
        if not is_served and (where.files == "check" or not where.directory):
            return FileUse()
        direct = {jobs.copies[job].home() or context.me}
        if is_served or where.files == "home":
            closed = set(doubtful if context.info.live_tmp else ()) - direct
        else:
            placements = {node: self._reach.placement(node, where) for node in doubtful if node not in direct}
            closed = {node for node, found in placements.items() if found is None or found.refusal}
            direct |= self._with_disks(where, pids) if wait_s else set()
        number = context.cluster.number
        return FileUse(wait_s, frozenset(map(number, direct)), frozenset(map(number, closed)))

    def _with_disks(self, where: Where, pids: list[int]) -> set[NodeId]:
        """Return the nodes on which neither the job's directory nor its open files would come over the network."""
        context = self._context
        opened = {path for _, _, path in procfs.descriptors(pids[:_MOST_PATHS]) if path.startswith("/")}
        paths, found = (where.directory, *sorted(opened)[:_MOST_PATHS]), {context.me}
        for node in filter(context.is_up, context.cluster.infos.keys() - found):
            placement = self._reach.placement(node, where)
            if placement and not (placement.table and any(map(placement.table.is_at_home, paths))):
                found.add(node)
        return found


def _done(pids: list[int], cpu_s: float) -> Done:
    """A process's counters include those of the children that it has waited for."""
    counters = list(filter(None, map(io_counters, pids)))
    return Done(
        cpu_s=cpu_s,
        write_calls=sum(one.write_calls for one in counters),
        disk_read_bytes=sum(one.disk_read_bytes for one in counters),
        disk_written_bytes=sum(one.disk_written_bytes for one in counters),
    )
