"""Limits on the jobs and task lists that a queue accepts."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.errors import Refused, RemoteProtocolError
from omcore.runtime.node_views import node_views
from omcore.scheduling.queue.dispatch import Demand
from omcore.scheduling.queue.entries import Entries
from omcore.scheduling.queue.queued import Queued, QueueServices
from omcore.scheduling.queue.store import ROW_BYTES
from omcore.types.queue import LONGEST_COMMAND, MOST_TASKS
from omcore.users.forbidding_nodes import check_some_allow_pods

MOST_OF_A_USER, MOST_ENTRIES = 20_000, 50_000
"""Limits on unfinished entries in one queue, per user and in total."""


def check_possible(shared: QueueServices, demand: Demand, is_batch: bool = False) -> None:
    """Raise `Refused` if no allowed node could ever run a queued job.  A node of unknown size counts as able to."""
    nodes = shared.dispatcher.allowed(demand, node_views(shared.jobs.context))
    if any(node.age_s is None for node in nodes):
        return
    if not nodes:
        options = "--nodelist and --exclude" if is_batch else "--on, --only and --not"
        raise Refused(f"{options} leave no node.", "Leave one of them out.")
    context = shared.jobs.context
    if all(context.other_release(node.id) for node in nodes):
        context.refuse_other_release(nodes[0].id)
    check_some_allow_pods(nodes)
    able = [node for node in nodes if not node.info.forbids_pods]
    if demand.gpu_type and not any(demand.offer_of(node).gpus for node in able):
        names = ", ".join(sorted({name for node in able for name, _ in node.info.gpu_kinds})[:6])
        text = f"No node that it may use has a GPU of the type {clean(demand.gpu_type, 64)}"
        hint = "Remove the type from --gres or --gpus." if names else "Remove --gres or --gpus."
        raise Refused(f"{text}; they have: {names}." if names else f"{text}.", hint)
    nearest = min(able, key=lambda node: (demand.request - demand.offer_of(node)).share_of(demand.request))
    if not demand.fits(nearest):
        text = f"No node that it may use has {demand.request}; {nearest.name} can offer {demand.offer_of(nearest)}."
        options = "--ntasks, --cpus-per-task" if is_batch else "--cores"
        raise Refused(text, f"Ask for less with {options}, --mem and --gpus.")


def check_count(entries: Entries[Queued], uid: int) -> None:
    """Raise `Refused` if this user may not add another entry to the queue."""
    own = entries.unended[uid]
    if own >= MOST_OF_A_USER or (own and entries.unended.total() >= MOST_ENTRIES):
        hint = "Put the commands into a file, one on each line: omview run -d --each FILE"
        raise Refused(f"You have {own:,} jobs in this queue, and it is full.", hint)


def commands_in(piece: bytes, before: int) -> tuple[list[str], int]:
    """Return the commands in a chunk of a task list, and their stored size.  `before` counts earlier commands."""
    if before + piece.count(b"\0") >= MOST_TASKS:
        raise Refused(f"A list can have {MOST_TASKS:,} commands. Nothing was queued.", "Split it.")
    try:
        if max(map(len, piece.split(b"\0"))) > LONGEST_COMMAND:
            raise RemoteProtocolError("a command that is too long")
        commands = piece.decode().split("\0")
    except UnicodeDecodeError as error:
        raise RemoteProtocolError("a command that is not UTF-8") from error
    return commands, len(piece) + ROW_BYTES * len(commands)
