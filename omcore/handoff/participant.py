"""The state machine of a job on its source, destination or runner.  `table.py` lists its transitions."""

from __future__ import annotations

from omcore.errors import LocalProtocolError
from omcore.handoff import dest, source, table, takeover
from omcore.handoff.answers import answer, answer_later
from omcore.handoff.inputs import EngineRestarted, Facts, Input, Received
from omcore.handoff.machine import Timer
from omcore.handoff.messages import Message
from omcore.handoff.outputs import ForgetRecord, Output
from omcore.handoff.participant_core import ParticipantCore
from omcore.handoff.records import AS_DEST, NEVER, Epoch, Record, plausible
from omcore.types import NodeId


class Participant(ParticipantCore):
    """The state machine for one job on a node that runs it, or is the source or destination of its move.

    The first input must be EngineRestarted, even for a job that starts here (with `records.first_record` and a live
    pod) or an unknown one (record None).  `notes` holds the epochs for which this node has logged a GO on disk, and
    `promises` those for which it would have logged one before resuming the job.
    """

    __slots__ = ()

    def handle(self, event: Input, now: float, jitter: float = 0.0) -> list[Output]:
        """Take one input; what is not in the table is ignored, a question is answered from the record.

        Raises LocalProtocolError for an input of the other machine.
        """
        self._begin(now, jitter)
        if isinstance(event, Received):
            self._receive(event)
        elif isinstance(event, EngineRestarted):
            self._restart(event.record, event.facts)
        else:
            if type(event) not in table.PARTICIPANT_INPUTS:
                raise LocalProtocolError(f"not for a participant: {event}")
            act = table.PARTICIPANT_ANY.get(type(event)) or table.PARTICIPANT.get((self.state, type(event)))
            if act is not None:
                act(self, event)
        return self._finish()

    def _receive(self, event: Received) -> None:
        sender, message = event.sender, event.message
        self.fresh = event.fresh
        if message.job != self.job:
            self.drop(sender, message, "another job")
            return
        if not plausible(message.epoch, self._highest()):
            self.drop(sender, message, "an invalid epoch")
            return
        roles = table.SENDERS.get(type(message))
        if roles is None:
            self.drop(sender, message, "not for a participant")
            return
        if self.heir is not None or takeover.outdated(self, sender, message) or answer_later(self, sender, message):
            return
        if self.record and not (roles & self.roles_of(sender, message.epoch)):
            self.drop(sender, message, "sender has not that role")
            return
        act = table.PARTICIPANT_MESSAGES.get((self.state, type(message)), answer)
        act(self, sender, message)

    def _highest(self) -> Epoch:
        r = self.record
        return NEVER if r is None else max(r.epoch, r.high, r.move or NEVER)

    def _restart(self, record: Record | None, facts: Facts) -> None:
        self.record = record
        if record is not None:
            table.RESTART[record.state](self, facts)
            takeover.restarted(self, facts)

    def expired(self, timer: Timer) -> None:
        """Handle the expiry of the INVITE, MAX_FREEZE, SILENT, REBUILD, CLAIM or FORGET timer."""
        if timer is Timer.FORGET:
            self.emit(ForgetRecord(self.job))
            return
        if timer is Timer.CLAIM:
            takeover.claim_again(self)
            return
        act = table.PARTICIPANT_TIMERS.get((self.state, timer))
        if act is not None:
            act(self)

    def voice(self) -> list[tuple[NodeId, Message]]:
        """Return the messages to repeat: a sealed source's status, a destination's vote, or the job's end."""
        if self.record is None:
            return []
        if self.state in AS_DEST:
            return dest.voice(self, self.record)
        return source.voice(self, self.record)
