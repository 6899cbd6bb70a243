"""What the jobs on a node use of it: CPU, memory and processes, as front ends and balancers want it."""

from __future__ import annotations

from omcore.cluster.protocol.messages import Figures
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.job_usage import JobMeter
from omcore.jobs.known_settings import KnownSettings
from omcore.types import JobId, Movable

_IDLE_LOAD = 0.01  # the shim of a sleeping job still answers its engine
_RESTING_TURNS = 11  # a prime, so that evenly spaced PIDs get different turns


class UsageMeter:
    """The figures of the jobs that this node holds."""

    def __init__(self, host: HostSensor, settings: KnownSettings) -> None:
        self._host = host
        self._settings = settings
        self._meters: dict[JobId, JobMeter] = {}
        self._figures: dict[JobId, Figures] = {}
        self._turn = 0
        self.resting: dict[JobId, int] = {}
        """The roots of the jobs that slept when they were last measured."""

    def turn(self, now: float) -> None:
        """Once a second: a job stops resting when it wakes, and for one turn every few seconds."""
        self._turn += 1
        sleeps, turn = self._host.trees.sleeps, self._turn
        self.resting = {job: pid for job, pid in self.resting.items() if (turn + pid) % _RESTING_TURNS and sleeps(pid)}
        for job in self.resting:
            self._meters[job].slept_until(now)

    def measure(self, job: JobId, pid: int, stopped: bool, movable: Movable, why_not: str, now: float) -> None:
        """Take the figures of a job on this node; `pid`: its root, 0 where none runs."""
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
        figures = meter.update(pid, now)
        self._figures[job] = Figures(
            job,
            pid,
            meter.cpu_percent if figures else None,
            figures.rss_bytes if figures else None,
            figures.tasks if figures else None,
            stopped,
            movable,
            why_not,
            self._host.runnable(pid),
            self.cpu_time_s(job),
        )

    def rss_bytes(self, job: JobId) -> int:
        """Memory of a job on this node, as last measured; 0 where it is not known."""
        figures = self._figures.get(job)
        return (figures.rss_bytes or 0) if figures else 0

    def jobs(self) -> tuple[JobId, ...]:
        """The jobs that run on this node."""
        return tuple(self._figures)

    def all(self) -> tuple[Figures, ...]:
        """What was measured last of the jobs on this node."""
        return tuple(self._figures.values())

    def of(self, job: JobId) -> Figures | None:
        """What was measured last of a job on this node."""
        return self._figures.get(job)

    def cpu_time_s(self, job: JobId) -> float:
        """CPU time that a job on this node has used so far, here and where it came from."""
        meter = self._meters.get(job)
        return self._settings.of(job).cpu_s + (0.0 if meter is None else meter.cpu_time_s)

    def forget(self, job: JobId) -> None:
        """Forget the figures of a job that has left."""
        self._meters.pop(job, None)
        self.resting.pop(job, None)
        self._figures.pop(job, None)
