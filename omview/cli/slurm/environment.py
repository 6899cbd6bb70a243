"""The variables of a batch job: those that --export selects, and those that describe the job.  Pure."""

from __future__ import annotations

from omcore.errors import UsageError
from omview.cli.slurm.needs import BatchNeeds
from omview.cli.slurm.options import Given
from omview.own_slurm import CLUSTER

THREADS, OUR_THREADS = "OMP_NUM_THREADS", "OMVIEW_THREADS"
"""As in `omcore.language.job_variables`, which loads too much."""
WHOLE_NODE = "OMVIEW_WHOLE_NODE"
NODE = "localhost"
"""The job's node in lists of nodes.  MPI and scripts connect to it, and a real name would be wrong after a move."""
_OF_A_LOGIN = ("HOME", "USER", "LOGNAME", "SHELL", "PATH", "LANG")
"""What a job keeps without --export=ALL, so that it finds the caller's programs."""
_OF_A_JOB = (
    *("SLURMD_", "SLURM_JOB_", "SLURM_JOBID", "SLURM_ARRAY_", "SLURM_STEP_ID", "SLURM_STEPID", "SLURM_STEP_N"),
    *("SLURM_STEP_TASKS", "SLURM_CPUS_", "SLURM_GPUS", "SLURM_MEM_PER_", "SLURM_NTASKS", "SLURM_NPROCS"),
    *("SLURM_TASK_PID", "SLURM_RESTART_COUNT", "SLURM_OPEN_MODE", WHOLE_NODE),
)
"""How the variables begin that describe one job or step, and that the next job may not set again."""
_DEFAULTS = {
    "TMPDIR": "/tmp",
    # MPICH and Intel MPI would start their helpers by a srun for several nodes.
    **dict.fromkeys(("HYDRA_BOOTSTRAP", "I_MPI_HYDRA_BOOTSTRAP"), "fork"),
    # A job has no cores of its own, so Open MPI would bind the ranks of all jobs to the same ones.
    **dict.fromkeys(("OMPI_MCA_hwloc_base_binding_policy", "PRTE_MCA_hwloc_default_binding_policy"), "none"),
}
_REPEATED = "ntasks-per-node ntasks-per-gpu cpus-per-task cpus-per-gpu gpus-per-node gpus-per-task".split()
"""The options whose value a job finds in a variable of the same name."""


def exported(given: Given, env: dict[str, str]) -> dict[str, str]:
    """Return the variables that --export selects from `env`, and those that it sets."""
    words = _export_words(given)
    if not exports_all(given):
        kept = {*words, *_OF_A_LOGIN, WHOLE_NODE}
        env = {key: value for key, value in env.items() if key in kept or key.startswith(("SLURM_", "SLURMD_"))}
    return env | {key: value for key, equals, value in (word.partition("=") for word in words) if key and equals}


def exports_all(given: Given) -> bool:
    """Return whether --export passes all of the caller's variables on."""
    return "ALL" in map(str.upper, _export_words(given))


def _export_words(given: Given) -> list[str]:
    """Split at the commas outside of quotes.  As in Slurm, only quotes around a whole word are removed."""
    words, quote = [""], ""
    for character in given.get("export", "ALL"):
        if character == "," and not quote:
            words.append("")
            continue
        if character in "'\"" and quote in ("", character):
            quote = "" if quote else character
        words[-1] += character
    if quote:
        raise UsageError(f"--export has an unfinished quote: {words[-1][:60]}", "Export that variable in your shell.")
    return [word[1:-1] if word[1:] and word[0] == word[-1] and word[0] in "'\"" else word for word in words]


def inherited(given: Given, env: dict[str, str], of_login: dict[str, str]) -> dict[str, str]:
    """Return what a new job gets from its caller, without what describes the caller's own job."""
    own = {key: value for key, value in env.items() if not key.startswith(_OF_A_JOB)}
    if own.pop(OUR_THREADS, None) == own.get(THREADS, ""):
        del own[THREADS]
    return _DEFAULTS | of_login | exported(given, own)


def fixed(given: Given, needs: BatchNeeds, indexes: list[int], of_caller: dict[str, object]) -> dict[str, str]:
    """Return the variables that are the same in all runs.  `of_caller` has further ones, without "SLURM_"."""
    known = of_caller | {
        "CLUSTER_NAME": CLUSTER,
        "JOB_PARTITION": given.get("partition").partition(",")[0] or CLUSTER,
        **dict.fromkeys(("JOB_NODELIST", "NODELIST"), NODE),
        **dict.fromkeys(("JOB_NUM_NODES", "NNODES"), 1),
        **dict.fromkeys(("NODEID", "PROCID", "LOCALID", "GTIDS"), 0),
        **dict.fromkeys(("CPUS_ON_NODE", "JOB_CPUS_PER_NODE"), needs.cores),
        "TASKS_PER_NODE": needs.tasks,
    }
    known |= {_name(option): given.get(option) for option in _REPEATED if option in given}
    known |= {
        f"JOB_{_name(option)}": given.get(option) for option in ("account", "qos", "dependency") if option in given
    }
    if needs.has_tasks:
        known |= dict.fromkeys(("NTASKS", "NPROCS"), needs.tasks)
    if needs.mem_bytes:
        known["MEM_PER_NODE" if needs.mem_option == "mem" else _name(needs.mem_option)] = -(-needs.mem_each_bytes >> 20)
    if needs.gpus:
        known |= dict.fromkeys(("GPUS", "GPUS_ON_NODE"), needs.gpus)
    if "open-mode" in given:
        known["OPEN_MODE"] = given.get("open-mode")[:1]
    if indexes:
        known |= {"ARRAY_TASK_MIN": indexes[0], "ARRAY_TASK_MAX": indexes[-1], "ARRAY_TASK_COUNT": len(indexes)}
        known["ARRAY_TASK_STEP"] = indexes[1] - indexes[0] if len(indexes) > 1 else 1
    return {"ENVIRONMENT": "BATCH"} | {f"SLURM_{key}": str(value) for key, value in known.items()}


def _name(option: str) -> str:
    return option.upper().replace("-", "_")


def of_a_run(given: Given, needs: BatchNeeds, env: dict[str, str]) -> list[str]:
    """Return the variables that have the queue's placeholders.  They replace those of `env`."""
    found = ["SLURM_JOB_ID=%J", "SLURM_JOBID=%J", "SLURM_RESTART_COUNT=%R", "SLURMD_NODENAME=%N", "HOSTNAME=%N"]
    if "array" in given:
        found += ["SLURM_ARRAY_JOB_ID=%j", "SLURM_ARRAY_TASK_ID=%a"]
    if "exclusive" in given:
        found += ["SLURM_CPUS_ON_NODE=%C", "SLURM_JOB_CPUS_PER_NODE=%C", f"{WHOLE_NODE}=1"]
        found += [] if needs.has_tasks else ["SLURM_TASKS_PER_NODE=%T"]
        found += [] if THREADS in env else [f"{THREADS}=%C", f"{OUR_THREADS}=%C"]
    return found
