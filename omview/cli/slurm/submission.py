"""Turns a call of `sbatch` into the fields of the queue's `SubmitBatch`."""

from __future__ import annotations

from omcore.language.home_directory import split_home
from omview.cli.slurm import file_names, values
from omview.cli.slurm.needs import Needs
from omview.cli.slurm.options import Given, unsupported
from omview.own_slurm import CLUSTER

SCRIPT = "/run/batch-script"
LONGEST_NAME = 1024
_OF_A_LOGIN = ("HOME", "USER", "LOGNAME", "SHELL", "PATH", "LANG")
"""What a job keeps without --export=ALL, where Slurm would log in to get it."""


class Caller:
    """Who submits, from where, and what a job inherits from them."""

    def __init__(
        self, user: str, host: str, cwd: str, env: dict[str, str], umask: int, limits: list[tuple[int, int, int]]
    ) -> None:
        self.user = user
        self.host = host
        self.cwd = cwd
        self.env = env
        self.umask = umask
        self.limits = limits


def request(given: Given, name: str, script: bytes, needs: Needs, caller: Caller) -> dict[str, object]:
    """Return the request for a script; its arguments follow its name in `given.rest`."""
    if len(name) > LONGEST_NAME:
        raise unsupported(f"a --job-name of more than {LONGEST_NAME} characters")
    indexes, at_once = _array(given)
    after = _dependencies(given)
    directory = "".join(split_home(given.get("chdir")))
    env = _exported(given, caller.env) | _fixed_variables(given, name, needs, indexes, caller)
    rules = {"only": given.get("nodelist"), "not": given.get("exclude")}
    spec = {
        "command": [SCRIPT, *given.rest[1:]],
        "script": script,
        "cwd": directory if directory.startswith("/") else f"{caller.cwd}/{directory}".rstrip("/") or "/",
        "env": [f"{key}={value}" for key, value in env.items()],
        "umask": caller.umask,
        "limits": caller.limits,
        "queue": {"cores": needs.cores, "mem_bytes": needs.mem_bytes, "gpus": needs.gpus},
        "mem_bytes": needs.mem_bytes,
        "wishes": [word for rule, nodes in rules.items() if nodes for word in (rule, nodes)],
        "output": _output(given, bool(indexes), name, caller.user),
        "time": _time(given),
    }
    return {
        "spec": spec,
        "label": values.label(name),
        "indexes": indexes,
        "at_once": at_once,
        "variables": _variables_of_a_run(bool(indexes)),
        "after_ok": after["afterok"],
        "after_any": after["afterany"],
        "rerun": given.last_of("requeue", "no-requeue") != "no-requeue",
    }


def appends(given: Given) -> bool:
    """Return whether --open-mode says that output files keep what they have."""
    mode = given.get("open-mode", "truncate")
    if mode not in ("append", "truncate"):
        raise values.invalid("open-mode", mode, "append")
    return mode == "append"


def _array(given: Given) -> tuple[list[int], int]:
    if "array" not in given:
        return [], 0
    ranges, sign, at_once = given.get("array").partition("%")
    if sign and not values.is_number(at_once):
        raise values.invalid("array", given.get("array"), "0-99%8")
    indexes = values.indexes(ranges)
    return indexes, min(int(at_once or 0), len(indexes))


def _dependencies(given: Given) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {"afterok": [], "afterany": []}
    for condition in filter(None, given.get("dependency").split(",")):
        kind, *numbers = condition.split(":")
        if kind not in found or not numbers or not all(values.is_number(one) and int(one) for one in numbers):
            raise unsupported(f"--dependency={condition}, only afterok and afterany with the numbers of whole jobs")
        found[kind] += map(int, numbers)
    return found


def _output(given: Given, is_array: bool, name: str, user: str) -> dict[str, object]:
    def path(pattern: str) -> str:
        if pattern.lower() == "none":
            return "/dev/null"
        home, rest = split_home(pattern)
        return home.replace("%", "%%") + file_names.for_queue(rest, is_array, name, user)

    usual = "slurm-%A_%a.out" if is_array else "slurm-%j.out"
    return {"out": path(given.get("output") or usual), "err": path(given.get("error")), "append": appends(given)}


def _time(given: Given) -> dict[str, object] | None:
    limit_s = values.limit_s(given.get("time", "0"))
    warning = _warning(given.get("signal")) if "signal" in given else {}
    return {"seconds": limit_s, **warning} if limit_s else None


def _warning(text: str) -> dict[str, object]:
    """Read [B:]SIGNAL[@SECONDS].  Without B: it is for the steps, which `srun` puts in groups of their own."""
    name, sign, before = text.removeprefix("B:").partition("@")
    if sign and not (values.is_number(before) and int(before) < 1 << 16):
        raise values.invalid("signal", text, "B:USR1@60")
    whom = "first" if text.startswith("B:") else "others"
    return {"warning": values.signal_number(name), "before_s": int(before or 60), "whom": whom}


def _exported(given: Given, env: dict[str, str]) -> dict[str, str]:
    """Return the caller's variables that --export selects, without those that describe the caller's own job."""
    own = {key: value for key, value in env.items() if not key.startswith(("SLURM_", "SLURMD_"))}
    if "SLURM_CPUS_ON_NODE" in env and env.get("OMP_NUM_THREADS") == env["SLURM_CPUS_ON_NODE"]:
        del own["OMP_NUM_THREADS"]  # the queue has set it for that job's cores
    words = given.get("export", "ALL").split(",")
    if "ALL" not in map(str.upper, words):
        own = {key: value for key, value in own.items() if key in words or key in _OF_A_LOGIN}
    return own | {key: value for key, equals, value in (word.partition("=") for word in words) if key and equals}


def _fixed_variables(given: Given, name: str, needs: Needs, indexes: list[int], caller: Caller) -> dict[str, str]:
    known: dict[str, object] = {
        "CLUSTER_NAME": CLUSTER,
        "JOB_PARTITION": CLUSTER,
        "JOB_NAME": name,
        "JOB_USER": caller.user,
        "SUBMIT_DIR": caller.cwd,
        "SUBMIT_HOST": caller.host,
        **dict.fromkeys(("JOB_NUM_NODES", "NNODES"), 1),
        **dict.fromkeys(("NODEID", "PROCID", "LOCALID"), 0),
        **dict.fromkeys(("CPUS_ON_NODE", "JOB_CPUS_PER_NODE"), needs.cores),
        "TASKS_PER_NODE": needs.tasks,
    }
    if given.last_of("ntasks", "ntasks-per-node", "ntasks-per-gpu"):
        known |= dict.fromkeys(("NTASKS", "NPROCS"), needs.tasks)
    if "cpus-per-task" in given:
        known["CPUS_PER_TASK"] = needs.cores_per_task
    if needs.mem_bytes and given.last_of("mem", "mem-per-cpu") == "mem":
        known["MEM_PER_NODE"] = -(-needs.mem_bytes >> 20)
    elif needs.mem_bytes:
        known["MEM_PER_CPU"] = -(-values.size_bytes("mem-per-cpu", given.get("mem-per-cpu")) >> 20)
    if needs.gpus:
        known |= dict.fromkeys(("GPUS", "GPUS_ON_NODE"), needs.gpus)
    if appends(given):
        known["OPEN_MODE"] = "a"
    if indexes:
        known |= {"ARRAY_TASK_MIN": indexes[0], "ARRAY_TASK_MAX": indexes[-1], "ARRAY_TASK_COUNT": len(indexes)}
        known["ARRAY_TASK_STEP"] = indexes[1] - indexes[0] if len(indexes) > 1 else 1
    return {f"SLURM_{key}": str(value) for key, value in known.items()}


def _variables_of_a_run(is_array: bool) -> list[str]:
    """Return the variables that have the queue's placeholders."""
    job = "%j_%a" if is_array else "%j"
    found = [f"SLURM_JOB_ID={job}", f"SLURM_JOBID={job}", "SLURM_RESTART_COUNT=%r"]
    found += ["SLURM_JOB_NODELIST=%N", "SLURM_NODELIST=%N", "SLURMD_NODENAME=%N"]
    return found + ["SLURM_ARRAY_JOB_ID=%j", "SLURM_ARRAY_TASK_ID=%a"] * is_array
