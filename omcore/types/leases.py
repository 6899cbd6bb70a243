"""The terms under which work that restarts automatically may run away from its home; see `omcore.leases`."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.types.ids import JobId, NodeId

ALWAYS = "always"
"""The value of `RunSpec.restart` for work that starts again when its node has been silent for long enough."""
SILENCE = "silence"
"""The `cause` of the end of a job whose lease was revoked."""
LEAST_WAIT_S, MOST_WAIT_S = 20, 7 * 86400
MOST_INTERRUPTIONS = 5
"""A task runs at most this often for lost nodes, because the task itself may be what crashes them."""

Number = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
Wait = Annotated[float, msgspec.Meta(ge=LEAST_WAIT_S, le=MOST_WAIT_S)]


class Lease(msgspec.Struct, frozen=True):
    """The terms for one job on one node.  A home gives them out only once they are on its disk."""

    runner: NodeId
    number: Number  # later terms have a higher one
    wait_s: Wait  # of silence, before a grantor may revoke it
    witness: NodeId = NodeId("")  # "": it never expires, and cannot be revoked


class OldCopy(msgspec.Struct, frozen=True, kw_only=True):
    """What a home has learned about a copy that was still there after its work had been given up."""

    job: JobId
    entry: JobId  # the list of which it was a task, or the job itself
    name: str
    node: str
    ran_until: float  # by the home's clock, in seconds since 1970
    files: tuple[str, ...] = ()  # on a network; its kernel may have written to them late
    resumed: float | None = None  # when the same job began to resume from a checkpoint in its place

    def harm(self, restarted: float | None) -> str:
        """Return what it may have done to the run that began at `restarted`, or to a later one; "" if nothing."""
        subject, files = f"the old copy of {self.name} on {self.node}", ", ".join(self.files)
        if restarted is not None and self.ran_until >= restarted:
            return f"{subject} has run after the restart, and may have written to {files or 'the same files'}"
        return files and f"{subject} may have written late: {files}"
