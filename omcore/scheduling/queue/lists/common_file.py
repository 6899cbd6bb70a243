"""Makes all tasks of a list append through one kernel.  Two nodes overwrite each other's lines, on NFS as in /tmp."""

from __future__ import annotations

from typing import NamedTuple

from omcore.common.text import clean
from omcore.jobs.ownership import lends_unasked
from omcore.jobs.registry import Jobs
from omcore.language.appends import IN_MEMORY
from omcore.runtime.node_views import node_views
from omcore.scheduling.file_reach import FileReach
from omcore.scheduling.queue.dispatch import Demand, Dispatcher, capacity, why_closed
from omcore.types import BY_PLACES, Files, JobWishes, NodeView, replace
from omcore.types.places import is_within


class Arrangement(NamedTuple):
    """The files and the placement rules that a list gets, and what its user is told."""

    files: Files
    wishes: JobWishes
    remark: str = ""


def arrange(
    jobs: Jobs, dispatcher: Dispatcher, reach: FileReach, demand: Demand, files: Files, path: str
) -> Arrangement:
    """Serve home's files to a list whose lines append to `path`, or keep it on one node."""
    views = node_views(jobs.context)
    allowed = dispatcher.allowed(demand, views)
    able = [node for node in allowed if node.age_s is not None and not demand.request - capacity(node)] or allowed
    servable, begin = not is_within(path, IN_MEMORY), f"several lines append to {clean(path, 300)}, so all tasks"
    if not able or (files == "home" and servable):
        return Arrangement(files, demand.wishes)
    (home,), doubtful = (node for node in views if node.me), reach.doubtful()

    def can_be_served(node: NodeView) -> bool:
        alike = node.info.arch == home.info.arch
        return node.me or (alike and node.id not in doubtful and lends_unasked(jobs, demand.actor, node.id))

    needs_node_files = files not in BY_PLACES or demand.request.gpus or jobs.context.config.own_paths
    may_leave = not all(node.me for node in able)  # a rule for one other node would keep a task from returning
    if servable and may_leave and not needs_node_files and all(map(can_be_served, able)):
        return Arrangement("home", demand.wishes, f"{begin} get their files through {home.name}, as with --files home.")
    only = min(able, key=lambda node: (bool(why_closed(node)), not node.me, -capacity(node).cores))
    remark = f"{begin} stay on {only.name}. To use more nodes, print the results, or give each task a file of its own."
    return Arrangement(files, replace(demand.wishes, only=str(only.number)), remark if able[1:] else "")
