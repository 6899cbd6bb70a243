"""Decides which waiting request for cores, memory or GPUs a node grants next.  Pure.

The user who holds the smallest share of the node goes first.  One user's requests go by priority, and then by how long
they have waited.  A request that does not fit is passed by those that do, unless it `holds`: then whatever becomes
free is kept for it, so that small requests cannot starve it.

Requests and grants both expire, so a home that dies leaves nothing behind.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping

import msgspec

from omcore.types import JobId, NodeId, Resources

SPARE = 0.03
"""The share of a node's memory that is never reserved.  Pods need some, and so does the kernel."""
NOTHING = Resources()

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
    """The requests and grants of one node."""

    def __init__(self) -> None:
        self.wants: dict[Ticket, Want] = {}
        self.grants: dict[JobId, Grant] = {}

    def expire(self, now: float) -> None:
        """Drop the requests and grants that were not renewed or used in time."""
        self.wants = {ticket: want for ticket, want in self.wants.items() if want.until > now}
        self.grants = {job: grant for job, grant in self.grants.items() if grant.until > now}

    def forget(self, home: NodeId, arriving: Container[JobId]) -> None:
        """Drop the requests and grants of a home, except the grants for `arriving` jobs."""
        self.wants = {ticket: want for ticket, want in self.wants.items() if ticket[0] != home}
        self.grants = {job: grant for job, grant in self.grants.items() if grant.home != home or job in arriving}

    def claims(self, usage: Usage) -> dict[JobId, Claim]:
        """Return the claims of the jobs that are on this node or expected here."""
        return {**usage.claims, **{job: grant.claim for job, grant in self.grants.items()}}

    def free(self, usage: Usage) -> Resources:
        """Return the resources that are neither reserved nor in use."""
        return usage.capacity - sum((claim.request for claim in self.claims(usage).values()), usage.unreserved)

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
