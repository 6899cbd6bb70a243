"""Records the nodes and jobs of a running cluster, and replays them under another policy.

A recording holds when and where each job began, and the CPU it used while recorded, in seconds of an idle core of speed
1.  In a replay a job does all of that work on one core without pausing: sleeping and waiting for input are not
modelled.
"""

from __future__ import annotations

import msgspec

from omcore.decisions.config import BalanceConfig
from omcore.errors import UsageError
from omcore.simulator.balance import MOST_JOBS, MOST_NODES, Say, run_with_baselines
from omcore.simulator.balancing_cluster import NodeSpec, Outcome, Policy
from omcore.simulator.workload import LONGEST_S, SimulatedJob
from omcore.types import ClusterView, JobId, JobState, NodeState, replace

LEAST_S = 0.05  # jobs that used less CPU time are left out
RUNS = (JobState.RUNNING, JobState.MOVING)


class RecordedNode(msgspec.Struct, frozen=True):
    """One node; `mem_bytes` 0: not known."""

    number: int
    name: str
    cores: float
    speed: float
    mem_bytes: int


class RecordedJob(msgspec.Struct, frozen=True):
    """One job: `born_s` after the recording began (0: before), `work_s` for a core of speed 1."""

    name: str
    home: int  # node number
    born_s: float
    work_s: float
    rss_bytes: int


class Recording(msgspec.Struct, frozen=True):
    """The recorded nodes and jobs of a cluster."""

    length_s: float
    nodes: tuple[RecordedNode, ...]
    jobs: tuple[RecordedJob, ...]
    moves: int = 0  # moves observed during the recording


class Recorder:
    """Builds a recording from successive cluster views."""

    def __init__(self) -> None:
        self._nodes: dict[int, RecordedNode] = {}
        self._jobs: dict[JobId, RecordedJob] = {}
        self._used: dict[JobId, float] = {}
        self._moves: dict[JobId, tuple[int, int]] = {}
        self._began: float | None = None
        self._length_s = 0.0

    def take(self, view: ClusterView, now: float) -> None:
        """Add a cluster view taken at `now`, on any monotonic clock."""
        first = self._began is None
        began = self._began = now if self._began is None else self._began
        self._length_s = now - began
        for node in view.nodes:
            if node.age_s is not None and node.state is not NodeState.LOST:
                sample = node.sample
                self._nodes[node.number] = RecordedNode(
                    node.number, node.name, sample.cores, sample.speed, sample.mem_total_bytes
                )
        for job in view.jobs:
            if job.state not in RUNS or job.cpu_s is None:
                continue
            old = self._jobs.get(job.id)
            if old is None:
                born_s = 0.0 if first else max(0.0, self._length_s - job.age_s)
                old = RecordedJob(job.name, job.home, born_s, 0.0, 0)
                self._used[job.id] = job.cpu_s if first else 0.0
                self._moves[job.id] = (job.moves, job.moves)
            speed = self._nodes[job.node].speed if job.node in self._nodes else 1.0
            work_s = old.work_s + max(0.0, job.cpu_s - self._used[job.id]) * speed
            self._used[job.id] = max(self._used[job.id], job.cpu_s)
            self._moves[job.id] = (self._moves[job.id][0], job.moves)
            self._jobs[job.id] = replace(old, work_s=work_s, rss_bytes=max(old.rss_bytes, job.rss_bytes or 0))

    def recording(self) -> Recording:
        """Return the recording of all views so far."""
        jobs = tuple(job for job in self._jobs.values() if job.work_s >= LEAST_S and job.home in self._nodes)
        moves = sum(last - first for first, last in self._moves.values())
        return Recording(self._length_s, tuple(self._nodes.values()), jobs, moves)


class ReplayReport(msgspec.Struct, frozen=True):
    """The result of replaying a recording under a policy, with the static and optimal baselines."""

    policy: Policy
    outcome: Outcome
    static: Outcome
    optimal: Outcome


def replay(
    recording: Recording, policy: Policy, margin: float, seed: int, say: Say = lambda what, part: None
) -> ReplayReport:
    """Replay a recording under `policy` and both baselines.  Raises `UsageError`, or `ConfigError` for `margin`."""
    _check(recording)
    at = {node.number: index for index, node in enumerate(recording.nodes)}
    machines = [NodeSpec(node.cores, node.speed, node.mem_bytes) for node in recording.nodes]
    jobs = [SimulatedJob(job.work_s, job.born_s, at[job.home], job.rss_bytes) for job in recording.jobs]
    return ReplayReport(policy, *run_with_baselines(machines, jobs, policy, BalanceConfig(margin=margin), seed, say))


def _check(recording: Recording) -> None:
    numbers = {node.number for node in recording.nodes}
    nodes = all(0.01 <= node.cores <= 1024 and 0.01 <= node.speed <= 1000 for node in recording.nodes)
    jobs = all(
        0 <= job.born_s <= 100 * LONGEST_S and 0 < job.work_s <= LONGEST_S and job.home in numbers
        for job in recording.jobs
    )
    if not (nodes and jobs and len(numbers) == len(recording.nodes) <= MOST_NODES and len(recording.jobs) <= MOST_JOBS):
        raise UsageError("That is not a recording of a cluster.", "omview record makes one.")
    if not recording.jobs:
        raise UsageError("No job computed anything while that was recorded.", "Record while jobs run.")
