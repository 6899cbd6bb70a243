"""Words for why balancing leaves the busy processes of a job where they are."""

from __future__ import annotations

from collections.abc import Iterator

from omcore.common.text import clean
from omcore.types import ClusterView, JobView, replace
from omcore.types.jobs import LEAVES, Staying
from omview.cli.find import node_name

_MOST_PIDS = 8


def reason_for(job: JobView, pid: int) -> Staying | None:
    """Return why a process stays.  `pid` is its PID in the job, or else on the job's node."""
    return next((one for side in (0, 1) for one in job.staying if any(pair[side] == pid for pair in one.pids)), None)


def sentence(reason: Staying) -> str:
    """Return a reason with its remedy."""
    return clean(f"{reason.why}. {reason.hint}".rstrip(), 500)


def story(view: ClusterView, job: JobView) -> Iterator[str]:
    """Yield a line for each part that has left a job, and for each reason why other processes stay."""
    parts = [part for part in view.jobs if part.part_of == job.id and part.moves]
    for part in parts:
        yield f"{part.name} has left its job, and runs on {node_name(view, part.node)}."
    gone = {part.name.rpartition("/")[2] for part in parts}  # the reasons may be older than these moves
    reasons = (replace(one, pids=tuple(pair for pair in one.pids if str(pair[0]) not in gone)) for one in job.staying)
    for reason in (one for one in reasons if one.pids):
        pids = ", ".join(str(pid) for pid, _ in reason.pids[:_MOST_PIDS]) + " and more" * (
            len(reason.pids) > _MOST_PIDS
        )
        several, node = bool(reason.pids[1:]), node_name(view, job.node)
        who = f"Processes {pids}" if several else f"Process {pids}"
        if reason.why == LEAVES:
            yield f"{who} {'are' if several else 'is'} leaving {node}."
        else:
            yield f"{who} {'stay' if several else 'stays'} on {node}: {sentence(reason)}"
