"""Validates a new job's checkpoint options, and warns its owner about their limits."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.errors import NEEDS_CRIU, Refused, UsageError
from omcore.files.volumes import is_shared
from omcore.jobs.context import JobContext
from omcore.jobs.network_options import NetworkOptions
from omcore.types import CheckpointPolicy
from omcore.types.checkpoints import MOST_KEPT

LEAST_S, MOST_S = 1.0, 30 * 86400.0


def check_checkpoints(jobs: JobContext, policy: CheckpointPolicy, network: NetworkOptions) -> None:
    """Raise `UsageError` or `Refused` unless a new job's options allow checkpoints on this node."""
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


def start_notice(cwd: str, node: str) -> str:
    """Return the warning about what a restart from a checkpoint cannot restore.  Blocks."""
    text = "A restart closes the job's connections and repeats its work since the checkpoint"
    if is_shared(cwd):
        return text
    return (
        f"{clean(cwd, 200)} is on a local disk. If the job has a file there open for writing, it can be restored only "
        f"on {node}. {text}"
    )
