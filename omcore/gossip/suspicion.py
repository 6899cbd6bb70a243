"""The timeout before a suspected node is declared dead: Lifeguard's shrinking timer (arXiv 1707.00788, memberlist)."""

from __future__ import annotations

from math import ceil, log, log10

from omcore.gossip.config import GossipConfig


def least_s(running: int, config: GossipConfig) -> float:
    """Return the minimum suspicion timeout in seconds (memberlist: 4 * max(1, log10 n) * probe)."""
    return config.suspicion_mult * max(1.0, log10(max(1, running))) * config.probe_s


def retransmits(running: int, config: GossipConfig) -> int:
    """Return how often each holder passes a piece of membership news on: 4 * ceil(log10(n + 1))."""
    return config.retransmit_mult * ceil(log10(running + 1))


class Suspicion:
    """The timeout before a suspected node is declared dead; it shrinks with each further node that suspects it.

    `deadline` = start + max - (max - least) * ln(c + 1) / ln(k + 1) after c of k independent confirmations.
    """

    __slots__ = ("_confirmed_by", "first", "_k", "_least_s", "_most_s", "start")

    def __init__(self, by: int, t: float, running: int, config: GossipConfig) -> None:
        self.start = t
        self.first = by
        self._confirmed_by: set[int] = set()
        self._least_s = least_s(running, config)
        self._most_s = self._least_s * config.suspicion_max_mult
        # too few others to confirm anything: do not wait for them
        self._k = config.confirmations if running - 2 >= config.confirmations else 0

    @property
    def deadline(self) -> float:
        """The time at which the node is declared dead, unless it refutes the suspicion."""
        if self._k == 0:
            return self.start + self._least_s
        part = log(len(self._confirmed_by) + 1) / log(self._k + 1)
        return self.start + self._most_s - (self._most_s - self._least_s) * min(1.0, part)

    def confirm(self, by: int) -> bool:
        """Note that `by` suspects the node, too; True if that shortens the time."""
        if by == self.first or by in self._confirmed_by or len(self._confirmed_by) >= self._k:
            return False
        self._confirmed_by.add(by)
        return True

    def settle(self) -> None:
        """Reduce the timeout to the minimum, because it has already expired on another node."""
        self._k = 0
