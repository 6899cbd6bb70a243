"""Works out a step's share of its job, and the variables of its tasks.  Pure."""

from __future__ import annotations

from omcore.errors import UsageError
from omview.cli.slurm import binding, values
from omview.cli.slurm.environment import NODE, OUR_THREADS, THREADS
from omview.cli.slurm.needs import GPUS, BatchNeeds
from omview.cli.slurm.options import Given
from omview.cli.slurm.step_table import StepShare

_CARDS = "CUDA_VISIBLE_DEVICES"


class SrunCall:
    """A call of `srun` in the job that has the variables `env`."""

    def __init__(self, given: Given, env: dict[str, str]) -> None:
        self.job = job = _share_of_job(env)
        if given.last_of("cpus-per-gpu", "mem-per-gpu", "ntasks-per-gpu") and not given.last_of(*GPUS):
            given = Given([("gpus", str(len(job.cards))), *given.pairs], given.rest)
        self._given, self._env = given, env
        self._is_exact = bool(given.last_of("exact", "exclusive", "cpus-per-task", "cpus-per-gpu"))
        usual_tasks = values.count("ntasks", env.get("SLURM_NTASKS", "1"))
        self.tasks = BatchNeeds(given, usual_tasks).tasks
        of_job = 1 if self._is_exact else job.cores // usual_tasks
        of_job = values.count("cpus-per-task", env["SLURM_CPUS_PER_TASK"]) if env.get("SLURM_CPUS_PER_TASK") else of_job
        needs = BatchNeeds(given, usual_tasks, max(1, min(of_job, job.cores // self.tasks)))
        self._cores_per_task, self._cores = needs.cores // self.tasks, min(needs.cores, job.cores)
        if needs.cores > job.cores and "overcommit" not in given:
            raise _too_much("More processors requested than permitted", f"--ntasks={needs.cores}")
        if needs.mem_bytes > job.mem_bytes > 0:
            raise _too_much("Memory required by task is not available", f"--mem={-(-needs.mem_bytes >> 20)}")
        if needs.gpus > len(job.cards):
            raise _too_much("Invalid generic resource (gres) specification", f"--gpus={needs.gpus}")
        places = list(range(self._cores)) if binding.is_wanted(given, env) else []
        self.wanted = StepShare(self._cores, needs.mem_bytes if job.mem_bytes else 0, job.cards[: needs.gpus], places)
        # A step that a task starts would wait for that task.
        self.overlaps = given.last_of("overlap", "exclusive") == "overlap" or "SLURM_STEP_ID" in env

    def variables(self, number: int, rank: int, cards: list[str]) -> dict[str, str]:
        """Return the variables that a task has in addition to those of its job."""
        given, env = self._given, self._env
        known: dict[str, object] = {
            **dict.fromkeys(("PROCID", "LOCALID"), rank),
            **dict.fromkeys(("STEP_ID", "STEPID"), number),
            **dict.fromkeys(
                ("NTASKS", "NPROCS", "TASKS_PER_NODE", "STEP_NUM_TASKS", "STEP_TASKS_PER_NODE"), self.tasks
            ),
            "GTIDS": ",".join(map(str, range(self.tasks))),
            "STEP_NODELIST": NODE,
            "STEP_NUM_NODES": 1,
        }
        if self._is_exact:
            known["CPUS_ON_NODE"] = self._cores
        if "cpus-per-task" in given:
            known["CPUS_PER_TASK"] = self._cores_per_task
        found = {f"SLURM_{key}": str(value) for key, value in known.items()}
        if env.get(THREADS, "") == env.get(OUR_THREADS):
            found |= dict.fromkeys((THREADS, OUR_THREADS), str(self._cores_per_task))
        if option := given.last_of(*GPUS):
            each = len(cards) // self.tasks
            own = cards[rank * each : (rank + 1) * each] if option == "gpus-per-task" else cards
            found |= {_CARDS: ",".join(own), "SLURM_GPUS_ON_NODE": str(len(cards))}
        return found


def _share_of_job(env: dict[str, str]) -> StepShare:
    def number(name: str) -> int:
        return int(text) if values.is_number(text := env.get(f"SLURM_{name}", "")) else 0

    cores = number("JOB_CPUS_PER_NODE") or number("CPUS_ON_NODE") or 1
    cards = env.get(_CARDS, "").replace(",", " ").split() if number("GPUS_ON_NODE") else []
    mib = number("MEM_PER_NODE") or number("MEM_PER_CPU") * cores or number("MEM_PER_GPU") * len(cards)
    return StepShare(cores, mib << 20, cards)


def _too_much(text: str, option: str) -> UsageError:
    return UsageError(f"Unable to create step: {text}", f"Ask for less, or submit the job with {option}.")
