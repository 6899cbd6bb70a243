"""What a job at its home and the objects that serve it need from each other."""

from __future__ import annotations

from typing import Protocol

from omcore.handoff import outputs
from omcore.handoff.home import Home
from omcore.handoff.inputs import Input
from omcore.handoff.outcome import Outcome
from omcore.handoff.records import End, Epoch
from omcore.jobs.home.home_streams import Terminal
from omcore.jobs.store import Meta
from omcore.runtime.context import Context
from omcore.types import JobId, NodeId, Protection


class Checkpoints(Protocol):
    """The checkpoints of a job that was started with them; see `omcore/checkpoints/recovery/protected.py`."""

    @property
    def lost(self) -> bool:
        """Whether the job is lost and can resume from a checkpoint."""

    @property
    def restorable(self) -> bool:
        """Whether the job can resume from a checkpoint: it is `lost`, was killed from outside, or ran out of time."""

    @property
    def stays(self) -> bool:
        """Whether the checkpoints stay although the journal has an end: the job is `restorable`, or suspended."""

    @property
    def needed(self) -> bool:
        """Whether the ended job must not be forgotten yet."""

    @property
    def remark(self) -> str:
        """The remark about checkpoints that is shown beside the job."""

    def view(self) -> Protection:
        """Return how well the checkpoints protect the job."""

    def wind_up(self) -> bool:
        """Have a last checkpoint taken before the job's time is up; return whether that attempt is over."""

    def discard(self) -> None:
        """Give up the checkpoints of a job that does not run, so that it never resumes; raises OSError."""

    def ended(self) -> None:
        """Set `HomeJob.ended` if the end in the journal is also final for attached terminals."""

    def took_input(self, taken: int, again: bool) -> None:
        """Replay to a restarted job the input that it read after its checkpoint; `again`: resend it to a new runner."""

    def close(self, end: End) -> None:
        """Record the final exit status of a lost job."""


class JobAtHome(Protocol):
    """`HomeJob` as its streams, the watch on its runner and its listing see it."""

    context: Context
    meta: Meta
    machine: Home
    terminal: Terminal
    runner: NodeId
    epoch: Epoch
    end: End | None
    doubt: outputs.Doubt | None
    checkpoints: Checkpoints | None
    launching: bool
    note: str
    files_note: str
    held_call: str
    restart_note: str
    waits_for: str

    @property
    def id(self) -> JobId:
        """The job's id."""

    @property
    def suspended(self) -> str:
        """Why the job is suspended, or ""; see `omcore.checkpoints.saved.suspension`."""

    @property
    def outcome(self) -> Outcome | None:
        """What the job's end means; None while it runs or is suspended."""

    @property
    def farewell(self) -> str:
        """Why no more of the job's output arrives here; "" if it ended normally."""

    @property
    def status(self) -> int | None:
        """Exit code or minus the signal; None while it runs, when it is lost, or when another node is its home."""

    @property
    def given_up(self) -> bool:
        """Whether the job was abandoned or has ended for certain."""

    @property
    def moving(self) -> bool:
        """Whether a move is open, or the job is being saved: nothing else may freeze it then."""

    @property
    def lost_and_parked(self) -> bool:
        """Whether the job is lost but can be restarted from images parked here."""

    def feed(self, item: Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""

    def note_end_of_input(self, taken: int) -> None:
        """Record that the job has all of its input, so that the next engine does not ask for more."""

    def with_remark(self, text: str) -> str:
        """Append the remarks about the job's leftovers and checkpoints to a text."""

    def runs_at(self, sender: NodeId, epoch: Epoch) -> None:
        """Accept a node's report that it runs the job, if the open move was granted to that node."""

    def files_are(self, note: str, notice: str) -> None:
        """Show the runner's report on an ended job's temporary files: `note` in listings, `notice` as a message."""

    def tell_wishes(self) -> None:
        """Send the job's settings to its runner."""

    def write_down(self, meta: Meta) -> None:
        """Save the job's metadata.  Errors are only logged: a full disk must not block the journal's decision."""

    def unpark(self) -> None:
        """Delete the parked images of a job that is running, has ended or was abandoned."""
