"""`omview resolve`: a person decides about a job whose state cannot be proven."""

from __future__ import annotations

import os
import sys

import click

from omcore.client import Client
from omcore.errors import OmError, UsageError
from omcore.host.linux.user_name import user_name
from omcore.types import ClusterView, JobId, JobView, NodeState, NodeView
from omview.cli.connect import view_with, with_client
from omview.cli.find import SHORTEST_PREFIX, find_job, find_node, find_with_checkpoints, node_name

CHOICES = ("rerun", "salvage", "drop", "off", "takeover", "void", "voided")
CLEARER = {"source": "rerun", "destination": "salvage"}
ASKED = {
    "gone": "Check that {word} is off or was rebooted. {job} will be marked as lost, and a terminal that waits for "
    "it is released. If {word} comes back with the job, it keeps running, but not on its home's files.",
    "off": "Check that {word} is off or was rebooted since the freeze, and that nobody took {job} over there. "
    "Otherwise {job} may run twice.",
    "many": "Check that {word} is off or was rebooted. Its tasks will run again, and its other jobs will be marked as "
    "lost. If {word} is only cut off, a task may run twice.",
    "takeover": "{word} becomes the home of {job} permanently. Its saved output and any terminal stay on {home}.",
    "tasks": "Each running task of {job} becomes a job of its node permanently. The waiting tasks stay at its home.",
    "anyway": "{home} is up and is the home of {job}. {word} becomes its home permanently, and any terminal on {home} "
    "is disconnected from the job.",
    "voided": "Check that the destination of {job} has given up its copy, or is permanently off. Otherwise the job "
    "may run twice.",
    "drop": "The stopped copy on this node will be deleted. If it is the last one, {job} is lost.",
}


@click.command()
@click.argument("job")
@click.argument("choice", type=click.Choice((*CHOICES, *CLEARER)), metavar="CHOICE")
@click.argument("word", required=False, default="")
@click.option("--here", is_flag=True, help="With drop: delete this node's stopped copy, even if it is not the home.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask.")
def resolve(job: str, choice: str, word: str, here: bool, yes: bool) -> None:
    """Decide what happens to JOB after a node failure has left its state in doubt.

    `omview jobs` lists such jobs, where their copies are, and the choices for each.

    If a node failed during a move:

    \b
      rerun     resume at the source, where it was frozen; also: source
      salvage   resume at the destination; also: destination
      drop      delete the stopped copy and abandon the job
      off NODE  confirm that NODE is off, or was rebooted since the freeze

    If the job's node is not responding:

    \b
      off NODE  confirm that NODE is off or was rebooted, and mark the job
                as lost; if NODE comes back with it, it keeps running
      drop      abandon the job; if its node comes back, the job is killed

    For a job that is lost or has ended, drop deletes the checkpoints from which it could be restored.

    With off, JOB may be a list, or `all` for all your jobs and tasks on NODE. Tasks are queued again.

    If the job is running and its home is permanently gone:

    \b
      takeover  make its current node its home, without freezing it;
                of a list, do that for each running task

    If its home was permanently lost during a move, run these on the nodes that `omview ps --stopped` lists:

    \b
      void           on the destination: give up its copy, and print a
                     confirmation code
      voided [WORD]  on the source: resume the job. WORD is that code; without
                     it, you confirm that the destination cannot resume the job
      drop --here    delete the stopped copy on this node
    """
    choice = CLEARER.get(choice, choice)
    if (choice == "off") != bool(word) and not (choice == "voided" and word):
        raise click.UsageError("off needs a NODE." if choice == "off" else f"{choice} takes no further argument.")
    if here and choice != "drop":
        raise click.UsageError("--here can be used only with drop.")
    local = choice in ("void", "voided") or here
    risky = choice in ("off", "takeover") or (choice == "voided" and not word) or here

    async def session(client: Client) -> str:
        view = await view_with(client, job)
        if choice == "off" and job == "all" and all(one.name != job for one in view.jobs):
            return await _all_off(client, view, find_node(view, word), yes)
        if local:
            found = await _find_stopped_copy(client, view, job)
        elif choice == "drop" and all(job not in (one.name, one.id) for one in view.jobs):
            found = find_with_checkpoints(view, await client.checkpoints(), job).id
        else:
            found = _resolvable_id(find_job(view, job), choice)
        seen = next((one for one in view.jobs if one.id == found), None)
        name = seen.name if seen is not None and seen.name else job
        target = find_node(view, word) if choice == "off" else None
        if choice == "takeover" and seen is not None and seen.queue and seen.queue.is_list:
            return await _take_over_tasks(client, view, seen, yes)
        if choice == "takeover" and seen is not None:
            return await _take_over(client, view, seen, yes)
        if risky and not yes:
            unheard = seen is not None and seen.doubt is not None and seen.doubt.unheard_s is not None
            asked = "gone" if choice == "off" and unheard else choice
            asked = "many" if choice == "off" and seen is not None and seen.queue else asked
            ask(ASKED[asked].format(job=name, word=target.name if target else ""))
        if local:
            return await client.carry(found, choice, word)
        return await client.resolve(found, choice, str(target.number) if target else "")

    click.echo(with_client(session))


async def _all_off(client: Client, view: ClusterView, node: NodeView, yes: bool) -> str:
    """Confirm that a node is off for all of the user's jobs and lists.  One that fails does not hold up the others."""
    if node.state is NodeState.UP:
        raise OmError(f"{node.name} is responding: it is not off.", "See: omview nodes")
    own = [job for job in view.jobs if view.engine != "system" or job.user == user_name(os.getuid())]
    lists = {job.id: job for job in own if job.queue and node.number in job.queue.silent}
    doubts = (job for job in own if job.doubt and job.doubt.missing == node.number and job.task_of not in lists)
    jobs = [job for job in doubts if job.doubt and any(one.word.startswith("off ") for one in job.doubt.choices)]
    if not (lists or jobs):
        return f"Nothing waits for {node.name}."
    if not yes:
        ask(ASKED["many"].format(word=node.name))
    said, errors = [], []
    for job in (*lists.values(), *jobs):
        try:
            said.append(await client.resolve(job.id, "off", str(node.number)))
        except OmError as error:
            errors.append(f"{job.name}: {error.text}")
    if errors:
        raise OmError(" ".join((*said, *errors)), "See: omview jobs")
    return "\n".join(said)


async def _take_over_tasks(client: Client, view: ClusterView, job: JobView, yes: bool) -> str:
    """Make each running task of a list a job of its node.  One that fails does not hold up the others."""
    if any(node.number == job.home and node.state is NodeState.UP for node in view.nodes):
        raise OmError(f"The home of {job.name} is responding.", "Taking over is for a home that is permanently gone.")
    tasks = [task for task in view.jobs if task.task_of == job.id and task.node != task.home]
    if not tasks:
        raise OmError(f"No task of {job.name} runs on another node.", "See: omview jobs")
    if not yes:
        ask(ASKED["tasks"].format(job=job.name))
    said, errors = [], []
    for task in tasks:
        try:
            said.append(await client.resolve(task.id, "takeover", ""))
        except OmError as error:
            errors.append(error)
    if errors:
        raise OmError(" ".join((*said, *(error.text for error in errors))), errors[0].hint)
    return "\n".join(said)


async def _take_over(client: Client, view: ClusterView, job: JobView, yes: bool) -> str:
    """Make a job's current node its home. With the user's confirmation, this works even if the old home is up."""
    if job.node == job.home:
        raise OmError(f"{job.name} runs at its home.", "Only a job that runs away from its home can be taken over.")
    up = any(node.number == job.home and node.state is NodeState.UP for node in view.nodes)
    word = "anyway" if up else "takeover"
    if not yes:
        ask(ASKED[word].format(job=job.name, word=node_name(view, job.node), home=node_name(view, job.home)))
    return await client.resolve(job.id, "takeover", "anyway" if up else "")


def ask(text: str) -> None:
    """Ask for confirmation. Raises UsageError without a terminal, and OmError if the user declines."""
    if not sys.stdin.isatty():
        raise UsageError(text, "To confirm, repeat the command with --yes.")
    click.echo(text, err=True)
    if click.prompt("Continue? (yes/no)", default="no", err=True).strip().lower() not in ("yes", "y"):
        raise OmError("Nothing was changed.")


def _resolvable_id(found: JobView, choice: str) -> JobId:
    """Return the job's id, but reject `off` unless the job is in doubt. The job's home checks the other choices."""
    if choice == "off" and found.doubt is None and found.queue is None:
        raise OmError(f"{found.name} is not in doubt: there is nothing to decide.", "See: omview jobs")
    return found.id


async def _find_stopped_copy(client: Client, view: ClusterView, word: str) -> JobId:
    """Return the id of the job whose local stopped copy matches `word`. Names are unknown while the home is down."""
    mine = {copy.job for node in [await anext(client.stopped())] for copy in node.copies}
    fits = {one.id for one in view.jobs if one.id in mine and word in (one.name, one.id)}
    if len(word) >= SHORTEST_PREFIX:
        fits |= {one for one in mine if one.startswith(word.lower())}
    if len(fits) == 1:
        return fits.pop()
    text = f"{ascii(word)} matches {len(fits)} jobs." if fits else f"No stopped copy of {ascii(word)} is here."
    raise UsageError(text, "omview ps --stopped lists them")
