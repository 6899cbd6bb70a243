"""The rules of a lease: how long a grant holds, what a witness promises, and who is one.  See `omcore.leases`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal

import msgspec

from omcore.types import NodeId, NodeState, NodeView, replace
from omcore.types.leases import Lease, Number


def holds_s(lease: Lease) -> float:
    """Return how long a job may run after a question that was granted.  The rest of the wait is a margin."""
    return 0.8 * lease.wait_s


def renew_s(lease: Lease) -> float:
    """Return the time between two renewals."""
    return min(10.0, max(1.0, lease.wait_s / 30))


class Promises(msgspec.Struct, frozen=True):
    """What a witness has promised about the leases of one home on one runner.  Both numbers only grow."""

    revoked: Number = 0  # it never grants a lease up to this number again
    released: Number = 0  # it never tells the home that a lease up to this number is revoked

    def for_runner(self, number: int) -> Literal["refused", "free", "granted"]:
        """Return what this answer means for the runner of a lease."""
        if number <= self.revoked:
            return "refused"
        return "free" if number <= self.released else "granted"

    def lets_restart(self, number: int) -> bool:
        """Return whether this answer tells a home that the lease is revoked."""
        return self.released < number <= self.revoked


class Witnessed:
    """A witness's state for one home and runner.

    A promise binds the witness as soon as it is `wanted`, but others may rely on it only once it is `stored`.
    """

    def __init__(self, stored: Promises, now: float) -> None:
        self.stored = self.wanted = stored
        self.granted_at = now  # the previous engine may have granted until then
        self.highest = 0  # of the numbers that this engine has granted

    def renew(self, number: int, now: float) -> None:
        """Grant the runner's leases up to this number, except for revoked ones."""
        if number > self.wanted.revoked:
            self.granted_at, self.highest = now, max(self.highest, number)

    def revoke(self, number: int, wait_s: float, now: float) -> None:
        """Revoke the leases up to this number, if none was granted for `wait_s`."""
        if now - self.granted_at >= wait_s:
            self.wanted = replace(self.wanted, revoked=max(self.wanted.revoked, number))

    def release(self, number: int) -> None:
        """Release the leases up to this number, except for revoked ones."""
        if number > self.wanted.revoked:
            self.wanted = replace(self.wanted, released=max(self.wanted.released, number))

    @property
    def for_runner(self) -> Promises:
        """The answer to the runner."""
        return Promises(self.wanted.revoked, self.stored.released)

    @property
    def for_home(self) -> Promises:
        """The answer to the home."""
        return Promises(self.stored.revoked, self.wanted.released)


def witnesses(nodes: Iterable[NodeView]) -> list[NodeId]:
    """Return the other nodes that could be a witness now, the one that has been up longest first."""
    able = (node for node in nodes if not node.me and node.state is NodeState.UP)
    return [node.id for node in sorted(able, key=lambda node: -node.sample.uptime_s)]


def unconfirmed(leases: Iterable[Lease], answers: Mapping[NodeId, Promises]) -> Lease | None:
    """Return one of the leases that its witness has not revoked.  A job may restart only if there is none."""
    for lease in leases:
        if lease.witness not in answers or not answers[lease.witness].lets_restart(lease.number):
            return lease
    return None
