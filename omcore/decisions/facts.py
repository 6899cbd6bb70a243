"""What the balancer knows: this node, the other nodes by the load board, and the jobs here."""

from __future__ import annotations

import msgspec

from omcore.types import JobId
from omcore.types.balance import FileUse, Price


class Here(msgspec.Struct, frozen=True):
    """This node now.  `stay`: no job leaves; `lstay`: only guests leave; `block`: no guests come."""

    number: int
    cores: float = 1.0
    speed: float = 1.0
    mem_total_bytes: int = 0  # 0: not known, and then memory decides nothing
    mem_free_bytes: int = 0
    mem_falling_bps: float = 0.0  # current rate at which free memory shrinks
    image_room_bytes: int | None = None  # memory available for the images of leaving jobs; None: enough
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
    open: bool = True  # up, reported recently, and accepts guests
    why_not: str = ""  # the reason if not open
    price: Price | None = None  # of a move there; None: not measured

    @property
    def capacity(self) -> float:
        """The node's power, in cores of speed 1."""
        return self.cores * self.speed


class Candidate(msgspec.Struct, frozen=True):
    """A job that runs on this node."""

    id: JobId
    load: float = 1.0  # runnable tasks on average, smoothed
    cpu_s: float = 0.0  # CPU time so far, which predicts the remaining time
    rss_bytes: int = 0
    guest: bool = False
    pinned: str = ""  # why it cannot or may not leave, in words: locked, a GPU, a file only here
    moved_s: float | None = None  # since it last moved; None: never
    allowed: frozenset[int] | None = None  # node numbers; None: all
    forbidden: frozenset[int] = frozenset()
    unfit: frozenset[int] = frozenset()  # nodes with an incompatible CPU
    moves_left: int | None = None  # moves still allowed in this hour; None: no limit
    priority: int = 0  # higher moves first to a better node, and is evicted last under memory pressure
    scattered: bool = False  # busy processes leave individually; only memory pressure moves the whole job
    near_files: bool = False  # marked I/O-bound by its owner; only memory pressure moves it
    spared_bytes: int = 0  # the part of `rss_bytes` that could be copied before the freeze
    streamed_bytes: int = 0  # the part that needs no room in an image
    files: FileUse = FileUse()

    def may_go(self, number: int) -> bool:
        """Return True if the job's settings, its files and the node's processor allow that node."""
        return (
            number not in self.forbidden
            and number not in self.unfit
            and number not in self.files.closed
            and (self.allowed is None or number in self.allowed)
        )
