"""`srun --cpu-bind`: gives each task of a step processors of its own."""

from __future__ import annotations

import os

from omcore.errors import UsageError
from omview.cli.slurm.environment import WHOLE_NODE
from omview.cli.slurm.options import Given, unsupported

_UNBOUND = {"", "q", "quiet", "v", "verbose", "no", "none"}
_BOUND = {"threads", "cores", "rank"}


def is_wanted(given: Given, env: dict[str, str]) -> bool:
    """Return whether the tasks are to be bound.  Raises `UsageError` if they cannot be."""
    text = given.get("cpu-bind")
    kinds = set(text.lower().split(",")) - _UNBOUND
    if kinds - _BOUND:
        raise unsupported(f"srun --cpu-bind={text}, only cores, threads, rank and none")
    if kinds and not env.get(WHOLE_NODE):  # jobs that share a node would all choose the same cores
        raise UsageError(
            f"omview supports srun --cpu-bind={text} only in a job that has a whole node.",
            "Remove --cpu-bind, or submit the job with --exclusive.",
        )
    return bool(kinds)


def processors() -> list[int]:
    """Return the processors that this process may use; the threads of one core are neighbours."""
    return sorted(os.sched_getaffinity(0), key=lambda cpu: (_first_of_core(cpu), cpu))


def _first_of_core(cpu: int) -> int:
    try:
        with open(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list", encoding="ascii") as file:
            return int(file.read().replace("-", ",").partition(",")[0])
    except OSError, ValueError:
        return cpu


def of_tasks(places: list[int], tasks: int, cpus: list[int]) -> list[set[int]]:
    """Divide a step's `places` in the list `cpus` among its tasks.  Where there are too few, they are used again."""
    each = max(1, len(places) // tasks)
    own = [cpus[place % len(cpus)] for place in places]
    return [{own[at % len(own)] for at in range(rank * each, (rank + 1) * each)} for rank in range(tasks)]
