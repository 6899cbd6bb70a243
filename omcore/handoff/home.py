"""The state machine of a job at its home, which keeps the journal.  `table.py` lists its transitions."""

from __future__ import annotations

from omcore.errors import LocalProtocolError
from omcore.handoff import home_doubt, home_end, home_move, table, takeover
from omcore.handoff.home_core import HomeCore
from omcore.handoff.home_state import HomeState, Sync
from omcore.handoff.inputs import Input, JournalSynced, Opened, Received
from omcore.handoff.machine import Timer
from omcore.handoff.messages import Message
from omcore.handoff.outputs import DiskBad, Output
from omcore.handoff.records import Epoch, plausible
from omcore.types import NodeId


class Home(HomeCore):
    """The state machine that decides where one job runs.  Its first input must be Opened(journal).

    While a journal write is being synced, messages are ignored (all are repeated), requests are remembered.
    """

    __slots__ = ()

    def handle(self, event: Input, now: float, jitter: float = 0.0) -> list[Output]:
        """Take one input.  Raises LocalProtocolError for an input of the other machine or before Opened."""
        self._begin(now, jitter)
        if isinstance(event, Received):
            if self.syncing is None:
                self._receive(event.sender, event.message)
        elif isinstance(event, Opened):
            self._open(event)
        elif isinstance(event, JournalSynced):
            self._synced(event)
        else:
            act = table.HOME_INPUTS.get(type(event))
            if act is None:
                raise LocalProtocolError(f"not for home: {event}")
            act(self, event)
        return self._finish()

    def _receive(self, sender: NodeId, message: Message) -> None:
        if self.journal is None or message.job != self.job:
            self.drop(sender, message, "another job")
            return
        if not plausible(message.epoch, Epoch(self.book.generation, self.book.last)):
            self.drop(sender, message, "an invalid epoch")
            return
        if self.state is HomeState.OPENING or takeover.outdated_asks(self, sender, message):
            return
        anywhere = table.HOME_ANY.get(type(message))
        if anywhere is not None:
            anywhere(self, sender, message)
        else:
            self.of_move(sender, message)

    def of_move(self, sender: NodeId, message: Message) -> None:
        """Dispatch a message about the open move, if it has a transition and its sender has the right role."""
        act = table.HOME.get((self.state, type(message)))
        if act is None:
            return
        role = table.HOME_SENDERS[type(message)]
        if self.book.move is not None and not self._is(role, sender, message):
            self.drop(sender, message, f"not the {role} of this move, or another session")
            return
        act(self, sender, message)

    def _is(self, role: str, sender: NodeId, message: Message) -> bool:
        """Return whether `sender` has `role` in the open move and the message is of that move."""
        move = self.move
        if message.epoch != move.epoch:
            return False
        if role == "dest":
            loose = move.session is None or type(message) in table.WITHOUT_SESSION
            return sender == move.dest and (loose or message.session == move.session)
        return sender == move.source or (role == "either" and sender == move.dest)

    def _open(self, event: Opened) -> None:
        self.journal = event.journal
        self.new = event.new
        self.sync(Sync.OPEN, event.journal)

    def _synced(self, event: JournalSynced) -> None:
        if self.syncing is None or self.pending is None or event.sequence != self.sequence:
            return
        what, written = self.syncing, self.pending
        self.syncing = self.pending = None
        if event.ok:
            self.journal = written
        else:
            self.disk_error = event.error or "the journal could not be written"
            self.emit(DiskBad(self.job, self.disk_error))
        table.SYNCED[what](self, event.ok)
        if self.cancelled and self.syncing is None:
            self.cancelled = False
            home_move.cancel(self)

    def expired(self, timer: Timer) -> None:
        """Handle the expiry of the PREPARE, READY or GRANT timer."""
        act = table.HOME_TIMERS.get((self.state, timer))
        if act is not None and self.syncing is None:
            act(self)

    def voice(self) -> list[tuple[NodeId, Message]]:
        """Return the messages that home repeats: those of its current state, and reminders to delete old copies."""
        if self.journal is None or self.state is HomeState.OPENING:
            return []
        said = home_end.leftover_words(self)
        if self.syncing is None:
            said += home_doubt.words(self) if self.state in home_doubt.STATES else home_move.words(self)
        return said
