"""Plans a bulk action: what will happen to each selected process, or why it is skipped.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from omcore.language.fields import Seen
from omcore.types import Forecast, JobState, JobView, MovePlan, ProcKey, replace
from omview.model.cluster import job_label
from omview.model.system_processes import kill_consequences

BulkAction = Literal["move", "home", "lock", "unlock", "stop", "continue", "kill"]
ASKING = "asking …"


class Item(msgspec.Struct, frozen=True):
    """A job or ordinary process in a bulk action."""

    name: str
    pid: int
    node: int
    key: ProcKey
    job: JobView | None
    able: bool = True
    note: str = ""  # why the action is impossible, or `ASKING` until the plan arrives
    dest: int | None = None
    freeze_s: float | None = None
    targets: tuple[Forecast, ...] = ()  # where it could go


def items(action: BulkAction, chosen: Sequence[Seen]) -> list[Item]:
    """Return one item per selected job or ordinary process. Ineligible items come first, with the reason."""
    found: dict[object, Item] = {}
    for seen in chosen:
        item = _item(action, seen.job, seen.proc.key, seen.proc.name)
        if action == "kill" and (warning := kill_consequences(seen.proc)):
            item = replace(item, note=warning)
        found.setdefault(seen.job.id if seen.job else seen.proc.key, item)
    return in_order(found.values())


def of_jobs(action: BulkAction, jobs: Iterable[JobView]) -> list[Item]:
    """Return a bulk action item for each job."""
    return in_order(_item(action, job, ProcKey(job.node, job.pid, 0), job.name) for job in jobs)


def _item(action: BulkAction, job: JobView | None, key: ProcKey, name: str) -> Item:
    note = _why_not(action, job, key.pid)
    able = not note
    if able and action in {"move", "home"}:
        able, note = False, ASKING
    if job is None:
        return Item(name, key.pid, key.node, key, job=None, able=able, note=note)
    return Item(name=job_label(job), pid=job.pid, node=job.node, key=key, job=job, able=able, note=note)


def in_order(some: Iterable[Item]) -> list[Item]:
    """Sort the items: ineligible ones first, then those with a warning."""
    return sorted(some, key=lambda item: (item.able, not item.note))


def planned(item: Item, action: BulkAction, plan: MovePlan | str) -> Item:
    """Return the item with its planned destination, or with the reason why the job stays."""
    if isinstance(plan, str):
        return replace(item, able=False, note=plan)
    fatal = next((check.text for check in plan.checks if check.fatal), "")
    home = item.job.home if item.job else 0
    targets = [each for each in plan.targets if each.node != plan.source and (action == "move" or each.node == home)]
    able = tuple(each for each in targets if each.ok)
    if fatal or not able:
        reason = fatal or next((each.reason for each in targets if each.reason), "no node takes it now")
        return replace(item, able=False, note=reason)
    return replace(item, able=True, note="", dest=able[0].node, freeze_s=able[0].freeze_s, targets=able)


def spread(some: Iterable[Item]) -> list[Item]:
    """Choose a node for each job where the load is lowest, counting the jobs placed before it."""
    taken: dict[int, float] = {}
    found = []
    for item in some:
        if item.targets:
            best = min(item.targets, key=lambda each: each.load_with + taken.get(each.node, 0.0))
            taken[best.node] = taken.get(best.node, 0.0) + max(0.0, best.load_with - best.load_now)
            item = replace(item, dest=best.node, freeze_s=best.freeze_s)
        found.append(item)
    return found


def _why_not(action: BulkAction, job: JobView | None, pid: int) -> str:
    if job is None:
        return "" if action == "kill" and pid > 1 else "it is not a job"
    if action == "kill":
        return ""
    if job.state in {JobState.MOVING, JobState.DOUBT, JobState.ENDED}:
        return {JobState.MOVING: "it is moving", JobState.DOUBT: "it is in doubt"}.get(job.state, "it has ended")
    if action in {"move", "home"} and job.locked:
        return "it is locked"
    if action == "home" and job.node == job.home:
        return "it is at home"
    if action in {"lock", "unlock"} and job.locked is (action == "lock"):
        return f"it is {action}ed already"
    if action in {"stop", "continue"} and (job.state is JobState.STOPPED) is (action == "stop"):
        return "it is stopped already" if action == "stop" else "it runs already"
    return ""
