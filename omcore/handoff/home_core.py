"""The state of a job's home machine, and its journal writes.  `home.py` dispatches the inputs."""

from __future__ import annotations

from omcore.errors import LocalProtocolError
from omcore.handoff.home_state import HomeState, Sync
from omcore.handoff.inputs import MoveRequested
from omcore.handoff.machine import StateMachine, Timer, Timing
from omcore.handoff.messages import Ended, Message, Prepared
from omcore.handoff.outputs import WriteJournal
from omcore.handoff.records import Journal, Move
from omcore.types import JobId, NodeId, replace


class HomeCore(StateMachine):
    """The state of `Home`, for the actions of `home_move.py`, `home_doubt.py`, `home_end.py` and `takeover.py`."""

    __slots__ = (
        "asking_runner",
        "attested",
        "cancelled",
        "dest_gone",
        "disk_error",
        "dropping",
        "ending",
        "hint",
        "code",
        "invitation",
        "journal",
        "new",
        "nonce",
        "pending",
        "ran",
        "reason",
        "request",
        "salvaging",
        "sequence",
        "source_gone",
        "state",
        "syncing",
        "unreachable",
        "waiting",
    )

    def __init__(self, job: JobId, me: NodeId, timing: Timing | None = None, sequence: int = 0) -> None:
        """Set up the home's state.  `sequence` is the number of the last write in the journal's file."""
        super().__init__(job, me, timing or Timing())
        self.sequence = sequence
        self.journal: Journal | None = None
        self.pending: Journal | None = None  # being synced
        self.syncing: Sync | None = None  # the purpose of the pending write
        self.state = HomeState.OPENING
        self.new = False
        self.request: MoveRequested | None = None  # of the open move; lost with the engine
        self.waiting: MoveRequested | None = None  # the next request; only one can wait
        self.cancelled = False
        self.invitation: Prepared | None = None
        self.source_gone = False  # NOCOPY from the source of the open move
        self.dest_gone = False
        self.ran = "unknown"
        self.unreachable = False  # the destination has not answered GO, so the source should try to reach it
        self.salvaging = False
        self.dropping = False
        self.ending: tuple[NodeId, Ended] | None = None  # waits for the last output
        self.asking_runner = False
        self.attested = False  # the user vouched that a node of the open move is off
        self.nonce = 0
        self.disk_error = ""
        self.reason = ""
        self.hint = ""
        self.code = ""

    @property
    def book(self) -> Journal:
        """The journal, once it was opened."""
        if self.journal is None:
            raise LocalProtocolError("Opened must come first")
        return self.journal

    @property
    def move(self) -> Move:
        """The move in progress.  Use this only in states that have one."""
        if self.book.move is None:
            raise LocalProtocolError(f"no open move in {self.state}")
        return self.book.move

    def of_move(self, sender: NodeId, message: Message) -> None:
        """Dispatch a message about the open move, if it has a transition and its sender has the right role."""
        raise NotImplementedError

    # ---- journal

    def note(self, journal: Journal) -> None:
        """Write the journal without a sync.  After a restart, home recovers the change by asking."""
        self.journal = journal
        self.sequence += 1
        self.emit(WriteJournal(self.sequence, journal, sync=False))

    def sync(self, what: Sync, journal: Journal) -> None:
        """Write and sync the journal, then continue with `table.SYNCED[what]`."""
        self.pending = journal
        self.syncing = what
        self.sequence += 1
        self.emit(WriteJournal(self.sequence, journal, sync=True))

    # ---- state

    def become(self, state: HomeState) -> None:
        """Enter a new state, and cancel the timers of the old one."""
        self.state = state
        self._stop(Timer.PREPARE, Timer.READY, Timer.GRANT)
        self.unreachable = False

    def forget_move(self) -> None:
        """Clear the in-memory state of the move on returning to IDLE."""
        self.request = self.invitation = None
        self.source_gone = self.dest_gone = self.salvaging = self.dropping = self.attested = False
        self.ran = "unknown"
        self.reason = self.hint = self.code = ""

    def fail(self, reason: str, hint: str = "", code: str = "") -> None:
        """Remember why the open move is failing.  The first reason is kept."""
        if not self.reason:
            self.reason, self.hint, self.code = reason, hint, code

    def with_move(self, move: Move | None) -> Journal:
        """Return the journal with its open move replaced."""
        return replace(self.book, move=move)
