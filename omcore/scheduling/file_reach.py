"""Knows which nodes could give a job its files, so that whatever chooses nodes passes the others by."""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

import msgspec

from omcore.common.text import clean
from omcore.errors import OmError
from omcore.files.places import survey
from omcore.jobs.registry import Jobs
from omcore.moves.driver.shared_disks import Placement, SharedDisks
from omcore.types import Account, Actor, Check, Files, JobId, NodeId

HOLDS_S, FAILED_HOLDS_S = 60.0, 5.0
PATIENCE_S = 5.0  # a start asks again, so a slow node need not hold up a submission
_MOST_KNOWN = 20_000


class Where(NamedTuple):
    """A job's directory, its `--files`, and its owner as `SharedDisks.place` takes them."""

    directory: str
    files: Files
    actor: Actor | None = None
    account: Account | None = None


class _Known(msgspec.Struct):
    placement: Placement | None = None
    until: float = 0.0
    asking: asyncio.Task[None] | None = None


def _key(node: NodeId, where: Where) -> tuple[NodeId, str, Actor | None]:
    return node, where.directory, where.actor


class FileReach:
    """Keeps the places of recent directories on other nodes.  They only guide a choice: each start and move proves."""

    def __init__(self, jobs: Jobs, disks: SharedDisks) -> None:
        self._jobs, self._context, self._disks = jobs, jobs.context, disks
        self._known: dict[tuple[NodeId, str, Actor | None], _Known] = {}

    def doubtful(self) -> list[NodeId]:
        """Return the nodes that may not get files from here.  One that can show a live /tmp has FUSE."""
        context = self._context
        serves = context.config.share != "look"
        others = (info for info in context.cluster.infos.values() if not (serves and info.live_tmp))
        return [info.id for info in others if info.id != context.me and context.is_up(info.id)]

    def where(self, job: JobId) -> Where:
        """Describe a job that runs here, or has its home here.  Raises `Refused` if its owner is unknown."""
        jobs = self._jobs
        home = jobs.homes.get(job)
        about = home.meta if home else jobs.records.about(job)
        is_away = home is not None and not jobs.running_pod(job)
        account = jobs.permissions.account(Actor(home.meta.uid, home.meta.user)) if home and is_away else None
        account = account or jobs.records.owner(job)
        return Where(about.cwd, about.files, jobs.permissions.actor(account.uid) if account else None, account)

    def placement(self, node: NodeId, where: Where) -> Placement | None:
        """Return the job's places on a node, or None until those are known."""
        return self._renewed(node, where).placement

    async def refusals(self, where: Where) -> dict[NodeId, Check]:
        """Return the nodes that cannot give the job its files, each with the reason."""
        if closed := {node: no for node in self._context.others() if (no := self._disks.why_closed(node))}:
            return closed
        if where.files != "auto":
            return {}
        known = {node: self._renewed(node, where) for node in self.doubtful()}
        if asking := [one.asking for one in known.values() if one.asking]:
            await asyncio.wait(asking, timeout=PATIENCE_S)
        for info in self._context.cluster.infos.values():  # of one that is late, the last answer holds
            if not info.live_tmp and info.id not in known and (last := self._known.get(_key(info.id, where))):
                known[info.id] = last
        return {node: one.placement.refusal for node, one in known.items() if one.placement and one.placement.refusal}

    def remark(self, refusals: dict[NodeId, Check]) -> str:
        """Say which nodes are passed by, and why the first one is; "" if none is."""
        names = sorted((self._context.cluster.name(node), check.text, check.hint) for node, check in refusals.items())
        if not names:
            return ""
        (first, text, hint), others = names[0], [name for name, _, _ in names[1:]]
        more = ", ".join(others[:3]) + (f" and {len(others) - 3} more" if others[3:] else "")
        return clean(f"{first} is passed by: {text}. {f'So too for {more}. ' * bool(more)}{hint}", 900)

    def _renewed(self, node: NodeId, where: Where) -> _Known:
        if len(self._known) >= _MOST_KNOWN:
            del self._known[next(iter(self._known))]
        known = self._known.setdefault(_key(node, where), _Known())
        if known.asking is None and known.until <= self._context.now():
            known.asking = self._context.spawn(self._ask(node, where, known))
        return known

    async def _ask(self, node: NodeId, where: Where, known: _Known) -> None:
        known.until = self._context.now() + FAILED_HOLDS_S
        try:
            with contextlib.suppress(OmError):
                owner = self._jobs.permissions.as_user(where.account)
                work = await owner.do(survey.work_of, survey.Command(where.directory))
                known.placement = await self._disks.place(node, work, where.actor, where.account)
                known.until = self._context.now() + (FAILED_HOLDS_S if known.placement.refusal else HOLDS_S)
        finally:
            known.asking = None
