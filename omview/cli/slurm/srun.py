"""`srun`: runs a step of the current job, as one or several tasks in that job.

Each task leads a process group, so that a signal for the steps does not reach the script's shell.
"""

from __future__ import annotations

import os

from omcore.errors import OmError, UsageError
from omcore.language.home_directory import split_home
from omview.cli.slurm import file_names, inherited, needs, submission, values
from omview.cli.slurm.options import Given, Options, unsupported
from omview.own_slurm import in_own_job

USAGE = "srun [OPTIONS] COMMAND [ARGUMENT...]"
WITHOUT_EFFECT = (
    "J,job-name= c,cpus-per-task= cpus-per-gpu= G,gpus= gres= mem= mem-per-cpu= cpu-bind= u,unbuffered exclusive "
    "exact overlap Q,quiet"
)
OPTIONS = Options(
    "n,ntasks= ntasks-per-node= N,nodes= o,output= e,error= open-mode= l,label D,chdir= export= mpi= " + WITHOUT_EFFECT,
    ends_at_word=True,
)


def main(words: list[str]) -> int:
    """Run the tasks, and return the highest of their exit codes."""
    given = OPTIONS.parse(words)
    count = _count_tasks(given)
    try:
        os.chdir("".join(split_home(given.get("chdir", "."))))
        outputs = _open_outputs(given, count)
    except OSError as error:
        raise OmError(f"{error.filename}: {error.strerror}") from error
    variables = [_variables(rank, count) for rank in range(count)]
    if count == 1 and "label" not in given and os.getpid() != os.getpgrp():
        # Nothing stays beside a single task, so the job has no more to move than without srun.
        os.setpgid(0, 0)
        out, err = outputs[0]
        os.dup2(out, 1)
        os.dup2(err, 2)
        inherited.become(given.rest, variables[0])
    from omview.cli.slurm.step import run_tasks

    return run_tasks(given.rest, variables, outputs, labelled="label" in given)


def _count_tasks(given: Given) -> int:
    """Check the call, and return how many tasks it starts."""
    if not in_own_job():
        raise UsageError("omview's srun works only in a job of sbatch.", "omview run -q -- COMMAND")
    if not given.rest:
        raise UsageError("No command given to execute.")
    for option, only in (("export", "ALL"), ("mpi", "none")):
        if given.get(option, only).lower() != only.lower():
            raise unsupported(f"srun --{option}={given.get(option)}")
    needs.check_one_node(given)
    count = needs.tasks_of(given) or values.count("ntasks", os.environ.get("SLURM_NTASKS", "1"))
    if count > values.count("ntasks", os.environ.get("SLURM_CPUS_ON_NODE", "1")):
        raise UsageError("More processors requested than permitted", f"sbatch --ntasks={count}")
    return count


def _variables(rank: int, count: int) -> dict[str, str]:
    found = dict.fromkeys(("SLURM_PROCID", "SLURM_LOCALID"), str(rank))
    return found | dict.fromkeys(("SLURM_NTASKS", "SLURM_NPROCS", "SLURM_STEP_NUM_TASKS"), str(count))


def _open_outputs(given: Given, count: int) -> list[tuple[int, int]]:
    """Return the descriptors of each task's output and errors.  A file that several use is opened once."""
    appends = submission.appends(given) if "open-mode" in given else os.environ.get("SLURM_OPEN_MODE") == "a"
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if appends else os.O_TRUNC)
    opened: dict[str, int] = {}

    def descriptor(option: str, rank: int, otherwise: int) -> int:
        if not (pattern := given.get(option)):
            return otherwise
        if "%s" in pattern or "%J" in pattern:
            raise unsupported(f"srun --{option}={pattern}, because steps have no numbers")
        home, rest = split_home(pattern)
        name = os.devnull if pattern.lower() == "none" else home + file_names.for_step(rest, _letters(rank))
        if name not in opened:
            opened[name] = os.open(name, flags, 0o666)
        return opened[name]

    outs = [descriptor("output", rank, 1) for rank in range(count)]
    return [(out, descriptor("error", rank, out if given.get("output") else 2)) for rank, out in enumerate(outs)]


def _letters(rank: int) -> dict[str, str]:
    env = os.environ
    return {
        "j": env["SLURM_JOB_ID"],
        "A": env.get("SLURM_ARRAY_JOB_ID", env["SLURM_JOB_ID"]),
        "a": env.get("SLURM_ARRAY_TASK_ID", file_names.NO_INDEX),
        "x": env.get("SLURM_JOB_NAME", ""),
        "u": env.get("SLURM_JOB_USER", ""),
        "N": os.uname().nodename,
        "n": "0",
        "t": str(rank),
    }
