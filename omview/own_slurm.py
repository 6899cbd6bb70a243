"""Tells omview's own `sbatch`, `squeue` and the others from those of a real Slurm."""

import os

COMMANDS = ("sbatch", "squeue", "sacct", "scancel", "srun", "sinfo", "scontrol")
CLUSTER = "omview"
"""The name of our cluster, and of its only partition."""


def in_own_job() -> bool:
    """Return whether our `sbatch` has set this process's SLURM variables.  A real Slurm sets its own name."""
    return "SLURM_JOB_ID" in os.environ and os.environ.get("SLURM_CLUSTER_NAME") == CLUSTER
