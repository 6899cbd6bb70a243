"""Nodes and jobs in the units of openMosix, for mosctl, mps and the files of /proc/hpc.  Pure."""

from __future__ import annotations

from collections.abc import Callable

from omcore.protocol.requests import Local
from omcore.types import JobState, JobView, LoadSample, NodeState, NodeView

SILENT = -101  # -ENETUNREACH
YARDSTICK = 10_000
"""The speed of omview's standard core."""
FLAGS = {"stay": 4, "lstay": 8, "block": 16, "quiet": 32}
"""Bits of a node's status, beside `MEMBER` and `UP`."""
MEMBER, UP = 1, 2
ENDED = (JobState.ENDED, JobState.LOST)


def _free_bytes(sample: LoadSample) -> int:
    return max(0, sample.mem_total_bytes - sample.mem_used_bytes)


FIGURES: dict[str, Callable[[NodeView], float]] = {
    "load": lambda node: 100 * node.sample.load / node.sample.speed,
    "mem": lambda node: _free_bytes(node.sample),
    "rmem": lambda node: _free_bytes(node.sample),
    "tmem": lambda node: node.sample.mem_total_bytes,
    "cpus": lambda node: max(1, node.sample.cores),
    "speed": lambda node: YARDSTICK * (node.info.settings.speed or node.sample.speed),
    "status": lambda node: MEMBER + UP + sum(bit for flag, bit in FLAGS.items() if getattr(node.info.settings, flag)),
    "util": lambda node: node.sample.cpu_percent,
}


def is_up(node: NodeView) -> bool:
    """Return True if the node has reported at least once and is not lost."""
    return node.age_s is not None and node.state is not NodeState.LOST


def figure(node: NodeView, name: str) -> int:
    """Return the metric `name` (a key of `FIGURES`) of a node, or `SILENT` if the node is down."""
    return round(FIGURES[name](node)) if is_up(node) else SILENT


def jobs_by_pid(here: Local) -> dict[int, JobView]:
    """Map the PID of each local process that belongs to a job, or stands in for one, to that job."""
    jobs = {job.id: job for job in here.view.jobs if job.state not in ENDED}
    return {pid: jobs[job] for pid, job in (here.members | here.stand_ins).items() if job in jobs}


def where(job: JobView | None) -> int:
    """Return the node on which a job runs; 0 at home, and for a process that is not a job."""
    return job.node if job is not None and job.node != job.home else 0


def is_locked(job: JobView) -> bool:
    """Return True if the job is locked in the openMosix sense: it is never moved automatically."""
    return job.locked or job.wishes.moves_hour == 0
