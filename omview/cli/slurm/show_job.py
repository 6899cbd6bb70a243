"""Writes a job as `scontrol show job` does, with those of Slurm's fields that have a meaning here."""

from __future__ import annotations

import os

from omview.cli.slurm import batch_jobs
from omview.cli.slurm.batch_jobs import BatchJob
from omview.cli.slurm.layout import duration, moment, size
from omview.own_slurm import CLUSTER


def lines_of(job: BatchJob) -> list[str]:
    """Return the lines of one job or task, which must have its details."""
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
    import grp

    try:
        return grp.getgrgid(os.getgid()).gr_name
    except KeyError:
        return str(os.getgid())
