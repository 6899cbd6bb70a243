"""What balancers decide and why; drains."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

import msgspec

from omcore.types.ids import JobId
from omcore.types.moves import Check


class Rule(StrEnum):
    """The balancing rule that evaluated a job."""

    USHER = "memory"
    BALANCE = "load"
    BIRTH = "start"


class ProposedMove(msgspec.Struct, frozen=True):
    """A move that would help, with the loads (per core and speed) of both nodes before and after it."""

    job: JobId
    name: str
    source: int  # node number
    dest: int
    rule: Rule
    gain_s: float | None  # what the job is expected to save, net of the move
    source_loads: tuple[float, float]
    dest_loads: tuple[float, float]


class RebalanceView(msgspec.Struct, frozen=True):
    """The moves that would improve the balance now, in order, with the nodes' loads before and after them."""

    moves: tuple[ProposedMove, ...]
    loads: tuple[tuple[int, float, float], ...]  # node number, load before, load after
    balance: float | None  # mean load over the highest, 0 to 1
    balance_after: float | None


class Leaving(StrEnum):
    """The progress of one job in a drain."""

    WAITS = "waits"  # for its turn
    MOVES = "moves"
    LEFT = "left"  # where it should be
    STAYS = "stays"  # it cannot, or may not
    ENDED = "ended"


class DrainRow(msgspec.Struct, frozen=True):
    """One job that is to leave a node (or to come back to it): where to, and how far it is."""

    job: JobId
    name: str
    home: int  # node number
    dest: int | None  # node number; None: nowhere
    state: Leaving
    rss_bytes: int = 0
    freeze_s: float = 0.0  # expected
    total_s: float = 0.0  # expected; once it left: measured
    why: str = ""  # why it stays
    hint: str = ""
    unseen: str = ""  # its state, if it left but was not seen running elsewhere
    losses: tuple[Check, ...] = ()  # of its move; if it stays, those that keep it until they are accepted
    away: bool = False  # it runs on another node, and counts as staying because a reboot of this one would lose it


class DependentJob(msgspec.Struct, frozen=True):
    """A job or list that needs a process of its home, and so would be harmed by a reboot of that."""

    job: JobId
    name: str
    why: str


class DrainView(msgspec.Struct, frozen=True):
    """The progress of a drain or similar action on a node, job by job.

    `what`: "drain", "shutdown" (the machine goes down), "expel" (guests), "bring" (its own jobs), "isolate" (both),
    "undrain", "rejoin"; "" nothing was begun.
    """

    node: int
    name: str
    what: str
    rows: tuple[DrainRow, ...] = ()
    running: bool = False
    late: bool = False  # the deadline passed before all had left
    expected_s: float = 0.0  # for all that can
    began_s: float = 0.0  # ago
    away: int = 0  # its own jobs on other nodes: their terminals are here
    networks: int = 0  # its own jobs with `--net home`, wherever they run: their connections are here
    pausing: tuple[str, ...] = ()  # names of its own jobs that use its files from elsewhere, or will after the drain
    bound: int = 0  # those of `away` that use its files
    dependent: tuple[DependentJob, ...] = ()  # its own jobs that need a process here; known at the end
    daemons: tuple[str, ...] = ()  # the name and PID of those that ended jobs have left there

    @property
    def staying(self) -> tuple[DrainRow, ...]:
        """The jobs that the drain cannot or may not move."""
        return tuple(row for row in self.rows if row.state is Leaving.STAYS)

    @property
    def obstacle(self) -> str:
        """Says how many jobs keep the drain from being done, such as "2 jobs stay"."""
        away = sum(row.away for row in self.staying)
        counts = ((len(self.staying) - away, "stays", "stay"), (away, "elsewhere needs it", "elsewhere need it"))
        return ", and ".join(f"1 job {one}" if n == 1 else f"{n} jobs {many}" for n, one, many in counts if n)

    @property
    def unseen(self) -> tuple[DrainRow, ...]:
        """The jobs that left the node but were not seen running on another."""
        return tuple(row for row in self.rows if row.unseen)


class Thought(StrEnum):
    """The balancer's verdict on one candidate node for a job."""

    ASKED = "asked"
    ACCEPTED = "accepted"
    REFUSED = "refused"
    ACCEPTABLE = "would do"
    CLOSED = "takes no guests"
    BUSY = "not enough less loaded"
    NO_GAIN = "the move would cost more than it gains"
    NO_ROOM = "too little memory"
    NOT_ALLOWED = "its owner does not want it there"


class Price(msgspec.Struct, frozen=True):
    """What a move to a node costs."""

    node: int
    fixed_s: float  # however small the job is
    rate_bps: float  # bytes of its memory a second


class FileUse(msgspec.Struct, frozen=True):
    """How much a job uses its files, and what that means for other nodes, by their numbers."""

    wait_s: Annotated[float, msgspec.Meta(ge=0, le=1e6)] = 0.0  # for each second of CPU time, where home serves them
    direct: frozenset[int] = frozenset()  # these have them on a disk
    closed: frozenset[int] = frozenset()  # these neither have them, nor can be served

    def wait_on(self, node: int) -> float:
        """Return how long the job would wait for its files on a node, for each second of CPU time."""
        return 0.0 if node in self.direct else self.wait_s


class Considered(msgspec.Struct, frozen=True):
    """A candidate destination as the balancer saw it, with its verdict."""

    node: int
    load: float
    age_s: float
    thought: Thought
    why: str = ""
    load_with: float | None = None  # with the job there; None: there was no job to reckon with


class Weighed(msgspec.Struct, frozen=True):
    """A job's state at the time when the balancer chose which job to move."""

    job: JobId
    load: float  # runnable tasks on average
    rss_bytes: int
    gain_s: (
        float | None
    )  # what leaving would have saved it, net of the move; None: it could not leave, or that decided nothing
    why: str  # why it was or was not chosen
    name: str = ""


class DecisionView(msgspec.Struct, frozen=True):
    """What a node's balancer decided about one of the jobs that ran there, or why nothing could leave (no job)."""

    node: int
    age_s: float
    rule: Rule
    load: float  # of the node then, filtered
    why: str
    job: JobId | None = None
    name: str = ""
    dest: int | None = None  # None: it stayed
    gain_s: float | None = None  # what the job was expected to save, net of the move
    considered: tuple[Considered, ...] = ()
    outcome: str = ""  # how the move went, once it is known
    weighed: tuple[Weighed, ...] = ()  # the jobs that ran there (the busiest, if many), the chosen job first
