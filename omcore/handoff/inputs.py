"""Inputs of the state machines.  Events name their pod, epoch or session, so that stale ones are ignored."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from omcore.handoff.messages import Message
from omcore.handoff.records import End, Epoch, Journal, Record
from omcore.types import NodeId


class Received(msgspec.Struct, frozen=True):
    """A message from an authenticated node.  `fresh` is 16 random bytes, the session ID if a move is accepted."""

    sender: NodeId
    message: Message
    fresh: bytes = b""


# ---- home


class Opened(msgspec.Struct, frozen=True):
    """First input of a home machine: the journal as read from disk, or that of a new job (`new`)."""

    journal: Journal
    new: bool = False


class JournalSynced(msgspec.Struct, frozen=True):
    """The write with `sync` and this sequence reached the disk (`ok`), or it is unknown whether it did."""

    sequence: int
    ok: bool
    error: str = ""


class MoveRequested(msgspec.Struct, frozen=True):
    """Move the job to `to`.  `forecast_s` is the expected freeze, `ticket` comes back in MoveEnded."""

    to: NodeId
    by: str = "you"
    ticket: str = ""
    rss_bytes: int = 0
    mode: str = "plain"
    stdio: str = "pipes"
    uid: int = 0
    digest: bytes = b""
    spec: bytes = b""
    forecast_s: float = 1.0
    max_freeze_s: float | None = None  # more than max(10 s, 3 x forecast)
    ahead_s: float = 0.0  # that the source may spend on copying ahead, before it stops the job
    prefetch_s: float = 0.0  # that the destination may spend on fetching home's files, before it answers


class CancelRequested(msgspec.Struct, frozen=True):
    """Roll back the open move, if it is not too late."""


class AllOutputDelivered(msgspec.Struct, frozen=True):
    """The job's terminal has received all output of the ended job, up to the byte counts in AwaitOutput."""


class CheckRunner(msgspec.Struct, frozen=True):
    """The runner was rebooted or unreachable: ask it whether it still has the job."""

    nonce: int = 0


class Decision(msgspec.Struct, frozen=True):
    """The user's choice for a job in doubt: "rerun", "salvage" or "drop"."""

    choice: str


class Attested(msgspec.Struct, frozen=True):
    """The user confirms that `node` is off or was rebooted since the freeze, which counts as its NOCOPY.

    If the user is wrong, the job may run twice.
    """

    node: NodeId


class Revoked(msgspec.Struct, frozen=True):
    """The lease under which the job ran on `node` is revoked: that copy is frozen for good, or gone."""

    node: NodeId
    text: str


# ---- participant


class TakeOver(msgspec.Struct, frozen=True):
    """The user asks this node to replace the job's lost home.  Ignored if the copy's state forbids it."""


class HomeClaimed(msgspec.Struct, frozen=True):
    """The journal for a takeover reached the disk (`ok`), certainly did not (`nothing`), or may have."""

    ok: bool
    error: str = ""
    nothing: bool = False


class Carry(StrEnum):
    """The user's commands for a stopped copy whose home is unavailable."""

    VOID = "void"  # at the destination: withdraw the vote
    VOIDED = "voided"  # at the source: the destination withdrew its vote
    DROP = "drop"  # at either: delete the stopped copy


class Carried(msgspec.Struct, frozen=True):
    """A message that the user relays between the two ends of a move.

    `session` is the one that the destination voided.  None with VOIDED means that the user confirms that it did (or is
    off, or was rebooted since).  If the user is wrong, the job may run twice.
    """

    word: Carry
    session: bytes | None = None


class Facts(msgspec.Struct, frozen=True):
    """What a starting engine finds of one job on its own node."""

    pod: Epoch | None = None  # a living pod
    images: Epoch | None = None  # whole images of this move
    end: End | None = None  # exit status that the shim left behind
    heir: Journal | None = None  # the journal of a takeover by this node, which the record may not show yet


class EngineRestarted(msgspec.Struct, frozen=True):
    """First input of a participant machine: the record read from tmpfs (None: never heard of it) and the facts."""

    record: Record | None
    facts: Facts = Facts()


class PodPrepared(msgspec.Struct, frozen=True):
    """The empty pod and the receiver of the image stream are ready.

    `promised`: this node has logged that it will sync the grant before it resumes the job (`grant_sync`).
    """

    session: bytes
    address: str
    key: bytes
    criu: tuple[int, ...] = ()
    promised: bool = False


class GrantNoted(msgspec.Struct, frozen=True):
    """The destination's permission to run the job reached its disk (`ok`), or it is unknown whether it did."""

    epoch: Epoch
    ok: bool


class PodFailed(msgspec.Struct, frozen=True):
    """The destination cannot accept the move: it lacks room or CRIU, or could not create the pod."""

    session: bytes
    reason: str
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class StreamStarted(msgspec.Struct, frozen=True):
    """The first frame of the image stream came: the invitation no longer expires."""

    session: bytes


class StreamSealed(msgspec.Struct, frozen=True):
    """The destination has received and verified all images and the stream's last frame; the files are on tmpfs.

    `locks`: the job holds file locks, so the source's copy must give them up before the restore.  `part`: the move
    is streamed, so the images are useless without the memory of the source's copy.
    """

    session: bytes
    locks: bool = False
    part: bool = False


class StreamBroken(msgspec.Struct, frozen=True):
    """The stream ended without a good seal, or tmpfs is full.  Never after StreamSealed."""

    session: bytes
    reason: str
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class RestoreDone(msgspec.Struct, frozen=True):
    """The pod is restored and stopped."""

    pod: Epoch


class RestoreFailed(msgspec.Struct, frozen=True):
    """The restore failed; whatever it made is killed."""

    pod: Epoch
    reason: str
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class RoundsDone(msgspec.Struct, frozen=True):
    """Memory was copied ahead; from now on the job may be frozen for `freeze_s`."""

    epoch: Epoch
    freeze_s: float


class DumpDone(msgspec.Struct, frozen=True):
    """The tree is dumped and stopped, stdio drained and pulled back into the relay state.

    `part`: most of the memory is only in the stopped copy (a streamed move), so the images alone are useless.
    """

    epoch: Epoch
    part: bool = False


class DumpFailed(msgspec.Struct, frozen=True):
    """The dump failed, and CRIU has released the job's processes."""

    epoch: Epoch
    reason: str
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class ShipDone(msgspec.Struct, frozen=True):
    """All frames of the images were taken by the connection; the seal was not sent."""

    epoch: Epoch


class ShipFailed(msgspec.Struct, frozen=True):
    """The image stream broke before its last frame (the seal) was sent.  Later breaks are not reported."""

    epoch: Epoch
    reason: str
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class LocksReleased(msgspec.Struct, frozen=True):
    """The source's stopped copy has released its file locks, or `problem` says why it could not."""

    epoch: Epoch
    problem: str = ""


class SealedStepFailed(msgspec.Struct, frozen=True):
    """The source met an unforeseen error while it sent the seal or released its locks."""

    epoch: Epoch
    reason: str


class NotParked(msgspec.Struct, frozen=True):
    """The home could not store the images (`--park-images`), so the source must not kill its frozen copy."""

    epoch: Epoch
    reason: str


class KillRequested(msgspec.Struct, frozen=True):
    """SIGKILL was sent to the job during this move, and has waited long enough for a process to take it."""

    epoch: Epoch


class ResumeDone(msgspec.Struct, frozen=True):
    """The job's processes run again, after a move or a rollback.  `relay` holds its stream counters."""

    pod: Epoch
    relay: bytes = b""


class JobExited(msgspec.Struct, frozen=True):
    """The job's root ended by itself or by a signal while it was running, as its shim says."""

    pod: Epoch
    end: End


class CopyDied(msgspec.Struct, frozen=True):
    """The pod is gone and nobody knows its status (shim killed), or the resume of it failed.

    `untouched`: the stopped copy certainly died before any of it was resumed.
    """

    pod: Epoch
    reason: str = "its pod was killed"
    untouched: bool = False
    cause: str = "pod"  # as in `End`


Input = (
    Received
    | Opened
    | JournalSynced
    | MoveRequested
    | CancelRequested
    | AllOutputDelivered
    | CheckRunner
    | Decision
    | Attested
    | Revoked
    | EngineRestarted
    | PodPrepared
    | GrantNoted
    | PodFailed
    | StreamStarted
    | StreamSealed
    | StreamBroken
    | RestoreDone
    | RestoreFailed
    | RoundsDone
    | DumpDone
    | DumpFailed
    | ShipDone
    | ShipFailed
    | LocksReleased
    | NotParked
    | SealedStepFailed
    | KillRequested
    | ResumeDone
    | JobExited
    | CopyDied
    | Carried
    | TakeOver
    | HomeClaimed
)
