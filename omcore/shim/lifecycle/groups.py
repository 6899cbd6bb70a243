"""Lets a job continue on a node where its user, or the engine, has other supplementary groups.

CRIU calls setgroups() unless the saved list is empty or is its own; in those cases the copy keeps the groups of CRIU.
In a user namespace that call is denied, so the job gets the groups of its new pod: its user's on this node.  A job of
root keeps its own, and must not get the engine's in place of none.  `processes.difference` checks the result.
"""

from __future__ import annotations

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import Core
from omcore.common.credentials import leave_groups

_COLUMN = pod_processes.PAPERS.index("Groups")


def prepare(images: int, credentials: dict[str, list[str]], userns: bool) -> None:
    """Prepare the images or the pod for threads with these saved credentials; raises OSError or ValueError."""
    saved, own = {row[_COLUMN] for row in credentials.values() if row}, pod_processes.own_groups()
    if userns and saved - {own, ""}:
        for thread in image_entries.threads(images):
            with image_entries.editing(images, Core, thread) as (core,):
                core.thread.credentials.groups = ()
    elif not userns and own and "" in saved:
        leave_groups()
