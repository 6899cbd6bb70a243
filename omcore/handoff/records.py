"""Stored state: epochs, the participant's record (tmpfs) and home's journal (disk).

All values are frozen and hold only ints, strings, bytes, bools, None, enums and tuples, so that the driver can
serialise them as they are and a checker can hash them.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

import msgspec

from omcore.types import JobId, NodeId, replace
from omcore.types.use import Reading

TEXT_LIMIT = 400  # characters of a reason or hint: they travel in messages of 4 KiB
TOMBSTONES = 8  # kept per record; older questions are answered by home's leftovers
LEFTOVERS_MOST = 8  # nodes that have not confirmed their cleanup: more would not fit the journal's slot
FORMER = 3  # former authorities of a job that are remembered


def bounded(text: str) -> str:
    """Truncate a reason or hint to fit a message."""
    return text if len(text) <= TEXT_LIMIT else text[: TEXT_LIMIT - 1] + "…"


def short(text: str) -> str:
    """Truncate a peer's text to the bytes that fit in a journal slot."""
    return text.encode("utf-8", "replace")[:TEXT_LIMIT].decode("utf-8", "ignore")


class Epoch(NamedTuple):
    """A counter that shows which copy of a job is newer.  An even number is a move; the next one is its rollback."""

    generation: int
    number: int

    @property
    def undone(self) -> Epoch:
        """The epoch under which the source resumes if this move is rolled back."""
        return Epoch(self.generation, self.number + 1)


FIRST = Epoch(0, 1)
NEVER = Epoch(0, 0)


AHEAD = 1 << 20
"""An epoch that is further than this ahead of the job's known epoch is rejected as bogus."""
MOST_RSS_BYTES = 1 << 50
"""More memory than a machine has."""


def plausible(epoch: Epoch, known: Epoch) -> bool:
    """Return whether an epoch from a peer is in range, given that `known` is the job's highest epoch seen so far."""
    start = known.number if epoch.generation == known.generation else 0
    return 0 <= epoch.generation <= known.generation + AHEAD and 0 <= epoch.number <= start + AHEAD


class How(StrEnum):
    """How a job came to its end."""

    EXITED = "exited"
    KILLED = "killed"  # a signal, or its pod died under it
    LOST = "lost"  # no copy is left
    DROPPED = "dropped"  # the user gave it up
    SUPERSEDED = "superseded"  # another node has taken over as home


class End(msgspec.Struct, frozen=True):
    """The end of a job: `status` is the exit code or minus the signal; `totals` are bytes out, err, in, signals.

    `attested`: the end rests only on the user's confirmation, and is withdrawn if the runner returns.
    """

    how: How
    status: int = 255
    totals: tuple[int, ...] = ()
    text: str = ""
    attested: bool = False
    task: int = 0  # the last task that has started, if the job was a series of them and has never moved
    # "saved", "suspended", "shutdown" or "silence" (its node's), a dead "pod", lack of "memory", a late "write" error,
    # a second run over its "remains", a "cancel" that its runner has carried out, or ""; see `outcome.py`
    cause: str = ""
    suspended: str = ""  # a `SuspendReason`
    of_files: bool = False  # `text` says what became of its temporary files
    killed: str = ""  # the names of the processes that it has left behind
    signum: int = 0  # by which its runner has told it to end
    use: Reading | None = None

    def cut(self) -> End:
        """Return this report of a job's end with oversized fields truncated."""
        return replace(
            self,
            totals=self.totals[:4],
            text=short(self.text),
            cause=self.cause[:32],
            signum=self.signum if 0 < self.signum <= 64 else 0,
            suspended=self.suspended[:64],
        )


class CopyState(StrEnum):
    """What a node holds of a job."""

    GONE = "gone"
    RUNNING = "running"
    FROZEN = "frozen"
    SEALED = "sealed"
    ENDED = "ended"
    INVITED = "invited"
    HELD = "held"  # dest, kill-then-restore: whole images, restored once the source's copy is dead
    RESTORING = "restoring"
    READY = "ready"
    VOID = "void"


AS_DEST = (CopyState.INVITED, CopyState.HELD, CopyState.RESTORING, CopyState.READY, CopyState.VOID)
"""The states of a move's destination, whose copy has not run yet."""


class Fate(StrEnum):
    """The outcome of a move, or the job's end, as one node stores it to answer late messages."""

    RETIRED = "retired"  # source: the other end ran it, my copy is deleted
    UNDONE = "undone"  # source: rolled back and resumed here
    ENDED = "ended"
    VOIDED = "voided"  # dest: never ran here, nothing kept
    DISCARDED = "discarded"  # dest: the source resumed, nothing kept
    WON = "won"  # dest: it ran here
    DIED = "died"  # dest: died in the instant of its resume; may have run


class Tombstone(msgspec.Struct, frozen=True):
    """The stored outcome of a finished move on this node, with the node at its other end."""

    epoch: Epoch
    fate: Fate
    peer: NodeId | None = None
    session: bytes | None = None


class Record(msgspec.Struct, frozen=True):
    """The state of a job's copy on one node.  It is kept on tmpfs, and written before each action that it describes.

    `epoch` is what the copy runs under (for a dest before GO: the move).  `move`, `peer`, `session` are set while a
    move is open, and until the resume that ends it is confirmed (`resumed`).  `pod` names the pod by the epoch it
    was made for.  `rebuild`: the stopped pod died, the resume must first restore this node's own images.
    """

    job: JobId
    state: CopyState
    epoch: Epoch
    authority: NodeId  # whose FREEZE, ABORT, GO this copy obeys
    generation: int
    token: bytes
    pod: Epoch
    move: Epoch | None = None
    peer: NodeId | None = None
    session: bytes | None = None
    resumed: bool = True
    rebuild: bool = False
    killed: bool = False  # source, SEALED: the dest needs its locks, so it is killed, or with `part` releases them
    part: bool = False  # its images are not all of the job
    high: Epoch = NEVER  # highest epoch that ended here
    tombstones: tuple[Tombstone, ...] = ()  # newest last
    end: End | None = None
    reason: str = ""
    hint: str = ""
    before: tuple[NodeId, ...] = ()  # authorities that were taken over
    code: str = ""  # as in `MigrationError`

    def fate(self, epoch: Epoch) -> Tombstone | None:
        """Return how `epoch` ended here, if it did and is still remembered."""
        for stone in self.tombstones:
            if stone.epoch == epoch:
                return stone
        return None

    def bury(self, fate: Fate, epoch: Epoch) -> Record:
        """Return the record with the outcome of the move `epoch` added, along with its peer and session."""
        stone = Tombstone(epoch, fate, self.peer, self.session)
        kept = tuple(s for s in self.tombstones if s.epoch != epoch)
        return replace(self, tombstones=(*kept, stone)[-TOMBSTONES:], high=max(self.high, epoch))


class Phase(StrEnum):
    """How far an open move is, as the journal says."""

    PREPARE = "prepare"
    FREEZE = "freeze"
    COMMITTED = "committed"
    UNDONE = "undone"


class Move(msgspec.Struct, frozen=True):
    """The one open move of a job."""

    epoch: Epoch
    source: NodeId
    dest: NodeId
    session: bytes | None
    phase: Phase


class Duty(StrEnum):
    """The cleanup that a node must still confirm after the job resumed elsewhere."""

    RETIRE = "retire"  # the source: told RESUMED
    DISCARD = "discard"  # the dest: told UNDONE
    DEPOSE = "depose"  # a former authority: told SUPERSEDED


class Leftover(msgspec.Struct, frozen=True):
    """A node that has not yet confirmed that it deleted its obsolete copy from the move `epoch`."""

    epoch: Epoch
    node: NodeId
    duty: Duty


class Journal(msgspec.Struct, frozen=True):
    """Home's journal of one job: the only place where ownership is decided.  A takeover begins the next generation.

    `last` is the last move number handed out (even).  `out_floor`: output and acks of lower epochs are refused.
    """

    job: JobId
    generation: int
    owner: NodeId
    epoch: Epoch
    last: int
    token: bytes
    move: Move | None = None
    leftovers: tuple[Leftover, ...] = ()
    out_floor: Epoch = NEVER
    end: End | None = None
    before: tuple[NodeId, ...] = ()  # authorities that were taken over

    def with_leftover(self, epoch: Epoch, node: NodeId, duty: Duty) -> Journal:
        """Return the journal with one more node that must confirm its cleanup."""
        left = Leftover(epoch, node, duty)
        return self if left in self.leftovers else replace(self, leftovers=(*self.leftovers, left))


def first_journal(job: JobId, runner: NodeId, token: bytes) -> Journal:
    """Return the journal of a job that is about to start on `runner`."""
    return Journal(job, 0, runner, FIRST, 0, token)


def first_record(job: JobId, authority: NodeId, token: bytes) -> Record:
    """Return the record of a job that is about to start here."""
    return Record(
        job=job, state=CopyState.RUNNING, epoch=FIRST, authority=authority, generation=0, token=token, pod=FIRST
    )
