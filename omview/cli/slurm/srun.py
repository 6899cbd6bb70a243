"""`srun`: runs a step of the current job, as one or several tasks in that job, once it has room for them.

Each task leads a process group, so that a signal for the steps does not reach the script's shell.
"""

from __future__ import annotations

import os
import sys

from omcore.errors import OmError, UsageError
from omcore.language.home_directory import split_home
from omview.cli.slurm import (
    binding,
    environment,
    file_names,
    inherited,
    needs,
    option_variables,
    step_table,
    submission,
    values,
)
from omview.cli.slurm.options import Given, Options, unsupported
from omview.cli.slurm.step_needs import SrunCall
from omview.cli.slurm.step_table import StepShare
from omview.own_slurm import in_own_job
lazy from omview.cli.slurm.step import run_tasks

USAGE = "srun [OPTIONS] COMMAND [ARGUMENT...]"
WITHOUT_EFFECT = "J,job-name= p,partition= A,account= u,unbuffered"
"""Steps are not recorded, they run in their job, and their output is never held back."""
OPTIONS = Options(
    f"{needs.OPTIONS} exact exclusive overlap O,overcommit cpu-bind= cpu_bind= i,input= o,output= e,error= open-mode= "
    f"l,label D,chdir= export= mpi= K,kill-on-bad-exit? Q,quiet {WITHOUT_EFFECT}",
    ends_at_word=True,
)


def main(words: list[str]) -> int:
    """Run the tasks, and return the highest of their exit codes."""
    env = inherited.environment()
    given = option_variables.added(OPTIONS.parse(words), OPTIONS, option_variables.SRUN, env)
    _check(given, env)
    step, passed_on = SrunCall(given, env), environment.exported(given, env)
    try:
        os.chdir("".join(split_home(given.get("chdir", "."))))
        number = step_table.new_number()
        streams = _open_streams(given, step.tasks, number)
        share = step_table.take(
            number, StepShare() if step.overlaps else step.wanted, step.job, lambda: _say_waiting(given)
        )
    except OSError as error:
        raise OmError(f"{error.filename or 'The step cannot start'}: {error.strerror}") from error
    share = step.wanted if step.overlaps else share
    envs = [passed_on | step.variables(number, rank, share.cards) for rank in range(step.tasks)]
    cpus = binding.of_tasks(share.places, step.tasks, binding.processors()) if share.places else [set()] * step.tasks
    if step.tasks == 1 and "label" not in given and os.getpid() != os.getpgrp():
        # Nothing stays beside a single task, so the job has no more to move than without srun.
        step_table.note_tasks([os.getpid()])
        inherited.become_task(given.rest, envs[0], streams[0], cpus[0])
    ends_together = given.get("kill-on-bad-exit", "0") != "0"
    return run_tasks(given.rest, envs, streams, cpus, labelled="label" in given, ends_together=ends_together)


def _check(given: Given, env: dict[str, str]) -> None:
    if not in_own_job():
        raise UsageError("omview's srun works only in a job of sbatch.", "omview run -q -- COMMAND")
    if not given.rest:
        raise UsageError("No command given to execute.")
    if given.get("mpi", "none").lower() != "none":
        raise UsageError(f"omview does not support srun --mpi={given.get('mpi')}.", "Start the program with mpirun.")
    if given.get("nodelist") not in ("", environment.NODE, os.uname().nodename, env.get("SLURMD_NODENAME")):
        raise unsupported(f"srun --nodelist={given.get('nodelist')}: a step runs on the node of its job")


def _say_waiting(given: Given) -> None:
    if "quiet" not in given:
        text = "step creation temporarily disabled, retrying (Requested nodes are busy)"
        sys.stderr.write(f"srun: Job {os.environ['SLURM_JOB_ID']} {text}\n")


def _open_streams(given: Given, count: int, number: int) -> list[tuple[int, int, int]]:
    """Return the descriptors of each task's input, output and errors.  A file that several write is opened once."""
    appends = submission.appends(given) if "open-mode" in given else os.environ.get("SLURM_OPEN_MODE") == "a"
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if appends else os.O_TRUNC)
    opened: dict[str, int] = {}

    def descriptor(option: str, rank: int, otherwise: int) -> int:
        pattern = given.get(option, "all")
        if pattern.lower() in ("", "all") or pattern == str(rank):
            return otherwise
        home, rest = split_home(pattern)
        is_nothing = pattern.lower() == "none" or (values.is_number(pattern) and int(pattern) < count)
        name = os.devnull if is_nothing else home + file_names.for_step(rest, _letters(rank, number))
        if option == "input":
            return os.open(name, os.O_RDONLY)
        if name not in opened:
            opened[name] = os.open(name, flags, 0o666)
        return opened[name]

    outs = [descriptor("output", rank, 1) for rank in range(count)]
    errs = [descriptor("error", rank, 2 if out == 1 else out) for rank, out in enumerate(outs)]
    return [(descriptor("input", rank, 0), outs[rank], errs[rank]) for rank in range(count)]


def _letters(rank: int, number: int) -> dict[str, str]:
    env = os.environ
    return {
        "j": env["SLURM_JOB_ID"],
        "J": f"{env['SLURM_JOB_ID']}.{number}",
        "s": str(number),
        "A": env.get("SLURM_ARRAY_JOB_ID", env["SLURM_JOB_ID"]),
        "a": env.get("SLURM_ARRAY_TASK_ID", file_names.NO_INDEX),
        "x": env.get("SLURM_JOB_NAME", ""),
        "u": env.get("SLURM_JOB_USER", ""),
        "N": os.uname().nodename,
        "n": "0",
        "t": str(rank),
    }
