"""A simulated network of pure state machines in virtual time.  Seeded, so that failures are reproducible.

Messages can be lost, delayed or duplicated, and the network can be partitioned.  Nodes can crash, restart, freeze like
a stopped process, or be starved of CPU; in the last two cases their messages queue up.  Each node's clock can be
offset, drift and jump.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Protocol

from omcore.gossip.board import Board
from omcore.gossip.failure_detection import Members
from omcore.gossip.gossip import Gossip
from omcore.gossip.outputs import NodeLost, NodeSuspected, Output, Send
from omcore.types import LoadSample

EPSILON_S = 1e-9
SAMPLE = LoadSample()


class Core(Protocol):
    """The interface of a simulated state machine; Board, Members and Gossip implement it."""

    @property
    def deadline(self) -> float:
        """When `tick` next has work, in the node's own time."""
        ...

    def tick(self, now: float) -> list[Output]:
        """Run the timers that are due."""
        ...

    def receive(self, data: bytes, sender: int, now: float) -> list[Output]:
        """Process a received message."""
        ...

    def failed(self, number: int, now: float) -> list[Output]:
        """Handle a failure to reach a node."""
        ...


class SimulatedNode:
    """One simulated node; its clock shows `skew_s` + time * (1 + drift)."""

    __slots__ = (
        "alive",
        "board",
        "busy_until",
        "core",
        "drift",
        "frozen_until",
        "inbox",
        "pace_s",
        "read_at",
        "received",
        "skew_s",
        "wake",
    )

    def __init__(self, core: Core) -> None:
        self.core = core
        self.board = core.board if isinstance(core, Gossip) else core if isinstance(core, Board) else None
        self.skew_s = 0.0
        self.drift = 0.0
        self.alive = True
        self.frozen_until = 0.0
        self.pace_s = 0.0  # time per message or tick, to simulate CPU starvation
        self.busy_until = 0.0
        self.read_at = 0.0  # when it last had nothing left to read
        self.inbox: deque[tuple[bytes, int]] = deque()
        self.received = 0  # messages, of all kinds
        self.wake = float("inf")  # when it is to be ticked next

    @property
    def stands_until(self) -> float:
        """The time until which the node is frozen or busy with earlier work."""
        return max(self.frozen_until, self.busy_until)

    def clock(self, t: float) -> float:
        """Return the node's local time at simulation time `t`."""
        return self.skew_s + t * (1 + self.drift)


class SimNet:
    """`n` nodes numbered from 0, made by `make`; `events` collects what they report as (time, node, event).

    Settings that may be changed at any time: `loss` and `doubled` (shares of the messages), `delay_s` (least and
    greatest), `part` (who is in which part of a cut network), `refused` (whether a message to a crashed node fails
    at once, as a connect does where the host is still there).
    """

    def __init__(
        self,
        n: int,
        make: Callable[[int, Random], Core],
        *,
        seed: int = 1,
        loss: float = 0.0,
        delay_s: tuple[float, float] = (0.0, 0.0),
    ) -> None:
        self.rng = Random(seed)
        self.seed = seed
        self.loss = loss
        self.doubled = 0.0
        self.delay_s = delay_s
        self.refused = False
        self.t = 0.0
        self.events: list[tuple[float, int, Output]] = []
        self.messages: Counter[int] = Counter()  # sent, by first byte
        self.octets: Counter[int] = Counter()  # their bytes, likewise
        self.watch: Callable[[int, int, bytes], None] | None = None  # called for each message: from, to, data
        self.part: Callable[[int], int] | None = None
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._count = count()
        self.nodes = [SimulatedNode(make(number, Random(self.rng.getrandbits(64)))) for number in range(n)]
        for number in range(n):
            self._plan(number, self.nodes[number])

    @property
    def sent(self) -> int:
        """Messages sent so far."""
        return self.messages.total()

    @property
    def bytes_sent(self) -> int:
        """Bytes sent so far."""
        return self.octets.total()

    def at(self, when: float, do: Callable[[], None]) -> None:
        """Schedule a callback at a virtual time."""
        heapq.heappush(self._heap, (when, next(self._count), do))

    def run(self, until: float) -> None:
        """Run the simulation up to the time `until`."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            self.t, _, do = heapq.heappop(heap)
            do()
        self.t = until

    def crash(self, number: int) -> None:
        """Stop a node immediately, without notifying the others."""
        self.nodes[number].alive = False

    def freeze(self, number: int, for_s: float) -> None:
        """Freeze a node for `for_s` seconds; its incoming messages queue up."""
        node = self.nodes[number]
        node.frozen_until = self.t + for_s

    def set_clock(self, number: int, by_s: float) -> None:
        """Step a node's clock forward or back."""
        self.nodes[number].skew_s += by_s

    def replace(self, number: int, core: Core) -> None:
        """Restart a node with a new state machine."""
        self.nodes[number] = node = SimulatedNode(core)
        self._plan(number, node)

    def live(self) -> list[int]:
        """Return the numbers of the nodes that have not crashed."""
        return [number for number, node in enumerate(self.nodes) if node.alive]

    def perform(self, number: int, outputs: list[Output]) -> None:
        """Carry out the outputs of a node's state machine."""
        for output in outputs:
            if isinstance(output, Send):
                self._send(number, output.to, output.data)
            else:
                self.events.append((self.t, number, output))

    def lost(self) -> list[tuple[float, int, int]]:
        """Return (time, reporting node, lost node) for every verdict that a node is lost."""
        return [(t, by, event.number) for t, by, event in self.events if isinstance(event, NodeLost)]

    def suspected(self) -> int:
        """Return how often a node began to suspect another."""
        return sum(isinstance(event, NodeSuspected) for _, _, event in self.events)

    def _plan(self, number: int, node: SimulatedNode) -> None:
        """Schedule a node's next tick at its deadline, replacing the one scheduled before."""
        due = (max(node.core.deadline, node.clock(0.0)) - node.skew_s) / (1 + node.drift)
        node.wake = wake = max(due, self.t, node.busy_until)
        if wake != float("inf"):
            self.at(wake, lambda: self._tick(number, node, wake))

    def _tick(self, number: int, node: SimulatedNode, wake: float) -> None:
        if wake != node.wake or node is not self.nodes[number] or not node.alive:
            return
        if node.stands_until > self.t:
            node.wake = later = node.stands_until
            self.at(later, lambda: self._tick(number, node, later))
            return
        node.busy_until = self.t + node.pace_s
        self._note_unread(node)
        core, board, now = node.core, node.board, node.clock(self.t)
        if board is not None and now >= board.deadline - EPSILON_S:
            board.refresh(SAMPLE, now)
        self.perform(number, core.tick(now))
        self._plan(number, node)

    def _send(self, number: int, to: int, data: bytes) -> None:
        self.messages[data[0]] += 1
        self.octets[data[0]] += len(data)
        if self.watch is not None:
            self.watch(number, to, data)
        if self.refused and not self.nodes[to].alive:
            self.perform(number, self.nodes[number].core.failed(to, self.nodes[number].clock(self.t)))
            return
        if self.doubled and self.rng.random() < self.doubled:
            self._carry(number, to, data)
        self._carry(number, to, data)

    def _carry(self, number: int, to: int, data: bytes) -> None:
        if self.loss and self.rng.random() < self.loss:
            return
        low, high = self.delay_s
        if high == 0.0:
            self._deliver(to, data, number)
        else:
            self.at(self.t + low + (high - low) * self.rng.random(), lambda: self._deliver(to, data, number))

    def _deliver(self, to: int, data: bytes, sender: int) -> None:
        node = self.nodes[to]
        if not node.alive or (self.part is not None and self.part(to) != self.part(sender)):
            return
        if node.inbox or node.stands_until > self.t:
            node.inbox.append((data, sender))
            if len(node.inbox) == 1:
                self.at(node.stands_until, lambda: self._read(to, node))
            return
        self._take(to, node, data, sender)

    def _read(self, number: int, node: SimulatedNode) -> None:
        """Deliver a node's queued messages: all at once, or one at a time if it is starved of CPU."""
        while node.inbox and node.alive and node is self.nodes[number]:
            if node.stands_until > self.t:
                self.at(node.stands_until, lambda: self._read(number, node))
                return
            data, sender = node.inbox.popleft()
            self._take(number, node, data, sender)

    def _take(self, number: int, node: SimulatedNode, data: bytes, sender: int) -> None:
        node.received += 1
        node.busy_until = self.t + node.pace_s
        self._note_unread(node)
        outputs = node.core.receive(data, sender, node.clock(self.t))
        if outputs:
            self.perform(number, outputs)
        if node.core.deadline < node.clock(node.wake) - EPSILON_S:
            self._plan(number, node)

    def _note_unread(self, node: SimulatedNode) -> None:
        """Tell a node's state machine, as the engine does, since when it has had unread messages."""
        if not node.inbox:
            node.read_at = self.t
        if isinstance(node.core, Gossip | Members):
            node.core.unread(node.clock(node.read_at) if node.inbox else None)
