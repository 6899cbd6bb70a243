"""The actions that the state machines return to the engine, which executes them in order.

An action marked "Synchronous" must complete before the next begins; others are only started.  "Feed X" means that the
engine reports the result to the state machine as the input X.
"""

from __future__ import annotations

import msgspec

from omcore.handoff.messages import Message, Prepare
from omcore.handoff.records import End, Epoch, Journal, Record
from omcore.types import JobId, NodeId, Step


class Send(msgspec.Struct, frozen=True):
    """Give the message to the transport (or, for `to` = this node, back to the own machines); loss is allowed."""

    to: NodeId
    message: Message


class WriteRecord(msgspec.Struct, frozen=True):
    """Synchronous: replace this node's record of the job, through a temporary file and without fsync."""

    record: Record


class ForgetRecord(msgspec.Struct, frozen=True):
    """Delete the job's record and this state machine; the stored outcomes of its moves are an hour old."""

    job: JobId


class WriteJournal(msgspec.Struct, frozen=True):
    """Synchronous: write the job's journal.  With `sync`, then start fdatasync and feed JournalSynced."""

    sequence: int
    journal: Journal
    sync: bool


class PreparePod(msgspec.Struct, frozen=True):
    """Make the empty pod and open the receiver of the stream; feed PodPrepared or PodFailed, later Stream*."""

    pod: Epoch
    session: bytes
    prepare: Prepare
    source: NodeId


class KillPod(msgspec.Struct, frozen=True):
    """Synchronous: kill the pod if it exists, even during a restore, and do not report its exit."""

    job: JobId
    pod: Epoch


class ReleaseLocks(msgspec.Struct, frozen=True):
    """Make the stopped copy release its file locks; answered by LocksReleased.  UndoFreeze takes them again."""

    job: JobId
    pod: Epoch
    epoch: Epoch


class DeleteImages(msgspec.Struct, frozen=True):
    """Delete this move's images and stream receiver, if they exist."""

    job: JobId
    epoch: Epoch


class StartDump(msgspec.Struct, frozen=True):
    """Stop taking stdin and signals, dump, drain and pull back stdio; feed DumpDone or DumpFailed."""

    job: JobId
    pod: Epoch
    epoch: Epoch
    spec: bytes = b""


class StartShip(msgspec.Struct, frozen=True):
    """Stream the images (all but the seal); feed ShipDone or ShipFailed."""

    job: JobId
    epoch: Epoch
    session: bytes
    dest: NodeId
    address: str
    key: bytes


class SendSeal(msgspec.Struct, frozen=True):
    """Send the image stream's last frame, the source's consent to the move.  A later break is not reported."""

    job: JobId
    epoch: Epoch
    session: bytes


class StartRestore(msgspec.Struct, frozen=True):
    """Restore the images of `images` into `pod` and leave it stopped; feed RestoreDone or RestoreFailed."""

    job: JobId
    pod: Epoch
    images: Epoch


class Resume(msgspec.Struct, frozen=True):
    """Resume a restored pod (doing it twice is harmless); feed ResumeDone, JobExited or CopyDied."""

    job: JobId
    pod: Epoch


class UndoFreeze(msgspec.Struct, frozen=True):
    """Resume the frozen job at the source after a rollback; feed ResumeDone, JobExited or CopyDied.  Idempotent.

    First wait for CRIU or kill it, stop the image stream and put unread input back.  Resume children before parents.
    """

    job: JobId
    pod: Epoch
    epoch: Epoch


class NoteGrant(msgspec.Struct, frozen=True):
    """Log on disk that the home let this node resume the moved job, without waiting for the sync."""

    job: JobId
    epoch: Epoch


class SyncGrant(msgspec.Struct, frozen=True):
    """Log and sync that the home lets this node resume the moved job; feed GrantNoted.  The job waits for that."""

    job: JobId
    epoch: Epoch


class ClaimHome(msgspec.Struct, frozen=True):
    """Write and fdatasync this journal to take over as the job's home (J5); feed HomeClaimed."""

    journal: Journal


class ClaimFailed(msgspec.Struct, frozen=True):
    """This node could not become the job's home.  `again`: the claim may be on disk, so it is retried."""

    job: JobId
    error: str
    again: bool


class BecomeHome(msgspec.Struct, frozen=True):
    """The takeover is on disk and in the record: start a `Home` with this journal, in place of any other."""

    journal: Journal


class AwaitOutput(msgspec.Struct, frozen=True):
    """Feed AllOutputDelivered, once per request, when the home has the job's output up to `end.totals`."""

    job: JobId
    end: End


class ReportEnd(msgspec.Struct, frozen=True):
    """The job is closed and that is durable: the deputy exits with the status, once."""

    job: JobId
    end: End


class Reopened(msgspec.Struct, frozen=True):
    """A job that the user declared lost is running after all: its runner has returned."""

    job: JobId


class RunnerIs(msgspec.Struct, frozen=True):
    """Who runs the job now.  Output and acks under epochs below `out_floor` are refused."""

    job: JobId
    runner: NodeId
    epoch: Epoch
    out_floor: Epoch


class Progress(msgspec.Struct, frozen=True):
    """A move's current step, for the front ends."""

    job: JobId
    epoch: Epoch
    step: Step
    text: str = ""


class MoveEnded(msgspec.Struct, frozen=True):
    """A requested move is over.  If it failed, `reason` and `hint` explain that to the user."""

    job: JobId
    epoch: Epoch | None  # None: refused before it had a number
    ok: bool
    dest: NodeId
    ticket: str
    reason: str = ""
    hint: str = ""
    code: str = ""  # as in `MigrationError`


class Doubt(msgspec.Struct, frozen=True):
    """Only the user can settle this move.  `choices` are those that Decision takes now; kind 0: the doubt is over.

    kind 1: committed, the dest (`gone`) was rebooted, the source (`holder`) is sealed.  kind 2: being undone, the
    source (`gone`) was rebooted, the dest (`holder`) has the images.  `ran`: "yes" where the job is known to have run
    at `gone`.
    """

    job: JobId
    kind: int
    epoch: Epoch
    holder: NodeId
    gone: NodeId
    choices: tuple[str, ...] = ()
    ran: str = "unknown"


class DiskBad(msgspec.Struct, frozen=True):
    """Home's disk refused a journal write; further moves of this job are refused."""

    job: JobId
    error: str


class Dropped(msgspec.Struct, frozen=True):
    """A message was ignored, for example because of its sender or epoch.  It is only counted."""

    sender: NodeId
    kind: str
    reason: str


Output = (
    Send
    | WriteRecord
    | ForgetRecord
    | WriteJournal
    | PreparePod
    | KillPod
    | ReleaseLocks
    | DeleteImages
    | StartDump
    | StartShip
    | SendSeal
    | StartRestore
    | Resume
    | UndoFreeze
    | NoteGrant
    | SyncGrant
    | ClaimHome
    | ClaimFailed
    | BecomeHome
    | AwaitOutput
    | ReportEnd
    | Reopened
    | RunnerIs
    | Progress
    | MoveEnded
    | Doubt
    | DiskBad
    | Dropped
)
