"""Measures the CPU, memory and processes of a node's jobs, for front ends and balancers."""

from __future__ import annotations

from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.job_usage import JobMeter
from omcore.jobs.known_settings import KnownSettings
from omcore.protocol.messages import Figures
from omcore.types import JobId, Movable, replace
from omcore.types.balance import FileUse
from omcore.types.jobs import Staying

_IDLE_LOAD = 0.01  # the shim of a sleeping job still answers its engine
_RESTING_TURNS = 11  # a prime, so that evenly spaced PIDs get different turns


class UsageMeter:
    """The metrics of the jobs on this node."""

    def __init__(self, host: HostSensor, settings: KnownSettings) -> None:
        self._host = host
        self._settings = settings
        self._meters: dict[JobId, JobMeter] = {}
        self._figures: dict[JobId, Figures] = {}
        self._turn = 0
        self.staying: dict[JobId, tuple[Staying, ...]] = {}
        self.awaiting_home: dict[JobId, int] = {}
        """For each guest that uses its home's files: how many of its threads waited for those at the last look."""
        self.file_use: dict[JobId, FileUse] = {}
        self.resting: dict[JobId, int] = {}
        """The roots of the jobs that slept when they were last measured."""

    def turn(self, now: float) -> None:
        """Once a second, resume measuring the sleeping jobs that have woken or are due for a periodic measurement."""
        self._turn += 1
        sleeps, turn = self._host.trees.sleeps, self._turn
        self.resting = {job: pid for job, pid in self.resting.items() if (turn + pid) % _RESTING_TURNS and sleeps(pid)}
        for job in self.resting:
            self._meters[job].slept_until(now)

    def measure(self, job: JobId, pid: int, stopped: bool, movable: Movable, why_not: str, now: float) -> None:
        """Measure a job on this node.  `pid` is its root, or 0 if it is not running."""
        self.resting.pop(job, None)
        if not pid:
            self._figures.pop(job, None)
            return
        meter, last = self._meters.get(job) or self._meters.setdefault(job, JobMeter()), self._figures.get(job)
        idle = last is not None and meter.cpu_percent == 0 and last.load < _IDLE_LOAD and self._host.trees.sleeps(pid)
        if idle and last and (last.pid, last.stopped, last.movable, last.why_not) == (pid, stopped, movable, why_not):
            meter.slept_until(now)
            self.resting[job] = pid
            return
        figures = meter.update(pid, now, self._host.trees.unchanged(pid))
        self._figures[job] = Figures(
            job,
            pid,
            cpu_percent=meter.cpu_percent if figures else None,
            rss_bytes=figures.rss_bytes if figures else None,
            tasks=figures.tasks if figures else None,
            stopped=stopped,
            movable=movable,
            why_not=why_not,
            load=self._host.runnable(pid),
            cpu_s=self.cpu_time_s(job),
        )

    def rss_bytes(self, job: JobId) -> int:
        """Return the last measured memory of a job on this node, or 0 if unknown."""
        figures = self._figures.get(job)
        return (figures.rss_bytes or 0) if figures else 0

    def jobs(self) -> tuple[JobId, ...]:
        """Return the jobs that run on this node."""
        return tuple(self._figures)

    def all(self) -> tuple[Figures, ...]:
        """Return the latest metrics of all jobs on this node."""
        return tuple(map(self._completed, self._figures.values()))

    def _completed(self, figures: Figures) -> Figures:
        job = figures.job
        if not (job in self.staying or job in self.file_use or job in self.awaiting_home):
            return figures
        staying, needs_home = self.staying.get(job, ()), job in self.awaiting_home
        return replace(figures, staying=staying, needs_home=needs_home, file_use=self.file_use.get(job))

    def of(self, job: JobId) -> Figures | None:
        """Return the latest metrics of a job on this node."""
        return self._figures.get(job)

    def cpu_time_s(self, job: JobId) -> float:
        """Return the CPU time that a job has used, on this and previous nodes."""
        return self._settings.of(job).cpu_s + self.tree_s(job)

    def tree_s(self, job: JobId) -> float:
        """Return the CPU time that this kernel had counted for a job's tree at the last measurement."""
        meter = self._meters.get(job)
        return 0.0 if meter is None else meter.cpu_time_s

    def age_s(self, job: JobId, now: float) -> float:
        """Return how long ago a job was measured."""
        meter = self._meters.get(job)
        return 0.0 if meter is None else meter.age_s(now)

    def forget(self, job: JobId) -> None:
        """Forget the metrics of a job that has left."""
        self._meters.pop(job, None)
        self.awaiting_home.pop(job, None)
        self.resting.pop(job, None)
        self._figures.pop(job, None)
