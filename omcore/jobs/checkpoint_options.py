"""Validates a job's checkpoint options, and warns its owner about their limits."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.errors import NEEDS_CRIU, Refused, UsageError
from omcore.files.volumes import is_shared
from omcore.jobs.context import JobContext
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.network_options import NetworkOptions
from omcore.jobs.registry import Jobs
from omcore.types import CheckpointPolicy, replace
from omcore.types.checkpoints import MOST_KEPT

LEAST_S, MOST_S = 1.0, 30 * 86400.0


def check_checkpoints(jobs: JobContext, policy: CheckpointPolicy, network: NetworkOptions) -> None:
    """Raise `UsageError` or `Refused` unless a job's options allow checkpoints on this node."""
    if not LEAST_S <= policy.every_s <= MOST_S:
        raise UsageError("The interval must be from one second to 30 days.", "For example: --checkpoint 10m")
    if not 1 <= policy.keep <= MOST_KEPT:
        raise UsageError(f"From 1 to {MOST_KEPT} checkpoints can be kept.", "For example: --keep 2")
    if network.net not in ("host", "none"):
        text = f"A job with --net {network.net} has no checkpoints: its connections cannot go back in time."
        raise Refused(text, "Start it with --net host or --net none.")
    if jobs.criu is None:
        raise Refused(
            f"{jobs.context.info.name} has no CRIU to take checkpoints with.", "omview doctor --fix", code=NEEDS_CRIU
        )


def later_checkpoints(jobs: Jobs, home: HomeJob, every_s: float) -> CheckpointPolicy:
    """Return the policy of a running job that is given checkpoints, or another interval; raises `OmError`."""
    meta = home.meta
    if meta.part_of or len(jobs.family(home.id)) > 1:
        name = jobs.ancestry(home)[-1].meta.name
        text = f"Some processes of {name} have left it, and a checkpoint holds those of one node only."
        raise Refused(text, "Ask again when they have ended; see: omview jobs")
    if meta.request and meta.request.gpus:
        raise Refused(f"{meta.name} has reserved GPUs, and so cannot have checkpoints.", "Let it save its own state.")
    policy = replace(meta.checkpoints, every_s=every_s) if meta.checkpoints else CheckpointPolicy(every_s)
    check_checkpoints(jobs, policy, meta.ties)
    return policy


def start_notice(cwd: str, node: str) -> str:
    """Return the warning about what a restart from a checkpoint cannot restore.  Blocks."""
    text = "A restart closes the job's connections and repeats its work since the checkpoint"
    if is_shared(cwd):
        return text
    return (
        f"{clean(cwd, 200)} is on a local disk. If the job has a file there open for writing, it can be restored only "
        f"on {node}. {text}"
    )
