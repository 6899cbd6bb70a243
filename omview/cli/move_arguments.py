"""Interprets the JOB and NODE arguments of `omview migrate`."""

from __future__ import annotations

from omcore.client import Client
from omcore.client.waiting import has_ended
from omcore.errors import Refused, UsageError
from omcore.types import NO_CHOICE, Check, ClusterView, MoveChoice, MovePlan, ProcKey
from omcore.types.losses import checks_on
from omview.cli.find import SHORT_ID, find_job, find_node, find_part, names_live_job


def is_process(view: ClusterView, word: str) -> bool:
    """Return True if `word` is a local PID: a number that is not a job's name and is too short for a job id."""
    return word.isdecimal() and len(word) < SHORT_ID and all(job.name != word for job in view.jobs)


def is_process_of_node(view: ClusterView, word: str) -> bool:
    """Return True if `word` has the form NODE:PID, and is not a job's name."""
    node, _, pid = word.rpartition(":")
    return bool(node) and pid.isdecimal() and len(pid) < SHORT_ID and all(job.name != word for job in view.jobs)


async def find_process(client: Client, view: ClusterView, word: str) -> ProcKey:
    """Return the process that NODE:PID names; raises OmError."""
    name, _, pid = word.rpartition(":")
    node = find_node(view, name)
    deltas = [delta async for delta in client.processes((node.number,), once=True)]
    for proc in (proc for delta in deltas for proc in delta.changed):
        if (proc.key.node, proc.key.pid) == (node.number, int(pid)):
            return proc.key
    if any(delta.missing for delta in deltas):
        raise Refused(f"{node.name} is not responding.", "See: omview nodes")
    raise UsageError(f"There is no process {pid} on {node.name}.", f"See: omview ps node={node.name}")


def check_order(view: ClusterView, job: str, node: str) -> None:
    """Raise UsageError if the job and the node are swapped."""
    places = {"home", "best", *(one.name for one in view.nodes)}
    if job in places and not names_live_job(view, job) and names_live_job(view, node):
        raise UsageError("The job comes first, then the node.", f"omview migrate {node} {job}")


async def plan_for(client: Client, view: ClusterView, word: str, choice: MoveChoice, container: bool) -> MovePlan:
    """Ask where a JOB, a JOB/PID, a PID or a NODE:PID could move."""
    if is_process(view, word):
        return await client.plan_process(int(word), container)
    if is_process_of_node(view, word):
        return await client.plan_process_at(await find_process(client, view, word), container)
    if (part := find_part(view, word)) is not None:
        return await client.plan_part(part[0].id, part[1])
    return await client.plan(find_job(view, word).id, choice)


async def checks_for(
    client: Client,
    view: ClusterView,
    word: str,
    node: str,
    choice: MoveChoice = NO_CHOICE,
    container: bool = False,
    *,
    allow_unknown: bool = False,
) -> tuple[Check, ...]:
    """Return the checks of one move to `node`.  A job that goes home takes its parts along."""
    plan = await plan_for(client, view, word, choice, container)
    whole = plan.job or plan.part_of
    home = next((job.home for job in view.jobs if job.id == whole), view.number if whole else plan.source)
    dest = home if node == "home" else find_node(view, node).number
    plans, family = [plan], {plan.job} if node == "home" and plan.job else set()
    while parts := [job for job in view.jobs if job.part_of and job.part_of in family and job.id not in family]:
        family |= {job.id for job in parts}
        plans += [await client.plan(job.id, choice) for job in parts if job.node != home and not has_ended(job)]
    checks = (check for one in plans for check in checks_on(one, None if dest == one.source else dest))
    return tuple(check for check in checks if not (allow_unknown and check.code == "unknown"))


def means_best(view: ClusterView, word: str) -> bool:
    """Return True if `word` asks omview to choose the node. A node named `best` takes precedence."""
    return word == "best" and all(node.name != word for node in view.nodes)


async def best_for(client: Client, view: ClusterView, plan: MovePlan) -> str:
    """Return the best other node that can take the job. If all refuse, return the best anyway, to get its reason."""
    able = {target.node for target in plan.targets if target.ok}
    others = [place for place in await client.best(0, len(view.nodes)) if place.node != plan.source]
    if not others:
        raise Refused("No other node accepts a job now.", "See: omview nodes")
    return next((place for place in others if place.node in able), others[0]).name
