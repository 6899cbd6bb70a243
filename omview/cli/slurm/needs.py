"""Works out the cores, memory and cards that the options of `sbatch` ask for.  Pure."""

from __future__ import annotations

from omcore.errors import UsageError
from omview.cli.slurm import values
from omview.cli.slurm.options import Given, unsupported

OPTIONS = (
    "N,nodes= n,ntasks= ntasks-per-node= ntasks-per-gpu= c,cpus-per-task= cpus-per-gpu= mem= mem-per-cpu= "
    "G,gpus= gpus-per-node= gpus-per-task= gres= w,nodelist= x,exclude="
)
_GPUS = ("gpus", "gpus-per-node", "gpus-per-task", "gres")
_MOST_CORES, _MOST_BYTES = 1 << 16, 1 << 60


class Needs:
    """What a job, or each task of an array, reserves on its one node."""

    def __init__(self, given: Given) -> None:
        check_one_node(given)
        cards = _cards(given)
        self.tasks = tasks_of(given) or _count(given, "ntasks-per-gpu") * cards or 1
        self.gpus = cards * self.tasks if given.last_of(*_GPUS) == "gpus-per-task" else cards
        self.cores_per_task = _count(given, "cpus-per-task") or 1
        self.cores = max(self.tasks * self.cores_per_task, _count(given, "cpus-per-gpu") * self.gpus)
        option = given.last_of("mem", "mem-per-cpu")
        amount = values.size_bytes(option, given.get(option)) if option else 0
        self.mem_bytes = amount * self.cores if option == "mem-per-cpu" else amount
        if max(self.cores, self.gpus) > _MOST_CORES or self.mem_bytes > _MOST_BYTES:
            raise UsageError("No node has that many cores, or that much memory.", "omview nodes")


def tasks_of(given: Given) -> int:
    """Return how many tasks the options ask for; 0 if they do not say."""
    return _count(given, "ntasks") or _count(given, "ntasks-per-node")


def check_one_node(given: Given) -> None:
    """Refuse options that one node cannot satisfy."""
    least = values.count("nodes", given.get("nodes", "1").partition("-")[0])
    if least > 1:
        raise _several(f"--nodes={given.get('nodes')}")
    if 0 < _count(given, "ntasks-per-node") < _count(given, "ntasks"):
        raise _several(f"--ntasks={given.get('ntasks')} with --ntasks-per-node={given.get('ntasks-per-node')}")
    if given.get("nodelist"):
        from omcore.language.hostlist import expand

        if len(expand(given.get("nodelist"))) > 1:
            raise _several(f"--nodelist={given.get('nodelist')}")


def _several(options: str) -> UsageError:
    text = f"omview does not support a job on several nodes, which {options} asks for."
    return UsageError(text, "Ask for one node, or submit a job for each.")


def _count(given: Given, option: str) -> int:
    return values.count(option, given.get(option)) if option in given else 0


def _cards(given: Given) -> int:
    if not (option := given.last_of(*_GPUS)):
        return 0
    text = given.get(option)
    if option == "gres":
        text = {"gpu": "1", "none": "0"}.get(text, text.removeprefix("gpu:") if text.startswith("gpu:") else "")
    if not values.is_number(text):
        raise unsupported(f"--{option}={given.get(option)}, only a number of GPUs of any type")
    return values.count(option, text, least=0)
