"""`squeue`: lists the jobs that wait or run."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Container

from omcore.errors import UsageError
from omview.cli.slurm import batch_jobs, option_variables, values
from omview.cli.slurm.batch_jobs import BatchJob
from omview.cli.slurm.layout import Format, duration, moment, show, size
from omview.cli.slurm.options import Given, Options, unsupported
from omview.own_slurm import CLUSTER

USAGE = "squeue [OPTIONS]"
OPTIONS = Options(
    "j,jobs= n,name= t,states= u,user= me o,format= O,Format= l,long h,noheader r,array a,all p,partition= M,clusters= "
    "only-job-state"
)
USUAL = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
LONG = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
_NAMES = """JobArrayID=i JobID=A ArrayJobID=F ArrayTaskID=K Name=j UserName=u UserID=U Partition=P StateCompact=t
State=T Reason=r ReasonList=R NodeList=N BatchHost=B NumNodes=D NumCPUs=C MinMemory=m TimeUsed=M TimeLimit=l
TimeLeft=L SubmitTime=V StartTime=S EndTime=e WorkDir=Z tres-per-node=b Command=o Comment=k Account=a QOS=q
Dependency=E Nice=y NumTasks cpus-per-task RestartCnt StdOut StdErr"""
"""The fields of --Format, each with its letter if it has one."""
_NEED_DETAILS = {*"ZbokaqEy", "NumTasks", "cpus-per-task", "StdOut", "StdErr"}


def _node_or_reason(job: BatchJob) -> str:
    return f"({job.reason})" if job.state in ("PENDING", "FAILED", "TIMEOUT") else job.node


def _fields(user: str) -> dict[str, tuple[str, Callable[[BatchJob], str]]]:
    return {
        "i": ("JOBID", lambda job: job.id),
        "A": ("JOBID", lambda job: str(job.own_number if job.task.isdecimal() else job.number)),
        "F": ("ARRAY_JOB_ID", lambda job: str(job.number)),
        "K": ("ARRAY_TASK_ID", lambda job: job.task or "N/A"),
        "j": ("NAME", lambda job: job.name),
        "u": ("USER", lambda _: user),
        "P": ("PARTITION", lambda _: CLUSTER),
        "t": ("ST", lambda job: batch_jobs.LETTERS[job.state]),
        "T": ("STATE", lambda job: job.state),
        "r": ("REASON", lambda job: job.reason),
        "R": ("NODELIST(REASON)", _node_or_reason),
        "N": ("NODELIST", lambda job: job.node),
        "B": ("EXEC_HOST", lambda job: job.node or "n/a"),
        "D": ("NODES", lambda _: "1"),
        "C": ("CPUS", lambda job: str(job.cores)),
        "m": ("MIN_MEMORY", lambda job: size(job.mem_bytes)),
        "M": ("TIME", lambda job: duration(job.ran_s)),
        "l": ("TIME_LIMIT", lambda job: duration(job.limit_s) if job.limit_s else "UNLIMITED"),
        "L": ("TIME_LEFT", lambda job: duration(max(0, job.limit_s - job.ran_s)) if job.limit_s else "UNLIMITED"),
        "V": ("SUBMIT_TIME", lambda job: moment(job.submitted, "N/A")),
        "S": ("START_TIME", lambda job: moment(job.started, "N/A")),
        "e": ("END_TIME", lambda job: moment(job.latest_end, "N/A")),
        "U": ("UID", lambda _: str(os.getuid())),
        "Z": ("WORK_DIR", lambda job: job.told("cwd")),
        "b": ("TRES_PER_NODE", lambda job: job.told("gres", "N/A")),
        "o": ("COMMAND", lambda job: job.told("command")),
        "k": ("COMMENT", lambda job: job.told("comment")),
        "a": ("ACCOUNT", lambda job: job.told("account")),
        "q": ("QOS", lambda job: job.told("qos")),
        "E": ("DEPENDENCY", lambda job: job.dependency),
        "y": ("NICE", lambda job: job.told("nice", "0")),
        "NumTasks": ("TASKS", lambda job: job.told("ntasks", "1")),
        "cpus-per-task": ("CPUS_PER_TASK", lambda job: job.told("cpus-per-task", "1")),
        "RestartCnt": ("RESTART_COUNT", lambda job: str(job.restarts)),
        "StdOut": ("STDOUT", lambda job: job.file("out")),
        "StdErr": ("STDERR", lambda job: job.file("err")),
        "Y": ("OMVIEW", lambda job: job.own_id),  # Slurm's planned nodes, which no tool asks for
    }


def main(words: list[str]) -> int:
    """Print the jobs that the options select."""
    given = option_variables.added(OPTIONS.parse(words), OPTIONS, option_variables.SQUEUE, os.environ)
    if given.rest:
        raise unsupported(f"the argument {given.rest[0]}")
    batch_jobs.check_users(given)
    fields = _fields(batch_jobs.user())
    form = _format(given, fields)
    found = _selected(given, details=not _NEED_DETAILS.isdisjoint(form.letters))
    found = sorted(found if "array" in given else _folded(found), key=lambda job: job.state != "PENDING")
    lines = [f"CLUSTER: {CLUSTER}"] if "clusters" in given else []
    if "noheader" not in given:
        lines += [time.strftime("%a %b %d %H:%M:%S %Y")] if "long" in given else []
        lines.append(form.line(fields[letter][0] for letter in form.letters))
    cells = [fields[letter][1] for letter in form.letters]
    show(lines + [form.line([cell(job) for cell in cells]) for job in found])
    return 0


def _format(given: Given, letters: Container[str]) -> Format:
    option = given.last_of("format", "Format", "long")
    if option == "Format":
        names = {name.lower(): key or name for name, _, key in (one.partition("=") for one in _NAMES.split())}
        return Format.of_names(given.get(option), names)
    return Format(given.get("format") if option == "format" else LONG if option else USUAL, letters)


def _selected(given: Given, details: bool) -> list[BatchJob]:
    ids, names = values.job_ids(given.items("jobs")), given.items("name")
    states = batch_jobs.states(given.items("states")) if given.items("states") else batch_jobs.UNENDED
    folded = () if "array" in given else ("waiting",)
    found = batch_jobs.recent(ids, names, unended=states <= batch_jobs.UNENDED, details=details, folded=folded)
    if len(ids) == 1 and not found and states <= batch_jobs.UNENDED:  # only to learn whether it is known
        found = batch_jobs.recent(ids, names, unended=False, details=False, folded=("done", "failed", "cancelled"))
    if len(ids) == 1 and not found and not names:
        raise UsageError(batch_jobs.UNKNOWN)
    return [job for job in found if job.state in states]


def _folded(found: list[BatchJob]) -> list[BatchJob]:
    """Put the waiting tasks of each array in one line."""
    waiting: dict[int, list[range]] = {}
    lines = []
    for job in found:
        if job.index is None or job.state != "PENDING":
            lines.append(job)
            continue
        if job.number not in waiting:
            lines.append(job)
        waiting.setdefault(job.number, []).append(job.indexes)
    for job in lines:
        if job.state == "PENDING" and job.number in waiting:
            job.task = values.folded(waiting[job.number])
    return lines
