"""Makes the readings by which a job's home learns what it uses; see `omcore/jobs/home/ledger.py`."""

from __future__ import annotations

from omcore.jobs.context import JobContext
from omcore.pods.control.counts import reading_of
from omcore.pods.control.pod import Pod
from omcore.types import JobId, replace
from omcore.types.use import Reading

SLOWEST_S = 10.0
_READINGS = 40
"""A job gets about this many in its time here, until they are `SLOWEST_S` apart."""
_CHANGE_S = 0.02


class Readings:
    """Adds this node's samples of a job's living processes to its shim's count of all others."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs, self._job = jobs, job
        self._count: Reading | None = None  # as the shim has told it
        self._told: Reading | None = None
        self._since = self._told_at = 0.0
        self._peak_bytes = self._rss_bytes = 0  # the second since the last reading

    def is_due(self, pod: Pod, now: float) -> bool:
        """Take a sample; return whether the home should get a reading.  A job that sleeps causes none."""
        reading, told = self._sample(pod, now), self._told
        if reading is None or now - self._told_at < min(SLOWEST_S, (now - self._since) / _READINGS):
            return False
        return told is None or abs(reading.cpu_s - told.cpu_s) > _CHANGE_S or reading.rss_bytes != told.rss_bytes

    def take(self, pod: Pod, now: float) -> Reading | None:
        """Return a reading for the home; None if the job does not run, or was not sampled yet."""
        if reading := self._sample(pod, now):
            self._told, self._told_at, self._rss_bytes = reading, now, 0
        return reading

    def last(self, count: Reading | None) -> Reading | None:
        """Return the reading for the end of a job or task.  The kernel knows only the peak of its largest process."""
        if count is None or self._count is None or count.copy != self._count.copy:
            return count
        return replace(count, peak_bytes=max(count.peak_bytes, self._peak_bytes), rss_bytes=self._rss_bytes)

    def _sample(self, pod: Pod, now: float) -> Reading | None:
        usage, count = self._jobs.usage, pod.state.use
        figures = usage.of(self._job)
        if pod.phase != "running" or figures is None or figures.rss_bytes is None:
            return None
        if figures.pid not in (pod.root_pid, pod.shim_pid):  # the sample is of an earlier task, or of another pod
            return None
        living_s = usage.tree_s(self._job) if figures.pid != pod.shim_pid else 0.0  # the shim's includes CRIU's
        reading = reading_of(count, living_s) or Reading(0, 0, 0.0, figures.cpu_s, 0)
        if self._count is None or reading.copy != self._count.copy:
            self._told, self._since, self._peak_bytes, self._rss_bytes = None, now, 0, 0
        self._count = reading
        self._rss_bytes = max(self._rss_bytes, figures.rss_bytes)
        self._peak_bytes = max(self._peak_bytes, figures.rss_bytes)
        peak_bytes, age_s = max(reading.peak_bytes, self._peak_bytes), usage.age_s(self._job, now)
        return replace(reading, peak_bytes=peak_bytes, rss_bytes=self._rss_bytes, age_s=age_s)
