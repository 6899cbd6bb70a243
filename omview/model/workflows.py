"""Folds the steps of each workflow into one row.  Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

import msgspec

from omcore.types import JobId, JobState, JobView, Movable, replace
from omcore.types.queue import STALLED
from omcore.types.workflows import Workflow


class Folded(msgspec.Struct, frozen=True):
    """A workflow: its row, which looks like that of a list, and the jobs behind it."""

    row: JobView
    submitter: JobView | None  # if that is a job
    steps: tuple[JobView, ...]  # failed ones first, then those that run, that wait, and that have ended last

    @property
    def members(self) -> tuple[JobView, ...]:
        """Its jobs in the order in which they are shown."""
        failed = self.failed
        return (*failed, *filter(None, [self.submitter]), *self.steps[len(failed) :])

    @property
    def failed(self) -> tuple[JobView, ...]:
        """The steps that have failed, the latest first."""
        return tuple(step for step in self.steps if step.queue and step.queue.failed)


def workflow_of(job: JobView) -> Workflow | None:
    """Return the workflow of which a job is a step."""
    workflow = job.batch.workflow if job.batch else None
    return None if workflow is None or workflow.is_one_job else workflow


def title(job: JobView) -> str:
    """Return the comment under which a batch job is shown, or ""."""
    return job.batch.title(job.name) if job.batch else ""


def titles(jobs: Sequence[JobView]) -> dict[str, str]:
    """Return the titles of steps by their names.  Events have only the names, since other users read them too."""
    found = {job.name: text for job in jobs if (text := title(job))}
    singles = (job for job in jobs if job.name in found and job.queue and job.queue.total == 1)
    return found | {f"{job.name}.1": found[job.name] for job in singles}


def shown_as(subject: str, jobs: Sequence[JobView]) -> str:
    """Return what the subject of an event is called: a step by its title."""
    return titles(jobs).get(subject, subject)


def error_of(job: JobView) -> str:
    """Return why a batch job has failed, or ""."""
    return job.batch.error if job.batch else ""


def workflows(jobs: Sequence[JobView]) -> dict[JobId, Folded]:
    """Return the workflows by the ids of their rows.  A step that submits jobs itself is shown with those."""
    of_steps = [(workflow, job) for job in jobs if (workflow := workflow_of(job))]
    heads = {workflow.job for workflow, _ in of_steps}
    submitters = {job.id: job for job in jobs if job.id in heads}
    steps: defaultdict[str, list[JobView]] = defaultdict(list)
    counted: dict[str, Workflow] = {}
    for workflow, job in of_steps:
        if job.id not in heads:
            steps[workflow.id].append(job)
            known = counted.get(workflow.id, workflow)  # the result of an old step has old counts
            counted[workflow.id] = max(known, workflow, key=lambda one: (one.steps, one.tasks.ended))
    return {JobId(key): _folded(one, submitters.get(one.job), steps[key]) for key, one in counted.items()}


def folded(jobs: Sequence[JobView], found: Collection[Folded]) -> list[JobView]:
    """Return the rows of these workflows, and the jobs that belong to none.  Tasks are left in."""
    inside = {job.id for one in found for job in one.members}
    return [*(job for job in jobs if job.id not in inside), *(one.row for one in found)]


def _folded(workflow: Workflow, submitter: JobView | None, steps: list[JobView]) -> Folded:
    steps.sort(key=_place)
    members, tasks = [*steps, *filter(None, [submitter])], workflow.tasks
    has_ended = not workflow.runs and tasks.ended == tasks.total
    gave_up = submitter is not None and (bool(submitter.status) or submitter.state is JobState.LOST)
    cancelled = submitter.cancelled if submitter else False
    ended_at = max(job.ended_at for job in members) if has_ended else 0.0
    submitted = min(job.queue.submitted for job in members if job.queue)
    stall = next((job.note for job in members if job.note_about == STALLED), "")
    gets_on = any(step.state_word == "running" for step in steps)
    row = JobView(
        id=JobId(workflow.id),
        name=workflow.name,
        command=submitter.command if submitter else (),
        user=steps[0].user,
        home=steps[0].home,
        node=steps[0].home,
        pid=0,
        state=JobState.ENDED if has_ended else JobState.STARTING,
        age_s=ended_at - submitted if has_ended else max(job.age_s for job in members),
        status=int(gave_up or tasks.done < tasks.total) if has_ended else None,
        note=stall or (f"{workflow.name} itself did not succeed" if gave_up and not tasks.failed else ""),
        note_about=STALLED if stall else "",
        movable=Movable.NO,
        queue=replace(tasks, submitted=submitted),
        end="exited" if has_ended and gave_up and not cancelled else "",
        ended_at=ended_at,
        cancelled=cancelled,
        stalled=any(job.stalled for job in members) and not gets_on,
    )
    return Folded(row, submitter, tuple(steps))


def _place(step: JobView) -> tuple[int, float, str]:
    queue = step.queue
    if queue is None or queue.failed:
        return 0, -step.ended_at, step.id
    if step.state is JobState.ENDED:
        return 3, -step.ended_at, step.id
    return 1 if queue.running else 2, queue.submitted, step.id
