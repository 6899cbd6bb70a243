"""Has the kernel take a job that exceeds its reserved memory before one that keeps within its own.

The kernel kills the process with the most memory, and adds a thousandth of all memory for each point of its
`oom_score_adj`.  A job with a reservation gets the points that lift this reservation to the largest process of the jobs
that keep within theirs.  So it comes first exactly when it exceeds, however fast it grows.  A job whose processes
exceed it only together gets the most points once that has been measured.  No privilege is needed for either.

Our values are odd, so that a job's next node can tell them from the round ones that people choose.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Mapping

import msgspec

from omcore.errors import OmError
from omcore.host.linux import proc, procfs
from omcore.host.linux.thread_settings import FILES, OOM, look
from omcore.jobs.context import JobContext
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.pods.control.pod import Pod
from omcore.types import JobId, RunSpec, replace

MOST = 999  # 1000 is for omview's transfer workers, which go first
SLACK = 10  # points by which a lift may fall short before it is written again
FRESH_S = 0.1


class Scores(msgspec.Struct, frozen=True):
    """What is known about the scores of one job's processes."""

    root: int = 0
    usual: int = 0  # the value that they have without omview
    given: frozenset[int] | None = None  # all that omview has given them; None: it comes from another engine
    lift: int = 0
    exceeds: bool = False
    reserved_bytes: int = 0
    rss_bytes: int = 0  # when they were last adjusted, with shared pages counted in each process


def lift_of(reserved_bytes: int, largest_bytes: int, total_bytes: int) -> int:
    """Return the points with which a process of the reserved size scores no higher than the largest one."""
    return max(0, largest_bytes - reserved_bytes) * 1000 // max(1, total_bytes)


def lifted(usual: int, lift: int) -> int:
    """Return the odd value that is at most `lift` above the usual one, or else the usual one."""
    return max(usual, min(MOST, usual + lift - 1 | 1))


def adjust(scores: Scores) -> Scores:
    """Measure a job, and give its processes their scores.  One that has chosen its own keeps that.  Blocking."""
    values = {pid: int(found[OOM]) for pid in proc.tree(scores.root) if (found := look(pid, (OOM,)))}
    if scores.given is None:
        ours = frozenset(value for value in values.values() if value % 2)
        own = values.get(scores.root, scores.usual)
        scores = replace(scores, given=ours, usual=scores.usual if own in ours else own)
    assert scores.given is not None
    exceeds = scores.rss_bytes > scores.reserved_bytes and sum(map(_own_share, values)) > scores.reserved_bytes
    wanted = lifted(scores.usual, 2 * MOST if exceeds else scores.lift)
    for pid, value in values.items():
        if value != wanted and (value == scores.usual or value in scores.given):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/{FILES[OOM]}", "w", encoding="ascii") as file:
                file.write(str(wanted))
    return replace(scores, given=scores.given | {wanted}, exceeds=exceeds)


def _own_share(pid: int) -> int:
    """Return a process's share of the memory that the kernel cannot simply drop."""
    try:
        return procfs.bytes_in(procfs.parse_table(procfs.read(pid, "smaps_rollup")), "Pss_Anon", "Pss_Shmem")
    except OSError:
        return 0


class OomScores:
    """Keeps the scores of this node's jobs.  `reserved` is the memory of each job that has a reservation."""

    def __init__(
        self, jobs: JobContext, copies: Mapping[JobId, LocalCopy], running_pod: Callable[[JobId], Pod | None]
    ) -> None:
        self._jobs, self._context = jobs, jobs.context
        self._copies, self._running_pod = copies, running_pod
        self._scores: dict[JobId, Scores] = {}
        self._adjusting: set[JobId] = set()
        self._largest, self._swap_bytes = (-math.inf, 0), 0

    def for_start(self, job: JobId, spec: RunSpec, reserved_bytes: int, reserved: Mapping[JobId, int]) -> RunSpec:
        """Return the specification of a job with the score that it is to start with."""
        settings = dict(spec.settings)
        try:
            usual = int(settings.get(OOM, _of_engine()))
        except ValueError:
            return spec
        lift = self._lift(reserved_bytes, reserved)
        self._scores[job] = Scores(usual=usual, given=frozenset({value := lifted(usual, lift)}), lift=lift)
        return spec if value == usual else replace(spec, settings=tuple((settings | {OOM: str(value)}).items()))

    def tick(self, reserved: Mapping[JobId, int]) -> None:
        """Adjust the jobs whose lift has changed, and those that may have crossed their reservation."""
        jobs, starting = self._jobs, self._jobs.admission.grants
        self._scores = {job: one for job, one in self._scores.items() if job in reserved or job in starting}
        for job, size in reserved.items():
            if job in self._adjusting or (pod := self._running_pod(job)) is None or not pod.root_pid:
                continue
            old = self._scores.get(job) or Scores(usual=_of_engine())
            lift, rss_bytes = self._lift(size, reserved), jobs.usage.rss_bytes(job)
            may_cross = (old.exceeds or rss_bytes > size) and abs(rss_bytes - old.rss_bytes) > size // 20
            if old.given is None or may_cross or not old.lift <= lift <= old.lift + SLACK:
                self._adjusting.add(job)
                new = replace(old, root=pod.root_pid, lift=lift, reserved_bytes=size, rss_bytes=rss_bytes)
                self._context.spawn(self._adjust(job, new))

    async def _adjust(self, job: JobId, scores: Scores) -> None:
        try:
            with contextlib.suppress(OmError, OSError):  # tried again in a second
                owner = self._jobs.permissions.as_user(self._jobs.records.owner(job))
                self._scores[job] = await owner.do(adjust, scores)
        finally:
            self._adjusting.discard(job)

    def _lift(self, reserved_bytes: int, reserved: Mapping[JobId, int]) -> int:
        sample, now = self._context.sample, self._context.now()
        if now - self._largest[0] > FRESH_S:
            self._largest = now, max((self._largest_of(job, reserved.get(job)) for job in self._copies), default=0)
            self._swap_bytes = procfs.bytes_in(procfs.parse_table(procfs.read_file("/proc/meminfo")), "SwapTotal")
        return lift_of(reserved_bytes, self._largest[1], sample.mem_total_bytes + self._swap_bytes)

    def _largest_of(self, job: JobId, reserved_bytes: int | None) -> int:
        """Return the size of a job's largest process, or 0 if the job exceeds its reservation."""
        root, scores = self._copies[job].root_pid(), self._scores.get(job)
        if not root or (scores and scores.exceeds):
            return 0
        pages = max((found.rss_pages for found in map(proc.stat, proc.tree(root)) if found), default=0)
        return min(pages * proc.PAGE_BYTES, reserved_bytes or 1 << 62)


def _of_engine() -> int:
    return int(look(0, (OOM,)).get(OOM, 0))
