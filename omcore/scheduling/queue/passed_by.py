"""Finds, when work is submitted, the nodes that could not give it its files."""

from __future__ import annotations

from typing import NamedTuple

from omcore.errors import Refused
from omcore.jobs.registry import Jobs
from omcore.runtime.handlers import Caller
from omcore.runtime.node_views import node_views
from omcore.scheduling.file_reach import FileReach, Where
from omcore.scheduling.queue.dispatch import Demand, Dispatcher, Waiter
from omcore.types import Check, NodeId, RunSpec


class PassedBy(NamedTuple):
    """The nodes that new work cannot use, each with the reason."""

    jobs: Jobs
    dispatcher: Dispatcher
    reach: FileReach
    refusals: dict[NodeId, Check]

    def check(self, demand: Demand) -> None:
        """Raise `Refused` if only these nodes could meet a demand."""
        allowed = self.dispatcher.allowed(demand, node_views(self.jobs.context)) if self.refusals else []
        able = [node for node in allowed if node.age_s is None or demand.fits(node)]
        if able and all(node.id in self.refusals for node in able):
            first = self.refusals[able[0].id]
            raise Refused(f"No node that it may use can take it. {able[0].name}: {first.text}.", first.hint)

    def apply(self, waiter: Waiter) -> str:
        """Keep a new waiter from these nodes, and return what its user should know about that."""
        allowed = self.dispatcher.allowed(waiter.demand, node_views(self.jobs.context)) if self.refusals else []
        refusals = {node.id: self.refusals[node.id] for node in allowed if node.id in self.refusals}
        for node, check in refusals.items():
            self.dispatcher.pass_by(waiter, node, check.text)
        return self.reach.remark(refusals)


async def passed_by(jobs: Jobs, dispatcher: Dispatcher, reach: FileReach, caller: Caller, spec: RunSpec) -> PassedBy:
    """Ask the nodes that may lack a way to the files of this work.  Raises `OmError`."""
    account = jobs.permissions.account(caller.actor, caller.channel.gid)
    where = Where(spec.cwd, spec.files, caller.actor if account else None, account)
    return PassedBy(jobs, dispatcher, reach, await reach.refusals(where))
