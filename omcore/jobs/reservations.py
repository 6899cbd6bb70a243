"""The cores, memory and GPUs that this node has reserved.

Reservations are not stored.  Each expires, or belongs to a job or a move on this node, so none can outlive its job.
"""

from __future__ import annotations

import asyncio
import math

from omcore.common.text import USER_LIMIT, clean
from omcore.decisions.admission import Claim, Grant, Usage, Want, capacity_of
from omcore.errors import Refused, RemoteProtocolError
from omcore.handoff.messages import Prepare
from omcore.host.sensors.gpus import cuda_devices, name_of
from omcore.host.sensors.reserved_memory import UnreservedMemory
from omcore.jobs.guests import refuse_guest, refuse_move
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.oom_scores import OomScores
from omcore.jobs.store import valid_job_id
from omcore.language.gpu_types import is_of_type
from omcore.preflight.room import to_arrive
from omcore.protocol.messages import Reserve, Reserved, RoomFree, Unreserve
from omcore.runtime.handlers import Handlers
from omcore.types import Account, Actor, JobId, NodeId, Resources, RunSpec, replace

GRANT_S, CALL_S, MEASURE_S = 30.0, 4.0, 0.5
MOST_OF_A_HOME = 512  # waiting requests, and grants


class Reservations:
    """Handles reservation requests from homes."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs, self._context = jobs, jobs.context
        self.admission = jobs.admission
        self._claims: dict[JobId, Claim | None] = {}
        self._memory = UnreservedMemory(lambda: jobs.host.memory_used() - jobs.host.active_cache())
        self._measured = -math.inf, 0
        self._scores = OomScores(jobs, jobs.copies, jobs.running_pod)
        self._calling = False
        self._lives: dict[NodeId, int] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={Reserve: self._reserve})

    # -- current usage

    def claims(self) -> dict[JobId, Claim]:
        """Return the reservations of the jobs on this node."""
        here = [job for job, copy in self._jobs.copies.items() if copy.takes_room]
        self._claims = {job: self._claims[job] if job in self._claims else self._claim_of(job) for job in here}
        return {job: claim for job, claim in self._claims.items() if claim}

    def _claim_of(self, job: JobId) -> Claim | None:
        jobs = self._jobs
        told = jobs.homes[job].meta if job in jobs.homes else jobs.records.about(job)
        if told.request is None:
            return None
        return Claim(told.user, told.request, jobs.records.gpus(job) if told.request.gpus else ())

    def reserved(self) -> Resources:
        """Return the total reserved by the jobs on this node."""
        return sum((claim.request for claim in self.claims().values()), Resources())

    def _memory_of_each(self) -> dict[JobId, int]:
        return {job: claim.request.mem_bytes for job, claim in self.claims().items() if claim.request.mem_bytes}

    def promised_bytes(self, but: JobId) -> int:
        """Return the memory that looks free in the load sample, but is promised to jobs other than this one."""
        used = self._jobs.usage.rss_bytes
        unused = {job: max(0, claim.request.mem_bytes - used(job)) for job, claim in self.claims().items()}
        self.admission.expire(self._context.now())
        return self.admission.promised_bytes(unused, but)

    def usage(self) -> Usage:
        """Return this node's capacity and usage.  Jobs without reserved cores count by their load."""
        jobs, sample, claims = self._jobs, self._context.sample, self.claims()
        if (now := self._context.now()) - self._measured[0] > MEASURE_S:
            sizes = ((jobs.copies[job].root_pid(), claim.request.mem_bytes) for job, claim in claims.items())
            self._measured = now, self._memory.measure(one for one in sizes if one[1])
        others = (job for job, claim in self._claims.items() if not (claim and claim.request.cores))
        load = sum(figures.load for figures in map(jobs.usage.of, others) if figures)
        capacity = capacity_of(sample.cores, sample.mem_total_bytes, self._context.info.queue_gpus)
        return Usage(capacity, claims, Resources(round(load), self._measured[1]))

    def outranked(self, want: Want, usage: Usage) -> list[tuple[JobId, Resources]]:
        """Return the jobs that may be suspended for a request, the least important first."""
        if self._jobs.permissions.system:
            return []
        known = self._jobs.settings.of
        lower = (one for one in self.movable(usage) if known(one[0]).priority < want.priority)
        return sorted(lower, key=lambda one: known(one[0]).priority)

    def movable(self, usage: Usage) -> list[tuple[JobId, Resources]]:
        """Return the jobs that may be moved to free resources, the smallest first: those that the queue has started."""
        jobs = self._jobs
        found = [(job, claim.request) for job, claim in usage.claims.items() if claim.request.cores and not claim.gpus]
        found = [one for one in found if jobs.running_pod(one[0]) and jobs.settings.is_known(one[0])]
        return sorted(found, key=lambda one: jobs.usage.rss_bytes(one[0]))

    # -- homes ask

    def _reserve(self, home: NodeId, asked: Reserve) -> Reserved:
        if not valid_job_id(asked.job):
            raise RemoteProtocolError("a reservation without a job")
        admission, now, ticket = self.admission, self._context.now(), (home, asked.ticket)
        if asked.life and self._lives.setdefault(home, asked.life) != asked.life:
            self._lives[home] = asked.life
            admission.forget(home, self._jobs.copies)
        if (grant := admission.grants.get(asked.job)) and (grant.home, grant.claim.request) == (home, asked.request):
            self._grant(asked.job, home, grant.claim)
            return Reserved(True)
        self.release(home, Unreserve(asked.job, asked.ticket))
        usage = self.usage()
        try:
            self._check(home, asked, usage.capacity)
            gpus = self._free_cards(asked, usage)
        except Refused as error:
            return Reserved(False, error.text.rstrip("."))
        user = clean(asked.actor.name, USER_LIMIT) or str(asked.actor.uid)
        want = Want(user, asked.request, asked.priority, now - asked.waited_s, now + asked.lasts_s, asked.holds)
        admission.wants[ticket] = want
        if granted := not admission.lacks(usage)[ticket]:
            self._grant(asked.job, home, Claim(user, asked.request, tuple(gpus[: asked.request.gpus])))
            want.since = now
        waits = bool(admission.lacks(usage)[ticket])
        if not asked.ticket or (granted and not asked.more):
            del admission.wants[ticket]
        lack, name = asked.request - admission.free(usage), self._context.info.name
        why = f"{name} lacks {lack}" if lack else f"other jobs go first on {name}"
        lasting = lack - sum((request for _, request in self.outranked(want, usage)), Resources())
        return Reserved(granted, why * waits, lasting.share_of(usage.capacity))

    def _free_cards(self, asked: Reserve, usage: Usage) -> list[str]:
        """Return the free cards of the wanted type.  The ledger only counts cards, so it must not count on others."""
        if not asked.request.gpus:
            return []
        context, taken = self._context, {gpu for claim in self.admission.claims(usage).values() for gpu in claim.gpus}
        free = [gpu for gpu in cuda_devices(context.config.queue_gpus, context.gpu_users) if gpu not in taken]
        fitting = [gpu for gpu in free if is_of_type(name_of(gpu, context.gpu_names), asked.gpu_type)]
        if len(fitting) < asked.request.gpus <= len(free):
            raise Refused(f"{context.info.name} has too few free GPUs of that type")
        return fitting

    def _check(self, home: NodeId, asked: Reserve, capacity: Resources) -> None:
        name = self._context.info.name
        if asked.request - capacity:
            raise Refused(f"{name} is too small")
        if self._jobs.going_down or self._context.settings.drain:
            raise Refused(f"{name} is drained")
        if self._jobs.closing:
            raise Refused(f"the engine of {name} is stopping")
        if home != self._context.me:
            refuse_guest(self._jobs, asked.job, asked.actor.name)
            account_for(self._jobs, home, asked.actor)
        homes = [*(node for node, _ in self.admission.wants), *(one.home for one in self.admission.grants.values())]
        if homes.count(home) >= MOST_OF_A_HOME or asked.job in self.admission.grants.keys() | self._claims.keys():
            raise Refused(f"{name} has too many open requests")

    def _grant(self, job: JobId, home: NodeId, claim: Claim) -> None:
        self.admission.grants[job] = Grant(claim, home, self._context.now() + GRANT_S * self._context.patience(home))

    def release(self, home: NodeId, told: Unreserve) -> None:
        """Cancel a reservation that `home` was granted here, or is still waiting for."""
        if (grant := self.admission.grants.get(told.job)) and grant.home == home:
            del self.admission.grants[told.job]
        self.admission.wants.pop((home, told.ticket), None)
        self._call_soon()

    # -- jobs come and go

    def admit(self, job: JobId, home: NodeId, spec: RunSpec) -> RunSpec:
        """Let a job start on the resources reserved for it, and assign its GPUs.  Raises `Refused` or OSError."""
        if spec.queue is None:
            return spec
        grant = self.admission.grants.get(job)
        if grant is None or (grant.home, grant.claim.request) != (home, spec.queue) or self._jobs.going_down:
            raise Refused(f"Its reservation on {self._context.info.name} has expired.", "Try again.")
        self._grant(job, home, grant.claim)
        if spec.queue.mem_bytes:
            spec = self._scores.for_start(job, spec, spec.queue.mem_bytes, self._memory_of_each())
        if not grant.claim.gpus:
            return spec
        self._jobs.records.write_gpus(job, grant.claim.gpus)
        ours = {"CUDA_VISIBLE_DEVICES": ",".join(grant.claim.gpus), "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
        others = (one for one in spec.env if one.partition("=")[0] not in ours)
        return replace(spec, env=(*others, *map("=".join, ours.items())))

    def admit_move(self, home: NodeId, prepare: Prepare, terms: MoveTerms) -> Account | None:
        """Admit a job that moves here, and return its account (None: the engine's).  Raises `Refused`."""
        self.admission.keep_moving(set(self._jobs.coming()) - {prepare.job})
        peak_bytes = to_arrive(prepare.rss_bytes, terms.streamed_bytes)
        refuse_move(self._jobs, prepare, terms.user, peak_bytes)
        self._grant_move(prepare.job, home, terms, prepare.rss_bytes)
        self.admission.begins(prepare.job, terms.user, prepare.rss_bytes, peak_bytes)
        return account_for(self._jobs, home, Actor(prepare.uid, terms.user), prepare.job)

    def _grant_move(self, job: JobId, home: NodeId, terms: MoveTerms, rss_bytes: int) -> None:
        """Reserve for a job that moves here; raises `Refused`.  No job gets memory that others have reserved."""
        request = terms.about.request
        self.release(home, Unreserve(job))
        offers = [other for other, one in self.admission.arrivals.items() if one.stage == "offered" and other != job]
        if request is None and not (offers or self.admission.grants or self.reserved().mem_bytes):
            return
        needs = request or Resources()
        if terms.may_crowd:
            needs = Resources(mem_bytes=needs.mem_bytes if home != self._context.me else 0)
        needs = replace(needs, mem_bytes=max(needs.mem_bytes, rss_bytes))
        if lack := needs - self.admission.free(self.usage(), but=job):
            text = f"{self._context.info.name} lacks {lack} beside what is in use or reserved."
            raise Refused(text, "Choose another node.")
        if request is not None:
            self._grant(job, home, Claim(terms.user, request))

    def settled(self, job: JobId) -> None:
        """Drop the provisional reservation of a job that has started here, ended or left."""
        self.admission.grants.pop(job, None)
        self._claims.pop(job, None)
        self._call_soon()

    def tick(self, now: float) -> None:
        """Once a second, expire grants, adjust OOM scores, and offer free resources to waiting homes."""
        self.admission.expire(now)
        self._scores.tick(self._memory_of_each())
        free_cores = self._context.sample.cores - self.reserved().cores if self.admission.wants else 0
        if free_cores > 0 or not all(want.request.cores for want in self.admission.wants.values()):
            self._call_soon()

    def _call_soon(self) -> None:
        if self.admission.wants and not self._calling:
            self._calling = True
            asyncio.get_running_loop().call_soon(self._call)

    def _call(self) -> None:
        self._calling, context = False, self._context
        for home, ticket in self.admission.call(self.usage(), context.now(), CALL_S * context.patience()):
            context.post(home, RoomFree(ticket))
