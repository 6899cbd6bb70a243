"""`scontrol`: requeues a job, and answers the questions that tools ask about jobs and the cluster."""

from __future__ import annotations

import os
lazy import grp
lazy import signal

from omcore.errors import UsageError
from omview.cli.slurm import batch_jobs, engine, values
from omview.cli.slurm.batch_jobs import BatchJob
from omview.cli.slurm.layout import duration, moment, show, size
from omview.cli.slurm.options import Options, listed, unsupported
from omview.own_slurm import CLUSTER
lazy from omcore.language.hostlist import expand

USAGE = "scontrol requeue JOB[_INDEX]... | show job [JOB] | show config | show hostnames [LIST]"
OPTIONS = Options("o,oneliner d,details a,all Q,quiet")
CONFIG = {
    "ClusterName": CLUSTER,
    "KillWait": "30 sec",
    "MaxArraySize": values.MOST_INDEX + 1,
    "MinJobAge": f"{batch_jobs.ENDED_S} sec",
}


def main(words: list[str]) -> int:
    """Carry out one of the commands."""
    given = OPTIONS.parse(words)
    match given.rest:
        case ["requeue", *ids] if ids:
            _requeue(values.job_ids(listed(ids)))
        case ["show", "job" | "jobs" | "jobid", *ids] if len(ids) < 2:
            _show_jobs(values.job_ids(ids), on_one_line="oneliner" in given)
        case ["show", word] if word.lower().startswith(("job=", "jobid=")):
            _show_jobs(values.job_ids([word.partition("=")[2]]), on_one_line="oneliner" in given)
        case ["show", "config"]:
            print(*(f"{name:23} = {value}" for name, value in CONFIG.items()), sep="\n")
        case ["show", "hostname" | "hostnames", *lists] if len(lists) < 2:
            _show_hosts(lists[0] if lists else os.environ.get("SLURM_JOB_NODELIST", ""))
        case other:
            raise unsupported(f"`{' '.join(['scontrol', *other[:2]])}`")
    return 0


def _requeue(ids: dict[int, set[int] | None]) -> None:
    # A job that requeues itself gets SIGTERM at once.  If we died of it, submitit would record a failure.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    for number, indexes in ids.items():
        for index in [None] if indexes is None else sorted(indexes):
            engine.ask("SteerBatch", {"number": number, "index": index, "action": "requeue"}, may_repeat=False)


def _show_jobs(ids: dict[int, set[int] | None], on_one_line: bool) -> None:
    found = batch_jobs.recent(ids, [], unended=False, details=True)
    if ids and not found:
        raise UsageError(batch_jobs.UNKNOWN)
    between, end = (" ", "") if on_one_line else ("\n   ", "\n")
    show([between.join(lines_of(job)) + end for job in found] or ["No jobs in the system"])


def _show_hosts(text: str) -> None:
    if not text:
        raise UsageError("host list is empty", "scontrol show hostnames 'node[1-3]'")
    print(*expand(text), sep="\n")


def lines_of(job: BatchJob) -> list[str]:
    """Return the lines of `scontrol show job` for one job or task, which must have its details."""
    told = job.told
    in_array = "" if job.index is None else f" ArrayJobId={job.number} ArrayTaskId={job.task}"
    limit = duration(job.limit_s, padded=True) if job.limit_s else "UNLIMITED"
    per_core = job.details.get("mem-per-cpu")
    return [
        f"JobId={job.own_number}{in_array} JobName={job.name}",
        f"UserId={batch_jobs.user()}({os.getuid()}) GroupId={_group()}({os.getgid()})",
        f"Nice={told('nice', '0')} Account={told('account')} QOS={told('qos')}",
        f"JobState={job.state} Reason={job.reason} Dependency={job.dependency}",
        f"Requeue={told('requeue', '1')} Restarts={job.restarts} BatchFlag=1 ExitCode={job.exit_code}",
        f"RunTime={duration(job.ran_s, padded=True)} TimeLimit={limit}",
        f"SubmitTime={moment(job.submitted, 'Unknown')}",
        f"StartTime={moment(job.started, 'Unknown')} EndTime={moment(job.latest_end, 'Unknown')}",
        f"Partition={CLUSTER}",
        f"ReqNodeList={told('nodelist')} ExcNodeList={told('exclude')}",
        f"NodeList={job.node or '(null)'}",
        *([f"BatchHost={job.node}"] if job.node else []),
        f"NumNodes=1 NumCPUs={job.cores} NumTasks={told('ntasks', '1')} CPUs/Task={told('cpus-per-task', '1')}",
        f"TRES={job.resources}",
        f"MinMemoryCPU={size(int(per_core))}" if per_core else f"MinMemoryNode={size(job.mem_bytes)}",
        f"Command={told('command')}",
        f"WorkDir={told('cwd')}",
        *([f"Comment={told('comment')}"] if "comment" in job.details else []),
        f"StdErr={job.file('err')}",
        "StdIn=/dev/null",
        f"StdOut={job.file('out')}",
        *([f"TresPerNode={told('gres')}"] if "gres" in job.details else []),
    ]


def _group() -> str:
    try:
        return grp.getgrgid(os.getgid()).gr_name
    except KeyError:
        return str(os.getgid())
