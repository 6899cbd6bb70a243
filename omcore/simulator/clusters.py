"""Builds simulated clusters from the real state machines: load boards, failure detectors, or both.

With `filled` a cluster starts in steady state: all nodes know that the others are up, and board entries have the ages
that `AgeLaw` predicts.  Filled nodes share identical data, so that ten thousand fit in memory.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from operator import sub
from random import Random

from omcore.gossip import formulas
from omcore.gossip.board import Board
from omcore.gossip.config import GossipConfig
from omcore.gossip.failure_detection import Members
from omcore.gossip.gossip import Gossip
from omcore.gossip.member_numbers import MemberNumbers
from omcore.gossip.roster import Pool, Roster
from omcore.simulator.net import SAMPLE, SimNet
from omcore.simulator.steady_ages import AgeLaw

LAN_S = (0.001, 0.005)
SERIAL = 30000  # of everybody's newest sample at the start
DECK = 1_000_000  # ages drawn in advance; each node takes a stretch of them


class AllBut(Pool):
    """A set of node numbers, stored as those missing from a `MemberNumbers`.  Efficient while few are missing."""

    __slots__ = ("_members", "_missing")

    def __init__(self, cast: MemberNumbers, missing: int) -> None:
        super().__init__()
        self._members = cast
        self._missing = {missing}

    def __len__(self) -> int:
        return len(self._members) - len(self._missing)

    def __contains__(self, number: int) -> bool:
        return number not in self._missing and number in self._members

    def __iter__(self) -> Iterator[int]:
        return (number for number in self._members.numbers if number not in self._missing)

    def add(self, number: int) -> None:
        """Add a node number to the set."""
        self._missing.discard(number)

    def discard(self, number: int) -> None:
        """Remove a node number from the set."""
        if number in self._members:
            self._missing.add(number)

    def pick(self, rng: Random) -> int:
        """Return a random node number; the set must not be empty."""
        numbers, missing = self._members.numbers, self._missing
        while (number := numbers[int(rng.random() * len(numbers))]) in missing:
            pass
        return number

    def draw(self, rng: Random, k: int, without: int | None = None) -> list[int]:
        """Return up to `k` distinct random node numbers, excluding `without`."""
        if 2 * (k + 1) >= len(self):
            rest = [number for number in self if number != without]
            rng.shuffle(rest)
            return rest[:k]
        drawn: list[int] = []
        while len(drawn) < k:
            number = self.pick(rng)
            if number != without and number not in drawn:
                drawn.append(number)
        return drawn


class Start:
    """The initial state of a steady-state cluster of `n` nodes: members, phases and board entries."""

    def __init__(self, n: int, window: int, rng: Random, loss: float = 0.0) -> None:
        self.cast = MemberNumbers(range(n))
        self.phases = [rng.random() for _ in range(n)]
        law = AgeLaw(n, window, loss)
        size = max(2 * n, min(DECK, 200 * n))
        deck = [int(age) for age in law.draw(rng, size)]  # whole intervals before the owner's newest sample
        self._behind_ms = array("q", [1000 * behind for behind in deck])
        self._serials = array("H", [(SERIAL - behind) & 0xFFFF for behind in deck])
        self._newest_ms = [round(1000 * (phase - 1)) for phase in self.phases]
        self._rng = rng

    def fill(self, board: Board) -> None:
        """Fill one node's table of load reports with steady-state ages, and schedule its first gossip message."""
        n, me = len(self.cast), board.me
        first = self._rng.randrange(len(self._behind_ms) - n + 1)
        born = array("q", map(sub, self._newest_ms, self._behind_ms[first : first + n]))
        serials = self._serials[first : first + n]
        born[me], serials[me] = self._newest_ms[me], SERIAL
        board.fill(self.cast, born, serials, SAMPLE, self.phases[me])


def fixed(window: int) -> GossipConfig:
    """Return a gossip configuration with a fixed window size, whatever the number of nodes."""
    return GossipConfig(window_min=window, window_max=window)


def boards(
    n: int,
    window: int,
    *,
    seed: int = 1,
    loss: float = 0.0,
    filled: bool = False,
    config: GossipConfig | None = None,
) -> SimNet:
    """Build a cluster of load boards only, with a fixed `window`, all nodes up, and no message delay.

    `config` overrides `window`, which then only selects the age distribution for filling the boards.
    """
    window = min(window, n)
    settings, start = config or fixed(window), Start(n, window, Random(seed), loss) if filled else None

    def make(number: int, rng: Random) -> Board:
        if start is not None:
            board = Board(number, settings, rng, Roster(AllBut(start.cast, number)))
            start.fill(board)
        else:
            board = Board(number, settings, rng)
            board.set_members(range(n))
        return board

    return SimNet(n, make, seed=seed, loss=loss)


def members(
    n: int, *, seed: int = 1, loss: float = 0.0, config: GossipConfig | None = None, filled: bool = False
) -> SimNet:
    """Build a cluster of failure detectors only, on a LAN with 1 to 5 ms delay."""
    settings, cast = config or GossipConfig(), MemberNumbers(range(n))

    def make(number: int, rng: Random) -> Members:
        if filled:
            machine = Members(number, settings, rng, roster=Roster(AllBut(cast, number)))
            machine.fill(cast)
        else:
            machine = Members(number, settings, rng)
            machine.set_members(cast)
        return machine

    return SimNet(n, make, seed=seed, loss=loss, delay_s=LAN_S)


def gossips(
    n: int, *, seed: int = 1, loss: float = 0.0, config: GossipConfig | None = None, filled: bool = False
) -> SimNet:
    """Build a cluster of complete gossip state machines, as in an engine, on a LAN with 1 to 5 ms delay."""
    settings = config or GossipConfig()
    start: Start | None = None
    if filled:
        window = formulas.window_size(n, settings.window_min, settings.window_max)
        start = Start(n, window, Random(seed), loss)

    def make(number: int, rng: Random) -> Gossip:
        if start is None:
            machine = Gossip(number, settings, rng)
            machine.set_members(range(n))
            return machine
        machine = Gossip(number, settings, rng, roster=Roster(AllBut(start.cast, number)))
        machine.members.fill(start.cast)
        start.fill(machine.board)
        return machine

    return SimNet(n, make, seed=seed, loss=loss, delay_s=LAN_S)
