"""Works out the cores, memory and cards that the options of `sbatch` and `srun` ask for.  Pure."""

from __future__ import annotations

from omcore.errors import UsageError
from omview.cli.slurm import values
from omview.cli.slurm.options import Given, unsupported
lazy from omcore.language.hostlist import expand

OPTIONS = (
    "N,nodes= n,ntasks= ntasks-per-node= tasks-per-node= ntasks-per-gpu= c,cpus-per-task= cpus-per-gpu= mem= "
    "mem-per-cpu= mem-per-gpu= G,gpus= gpus-per-node= gpus-per-task= gres= w,nodelist="
)
GPUS = ("gpus", "gpus-per-node", "gpus-per-task", "gres")
_MEMORY = ("mem", "mem-per-cpu", "mem-per-gpu")
_MOST_CORES, _MOST_BYTES, _LONGEST_TYPE = 1 << 16, 1 << 60, 64


class BatchNeeds:
    """What a job, each task of an array, or a step reserves on its one node."""

    def __init__(self, given: Given, tasks: int = 1, cores_per_task: int = 1) -> None:
        """`tasks` and `cores_per_task` count where the options are silent."""
        _check_one_node(given)
        cards, self.gpu_type = _cards(given)
        self.tasks = _tasks(given) or _count(given, "ntasks-per-gpu") * cards or tasks
        self.has_tasks = bool(given.last_of("ntasks", "ntasks-per-node", "ntasks-per-gpu"))
        self.gpus = cards * self.tasks if given.last_of(*GPUS) == "gpus-per-task" else cards
        self.cores_per_task = _count(given, "cpus-per-task") or cores_per_task
        self.cores = max(self.tasks * self.cores_per_task, _count(given, "cpus-per-gpu") * self.gpus)
        self.mem_option = option = given.last_of(*_MEMORY)
        self.mem_each_bytes = values.size_bytes(option, given.get(option)) if option else 0
        self.mem_bytes = self.mem_each_bytes * {"mem-per-cpu": self.cores, "mem-per-gpu": self.gpus}.get(option, 1)
        self.all_memory = bool(option) and not self.mem_each_bytes
        if max(self.cores, self.gpus) > _MOST_CORES or self.mem_bytes > _MOST_BYTES:
            raise UsageError("No node has that many cores, or that much memory.", "omview nodes")


def _tasks(given: Given) -> int:
    return _count(given, "ntasks") or _count(given, "ntasks-per-node")


def _check_one_node(given: Given) -> None:
    least = values.count("nodes", given.get("nodes", "1").partition("-")[0])
    if least > 1:
        raise _several(f"--nodes={given.get('nodes')}")
    if 0 < _count(given, "ntasks-per-node") < _count(given, "ntasks"):
        raise _several(f"--ntasks={given.get('ntasks')} with --ntasks-per-node={given.get('ntasks-per-node')}")
    named = given.get("nodelist")
    if named and "nodes" not in given and _count(given, "ntasks") != 1 and len(expand(named)) > 1:
        raise _several(f"--nodelist={named}", "For any one of these nodes, add --nodes=1.")


def _several(options: str, hint: str = "Ask for one node, or submit a job for each.") -> UsageError:
    return UsageError(f"omview does not support a job on several nodes, which {options} asks for.", hint)


def _count(given: Given, option: str) -> int:
    return values.count(option, given.get(option)) if option in given else 0


def _cards(given: Given) -> tuple[int, str]:
    """Return the number and the type in a value such as 2, a100:2, or for --gres gpu:a100:2."""
    if not (option := given.last_of(*GPUS)) or given.get(option).lower() == "none":
        return 0, ""
    text = given.get(option)
    words = text.split(":")
    is_gpu = option != "gres" or words.pop(0) == "gpu"
    number = words.pop() if words and values.is_number(words[-1]) else "1"
    if not is_gpu or len(words) > 1 or "," in text or words == [""] or len(text) > _LONGEST_TYPE:
        raise unsupported(f"--{option}={text}, only GPUs of one type")
    return values.count(option, number, least=0), "".join(words)
