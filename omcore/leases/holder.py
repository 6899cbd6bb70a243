"""Renews the leases of the guests on this node, and passes their deadlines to their pods."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path

from omcore.decisions import lease_rules as rules
from omcore.decisions.lease_rules import Promises
from omcore.errors import OmError, Refused
from omcore.handoff.records import CopyState, Record
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.leases.sleep import SleepWatch
from omcore.pods.control.spawn import LOCK
from omcore.protocol.messages import (
    MOST_CLAIMS,
    Claim,
    LeasesReleased,
    LeasesRenewed,
    LeasesRevoked,
    RenewAtWitness,
    RenewLeases,
)
from omcore.runtime.handlers import Handlers
from omcore.shim import lease as deadlines
from omcore.types import JobId, NodeId, replace
from omcore.types.leases import Lease

ASK_S = 3.0
FREEZE_S = deadlines.GRACE_S + 2 * deadlines.LOOK_S
"""By then every pod has stopped a job whose lease has expired."""
REMEMBERED = 1000
"""How many copies that have ended are kept in mind.  One on a paused machine can end before its home is heard."""


class GuestLease:
    """The lease of one guest.  `found` is its record while its pod has not answered a new engine."""

    def __init__(self, jobs: Jobs, job: JobId, home: NodeId, lease: Lease, directory: Path) -> None:
        self.job, self.home, self.lease, self.directory = job, home, lease, directory
        about = jobs.records.about(job)
        self.name, self.task_of = about.name, about.task_of
        door = jobs.records.files(job).home
        self.is_served = door is not None and not door.table.shares  # it reaches home's disks only through its home
        self.found: Record | None = None
        self.deadline_ns = deadlines.EXPIRED
        self.ended_ns = 0
        self.spent = 0

    @property
    def expired(self) -> bool:
        """Whether the job is frozen, or about to be."""
        return self.deadline_ns <= deadlines.now_ns()

    def set(self, deadline_ns: int) -> None:
        """Give the job's pod another deadline."""
        self.deadline_ns = deadline_ns
        with contextlib.suppress(FileNotFoundError), open(self.directory / LOCK, "r+b") as lock:  # its pod may be gone
            deadlines.write_deadline(lock.fileno(), deadline_ns)

    def stands_since_ns(self) -> int:
        """Return since when the job has certainly not run; 0 if it may be running."""
        with contextlib.suppress(OSError), open(self.directory / LOCK, "rb") as lock:
            return min(filter(None, (self.ended_ns, deadlines.read_standstill(lock.fileno()))), default=0)
        return self.ended_ns

    def until(self, lease: Lease, asked_ns: int) -> int:
        """Return the deadline that a grant of these terms gives."""
        return asked_ns + int(rules.holds_s(lease) * 1e9) if lease.witness else deadlines.FOREVER


class GuestLeases:
    """The leases of this node's guests.

    `on_obsolete` gets each that its home has replaced or given up, with its copy unless that is gone.
    """

    def __init__(self, jobs: Jobs, on_obsolete: Callable[[GuestLease, LocalCopy | None], None]) -> None:
        self._jobs, self._context, self._on_obsolete = jobs, jobs.context, on_obsolete
        self._held: dict[JobId, GuestLease] = {}
        self._ended: dict[JobId, GuestLease] = {}  # oldest first
        self._due: dict[tuple[NodeId, NodeId], float] = defaultdict(float)  # by home and grantor
        self._unanswered: set[NodeId] = set()
        self.sleep = SleepWatch(self._freeze_all)

    def handlers(self) -> Handlers:
        return Handlers(nodes={LeasesReleased: self._released, LeasesRevoked: self._revoked})

    def is_frozen(self, job: JobId) -> bool:
        """Return whether a guest is frozen for want of a lease."""
        return job in self._held and self._held[job].expired

    # -- the beginning and the end of a lease

    def recover(self, records: Iterable[Record]) -> None:
        """Take up the leases that the previous engine held."""
        for record in records:
            lease = self._jobs.records.about(record.job).lease
            if lease is not None and record.authority != self._context.me and record.state is not CopyState.GONE:
                directory = self._jobs.records.directory(record.job, record.pod)
                held = self._held[record.job] = GuestLease(self._jobs, record.job, record.authority, lease, directory)
                held.found = record
                with contextlib.suppress(OSError), open(directory / LOCK, "rb") as lock:
                    held.deadline_ns = max(deadlines.read_deadline(lock.fileno()), deadlines.EXPIRED)

    async def cover(self, job: JobId, home: NodeId, directory: Path) -> None:
        """Put a new pod under its job's lease, if it has one; raises OSError.  The pod waits for the first grant."""
        lease = None if home == self._context.me else self._jobs.records.about(job).lease
        if lease is None:
            self._held.pop(job, None)
            return
        held = self._held.get(job)
        if held is None or held.lease != lease:
            held = self._held[job] = GuestLease(self._jobs, job, home, lease, directory)
        held.directory, held.ended_ns = directory, 0
        held.set(held.deadline_ns if lease.witness else deadlines.FOREVER)
        if held.expired:
            await self._ask_home(home, [held])

    async def release(self, job: JobId, confirmed: bool) -> None:
        """Free a guest from its lease, for a takeover.  Raises `Refused` if its home may restart it, or has.

        `confirmed`: a user has said that the home is gone, which is enough if the witness does not answer.
        """
        if (held := self._held.get(job)) is None:
            return
        lease, name = held.lease, self._context.cluster.name
        if lease.witness:
            question = RenewAtWitness(held.home, lease.number, release=True)
            try:
                said = (await self._context.ask(lease.witness, question, Promises, ASK_S)).for_runner(lease.number)
            except OmError:
                said = "free" if confirmed else "granted"
            if said != "free" or held.lease != lease:
                text = f"{name(held.home)} may restart it elsewhere, and {name(lease.witness)} does not rule that out."
                raise Refused(text, "See whether it runs already: omview jobs")
        self._held.pop(job, None)
        self._jobs.records.write_about(job, replace(self._jobs.records.about(job), lease=None))
        held.set(deadlines.FOREVER)

    def withdraw(self, job: JobId) -> GuestLease | None:
        """Return the lease of a copy that its home has replaced, if it has one, and never renew it."""
        self._note_ends()
        return self._held.pop(job, None)

    # -- renewals

    def tick(self, now: float) -> None:
        """Ask the grantors whose turn it is; called once a second."""
        self._note_ends()
        groups: dict[tuple[NodeId, NodeId], list[GuestLease]] = defaultdict(list)
        for held in self._held.values():
            for grantor in filter(None, (held.home, held.lease.witness)):
                groups[held.home, grantor].append(held)
        for key, group in groups.items():
            if now >= self._due[key]:
                self._due[key] = float("inf")
                self._context.spawn(self._renew(*key, group))
        if groups:
            self.sleep.begin()

    def _note_ends(self) -> None:
        for job, held in tuple(self._held.items()):
            if self._has_ended(held):
                held.ended_ns = held.ended_ns or deadlines.now_ns()
            if not self._is_here(job):
                self._ended[job] = self._held.pop(job)
        for job in tuple(self._ended)[:-REMEMBERED]:
            del self._ended[job]

    def _has_ended(self, held: GuestLease) -> bool:
        if not self._is_here(held.job):
            return True
        copy = self._jobs.copies[held.job]
        return bool(copy.pod and copy.pod.phase == "ended") or bool(copy.record and copy.record.end)

    def _is_settled(self, held: GuestLease) -> bool:
        """Return whether a copy runs or has ended here.  One that moves is left to the move protocol."""
        copy = self._jobs.copies.get(held.job)
        record = (copy.record or held.found) if copy else None
        return record is not None and record.state in (CopyState.RUNNING, CopyState.ENDED) and record.move is None

    def _is_here(self, job: JobId) -> bool:
        copy = self._jobs.copies.get(job)
        return copy is not None and (copy.record is None or copy.record.state is not CopyState.GONE or bool(copy.pods))

    async def _renew(self, home: NodeId, grantor: NodeId, group: list[GuestLease]) -> None:
        try:
            if grantor in self._unanswered and not await self._answers(home, grantor):
                return
            if grantor != home:
                await self._ask_witness(home, grantor, group)
                return
            rest = iter(group)
            while some := list(itertools.islice(rest, MOST_CLAIMS)):
                await self._ask_home(home, some)
        finally:
            pause_s = 0.0 if any(held.expired for held in group) else min(rules.renew_s(held.lease) for held in group)
            self._due[home, grantor] = self._context.now() + pause_s - 0.5  # ticks are a second apart

    async def _answers(self, home: NodeId, grantor: NodeId) -> bool:
        """Ask for nothing.  A grantor whose answers are lost must not grant, or it would never revoke."""
        with contextlib.suppress(OmError):
            if grantor == home:
                await self._context.ask(home, RenewLeases(), LeasesRenewed, ASK_S)
            else:
                await self._context.ask(grantor, RenewAtWitness(home), Promises, ASK_S)
            self._unanswered.discard(grantor)
        return grantor not in self._unanswered

    async def _ask_home(self, home: NodeId, group: list[GuestLease]) -> None:
        asked = [(held, held.lease) for held in group]
        claims = tuple(Claim(held.job, held.lease.number, held.spent) for held in group)
        settled = {held.job for held in group if self._is_settled(held)}  # of a copy that arrives, an answer is stale
        asked_ns = deadlines.now_ns()
        try:
            answer = await self._context.ask(home, RenewLeases(claims), LeasesRenewed, ASK_S)
        except OmError:
            self._unanswered.add(home)
            return
        for held in self._unchanged(asked):
            if held.job in answer.obsolete:
                if held.job in settled and not self._has_ended(held):  # an end makes any copy obsolete
                    self._obsolete(held)
            elif (lease := answer.granted.get(held.job)) == held.lease:
                self._extend(held, held.until(held.lease, asked_ns), asked_ns)
            elif lease is not None and lease.number > held.lease.number:
                self._switch(held, lease, asked_ns)

    async def _ask_witness(self, home: NodeId, witness: NodeId, group: list[GuestLease]) -> None:
        asked = [(held, held.lease) for held in group if held.lease.witness == witness]
        question = RenewAtWitness(home, max((lease.number for _, lease in asked), default=0))
        asked_ns = deadlines.now_ns()
        try:
            promises = await self._context.ask(witness, question, Promises, ASK_S)
        except OmError:
            self._unanswered.add(witness)
            return
        for held in self._unchanged(asked):
            if self._heed(held, promises):
                self._extend(held, held.until(held.lease, asked_ns), asked_ns)

    async def _released(self, witness: NodeId, told: LeasesReleased) -> None:
        for held in self._held.values():
            if (held.home, held.lease.witness) == (told.home, witness):
                self._heed(held, Promises(told.revoked, told.released))

    async def _revoked(self, home: NodeId, told: LeasesRevoked) -> None:
        self._note_ends()
        for claim in told.claims:
            held = self._held.get(claim.job) or self._ended.get(claim.job)
            if held is None or held.home != home or held.lease.number > claim.number:
                continue
            if held.job in self._held:
                self._obsolete(held)
            else:
                self._on_obsolete(self._ended.pop(held.job), None)

    def _heed(self, held: GuestLease, promises: Promises) -> bool:
        """Act on a witness's revocation or release; return whether it has done neither."""
        said = promises.for_runner(held.lease.number)
        if said != "granted":
            held.spent = max(promises.revoked, promises.released)
        if said == "free":
            held.set(deadlines.FOREVER)
        elif said == "refused" and not held.expired:  # our clock may have been paused; only the home can grant now
            held.set(deadlines.now_ns())
            self._due[held.home, held.home] = 0.0
        return said == "granted"

    def _unchanged(self, asked: list[tuple[GuestLease, Lease]]) -> list[GuestLease]:
        return [held for held, lease in asked if self._held.get(held.job) is held and held.lease == lease]

    def _extend(self, held: GuestLease, deadline_ns: int, asked_ns: int) -> None:
        if deadline_ns > held.deadline_ns and self.sleep.lets_run(asked_ns):
            held.set(deadline_ns)

    def _switch(self, held: GuestLease, lease: Lease, asked_ns: int) -> None:
        """Take new terms.  The deadline comes first: the home takes the next question for proof that it is set."""
        about = self._jobs.records.about(held.job)
        if about.lease == held.lease and self.sleep.lets_run(asked_ns):  # else another copy of the job is arriving
            held.set(held.until(lease, asked_ns))
            with contextlib.suppress(OSError):  # the home offers them again
                self._jobs.records.write_about(held.job, replace(about, lease=lease))
                held.lease, held.spent = lease, 0
                self._due[held.home, held.home] = 0.0

    def _obsolete(self, held: GuestLease) -> None:
        """Have a copy killed, whatever our clock says of its lease."""
        if self._is_settled(held):
            del self._held[held.job]
            self._on_obsolete(held, self._jobs.copies[held.job])
            held.set(deadlines.OBSOLETE)  # a frozen pod does not answer a new engine, which thus cannot kill it

    async def _freeze_all(self) -> None:
        """Let all leases expire before the machine sleeps: a job would wake before its shim."""
        now_ns = deadlines.now_ns()
        running = [held for held in self._held.values() if now_ns < held.deadline_ns < deadlines.FOREVER]
        for held in running:
            held.set(now_ns)
        if running:
            await asyncio.sleep(FREEZE_S)
