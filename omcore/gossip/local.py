"""State shared within the failure detector: node identity, clock, timers, random generator and outgoing messages."""

from __future__ import annotations

from random import Random

from omcore.gossip.clock import InnerClock, Timers
from omcore.gossip.config import GossipConfig
from omcore.gossip.outputs import Output


class Local:
    """The failure detector's shared state.

    `health` is the "local health" of Lifeguard: 0 is well, `config.health_max` the worst.  A node that misses answers
    which others get doubts itself first, and waits longer before it accuses anybody.
    """

    __slots__ = ("_outputs", "clock", "config", "health", "incarnation", "leaving", "me", "rng", "timers")

    def __init__(self, me: int, config: GossipConfig, rng: Random, incarnation: int) -> None:
        self.me = me
        self.config = config
        self.rng = rng
        self.incarnation = incarnation
        self.health = 0
        self.leaving = False
        self.clock = InnerClock()
        self.timers = Timers()
        self._outputs: list[Output] = []

    @property
    def t(self) -> float:
        """The failure detector's time, which excludes stalls."""
        return self.clock.t

    @property
    def patience(self) -> int:
        """The factor by which timeouts grow while this node misses replies that other nodes receive."""
        return 1 + self.health

    def adjust_health(self, by: int) -> None:
        """Add `by` to this node's estimate of its own unreliability (`health`), within 0 to `health_max`."""
        self.health = max(0, min(self.config.health_max, self.health + by))

    def emit(self, output: Output) -> None:
        """Queue an outgoing message or an event for the engine."""
        self._outputs.append(output)

    def collect(self) -> list[Output]:
        """Return and clear the queued messages and events, in order."""
        outputs, self._outputs = self._outputs, []
        return outputs
