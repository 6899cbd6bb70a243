"""Turns a call of `sbatch` into the fields of the queue's `SubmitBatch`."""

from __future__ import annotations

import os

from omcore.language.home_directory import split_home
from omview.cli.slurm import environment, file_names, values
from omview.cli.slurm.needs import BatchNeeds
from omview.cli.slurm.options import Given, unsupported

SCRIPT = "/run/batch-script"
LONGEST_NAME = 1024
_LONGEST_DETAIL = 1000


class SubmitContext:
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
        self.of_login: dict[str, str] = {}  # the variables of a new login, if the options ask for them


def request(given: Given, name: str, script: bytes, needs: BatchNeeds, caller: SubmitContext) -> dict[str, object]:
    """Return the request for a script; its arguments follow its name in `given.rest`."""
    if len(name) > LONGEST_NAME:
        raise unsupported(f"a --job-name of more than {LONGEST_NAME} characters")
    indexes, at_once = _array(given)
    after = _dependencies(given)
    directory = "".join(split_home(given.get("chdir")))
    cwd = directory if directory.startswith("/") else f"{caller.cwd}/{directory}".rstrip("/") or "/"
    of_caller: dict[str, object] = {"JOB_NAME": name, "SUBMIT_DIR": caller.cwd, "SUBMIT_HOST": caller.host}
    of_caller |= {"JOB_USER": caller.user, "JOB_UID": os.getuid(), "JOB_GID": os.getgid()}
    env = environment.inherited(given, caller.env, caller.of_login)
    env |= environment.fixed(given, needs, indexes, of_caller)
    rules = {"only": given.get("nodelist"), "not": given.get("exclude"), "priority": _priority(given)}
    files = _output(given, bool(indexes), name, caller.user)
    spec = {
        "command": [SCRIPT, *given.rest[1:]],
        "script": script,
        "cwd": cwd,
        "env": [f"{key}={value}" for key, value in env.items()],
        "umask": caller.umask,
        "limits": caller.limits,
        "queue": {"cores": needs.cores, "mem_bytes": needs.mem_bytes, "gpus": needs.gpus},
        "mem_bytes": needs.mem_bytes,
        "wishes": [word for rule, value in rules.items() if value for word in (rule, str(value))],
        "output": {**files, "append": appends(given)},
        "time": _time(given),
    }
    details = _details(given, needs, caller) | files | {"cwd": cwd}
    return {
        "spec": spec,
        "label": values.label(name),
        "indexes": indexes,
        "at_once": at_once,
        "variables": environment.of_a_run(given, needs, env),
        "after_ok": after["afterok"],
        "after_any": after["afterany"],
        "rerun": _may_rerun(given),
        "whole_node": "exclusive" in given or needs.all_memory,
        "cores_per_task": needs.cores_per_task,
        "gpu_type": needs.gpu_type,
        "shown": [values.label(word[:_LONGEST_DETAIL]) for word in _shown(given)],
        "mails_success": bool({"END", "ALL"} & set(given.get("mail-type").upper().split(","))),
        "wants_mail": given.get("mail-type", "ALL" if "mail-user" in given else "NONE").upper() != "NONE",
        "details": {key: values.label(value[:_LONGEST_DETAIL]) for key, value in details.items() if value},
    }


def _shown(given: Given) -> list[str]:
    """Return the command as it was typed; nothing for a script from standard input."""
    return ["sh", "-c", given.get("wrap")] if "wrap" in given else list(given.rest[:100])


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
    if given.get("kill-on-invalid-dep", "yes").lower() != "yes":
        raise unsupported(f"--kill-on-invalid-dep={given.get('kill-on-invalid-dep')}: such a job is always cancelled")
    found: dict[str, list[int]] = {"afterok": [], "afterany": []}
    for condition in filter(None, given.get("dependency").split(",")):
        kind, *numbers = condition.split(":")
        if kind not in found or not numbers or not all(values.is_number(one) and int(one) for one in numbers):
            raise unsupported(f"--dependency={condition}, only afterok and afterany with the numbers of whole jobs")
        found[kind] += map(int, numbers)
    return found


def _output(given: Given, is_array: bool, name: str, user: str) -> dict[str, str]:
    def path(pattern: str) -> str:
        if pattern.lower() == "none":
            return "/dev/null"
        home, rest = split_home(pattern)
        return home.replace("%", "%%") + file_names.for_queue(rest, is_array, name, user)

    usual = "slurm-%A_%a.out" if is_array else "slurm-%j.out"
    return {"out": path(given.get("output") or usual), "err": path(given.get("error"))}


def _time(given: Given) -> dict[str, object] | None:
    limit_s = values.limit_s(given.get("time", "0"))
    warning = _warning(given.get("signal")) if "signal" in given else {}
    return {"seconds": limit_s, **warning} if limit_s else None


def _warning(text: str) -> dict[str, object]:
    """Read [B:]SIGNAL[@SECONDS].  Without B: it is for the steps."""
    if text.startswith(("R:", "RB:", "BR:")):
        raise unsupported(f"--signal={text}: there are no reservations")
    name, sign, before = text.removeprefix("B:").partition("@")
    if sign and not (values.is_number(before) and int(before) < 1 << 16):
        raise values.invalid("signal", text, "B:USR1@60")
    whom = "first" if text.startswith("B:") else "others"
    return {"warning": values.signal_number(name), "before_s": int(before or 60), "whom": whom}


def _priority(given: Given) -> int:
    """Turn --nice into the queue's priority, one lower for each digit."""
    text = given.get("nice", "0") or "100"
    if not values.is_number(text):
        raise values.invalid("nice", text, "100")
    return -min(9, len(text.lstrip("0")))


def _details(given: Given, needs: BatchNeeds, caller: SubmitContext) -> dict[str, str]:
    """Return what `squeue` and `scontrol` show beyond what the queue knows."""
    found = {one: given.get(one) for one in ("account", "qos", "comment", "dependency", "nodelist", "exclude", "nice")}
    found |= {"ntasks": str(needs.tasks), "cpus-per-task": str(needs.cores_per_task)}
    if given.rest:
        found["command"] = os.path.normpath(os.path.join(caller.cwd, given.rest[0]))
    if needs.mem_option == "mem-per-cpu":
        found["mem-per-cpu"] = str(needs.mem_each_bytes)
    if needs.gpus:
        found["gres"] = ":".join(filter(None, ("gres:gpu", needs.gpu_type, str(needs.gpus))))
    if not _may_rerun(given):
        found["requeue"] = "0"
    return found


def _may_rerun(given: Given) -> bool:
    return given.last_of("requeue", "no-requeue") != "no-requeue"
