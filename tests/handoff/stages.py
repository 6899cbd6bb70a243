"""A move that stops where the test says, and a way to see that an input changes nothing."""

from omcore.handoff import Home, HomeState, Participant
from omcore.handoff.inputs import JournalSynced, PodPrepared, Received, StreamSealed
from omcore.handoff.messages import Go, Ready
from omcore.handoff.outputs import PreparePod, Send, SendSeal, WriteJournal
from omcore.handoff.records import Epoch
from tests.support.handoffkit import JOB, D, Room, S

MOVE = Epoch(0, 2)
LATER = Epoch(0, 4)
SESSION = b"d".ljust(16)
OTHER_SESSION = b"x" * 16


class Stage(Room):
    """`stuck` has kinds of messages that get lost, kinds of actions that never end, and syncs that do not return."""

    def __init__(self, *stuck, fail=(), streamed=False, locks=False, promised=False):
        self.stuck, self.locks, self.promised = set(stuck), locks, promised
        super().__init__(*fail, streamed=streamed)

    def do(self, node, outputs):
        for output in outputs:
            kind = type(output.message if isinstance(output, Send) else output)
            if (self.home.syncing if kind is WriteJournal else kind) in self.stuck:
                self.seen.append(output)
            else:
                super().do(node, [output])

    def work(self, node, output):
        match output:
            case PreparePod(session=session) if self.promised:
                self.tell(node, PodPrepared(session, "there", b"key", promised=True))
            case SendSeal(session=session):
                self.tell(D, StreamSealed(session, locks=self.locks, part=self.streamed))
            case _:
                super().work(node, output)

    def finish_sync(self, ok=True):
        self.tell_home(JournalSynced(self.home.sequence, ok, "" if ok else "EIO"))
        self.run()

    def all(self, kind):
        return [output for output in self.seen if isinstance(output, kind)]


def move_until(*stuck, **options):
    stage = Stage(*stuck, **options)
    stage.move()
    return stage


def in_doubt(kind=1):
    """1: the destination was rebooted after the commit.  2: the source was, while the move was rolled back."""
    stage = move_until(Go if kind == 1 else Ready)
    if kind == 2:
        stage.cut = {("h", S), ("d", S), ("s", D)}
        stage.wait(20)
    stage.reboot(D if kind == 1 else S)
    stage.stuck, stage.cut = set(), set()
    stage.wait(10)
    assert stage.home_is(HomeState.DOUBT1 if kind == 1 else HomeState.DOUBT2)
    return stage


def message(kind, **fields):
    """Of the first move, unless the fields say otherwise."""
    return kind(**{"job": JOB, "epoch": MOVE, "session": SESSION, **fields})


def got(sender, kind, **fields):
    return Received(sender, message(kind, **fields), b"f" * 16)


def unmoved(machine, event):
    """The outputs for an input that must leave the machine as it is."""
    before = _state(machine)
    outputs = machine.handle(event, 0.0)
    assert _state(machine) == before
    return outputs


def _state(machine: Home | Participant):
    names = (name for kind in type(machine).__mro__ for name in getattr(kind, "__slots__", ()))
    return {name: getattr(machine, name) for name in names if not name.startswith("_") and name != "fresh"}
