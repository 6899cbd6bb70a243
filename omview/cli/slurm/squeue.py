"""`squeue`: lists the jobs that wait or run."""

from __future__ import annotations

import time

from omcore.errors import UsageError
from omview.cli.slurm import jobs, values
from omview.cli.slurm.jobs import Job
from omview.cli.slurm.layout import Format, duration, moment, show, size
from omview.cli.slurm.options import Options, unsupported
from omview.own_slurm import CLUSTER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

USAGE = "squeue [OPTIONS]"
OPTIONS = Options(
    "j,jobs= n,name= t,states= u,user= me o,format= l,long h,noheader r,array a,all p,partition= M,clusters= "
    "only-job-state"
)
ENDED_S = 300
"""How long `--states` finds a job after its end, unless it is asked for by id or name."""
USUAL = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
LONG = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"


def _node_or_reason(job: Job) -> str:
    return f"({job.reason})" if job.state in ("PENDING", "FAILED", "TIMEOUT") else job.node


def _fields(user: str) -> dict[str, tuple[str, Callable[[Job], str]]]:
    return {
        "i": ("JOBID", lambda job: job.id),
        "A": ("JOBID", lambda job: job.id if job.task.isdecimal() else str(job.number)),
        "F": ("ARRAY_JOB_ID", lambda job: str(job.number)),
        "K": ("ARRAY_TASK_ID", lambda job: job.task or "N/A"),
        "j": ("NAME", lambda job: job.name),
        "u": ("USER", lambda _: user),
        "P": ("PARTITION", lambda _: CLUSTER),
        "t": ("ST", lambda job: jobs.LETTERS[job.state]),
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
        "Y": ("OMVIEW", lambda job: job.own_id),  # Slurm's planned nodes, which no tool asks for
    }


def main(words: list[str]) -> int:
    """Print the jobs that the options select."""
    given = OPTIONS.parse(words)
    if given.rest:
        raise unsupported(f"the argument {given.rest[0]}")
    jobs.check_users(given)
    fields = _fields(jobs.user())
    form = Format(given.get("format", LONG if "long" in given else USUAL), fields)
    found = _selected(values.job_ids(given.items("jobs")), given.items("name"), given.items("states"))
    found = sorted(found if "array" in given else _folded(found), key=lambda job: job.state != "PENDING")
    lines = [f"CLUSTER: {CLUSTER}"] if "clusters" in given else []
    if "noheader" not in given:
        lines += [time.strftime("%a %b %d %H:%M:%S %Y")] if "long" in given else []
        lines.append(form.line(fields[letter][0] for letter in form.letters))
    cells = [fields[letter][1] for letter in form.letters]
    show(lines + [form.line([cell(job) for cell in cells]) for job in found])
    return 0


def _selected(ids: dict[int, set[int] | None], names: list[str], state_words: list[str]) -> list[Job]:
    states = jobs.states(state_words) if state_words else jobs.UNENDED
    since = 0.0 if ids or names else time.time() - ENDED_S
    found = jobs.find(ids, names, unended=states <= jobs.UNENDED and len(ids) != 1, since=since)
    if len(ids) == 1 and not found and not names:
        raise UsageError("slurm_load_jobs error: Invalid job id specified")  # batchspawner looks for these words
    return [job for job in found if job.state in states]


def _folded(found: list[Job]) -> list[Job]:
    """Put the waiting tasks of each array in one line."""
    waiting: dict[int, list[int]] = {}
    lines = []
    for job in found:
        if job.index is None or job.state != "PENDING":
            lines.append(job)
            continue
        if job.number not in waiting:
            lines.append(job)
        waiting.setdefault(job.number, []).append(job.index)
    for job in lines:
        if job.state == "PENDING" and job.number in waiting:
            job.task = values.folded(sorted(waiting[job.number]))
    return lines
