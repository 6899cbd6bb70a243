"""The environment variables that stand for options of Slurm's commands.  Pure.

One whose option omview lacks is refused like that option.  Left out are those that Slurm does not read either, and
those that change nothing on one node, such as SBATCH_DEBUG and SBATCH_WAIT_ALL_NODES.
"""

from __future__ import annotations

from omcore.errors import UsageError
from omview.cli.slurm import values
from omview.cli.slurm.options import Given, Options

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

# NAME=option, or only NAME if the option is named like the rest of it.  Of two for one option the later counts.
SBATCH = """SBATCH_ACCOUNT SBATCH_ARRAY_INX=array SBATCH_BATCH SBATCH_BURST_BUFFER=bb SBATCH_CLUSTERS SBATCH_CONSTRAINT
SBATCH_CLUSTER_CONSTRAINT SBATCH_CONTAINER SBATCH_CONTAINER_ID SBATCH_CORE_SPEC SBATCH_CPUS_PER_GPU SBATCH_DISTRIBUTION
SBATCH_ERROR SBATCH_EXCLUSIVE SBATCH_EXPORT SBATCH_GET_USER_ENV SBATCH_GPU_BIND SBATCH_GPU_FREQ SBATCH_GRES SBATCH_GPUS
SBATCH_GPUS_PER_NODE SBATCH_GPUS_PER_TASK SBATCH_GRES_FLAGS SBATCH_HINT SLURM_HINT SBATCH_IGNORE_PBS SBATCH_INPUT
SBATCH_JOB_NAME SBATCH_MEM_BIND SBATCH_MEM_PER_CPU SBATCH_MEM_PER_GPU SBATCH_MEM_PER_NODE=mem SBATCH_NETWORK
SBATCH_NO_REQUEUE SBATCH_OPEN_MODE SBATCH_OUTPUT SBATCH_OVERCOMMIT SBATCH_PARTITION SBATCH_QOS SBATCH_REQUEUE
SBATCH_RESERVATION SBATCH_SIGNAL SBATCH_THREAD_SPEC SBATCH_THREADS_PER_CORE SBATCH_TIMELIMIT=time SBATCH_TRES_BIND
SBATCH_TRES_PER_TASK SBATCH_WAIT SBATCH_WCKEY"""
SRUN = """SLURM_BCAST SLURM_CPU_BIND SRUN_CONTAINER SRUN_CPUS_PER_TASK SLURM_EPILOG SLURM_EXACT SLURM_EXCLUSIVE
SLURM_EXPORT_ENV=export SRUN_EXPORT_ENV=export SLURM_GPU_BIND SLURM_GPUS_PER_TASK SLURM_GRES SLURM_STEP_GRES=gres
SLURM_HINT SLURM_IMMEDIATE SLURM_KILL_BAD_EXIT=kill-on-bad-exit SLURM_LABELIO=label SLURM_MEM_BIND SLURM_MPI_TYPE=mpi
SLURM_OVERCOMMIT SLURM_OVERLAP SLURM_PROLOG SLURM_REMOTE_CWD=chdir SLURM_WORKING_DIR=chdir SLURM_SIGNAL
SLURM_STDERRMODE=error SLURM_STDINMODE=input SLURM_STDOUTMODE=output SLURM_TASK_EPILOG SLURM_TASK_PROLOG
SLURM_THREADS_PER_CORE SLURM_TIMELIMIT=time SLURM_WAIT"""
SCANCEL = """SCANCEL_ACCOUNT SCANCEL_BATCH SCANCEL_FULL SCANCEL_INTERACTIVE SCANCEL_NAME SCANCEL_PARTITION SCANCEL_QOS
SCANCEL_STATE SCANCEL_USER SCANCEL_WCKEY"""
SQUEUE = """SQUEUE_ACCOUNT SQUEUE_ARRAY SQUEUE_FORMAT SQUEUE_FORMAT2=Format SQUEUE_NAMES=name SQUEUE_QOS SQUEUE_STATES
SQUEUE_USERS=user"""
SACCT = "SACCT_FORMAT"


def added(given: Given, options: Options, table: str, env: Mapping[str, str]) -> Given:
    """Put the options that variables stand for before those of the command line, which override them."""
    pairs = []
    for name, _, option in (entry.partition("=") for entry in table.split()):
        option = option or name.partition("_")[2].lower().replace("_", "-")
        if (value := env.get(name)) is None or option in given:
            continue
        if (takes := options.takes(option)) == "":
            pairs += [(option, "")] * _is_on(name, value)
        elif takes is None and value not in ("", "0"):
            raise UsageError(f"omview does not support the option --{option}, which {name} sets.", f"unset {name}")
        elif takes == "?" or (takes and value):
            pairs.append((option, value))
    return Given(pairs + given.pairs, given.rest)


def _is_on(name: str, value: str) -> bool:
    if values.is_number(value):
        return bool(int(value))
    if value.lower() not in ("", "yes", "true", "exclusive", "no", "false"):
        raise UsageError(f"omview does not support {name}={value[:60]}.", f"unset {name}")
    return value.lower() not in ("no", "false")
