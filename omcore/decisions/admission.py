"""The one ledger of what a node has promised: to the queue, to the balancers of other nodes, and to moves.  Pure.

It decides which waiting request for cores, memory or GPUs is granted next.  The user who holds the smallest share of
the node goes first.  One user's requests go by priority, and then by how long they have waited.  A request that does
not fit is passed by those that do, unless it `holds`: then whatever becomes free is kept for it, so that small requests
cannot starve it.

Requests, grants and offers expire, so a home that dies leaves nothing behind.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Literal

import msgspec

from omcore.types import JobId, NodeId, Resources, replace

SPARE = 0.03
"""The share of a node's memory that is never reserved.  Pods need some, and so does the kernel."""
NOTHING = Resources()
LANDED_S = 2.0
"""How long it takes until the node's load sample includes a guest that has arrived."""

Ticket = tuple[NodeId, int]


class Claim(msgspec.Struct, frozen=True):
    """The resources reserved by one job."""

    user: str
    request: Resources
    gpus: tuple[str, ...] = ()


class Grant(msgspec.Struct, frozen=True):
    """Resources reserved for a job that has not arrived yet."""

    claim: Claim
    home: NodeId
    until: float


class Arrival(msgspec.Struct, frozen=True):
    """Memory that is promised to a job that moves here."""

    stage: Literal["offered", "moving", "landed"]
    rss_bytes: int
    peak_bytes: int  # with its images, once the move has begun
    until: float = math.inf
    user: str = ""


class Want(msgspec.Struct):
    """A waiting request for resources."""

    user: str
    request: Resources
    priority: int
    since: float
    until: float
    holds: bool = False
    called_at: float | None = None  # when its home was told that it fits


class Usage(msgspec.Struct, frozen=True):
    """A snapshot of a node's capacity and resource usage."""

    capacity: Resources
    claims: Mapping[JobId, Claim]  # of the jobs that are there
    unreserved: Resources = NOTHING  # in use outside of the claims


def capacity_of(cores: float, mem_bytes: int, gpus: int) -> Resources:
    """Return the resources that can be reserved on a node.  A fraction of a core still runs one job."""
    return Resources(max(1, math.floor(cores + 0.01)), int(mem_bytes * (1 - SPARE)), gpus)


class Admission:
    """The requests, grants and arrivals of one node."""

    def __init__(self) -> None:
        self.wants: dict[Ticket, Want] = {}
        self.grants: dict[JobId, Grant] = {}
        self.arrivals: dict[JobId, Arrival] = {}

    def expire(self, now: float) -> None:
        """Drop the requests and grants that were not renewed or used in time."""
        self.wants = {ticket: want for ticket, want in self.wants.items() if want.until > now}
        self.grants = {job: grant for job, grant in self.grants.items() if grant.until > now}
        self.arrivals = {job: one for job, one in self.arrivals.items() if one.until > now}

    def offered(self, job: JobId, rss_bytes: int, until: float) -> None:
        """Promise memory to a job that another node's balancer wants to send."""
        if job not in self.moving():
            self.arrivals[job] = Arrival("offered", rss_bytes, rss_bytes, until)

    def withdrawn(self, job: JobId) -> None:
        """Drop the promise to a balancer whose job does not come."""
        if (one := self.arrivals.get(job)) and one.stage == "offered":
            del self.arrivals[job]

    def begins(self, job: JobId, user: str, rss_bytes: int, peak_bytes: int) -> None:
        """Promise memory to a move that begins, in place of its offer."""
        self.arrivals[job] = Arrival("moving", rss_bytes, peak_bytes, user=user)

    def landed(self, job: JobId, now: float) -> None:
        """Note that a job has arrived.  Its memory is measured from now on, but the load sample lags behind."""
        if one := self.moving().get(job):
            self.arrivals[job] = Arrival("landed", one.rss_bytes, 0, now + LANDED_S)

    def failed(self, job: JobId) -> None:
        """Drop the promise to a move whose job has not landed, and will not."""
        if job in self.moving():
            del self.arrivals[job]

    def keep_moving(self, coming: Container[JobId]) -> None:
        """Drop the promises to all moves but these."""
        self.arrivals = {job: one for job, one in self.arrivals.items() if one.stage != "moving" or job in coming}

    def moving(self) -> dict[JobId, Arrival]:
        """Return the promises to moves that have begun."""
        return {job: one for job, one in self.arrivals.items() if one.stage == "moving"}

    def promised_bytes(self, unused: Mapping[JobId, int], but: JobId) -> int:
        """Return the memory that jobs other than `but` will use, and that the load sample does not show.

        `unused` is what each job on this node has reserved and does not use.
        """
        sizes = {**unused, **{job: grant.claim.request.mem_bytes for job, grant in self.grants.items()}}
        for job, one in self.arrivals.items():
            sizes[job] = max(sizes.get(job, 0), one.rss_bytes)
        return sum(size for job, size in sizes.items() if job != but)

    def forget(self, home: NodeId, arriving: Container[JobId]) -> None:
        """Drop the requests and grants of a home, except the grants for `arriving` jobs."""
        self.wants = {ticket: want for ticket, want in self.wants.items() if ticket[0] != home}
        self.grants = {job: grant for job, grant in self.grants.items() if grant.home != home or job in arriving}

    def claims(self, usage: Usage) -> dict[JobId, Claim]:
        """Return the claims of the jobs that are on this node or expected here."""
        return {**usage.claims, **{job: grant.claim for job, grant in self.grants.items()}}

    def free(self, usage: Usage, but: JobId | None = None) -> Resources:
        """Return the resources that are neither in use nor promised to a job other than `but`."""
        taken = {job: claim.request for job, claim in self.claims(usage).items()}
        for job, one in self.arrivals.items():
            request = taken.get(job, NOTHING)
            taken[job] = replace(request, mem_bytes=max(request.mem_bytes, one.peak_bytes))
        return usage.capacity - sum((request for job, request in taken.items() if job != but), usage.unreserved)

    def lacks(self, usage: Usage) -> dict[Ticket, Resources]:
        """Return, in priority order, the resources each request lacks once those before it are served."""
        free, found = self.free(usage), {}
        for ticket, want in self._in_order(usage):
            found[ticket] = want.request - free
            if want.holds or not found[ticket]:
                free -= want.request
        return found

    def call(self, usage: Usage, now: float, within_s: float) -> list[Ticket]:
        """Return the waiting requests that now fit, so their homes can be notified.  They expire after `within_s`."""
        called = []
        for ticket, lack in self.lacks(usage).items():
            want = self.wants[ticket]
            if not lack and (want.called_at is None or now - want.called_at > within_s / 4):
                want.called_at, want.until = now, min(want.until, now + within_s)
                called.append(ticket)
        return called

    def _in_order(self, usage: Usage) -> Iterator[tuple[Ticket, Want]]:
        held: dict[str, Resources] = defaultdict(Resources)
        for claim in self.claims(usage).values():
            held[claim.user] += claim.request
        by_user: dict[str, list[tuple[Ticket, Want]]] = defaultdict(list)
        for ticket, want in sorted(self.wants.items(), key=lambda one: (-one[1].priority, one[1].since)):
            by_user[want.user].append((ticket, want))
        for user in sorted(by_user, key=lambda one: (held[one].share_of(usage.capacity), by_user[one][0][1].since)):
            yield from by_user[user]


def enough(lack: Resources, candidates: Iterable[tuple[JobId, Resources]]) -> list[JobId]:
    """Choose jobs to evict, in the given order, so that the missing resources become free; [] if impossible."""
    chosen: dict[JobId, Resources] = {}
    total = NOTHING
    for job, request in candidates:
        if lack - total:
            chosen[job], total = request, total + request
    for job, request in reversed(list(chosen.items())):
        if not lack - (total - request):
            total -= chosen.pop(job)
    return [] if lack - total else list(chosen)
