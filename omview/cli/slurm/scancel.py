"""`scancel`: cancels jobs, or sends them a signal."""

from __future__ import annotations

from omcore.errors import UsageError
from omview.cli.slurm import engine, jobs, values
from omview.cli.slurm.options import Given, Options, listed

USAGE = "scancel [OPTIONS] [JOB[_INDEX]...]"
OPTIONS = Options("n,name= jobname= t,state= u,user= me s,signal= b,batch f,full Q,quiet M,clusters=")
_KILL = 9


def main(words: list[str]) -> int:
    """Act on all selected jobs.  As with Slurm, it is no error to cancel a job that has ended or is unknown."""
    given = OPTIONS.parse(words)
    jobs.check_users(given)
    ids = values.job_ids(listed(given.rest))
    names = [value for option, value in given.pairs if option in ("name", "jobname") and value]
    if not (ids or names or given.items("user") or given.items("state") or "me" in given):
        raise UsageError("No job identification provided", "scancel JOB, or for all your jobs: scancel --me")
    orders = _orders(given)
    states = jobs.states(given.items("state") or ["all"])
    found = [job for job in jobs.find(ids, names, unended=True) if job.state in states]
    if "signal" in given and ids and not found and "quiet" not in given:
        raise UsageError(f"Kill job error on job id {given.rest[0]}: Invalid job id specified")
    # The latest first: otherwise a job that depends on an earlier one, or waits for its room, would start.
    found.sort(key=lambda job: (job.state != "PENDING", -job.number))
    by_task = "state" in given
    targets = {(job.number, job.index if by_task or ids.get(job.number) else None): None for job in found}
    for number, index in targets:
        for order in orders:
            engine.ask("SteerBatch", {"number": number, "index": index, **order}, order["action"] == "cancel")
    return 0


def _orders(given: Given) -> list[dict[str, object]]:
    if "signal" not in given:
        return [{"action": "cancel"}]
    number = values.signal_number(given.get("signal"))
    if number == _KILL:
        return [{"action": "cancel"}, {"action": "signal", "signum": number, "whom": "all"}]
    whom = "all" if "full" in given else "first" if "batch" in given else "others"
    return [{"action": "signal", "signum": number, "whom": whom}]
