"""The state of a job's copy on one node.  `participant.py` dispatches the inputs."""

from __future__ import annotations

from omcore.errors import LocalProtocolError
from omcore.handoff.machine import StateMachine, Timer, Timing
from omcore.handoff.messages import Message
from omcore.handoff.outputs import WriteRecord
from omcore.handoff.records import CopyState, Epoch, Journal, Record
from omcore.types import JobId, NodeId


class ParticipantCore(StateMachine):
    """The state of `Participant`, for the actions of `source.py`, `dest.py`, `answers.py` and `takeover.py`."""

    __slots__ = (
        "aborted",
        "copy_dead",
        "endpoint",
        "dumped",
        "fresh",
        "granting",
        "heir",
        "incarnation",
        "invitation",
        "max_freeze_s",
        "notes",
        "parked",
        "promises",
        "reclaiming",
        "record",
        "tries",
        "why_back",
    )

    def __init__(
        self,
        job: JobId,
        me: NodeId,
        incarnation: bytes = b"",
        notes: frozenset[Epoch] = frozenset(),
        promises: frozenset[Epoch] = frozenset(),
        timing: Timing | None = None,
    ) -> None:
        super().__init__(job, me, timing or Timing())
        self.incarnation = incarnation
        self.notes = notes
        self.promises = promises
        self.granting: Epoch | None = None  # dest, READY: the note of its grant is on its way to the disk
        self.record: Record | None = None
        self.invitation: tuple[str, bytes, tuple[int, ...]] | None = None  # dest: address, key, criu
        self.endpoint: tuple[str, bytes] | None = None  # source: where to ship
        self.max_freeze_s = 10.0
        self.reclaiming = False  # source, SEALED: ask the dest to give it back
        self.why_back = ""  # source, SEALED: why, where that is not home's silence
        self.copy_dead = False  # source, SEALED: the stopped pod died
        self.aborted = False  # source, SEALED and killed: home rolled back, but the dest must void first
        self.dumped = False  # source, FROZEN or undone since: its images are whole
        self.parked = ""  # source, RUNNING: why its own images could not be restored, again and again
        self.tries = 0  # source, RUNNING: restores of its own images that failed
        self.heir: Journal | None = None  # J5 is being synced; all messages are ignored meanwhile
        self.fresh = b""  # random bytes that came with the message in hand

    @property
    def state(self) -> CopyState:
        """The state of the job's copy on this node."""
        return self.record.state if self.record else CopyState.GONE

    @property
    def held(self) -> Record:
        """This node's record of the job.  Use this only in states that have one."""
        if self.record is None:
            raise LocalProtocolError(f"no record of {self.job}")
        return self.record

    @property
    def hopeless(self) -> bool:
        """Whether a sealed source's pod died in a streamed move, whose images are useless without it."""
        return self.copy_dead and self.record is not None and self.record.part

    def roles_of(self, sender: NodeId, epoch: Epoch) -> frozenset[str]:
        """Return the roles that `sender` has for `epoch`: authority, peer or anyone."""
        roles = {"anyone"}
        r = self.record
        if r is not None:
            if sender == r.authority:
                roles.add("authority")
            stone = r.fate(epoch)
            if (r.move is not None and sender == r.peer) or (stone is not None and stone.peer == sender):
                roles.add("peer")
        return frozenset(roles)

    def write(self, record: Record) -> None:
        """Write the record.  Everything emitted later for this input happens after the write."""
        if self.state is not record.state:
            self._stop(Timer.INVITE, Timer.MAX_FREEZE, Timer.SILENT, Timer.FORGET)
            self.reclaiming = self.aborted = False
            self.why_back = ""
            self.invitation = None
            if record.state is CopyState.GONE:
                self._arm(Timer.FORGET, self.timing.forget_s)
        self.record = record
        self.emit(WriteRecord(record))

    def confirm(self, sender: NodeId, message: Message, said: Message) -> None:
        """Send the reply `said` to the job's home, and to a sender that named no session, which may be a new home."""
        self.send(self.held.authority, said)
        if message.session is None:
            self.send(sender, said)
