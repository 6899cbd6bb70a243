"""Gives out, renews and revokes the leases of the jobs whose home is here."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable

from omcore.common import file_server
from omcore.decisions import lease_rules as rules
from omcore.decisions.lease_rules import Promises
from omcore.errors import HOME_DISK, OmError, PodError
from omcore.handoff import inputs
from omcore.handoff.home_end import ITS_NODE
from omcore.jobs.home.doubts import lasting
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Meta, valid_job_id
from omcore.keys.passes import Role
from omcore.keys.private_files import sync_path
from omcore.protocol.messages import (
    MOST_CLAIMS,
    Claim,
    LeasesRenewed,
    LeasesRevoked,
    Nothing,
    RenewLeases,
    RevokeLeases,
)
from omcore.runtime.handlers import Handlers
from omcore.runtime.node_views import node_views
from omcore.types import JobId, NodeId, replace
from omcore.types.leases import Lease

ASK_S, AGAIN_S = 5.0, 2.0
LOOK_S = 1.0
TELL_S, MOST_TRIES = 2.0, 30  # a runner of another release never answers


class HomeLeases:
    """The home as a grantor.  `why_not` returns why a job could not resume from a checkpoint without its node."""

    def __init__(self, jobs: Jobs, why_not: Callable[[HomeJob], Awaitable[str]]) -> None:
        self._jobs, self._context, self._why_not = jobs, jobs.context, why_not
        began = self._context.now()  # the previous engine may have granted until then
        self._granted_at: dict[NodeId, float] = defaultdict(lambda: began)
        self._revoked: dict[JobId, tuple[Lease, ...]] = {}  # until the job's journal says so
        self._ask_at: dict[NodeId, float] = defaultdict(float)
        self._telling: set[NodeId] = set()
        self._number = 0
        self._able: tuple[float, list[NodeId]] = (-LOOK_S, [])

    def handlers(self) -> Handlers:
        return Handlers(nodes={RenewLeases: self._renew})

    # -- terms

    def with_lease(self, meta: Meta, runner: NodeId) -> Meta:
        """Return a job's metadata with the terms for a copy that is to begin on `runner`, in place of earlier ones."""
        home = self._jobs.homes.get(meta.id)
        kept = tuple(one for one in meta.leases if home and one.runner == home.runner != runner)
        if not meta.restarts or runner == self._context.me or runner not in self._context.cluster.infos:
            return replace(meta, leases=kept)
        self._granted_at[runner] = self._context.now()
        above = max((one.number for one in meta.leases), default=0)
        return replace(meta, leases=(*kept, self._new(runner, self._witness_for(runner), above)))

    def give(self, job: JobId, runner: NodeId) -> None:
        """Store the terms for a job that is to move to `runner`, or to restart there; raises `PodError`."""
        home = self._jobs.homes[job]
        try:
            meta = self.with_lease(home.meta, runner)
            if home.end is not None and meta.restarts:
                meta = replace(meta, restarted={**meta.restarted, home.runner: time.time()})
            self._store(home, meta)
        except OSError as error:
            text = f"The job cannot be recorded in {self._context.paths.state}: {error.strerror}."
            raise PodError(text, file_server.hint(), code=HOME_DISK) from error

    def _store(self, home: HomeJob, meta: Meta) -> None:
        if meta != home.meta:
            store = self._jobs.homes_store
            store.save(meta, sync=True)
            file_server.bounded(sync_path)(store.root / home.id)
            home.meta = meta

    def _new(self, runner: NodeId, witness: NodeId, above: int) -> Lease:
        self._number = max(self._number + 1, above + 1, time.time_ns() // 1000)
        return Lease(runner, self._number, self._context.config.restart_after_s, witness)

    def _witness_for(self, runner: NodeId) -> NodeId:
        context = self._context
        # A list starts many jobs a second, and a cluster has many nodes.  But one may have returned just now.
        if context.now() - self._able[0] >= LOOK_S or set(self._able[1][:2]) <= {runner}:
            able = [node for node in rules.witnesses(node_views(context)) if context.role(node) is Role.WORK]
            self._able = context.now(), able
        return next((node for node in self._able[1] if node != runner), NodeId(""))

    # -- renewals

    async def _renew(self, runner: NodeId, asked: RenewLeases) -> LeasesRenewed:
        granted, obsolete = {}, []
        for claim in (claim for claim in asked.claims if valid_job_id(claim.job)):
            home = self._jobs.homes.get(claim.job)
            if home is None:
                with contextlib.suppress(OSError):  # asked again soon
                    obsolete += [claim.job] * (not self._jobs.is_stored(claim.job))
            elif not _may_run_on(home, runner):
                obsolete += [claim.job] * home.durable
            elif lease := self._renewed(home, runner, claim):
                granted[claim.job] = lease
        if granted:
            self._granted_at[runner] = self._context.now()
        return LeasesRenewed(granted, tuple(obsolete))

    def _renewed(self, home: HomeJob, runner: NodeId, claim: Claim) -> Lease | None:
        """Return the newest terms for a claim, or None if it is not granted."""
        used = next((one for one in home.leases_on(runner) if one.number == claim.number), None)
        if used is None or used in self._revoked.get(home.id, ()):
            return None
        kept = tuple(one for one in home.meta.leases if one.runner != runner or one.number >= used.number)
        if used == home.leases_on(runner)[-1]:
            witness = used.witness if used.witness and not self._context.is_lost(used.witness) else None
            witness = witness or self._witness_for(runner)
            if witness != used.witness or claim.spent >= used.number:
                kept += (self._new(runner, witness, above=max(used.number, claim.spent)),)
        with contextlib.suppress(OSError):  # the old terms hold meanwhile
            self._store(home, replace(home.meta, leases=kept))
        return home.leases_on(runner)[-1]

    # -- revocations

    def tick(self, now: float) -> None:
        """Ask the witnesses of each runner that has been silent for long enough; called once a second."""
        away: dict[NodeId, list[HomeJob]] = defaultdict(list)
        untold: dict[NodeId, list[tuple[HomeJob, Lease]]] = defaultdict(list)
        for home in self._jobs.homes.values():
            for lease in home.meta.untold:
                if home.end is not None or lease not in home.meta.leases or lease.runner != home.runner:
                    untold[lease.runner].append((home, lease))  # else the journal does not have the revocation
            if home.meta.leases and home.end is None and home.leases_on(home.runner):
                away[home.runner].append(home)
        self._revoked = {job: leases for job, leases in self._revoked.items() if not self._is_over(job)}
        for runner in untold.keys() - self._telling:
            if not self._context.is_lost(runner):
                self._telling.add(runner)
                self._context.spawn(self._tell(runner, untold[runner][:MOST_CLAIMS]))
        for runner, homes in away.items():
            wait_s = max(one.wait_s for home in homes for one in home.leases_on(runner))
            if now - self._granted_at[runner] < wait_s:
                for home in homes:
                    home.restart_note = _note(self._obstacle(home), wait_s)
            elif now >= self._ask_at[runner]:
                self._ask_at[runner] = float("inf")
                self._context.spawn(self._revoke(runner, homes, wait_s))

    async def _tell(self, runner: NodeId, revoked: list[tuple[HomeJob, Lease]]) -> None:
        """Tell a runner that has returned, which might not ask for another ten seconds."""
        news = LeasesRevoked(tuple(Claim(home.id, lease.number) for home, lease in revoked))
        try:
            for _ in range(MOST_TRIES):
                if self._context.is_lost(runner):
                    return
                with contextlib.suppress(OmError):
                    await self._context.ask(runner, news, Nothing, TELL_S)
                    break
                await asyncio.sleep(LOOK_S)
            for home, lease in revoked:
                if home.id in self._jobs.homes:
                    home.write_down(replace(home.meta, untold=tuple(one for one in home.meta.untold if one != lease)))
        finally:
            self._telling.discard(runner)

    def _is_over(self, job: JobId) -> bool:
        return job not in self._jobs.homes or self._jobs.homes[job].given_up

    def _obstacle(self, home: HomeJob) -> str:
        """Return why a job cannot restart automatically, whatever its witness says; otherwise ""."""
        if not all(one.witness for one in home.leases_on(home.runner)):
            return "no third node is its witness"
        if home.moving or home.launching or home.doubt is not None:
            return "it is starting or moving"
        return "some of its processes have left it" if len(self._jobs.family(home.id)) > 1 else ""

    async def _revoke(self, runner: NodeId, homes: list[HomeJob], wait_s: float) -> None:
        try:
            granted_at = self._granted_at[runner]
            reasons = {home: self._obstacle(home) or await self._why_not(home) for home in homes}
            leases = [one for home in homes if not reasons[home] for one in home.leases_on(runner)]
            answers = await self._ask_witnesses(runner, leases, wait_s)
            for home in homes if self._granted_at[runner] == granted_at else ():
                if home.end is None and home.runner == runner and home.leases_on(runner):
                    self._decide(home, reasons[home] or self._obstacle(home), answers, wait_s)
        finally:
            self._ask_at[runner] = self._context.now() + AGAIN_S

    async def _ask_witnesses(self, runner: NodeId, leases: list[Lease], wait_s: float) -> dict[NodeId, Promises]:
        answers = {}
        for witness in {one.witness for one in leases}:
            question = RevokeLeases(runner, max(one.number for one in leases if one.witness == witness), wait_s)
            with contextlib.suppress(OmError):
                answers[witness] = await self._context.ask_for_user(witness, question, Promises, ASK_S)
        return answers

    def _decide(self, home: HomeJob, obstacle: str, answers: dict[NodeId, Promises], wait_s: float) -> None:
        leases = home.leases_on(home.runner)
        if not obstacle and (lease := rules.unconfirmed(leases, answers)):
            obstacle = _why_unconfirmed(lease, answers.get(lease.witness), self._context.cluster.name(lease.witness))
        home.restart_note = _note(obstacle, wait_s)
        if not obstacle:
            self._revoked[home.id] = leases  # for good: a sync that has failed may yet have reached the disk
            home.write_down(replace(home.meta, untold=tuple(dict.fromkeys((*home.meta.untold, leases[-1])))))
            home.feed(inputs.Revoked(home.runner, f"{ITS_NODE} was silent for {lasting(wait_s)}"))


def _may_run_on(home: HomeJob, node: NodeId) -> bool:
    """Return whether a node can hold the copy of a job that counts."""
    book = home.machine.book
    involved = (book.owner, book.move.source, book.move.dest) if book.move else (book.owner,)
    return node in involved and not home.given_up


def _why_unconfirmed(lease: Lease, answer: Promises | None, witness: str) -> str:
    if answer is None:
        return f"its witness {witness} does not answer"
    return f"its witness {witness} has {'been stopped' if lease.number <= answer.released else 'heard from that node'}"


def _note(obstacle: str, wait_s: float) -> str:
    if obstacle:
        return f"it does not restart automatically, because {obstacle}"
    return f"it restarts elsewhere after {lasting(wait_s)} of silence"
