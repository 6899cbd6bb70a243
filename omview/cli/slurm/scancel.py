"""`scancel`: cancels jobs, or sends them a signal."""

from __future__ import annotations

import os
import sys

from omcore.errors import Refused, UsageError
from omview.cli.slurm import batch_jobs, engine, option_variables, values
from omview.cli.slurm.options import Given, Options, listed

USAGE = "scancel [OPTIONS] [JOB[_INDEX]...]"
OPTIONS = Options("n,name= jobname= t,state= u,user= me s,signal= b,batch f,full Q,quiet v,verbose M,clusters=")
_KILL = 9


def main(words: list[str]) -> int:
    """Act on all selected jobs.  As with Slurm, it is no error to cancel a job that has ended or is unknown."""
    given = option_variables.added(OPTIONS.parse(words), OPTIONS, option_variables.SCANCEL, os.environ)
    batch_jobs.check_users(given)
    ids = values.job_ids(listed(given.rest))
    names = [value for option, value in given.pairs if option in ("name", "jobname") and value]
    if not (ids or names or given.items("user") or given.items("state") or "me" in given):
        raise UsageError("No job identification provided", "scancel JOB, or for all your jobs: scancel --me")
    signum = values.signal_number(given.get("signal")) if "signal" in given else 0
    states = batch_jobs.states(given.items("state") or ["all"])
    folded = ("waiting",) * ("state" not in given)  # with a state, tasks are cancelled one by one
    found = [job for job in batch_jobs.find(ids, names, unended=True, folded=folded) if job.state in states]
    # Waiting jobs first, or they would start in the room that the others leave.
    found.sort(key=lambda job: (job.state != "PENDING", -job.number))
    if signum not in (0, _KILL):
        found = [job for job in found if job.state == "RUNNING"]
    whole = {job.number for job in found if "state" not in given and (not ids or ids.get(job.number, ()) is None)}
    targets = list({(job.number, None if job.number in whole else job.index): None for job in found})
    for number, index in targets if "verbose" in given else ():
        action = "Terminating" if signum in (0, _KILL) else f"Signal {signum} to"
        print(f"scancel: {action} job {number}{'' if index is None else f'_{index}'}", file=sys.stderr)
    if signum in (0, _KILL):
        _cancel(targets, at_once=signum == _KILL)
    elif not _signal(targets, signum, _whom(given)) and ids and "quiet" not in given:
        text = f"Kill job error on job id {given.rest[0]}: it does not run."
        raise UsageError(text, "squeue shows whether it runs.")
    return 0


def _cancel(targets: list[tuple[int, int | None]], at_once: bool) -> None:
    for number, index in targets:
        engine.ask("SteerBatch", {"number": number, "index": index, "action": "cancel"})
    if at_once:
        _signal(targets, _KILL, "all")


def _signal(targets: list[tuple[int, int | None]], signum: int, whom: str) -> bool:
    """Return whether any of the jobs has taken the signal."""
    taken = False
    for number, index in targets:
        request: dict[str, object] = {
            "number": number,
            "index": index,
            "action": "signal",
            "signum": signum,
            "whom": whom,
        }
        try:
            engine.ask("SteerBatch", request, may_repeat=False)
        except Refused, UsageError:  # it does not run any more
            continue
        taken = True
    return taken


def _whom(given: Given) -> str:
    return "all" if "full" in given else "first" if "batch" in given else "others"
