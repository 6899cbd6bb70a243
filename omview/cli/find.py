"""Resolves command-line arguments to jobs and nodes, and suggests close matches for unknown names."""

from __future__ import annotations

import difflib
import os
import shlex
from collections.abc import Iterable, Sequence

from omcore.client.waiting import has_ended
from omcore.errors import UsageError
from omcore.host.linux.user_name import user_name
from omcore.language.hostlist import expand
from omcore.types import CheckpointView, ClusterView, JobState, JobView, NodeView, replace
from omcore.types.queue import MOST_TASKS
from omview.model.cluster import node_name as node_name
from omview.model.workflows import Folded, title, workflows

SHORTEST_PREFIX = 2  # characters of an id; a single one could match by accident
SHORT_ID = 8


def find_job(view: ClusterView, word: str) -> JobView:
    """Return the job whose id, name, title or unique id prefix is `word`, or that was adopted here with that PID.

    Of several jobs with that name, it is the one that runs, or else the newest. Raises UsageError with a suggestion.
    """
    jobs = sorted(view.jobs, key=lambda job: job.state is JobState.ENDED)
    by_name = known_by_name(view, word)
    for fits in (
        [job for job in jobs if job.id == word],
        [job for job in by_name if job.name == word],
        [job for job in by_name if word and title(job) == word],
        [job for job in jobs if job.adopted_pid and (str(job.adopted_pid), job.home) == (word, view.number)],
        [job for job in jobs if len(word) >= SHORTEST_PREFIX and job.id.startswith(word.lower())],
    ):
        is_named = bool(fits) and word in (fits[0].name, title(fits[0]))
        live = [job for job in fits if not has_ended(job)] or (_newest(fits) if is_named else fits)
        if len(live) == 1:
            return live[0]
        if live:
            ids = ", ".join(job.id[:SHORT_ID] for job in live[:6])
            raise UsageError(f"{ascii(word)} matches {len(live)} jobs.", f"name one by its id: {ids}")
    if task := _task(view, word):
        raise UsageError(
            f"Task {task[1]} of {task[0].name} is not running, or has only just started.",
            f"See: omview tasks {task[0].name}",
        )
    if workflow := find_workflow(view, word):
        steps = f"omview jobs {shlex.quote(workflow.row.name)}"
        raise UsageError(f"{word!a} is a workflow, and not one job.", f"Name one of its steps. To list them: {steps}")
    if any(node.name == word for node in view.nodes):
        raise UsageError(f"There is no job {word!a}.", f"{word} is a node. To list its jobs: omview jobs node={word}")
    if other := next((job for job in jobs if job.name == word), None):
        raise UsageError(f"You have no job {word!a}.", f"That of {other.user} has the id {other.id[:SHORT_ID]}.")
    names = [job.name for job in by_name if job.name]
    raise UsageError(f"There is no job {ascii(word)}.", _near(word, names) or "omview jobs lists them")


def known_by_name(view: ClusterView, word: str) -> list[JobView]:
    """Return the jobs that a name may mean: the user's own.  Root may name another's, if it has none so called."""
    if view.engine != "system":  # all jobs are the user's, whose account may have another name on another node
        return list(view.jobs)
    own = [job for job in view.jobs if job.user in ("", user_name(os.getuid()))]
    return list(view.jobs) if os.getuid() == 0 and all(job.name != word for job in own) else own


def find_workflow(view: ClusterView, word: str) -> Folded | None:
    """Return the workflow whose row has this name or id, unless a job has that name, as the one that submits does."""
    by_name = known_by_name(view, word)
    if any(word in (job.name, job.id) for job in by_name):
        return None
    fits = [one for one in workflows(tuple(by_name)).values() if word == one.row.name]
    fits = fits or [one for key, one in workflows(view.jobs).items() if word in (key, key[:SHORT_ID])]
    fits = [one for one in fits if not has_ended(one.row)] or sorted(fits, key=lambda one: one.row.ended_at)[-1:]
    if len(fits) > 1:
        ids = ", ".join(one.row.id[:SHORT_ID] for one in fits[:6])
        raise UsageError(f"{word!a} matches {len(fits)} workflows.", f"name one by its id: {ids}")
    return fits[0] if fits else None


def find_with_checkpoints(view: ClusterView, kept: Sequence[CheckpointView], word: str) -> JobView:
    """Find a job in the view or by its checkpoints: no node lists an ended task or a job without a home."""
    known = {
        one.job: JobView(one.job, one.name, command=(), user="", home=0, node=0, pid=0, state=JobState.LOST)
        for one in kept
    }
    known |= {job.id: job for job in view.jobs}
    try:
        return find_job(replace(view, jobs=tuple(known.values())), word)
    except UsageError as error:
        if os.path.isfile(word) and all(job.name != word for job in known.values()):
            error.hint = f"To continue a job that was saved in that file: omview resume {shlex.quote(word)}"
        raise


def _newest(ended: list[JobView]) -> list[JobView]:
    """Return the newest of these jobs, preferring the user's own; several if their times are equal."""
    user = user_name(os.getuid())

    def rank(job: JobView) -> tuple[bool, float]:
        return job.user == user, job.queue.submitted if job.queue else job.ended_at

    best = max(map(rank, ended))
    return [job for job in ended if rank(job) == best]


def is_known(view: ClusterView, word: str) -> bool:
    """Return True if `word` is the whole name or id of a job in the view, or names a task or a process."""
    is_name = any(job.name == word for job in known_by_name(view, word))
    return "/" in word or is_name or any(job.id == word for job in view.jobs) or _task(view, word) is not None


def find_task(view: ClusterView, word: str) -> tuple[JobView, int | None]:
    """Return (list, task number) if `word` names a task that is not running, otherwise (job, None)."""
    return _task(view, word) or (find_job(view, word), None)


def find_tasks(view: ClusterView, words: Iterable[str]) -> list[tuple[JobView, int | None]]:
    """As `find_task` for each word, without a search for those that are whole ids."""
    by_id: dict[str, JobView] = {job.id: job for job in view.jobs}
    return [(by_id[word], None) if word in by_id else find_task(view, word) for word in words]


def _task(view: ClusterView, word: str) -> tuple[JobView, int] | None:
    name, _, number = word.rpartition(".")
    if not (number.isdecimal() and len(number) < 8) or any(job.name == word for job in known_by_name(view, word)):
        return None
    lists = tuple(
        job for job in view.jobs if job.queue and job.queue.is_list and name in (job.name, job.id, job.id[:SHORT_ID])
    )
    return (find_job(replace(view, jobs=lists), name), min(int(number), MOST_TASKS)) if lists else None


def names_live_job(view: ClusterView, word: str) -> bool:
    """Return True if JOB or JOB/PID means exactly one job, and that job has not ended."""
    try:
        part = find_part(view, word)
        return (part[0] if part else find_job(view, word)).state is not JobState.ENDED
    except UsageError:
        return False


def find_part(view: ClusterView, word: str) -> tuple[JobView, int] | None:
    """Parse JOB/PID into a job and a PID. Return None if `word` has another form or is the name of a part."""
    job, slash, pid = word.rpartition("/")
    if not slash or not pid.isdecimal() or len(pid) > 10 or any(found.name == word for found in view.jobs):
        return None
    return find_job(view, job), int(pid)


def find_node(view: ClusterView, word: str) -> NodeView:
    """Return the node with this name, number or alias. Raises UsageError with a suggestion."""
    for node in view.nodes:
        if word == (str(node.number) if word.isdecimal() else node.name):
            return node
    twins = [node for node in view.nodes if node.name == f"{word}({node.number})"]
    twins = twins or [node for node in view.nodes if word in node.info.settings.aliases]
    if len(twins) == 1:
        return twins[0]
    if twins:
        numbers = ", ".join(str(node.number) for node in twins)
        raise UsageError(f"{len(twins)} nodes are called {ascii(word)}.", f"name one by its number: {numbers}")
    names = [node.name for node in view.nodes]
    raise UsageError(f"There is no node {ascii(word)}.", _near(word, names) or "nodes: " + ", ".join(names))


def find_nodes(view: ClusterView, words: str) -> list[NodeView]:
    """Return the nodes in a list such as `gpu[1-4],birch`; `all` means all with an engine. Raises UsageError."""
    if words == "all":
        return [node for node in view.nodes if not node.view_only]
    if any(node.name == words for node in view.nodes):  # names of duplicate nodes contain brackets
        return [find_node(view, words)]
    return [find_node(view, word) for word in expand(words)]


def is_node_list(view: ClusterView, words: str) -> bool:
    """Return True if an argument is `all` or a list such as `gpu[1-4],birch`, rather than one node's name or number."""
    return all(node.name != words for node in view.nodes) and (words == "all" or list(expand(words)) != [words])


def _near(word: str, known: Iterable[str]) -> str:
    near = difflib.get_close_matches(word, list(known), n=1, cutoff=0.5)
    return f"did you mean {near[0]}?" if near else ""
