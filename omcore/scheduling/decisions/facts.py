"""What the balancer knows: this node, the other nodes by the load board, and the jobs here."""

from __future__ import annotations

import msgspec

from omcore.types import JobId
from omcore.types.balance import Price


class Here(msgspec.Struct, frozen=True):
    """This node now.  `stay`: no job leaves; `lstay`: only guests leave; `block`: no guests come."""

    number: int
    cores: float = 1.0
    speed: float = 1.0
    mem_total_bytes: int = 0  # 0: not known, and then memory decides nothing
    mem_free_bytes: int = 0
    mem_falling_bps: float = 0.0  # by which what is free becomes less now
    image_room_bytes: int | None = None  # for images of jobs that leave: they are here twice meanwhile; None: enough
    mem_wait_percent: float | None = None  # PSI memory "some"; None where the kernel has none
    stay: bool = False
    lstay: bool = False
    block: bool = False
    guests: int = 0
    guests_most: int | None = None  # None: no limit

    @property
    def capacity(self) -> float:
        """The node's power, in cores of speed 1."""
        return self.cores * self.speed


class Seen(msgspec.Struct, frozen=True):
    """Another node as the load board shows it.  `load` is the figure that it exported."""

    number: int
    load: float
    age_s: float
    cores: float = 1.0
    speed: float = 1.0
    mem_total_bytes: int = 0
    mem_free_bytes: int = 0
    open: bool = True  # running, its news fresh, and it takes guests
    why_not: str = ""  # if not, in words
    price: Price | None = None  # of a move there; None: not measured

    @property
    def capacity(self) -> float:
        """The node's power, in cores of speed 1."""
        return self.cores * self.speed


class Candidate(msgspec.Struct, frozen=True):
    """A job that runs on this node."""

    id: JobId
    load: float = 1.0  # runnable tasks on average, smoothed
    cpu_s: float = 0.0  # CPU time so far: what is expected of its future
    rss_bytes: int = 0
    guest: bool = False
    pinned: str = ""  # why it cannot or may not leave, in words: locked, a GPU, a file only here
    moved_s: float | None = None  # since it last moved; None: never
    allowed: frozenset[int] | None = None  # node numbers; None: all
    forbidden: frozenset[int] = frozenset()
    unfit: frozenset[int] = frozenset()  # by their processors
    moves_left: int | None = None  # of those it may make in this hour; None: no limit
    priority: int = 0  # who has more goes first to a better place, and last where one must go for want of memory
    scattered: bool = False  # its busy processes leave one by one: only want of memory sends all of it away
    near_files: bool = False  # its owner says that it reads and writes: only want of memory sends it away
    spared_bytes: int = 0  # of `rss_bytes`, what copying ahead would take out of its freeze

    def may_go(self, number: int) -> bool:
        """True if the job's settings and the node's processor allow that node."""
        return (
            number not in self.forbidden
            and number not in self.unfit
            and (self.allowed is None or number in self.allowed)
        )
