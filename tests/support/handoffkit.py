"""The real handoff machines of several nodes, driven step by step."""

from __future__ import annotations

from collections import deque
from typing import Any

from omcore.handoff import Home, HomeState, Participant
from omcore.handoff.inputs import (
    AllOutputDelivered,
    DumpDone,
    DumpFailed,
    EngineRestarted,
    Facts,
    JournalSynced,
    MoveRequested,
    Opened,
    PodFailed,
    PodPrepared,
    Received,
    RestoreDone,
    RestoreFailed,
    ResumeDone,
    ShipDone,
    StreamBroken,
    StreamSealed,
)
from omcore.handoff.messages import TO_HOME, TO_PARTICIPANT
from omcore.handoff.outputs import (
    AwaitOutput,
    MoveEnded,
    Output,
    PreparePod,
    Resume,
    Send,
    SendSeal,
    StartDump,
    StartRestore,
    StartShip,
    UndoFreeze,
    WriteJournal,
)
from omcore.handoff.records import CopyState, first_journal, first_record
from omcore.types import JobId, NodeId

JOB = JobId("1" * 32)
TOKEN = b"t" * 16
H, S, D = NodeId("h"), NodeId("s"), NodeId("d")
FATE = {"prepare", "dump", "ship", "restore", "sync"}


class Room:
    """Three nodes and a network in order; `fail` names what goes wrong, `cut` the (from, to) pairs that are cut."""

    def __init__(self, *fail: str, streamed: bool = False) -> None:
        assert set(fail) <= FATE
        self.streamed = streamed
        self.fail = set(fail)
        self.cut: set[tuple[str, str]] = set()
        self.now = 0.0
        self.mail: deque[tuple[NodeId, NodeId, Any]] = deque()
        self.seen: list[Output] = []
        self.said: list[str] = []
        self.home = Home(JOB, H)
        self.parts = {n: Participant(JOB, n) for n in (H, S, D)}
        record = first_record(JOB, H, TOKEN)
        self.do(S, self.parts[S].handle(EngineRestarted(record, Facts(pod=record.pod)), 0.0))
        self.tell_home(Opened(first_journal(JOB, S, TOKEN), new=True))

    def tell_home(self, event: Any) -> None:
        self.do(H, self.home.handle(event, self.now))

    def tell(self, node: NodeId, event: Any) -> None:
        self.do(node, self.parts[node].handle(event, self.now))

    def do(self, node: NodeId, outputs: list[Output]) -> None:
        for output in outputs:
            self.seen.append(output)
            if isinstance(output, Send):
                self.said.append(f"{node}>{output.to} {type(output.message).__name__}")
                if (node, output.to) not in self.cut:
                    self.mail.append((node, output.to, output.message))
            elif isinstance(output, WriteJournal) and output.sync:
                bad = "sync" in self.fail and output.journal.epoch.number == 2
                self.tell_home(JournalSynced(output.sequence, not bad, "EIO" if bad else ""))
            elif isinstance(output, AwaitOutput):
                self.tell_home(AllOutputDelivered())
            else:
                self.work(node, output)

    def work(self, node: NodeId, output: Output) -> None:
        """What a node's own driver would report."""
        match output:
            case PreparePod(session=s) if "prepare" in self.fail:
                self.tell(node, PodFailed(s, "no room", "free some memory"))
            case PreparePod(session=s):
                self.tell(node, PodPrepared(s, "10.0.0.1:1", b"key"))
            case StartDump(epoch=m) if "dump" in self.fail:
                self.tell(node, DumpFailed(m, "io_uring is in use", "run it without"))
            case StartDump(epoch=m):
                self.tell(node, DumpDone(m, part=self.streamed))
            case StartShip(dest=to, session=s) if "ship" in self.fail:
                self.tell(to, StreamBroken(s, "tmpfs is full"))
            case StartShip(epoch=m):
                self.tell(node, ShipDone(m))
            case SendSeal(session=s):
                record = self.parts[node].record
                assert record is not None
                assert record.peer is not None
                self.tell(record.peer, StreamSealed(s))
            case StartRestore(pod=pod) if "restore" in self.fail:
                self.tell(node, RestoreFailed(pod, "ran out of memory"))
            case StartRestore(pod=pod):
                self.tell(node, RestoreDone(pod))
            case Resume(pod=pod) | UndoFreeze(pod=pod):
                self.tell(node, ResumeDone(pod))

    def run(self) -> None:
        """Deliver all mail, in order."""
        while self.mail:
            self.deliver()

    def deliver(self) -> None:
        """The oldest mail."""
        sender, to, message = self.mail.popleft()
        if to == H and isinstance(message, TO_HOME):
            self.tell_home(Received(sender, message))
        if isinstance(message, TO_PARTICIPANT):
            self.tell(to, Received(sender, message, b"%-16s" % to.encode()))

    def wait(self, seconds: float) -> None:
        """Let time pass, tick by tick."""
        until = self.now + seconds
        while True:
            due = [m.deadline for m in (self.home, *self.parts.values()) if m.deadline is not None]
            if not due or min(due) > until:
                break
            self.now = max(self.now, *[min(due)])
            self.do(H, self.home.tick(self.now))
            for name, part in self.parts.items():
                self.do(name, part.tick(self.now))
            self.run()
        self.now = until

    def home_is(self, state: HomeState) -> bool:
        return self.home.state is state

    def move(self, **options) -> None:
        self.tell_home(MoveRequested(D, ticket="T", **options))
        self.run()

    def reboot(self, node: NodeId) -> None:
        self.parts[node] = Participant(JOB, node, incarnation=b"new")

    @property
    def ended(self) -> MoveEnded:
        return [o for o in self.seen if isinstance(o, MoveEnded)][-1]

    def runs_at(self, node: NodeId, number: int) -> bool:
        record = self.parts[node].record
        journal = self.home.book
        here = record is not None and record.state is CopyState.RUNNING and record.resumed
        return here and record is not None and record.epoch == journal.epoch == (0, number) and journal.owner == node
