"""Every message of the handoff protocol.  All are idempotent, at most 4 KiB, and name job, epoch and session.

Fields are plain (ints, strings, bytes, bools, None, tuples), so that the wire can encode them as they are.  `KINDS`
gives each its stable number on the wire.
"""

from __future__ import annotations

import msgspec

from omcore.handoff.records import End, Epoch
from omcore.types import JobId, NodeId


class Envelope(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of every message.  `session` is the destination's random ID for this move, or None if unknown."""

    job: JobId
    epoch: Epoch
    session: bytes | None = None


class Prepare(Envelope, frozen=True, kw_only=True):
    """home -> dest: make an empty pod and reserve room."""

    source: NodeId
    token: bytes
    rss_bytes: int = 0
    mode: str = "plain"
    stdio: str = "pipes"
    uid: int = 0
    digest: bytes = b""  # of the preflight both sides agreed on
    spec: bytes = b""  # what the pod maker needs; opaque here
    before: tuple[NodeId, ...] = ()  # former authorities of the job: they are told so when they ask


class Prepared(Envelope, frozen=True, kw_only=True):
    """dest -> home: the move is accepted, under a new random session ID."""

    address: str
    key: bytes  # one-time key of the image stream
    criu: tuple[int, ...] = ()
    incarnation: bytes = b""


class Freeze(Envelope, frozen=True, kw_only=True):
    """home -> source: freeze and dump the job, and send its images to the destination."""

    dest: NodeId
    address: str
    key: bytes
    mode: str = "plain"
    max_freeze_s: float = 10.0
    spec: bytes = b""  # what the dump needs; opaque here


class Ready(Envelope, frozen=True, kw_only=True):
    """dest -> home: the job is restored and stopped, so the move can be committed."""

    timings: tuple[float, ...] = ()


class Go(Envelope, frozen=True, kw_only=True):
    """home -> dest: the move is committed; resume the job.  Also called the grant."""


class Resumed(Envelope, frozen=True, kw_only=True):
    """dest -> home and source (home relays): the job runs at the destination; the source must delete its copy."""

    relay: bytes = b""  # counters of the streams; opaque here


class Voided(Envelope, frozen=True, kw_only=True):
    """dest -> home and source: the destination will never run this epoch in this session."""

    images: bool
    reason: str = ""
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class Abort(Envelope, frozen=True, kw_only=True):
    """home -> source: the move is rolled back; resume.  `dest` is for the source's tombstone."""

    dest: NodeId


ABORTED = "rolled back by home"
"""The reason in `Undone` of a source that has none of its own."""


class Undone(Envelope, frozen=True, kw_only=True):
    """source -> home and dest (home relays): the job has resumed at the source; the dest must delete its copy."""

    reason: str = ""
    hint: str = ""
    relay: bytes = b""
    code: str = ""  # as in `MigrationError`


class Reclaim(Envelope, frozen=True, kw_only=True):
    """source or home -> dest: give up the move and never run this copy; READY becomes VOID."""

    why: str = ""


class Status(Envelope, frozen=True, kw_only=True):
    """source -> home while SEALED, and any holder's answer to PROBE: what is held.

    `dead`: a sealed source has nothing left that could resume: its copy was killed in a streamed move.
    """

    state: str
    nonce: int = 0
    dead: bool = False


class StatusAck(Envelope, frozen=True, kw_only=True):
    """home -> source: STATUS received; wait, or `reclaim` the job from the dest, which home cannot reach."""

    reclaim: bool = False


class Ask(Envelope, frozen=True, kw_only=True):
    """dest -> source while READY: answer UNDONE if you rolled the move back."""


class Retired(Envelope, frozen=True, kw_only=True):
    """source -> home: stopped copy and images deleted."""


class Discarded(Envelope, frozen=True, kw_only=True):
    """dest -> home: images deleted."""


class Clean(Envelope, frozen=True, kw_only=True):
    """source or dest -> home: the job resumed elsewhere, and this node had nothing of that move to delete."""


class Probe(Envelope, frozen=True, kw_only=True):
    """home -> any node: report the state of your copy of the job for this epoch and session."""

    nonce: int = 0


class NoCopy(Envelope, frozen=True, kw_only=True):
    """any -> asker: proof that no copy of this epoch (and session) is here, nor will be."""

    answers: str  # kind of the question, lower case: "probe", "go", ...
    nonce: int = 0
    incarnation: bytes = b""
    ran: str = "unknown"  # "yes": a note on disk says that it was granted here; "no": one says that it never was


class Ended(Envelope, frozen=True, kw_only=True):
    """runner -> home: the job ended under this epoch."""

    end: End


class EndedAck(Envelope, frozen=True, kw_only=True):
    """home -> runner: the end is durable and all output was received."""


class Superseded(Envelope, frozen=True, kw_only=True):
    """any node that knows a higher generation -> former home: your journal is obsolete."""

    authority: NodeId
    token: bytes


class Adopt(Envelope, frozen=True, kw_only=True):
    """home -> dest: the user salvages; restore your images under this new epoch."""


class Drop(Envelope, frozen=True, kw_only=True):
    """home -> holder: the job is given up (or closed); delete your stopped copy."""


class Dropped(Envelope, frozen=True, kw_only=True):
    """holder -> home: the stopped copy is deleted."""


class Held(Envelope, frozen=True, kw_only=True):
    """dest -> source, for a job with file locks: all images have arrived; release the locks."""


class Killed(Envelope, frozen=True, kw_only=True):
    """source -> dest, for a job with file locks: the locks are free; I keep the images or the stopped copy."""


Message = (
    Prepare
    | Prepared
    | Freeze
    | Ready
    | Go
    | Resumed
    | Voided
    | Abort
    | Undone
    | Reclaim
    | Status
    | StatusAck
    | Ask
    | Retired
    | Discarded
    | Clean
    | Probe
    | NoCopy
    | Ended
    | EndedAck
    | Superseded
    | Adopt
    | Drop
    | Dropped
    | Held
    | Killed
)

KINDS: dict[int, type[Message]] = {
    1: Prepare,
    2: Prepared,
    3: Freeze,
    4: Ready,
    5: Go,
    6: Resumed,
    7: Voided,
    8: Abort,
    9: Undone,
    10: Reclaim,
    11: Status,
    12: StatusAck,
    13: Ask,
    14: Retired,
    15: Discarded,
    16: Clean,
    17: Probe,
    18: NoCopy,
    19: Ended,
    20: EndedAck,
    21: Superseded,
    22: Adopt,
    23: Drop,
    24: Dropped,
    25: Held,
    26: Killed,
}
"""Number on the wire -> class; numbers are never used again for something else."""

TO_HOME = (
    Prepared, Ready, Resumed, Voided, Undone, Status, Retired, Discarded, Clean, NoCopy, Ended, Superseded, Dropped,
    Prepare,
)  # fmt: skip
"""Messages that a home machine takes; RESUMED, VOIDED and UNDONE also go to the other end, PREPARE to whom it
invites (`TO_PARTICIPANT`).
"""

TO_PARTICIPANT = (
    Prepare, Freeze, Go, Resumed, Voided, Abort, Undone, Reclaim, StatusAck, Ask, Probe, EndedAck, Adopt, Drop, NoCopy,
    Held, Killed,
)  # fmt: skip

FROM_AUTHORITY = (Prepare, Freeze, Go, Abort, Probe, StatusAck, EndedAck, Adopt, Drop)
"""Messages that only a job's home sends.  They have no effect if that home was superseded."""
