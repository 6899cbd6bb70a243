"""Explores the real handoff machines: every order of messages, faults and timers within bounds, breadth first.

The network is the set of all messages ever sent: any of them may arrive at any time, again or never.  That is loss,
repeat, reorder and delay at once.  A crash may fall between any two outputs of one input.  Time is abstract: a timer
that is armed may fire whenever it likes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from omcore.handoff import Home, HomeState, Participant, Timer
from omcore.handoff.inputs import (
    AllOutputDelivered,
    Attested,
    CancelRequested,
    Carried,
    Carry,
    CheckRunner,
    CopyDied,
    Decision,
    DumpDone,
    DumpFailed,
    EngineRestarted,
    Facts,
    GrantNoted,
    HomeClaimed,
    JobExited,
    JournalSynced,
    LocksReleased,
    MoveRequested,
    Opened,
    PodFailed,
    PodPrepared,
    Received,
    RestoreDone,
    RestoreFailed,
    ResumeDone,
    ShipDone,
    ShipFailed,
    StreamBroken,
    StreamSealed,
    TakeOver,
)  # fmt: skip
from omcore.handoff.machine import StateMachine, Timing
from omcore.handoff.messages import FROM_AUTHORITY, TO_HOME, TO_PARTICIPANT, Message
from omcore.handoff.outputs import (
    BecomeHome,
    ClaimHome,
    DeleteImages,
    KillPod,
    PreparePod,
    ReleaseLocks,
    Resume,
    Send,
    SendSeal,
    StartRestore,
    UndoFreeze,
    WriteJournal,
    WriteRecord,
)  # fmt: skip
from omcore.handoff.records import (
    FIRST,
    CopyState,
    End,
    Epoch,
    How,
    Journal,
    Phase,
    Record,
    first_journal,
    first_record,
)  # fmt: skip
from omcore.handoff.takeover import may_take, receivers
from omcore.types import JobId, NodeId, replace

JOB = JobId("0" * 32)
TOKEN = b"t" * 16
Pods = tuple[tuple[Epoch, str], ...]  # name, "empty" | "restoring" | "stopped" | "running"
EFFECTS = (
    Send, WriteRecord, WriteJournal, PreparePod, KillPod, DeleteImages, SendSeal, StartRestore, Resume, UndoFreeze,
    ClaimHome, BecomeHome, ReleaseLocks,
)  # fmt: skip


class Violation(AssertionError):
    """An invariant does not hold; the text ends with the way to it."""


class Bounds(msgspec.Struct, frozen=True):
    """How much may happen."""

    home: str = "h"
    source: str = "s"
    moves: tuple[str, ...] = ("d",)
    engine_crashes: int = 0
    node_crashes: int = 0
    sync_failures: int = 0
    deaths: int = 0  # of a stopped copy
    exits: int = 0
    failures: int = 0  # dump, ship, restore, invitation
    cancels: int = 0
    decisions: int = 0
    oaths: int = 0  # a person's word in place of a proof: true, unless `liar`
    takeovers: int = 0  # who runs it becomes its home
    drops: int = 0  # a person gives up a job whose owner is not heard of, or that is lost by somebody's word
    liar: bool = False
    locks: bool = False  # only one pod at a time: kill, then restore
    part: bool = False  # a streamed move: the dest's images are of use only with the source's copy
    noted: bool = False  # a dest's disk hears of a grant before the copy runs
    crashing: str = "hsd"  # which nodes may crash
    eager: bool = False  # local acts end at once (crashes still come between): far fewer orders
    shortest: bool = False  # breadth first: slower, but the way to a violation is a shortest one
    max_states: int = 2_000_000

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(sorted({self.home, self.source, *self.moves}))


BUDGETS = ("moved", "engine_crashes", "node_crashes", "sync_failures", "deaths", "exits", "failures", "cancels",
           "decisions", "oaths", "takeovers", "drops")  # fmt: skip


class Ghost(msgspec.Struct, frozen=True):
    """What only the checker knows."""

    ran: Epoch = FIRST  # highest under which anything was resumed, or went on when it was taken over
    ran_at: str = ""
    granted: Epoch = FIRST  # highest that a record announced as running
    exited: bool = False
    decided: bool = False
    dropped: bool = False
    rebooted: frozenset[str] = frozenset()  # went down since the freeze of the last move could begin
    voided: frozenset[bytes] = frozenset()  # sessions that a dest gave back
    took: frozenset[str] = frozenset()  # made themselves the home: more than a reboot must be sworn of them
    process: str = ""  # what became of the process that a part was: "deputy", or it "stays"


class Node(NamedTuple):
    """One node: its participant and record (as numbers), its pods, its tmpfs."""

    machine: int
    record: int
    pods: Pods = ()
    images: frozenset[Epoch] = frozenset()
    draws: int = 0  # sessions drawn
    promises: frozenset[Epoch] = frozenset()  # on its disk, as the next
    notes: frozenset[Epoch] = frozenset()
    unlocked: Epoch | None = None  # a stopped pod that has released its locks
    unlocking: bool = False  # and the machine has yet to hear it


class Office(NamedTuple):
    """The home machine of a node and its journal (as numbers; the number of None: there is none)."""

    machine: int
    durable: int
    unsynced: tuple[int, ...] = ()


class World(NamedTuple):
    """One state of everything; offices, nodes and the ghost are numbers (`Explorer.thing`)."""

    offices: tuple[int, ...]
    nodes: tuple[int, ...]
    net: int
    left: tuple[int, ...]
    ghost: int

    def sent(self, net: int) -> World:
        """The same with other messages; `_replace` takes three times as long, and this is what happens most."""
        return World(self.offices, self.nodes, net, self.left, self.ghost)


SPEAKS = Timing(reminders=())
"""All is said at once: a message may arrive as late as it likes, so that covers those that are said later."""
_SKIP = {"_out", "_now", "_jitter", "_spoken", "_step_s", "timing", "sequence", "timers"}


def _slots(kind: type[StateMachine]) -> tuple[str, ...]:
    names = [name for cls in kind.__mro__ for name in getattr(cls, "__slots__", ())]
    return tuple(sorted(set(names) - _SKIP))


class Explorer:
    """Search over `World`s from one start, with the transitions of the machines memoised."""

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.names = bounds.nodes
        self._ids: dict[Any, int] = {}
        self._things: list[Any] = []
        self._memo: dict[tuple[int, Any], tuple[int, tuple[Any, ...]]] = {}
        self._bits: dict[Any, int] = {}
        self._mail: list[tuple[str, str, Any]] = []  # to, sender, message or seal's session
        self._label: list[tuple[int, str, bool, bool]] = []  # node, text, for home, for the participant
        self._interned: dict[Any, Any] = {}
        self.home_slots = _slots(Home)
        self.part_slots = _slots(Participant)
        self._places = {
            kind: {name: n for n, name in enumerate(slots, 2)}
            for kind, slots in ((Home, self.home_slots), (Participant, self.part_slots))
        }
        self._facts: dict[Any, list[tuple[str, Any, Any]]] = {}
        self.parents: dict[World, tuple[World, str] | None] = {}
        self._homes: dict[tuple[int, ...], tuple[tuple[str, int], ...]] = {}
        self._generations: dict[int, int | None] = {}
        self._takers: dict[tuple[int, int | None], tuple[bool, bool]] = {}
        self.nothing = self.intern(None)
        self.vacant = self.intern(Office(self.nothing, self.nothing))

    # ---- machines as numbers

    def intern(self, thing: Any) -> int:
        found = self._ids.get(thing)
        if found is None:
            found = self._ids[thing] = len(self._things)
            self._things.append(thing)
        return found

    def thing(self, number: int) -> Any:
        return self._things[number]

    def node(self, world: World, i: int) -> Node:
        found: Node = self._things[world.nodes[i]]
        return found

    def held(self, world: World, i: int) -> Record | None:
        found: Record | None = self._things[self.node(world, i).record]
        return found

    def ghost(self, world: World) -> Ghost:
        found: Ghost = self._things[world.ghost]
        return found

    def haunt(self, world: World, **changes: Any) -> World:
        return world._replace(ghost=self.intern(replace(self.ghost(world), **changes)))

    def office(self, world: World, i: int) -> Office:
        found: Office = self._things[world.offices[i]]
        return found

    def homes(self, world: World) -> tuple[tuple[str, int], ...]:
        """Names of the nodes that have a home machine, and the machines."""
        found = self._homes.get(world.offices)
        if found is None:
            machines = ((name, self._things[one].machine) for name, one in zip(self.names, world.offices, strict=True))
            found = self._homes[world.offices] = tuple((n, m) for n, m in machines if m != self.nothing)
        return found

    def generation(self, office: int) -> int | None:
        """Of the home machine of an office; None: there is none."""
        if office not in self._generations:
            machine = self._things[office].machine
            journal = None if machine == self.nothing else self.value(machine, "journal")
            self._generations[office] = None if journal is None else journal.generation
        return self._generations[office]

    def appoint(self, world: World, i: int, **changes: Any) -> World:
        number = self.intern(self.office(world, i)._replace(**changes))
        offices = (*world.offices[:i], number, *world.offices[i + 1 :])
        return World(offices, world.nodes, world.net, world.left, world.ghost)

    def change(self, world: World, i: int, **changes: Any) -> World:
        number = self.intern(self.node(world, i)._replace(**changes))
        nodes = (*world.nodes[:i], number, *world.nodes[i + 1 :])
        return World(world.offices, nodes, world.net, world.left, world.ghost)

    def _freeze(self, machine: StateMachine) -> int:
        slots = self.home_slots if isinstance(machine, Home) else self.part_slots
        timers = tuple(sorted(t for t, _ in machine.timers if t not in (Timer.RESEND, Timer.FORGET)))
        return self.intern((type(machine), timers, *(getattr(machine, s) for s in slots)))

    def thaw(self, number: int) -> Any:
        kind, timers, *values = self._things[number]
        machine: StateMachine = kind(JOB, NodeId(""))
        for name, value in zip(self.home_slots if kind is Home else self.part_slots, values, strict=True):
            setattr(machine, name, value)
        machine.timers = tuple((t, 0.0) for t in timers)
        machine.timing = SPEAKS
        if not (isinstance(machine, Home) and machine.journal is None):
            machine._spoken = tuple(machine.voice())
        return machine

    def step(self, number: int, key: Any, event: Any = None) -> tuple[int, tuple[Any, ...]]:
        """New number and outputs; `key` is the event or stands for it."""
        found = self._memo.get((number, key))
        if found is None:
            machine = self.thaw(number)
            event = key if event is None else event
            if isinstance(event, Timer):
                machine._begin(0.0, 0.0)
                machine._stop(event)
                machine.expired(event)
                out = machine._finish()
            else:
                out = machine.handle(event, 0.0)
            kept = tuple(self._compile(machine.me, o) for o in out if isinstance(o, EFFECTS))
            found = self._memo[number, key] = (self._freeze(machine), kept)
        return found

    def _compile(self, me: str, output: Any) -> Any:
        match output:
            case Send(to, message):
                return 1 << self._bit(to, me, message)
            case WriteRecord(record):
                return ("record", self.intern(record))
            case WriteJournal(_, journal, _):
                return ("journal", self.intern(journal))
            case ClaimHome(journal):
                return ("claim", self.intern(journal))
            case BecomeHome(journal):
                return ("become", self.intern(journal))
        return output

    def _bit(self, to: str, sender: str, what: Any) -> int:
        mail = (to, sender, what)
        bit = self._bits.get(mail)
        if bit is None:
            bit = self._bits[mail] = len(self._mail)
            self._mail.append(mail)
            self._label.append(self._describe_mail(mail))
        return bit

    def _describe_mail(self, mail: tuple[str, str, Any]) -> tuple[int, str, bool, bool]:
        to, sender, what = mail
        i = self.names.index(to)
        if isinstance(what, bytes):
            return i, f"{sender} => {to}: seal", False, False
        generation = f"{what.epoch.generation}." if what.epoch.generation else ""
        text = f"{sender} -> {to}: {type(what).__name__}{generation}{what.epoch.number}"
        return i, text, isinstance(what, TO_HOME + FROM_AUTHORITY), isinstance(what, TO_PARTICIPANT)

    def takers(self, world: World, bit: int) -> tuple[bool, bool]:
        """Whether a message goes to the home machine of its node, and to the participant there."""
        i, _, for_home, for_part = self._label[bit]
        if not (for_home or for_part):
            return False, False
        key = bit, self.generation(world.offices[i])
        found = self._takers.get(key)
        if found is None:
            found = self._takers[key] = receivers(self._mail[bit][2], key[1])
        return found

    # ---- the start

    def start(self) -> World:
        b = self.bounds
        journal = first_journal(JOB, NodeId(b.source), TOKEN)
        home = self._freeze(Home(JOB, NodeId(b.home)))
        nodes = []
        nothing = self.nothing
        for name in self.names:
            machine = self._freeze(Participant(JOB, NodeId(name)))
            node = Node(machine, nothing)
            if name == b.source:
                record = first_record(JOB, NodeId(b.home), TOKEN)
                machine, _ = self.step(machine, EngineRestarted(record, Facts(pod=record.pod)))
                node = Node(machine, self.intern(record), ((record.pod, "running"),))
            nodes.append(self.intern(node))
        left = (0, *(getattr(b, name) for name in BUDGETS[1:]))
        ghost = self.intern(Ghost(ran_at=b.source))
        office = self.intern(Office(home, self.intern(journal)))
        offices = tuple(office if name == b.home else self.vacant for name in self.names)
        world = World(offices, tuple(nodes), 0, left, ghost)
        world = self._home(world, b.home, Opened(journal, new=True))[0]
        return self._synced(world, b.home, ok=True)

    # ---- carrying out outputs

    def _home(self, world: World, name: str, key: Any, event: Any = None) -> list[World]:
        """All worlds after a home took an event: whole, and cut short by a crash after each output."""
        i = self.names.index(name)
        machine = self.office(world, i).machine
        number, out = self.step(machine, key, event)
        if number == machine and not out:
            return [world]
        return self._perform(self.appoint(world, i, machine=number), name, out)

    def _part(self, world: World, name: str, key: Any, event: Any = None) -> list[World]:
        if key is None:  # the world changed, and the machine has not heard of it
            return [world]
        i = self.names.index(name)
        machine = self.node(world, i).machine
        number, out = self.step(machine, key, event)
        if number == machine and not out:
            return [world]
        return self._perform(self.change(world, i, machine=number), name, out)

    def _perform(self, world: World, name: str, out: tuple[Any, ...]) -> list[World]:
        cut: list[World] = []
        if all(type(one) is int for one in out) and not (world.left[1] or world.left[2]):
            net = world.net
            for one in out:
                net |= one
            return [world.sent(net)]
        for n, output in enumerate(out):
            if n and (world.left[1] or world.left[2]):
                cut += self._crashes(world, name)
            world = self._effect(world, name, output)
        return [world, *cut]

    def _effect(self, world: World, name: str, output: Any) -> World:
        i = self.names.index(name)
        node = self.node(world, i)
        match output:
            case int():
                return world.sent(world.net | output)
            case ("record", number):
                return self._record(world, i, number)
            case ("journal", number):
                self._check_end(world, i, self.thing(number))
                if (move := self.thing(number).move) and move.phase is Phase.FREEZE:
                    world = self.haunt(world, rebooted=frozenset())
                return self.appoint(world, i, unsynced=(*self.office(world, i).unsynced, number))
            case ("claim", number):
                # The old machine of this node goes: only one may write the file.
                unsynced = (*self.office(world, i).unsynced, number)
                world = self.haunt(world, took=self.ghost(world).took | {name})
                return self.appoint(world, i, machine=self.nothing, unsynced=unsynced)
            case ("become", number):
                fresh = self._freeze(Home(JOB, NodeId(name)))
                machine, opened = self.step(fresh, Opened(self.thing(number), new=True))
                world = self.appoint(world, i, machine=machine)
                for one in opened:
                    world = self._effect(world, name, one)
                return world
            case PreparePod(pod=pod):
                return self.change(world, i, pods=(*node.pods, (pod, "empty")), draws=node.draws + 1)
            case KillPod(_, pod):
                return self._kill(world, i, pod)
            case ReleaseLocks(_, pod, _):
                return self.change(world, i, unlocked=pod, unlocking=True)
            case DeleteImages(_, epoch):
                return self._delete(world, i, epoch)
            case SendSeal(_, _, session):
                record = self.held(world, i)
                if record is None or record.state is not CopyState.SEALED or record.peer is None:
                    raise Violation("SEAL before its record")
                return world.sent(world.net | 1 << self._bit(record.peer, name, session))
            case StartRestore(_, pod, _):
                rest = tuple(p for p in node.pods if p[0] != pod)
                return self.change(world, i, pods=(*rest, (pod, "restoring")))
            case Resume(_, pod) | UndoFreeze(_, pod, _):
                return self._resume(world, i, pod)
        raise AssertionError(output)

    def _record(self, world: World, i: int, number: int) -> World:
        world = self.change(world, i, record=number)
        record: Record = self.thing(number)
        if record.session and self._gave_back(world, i, record):
            world = self.haunt(world, voided=self.ghost(world).voided | {record.session})
        if record.state is CopyState.RUNNING and record.epoch > self.ghost(world).granted:
            world = self.haunt(world, granted=record.epoch)
        if record.epoch.generation and record.epoch.number == 1 and record.epoch > self.ghost(world).ran:
            world = self.haunt(world, ran=record.epoch, ran_at=self.names[i])
        return world

    def _gave_back(self, world: World, i: int, record: Record) -> bool:
        """Only where somebody may say so: fewer states else."""
        return bool(self.bounds.oaths) and record.state is CopyState.VOID

    def _resume(self, world: World, i: int, pod: Epoch) -> World:
        node, record = self.node(world, i), self.held(world, i)
        state = dict(node.pods).get(pod)
        if state not in ("stopped", "running"):
            return world
        if record is None or record.state is not CopyState.RUNNING or record.pod != pod:
            raise Violation("resume before its record")
        world = self.change(world, i, pods=tuple((p, "running" if p == pod else s) for p, s in node.pods))
        world = self.change(world, i, unlocked=None, unlocking=False)
        n, ghost = record.epoch, self.ghost(world)
        if (
            ghost.ran >= Epoch(n.generation, n.number - n.number % 2)
            and (ghost.ran, ghost.ran_at) != (n, self.names[i])
            and not ghost.decided
        ):
            raise Violation(f"I3: {self.names[i]} resumes under {n}, but {ghost.ran_at} ran under {ghost.ran}")
        return self.haunt(world, ran=n, ran_at=self.names[i])

    def _kill(self, world: World, i: int, pod: Epoch) -> World:
        node, record = self.node(world, i), self.held(world, i)
        state = dict(node.pods).get(pod)
        if state is None:
            return world
        if state == "running" and not (record and record.state is CopyState.ENDED):
            raise Violation("a running pod is killed")
        sealed = record and record.state is CopyState.SEALED and pod == record.pod
        if record and sealed and record.move and not (record.killed and not record.part and record.move in node.images):
            self._check_destroy(world, record.move, "sealed copy")
        return self.change(world, i, pods=tuple(p for p in node.pods if p[0] != pod))

    def _delete(self, world: World, i: int, epoch: Epoch) -> World:
        node, record = self.node(world, i), self.held(world, i)
        if epoch not in node.images:
            return world
        # The images of a streamed move are worth nothing without the source's copy.
        useless = record is not None and record.part and (record.state is CopyState.GONE or not node.pods)
        if not useless and (not record or record.state not in (CopyState.ENDED, CopyState.FROZEN)):
            self._check_destroy(world, epoch, "images")
        return self.change(world, i, images=node.images - {epoch})

    def _check_destroy(self, world: World, m: Epoch, what: str) -> None:
        ghost = self.ghost(world)
        if max(ghost.ran, ghost.granted) >= m or ghost.dropped or self._over(world):
            return
        raise Violation(f"I6: {what} of {m.number} destroyed, but nobody ran under it")

    def _over(self, world: World) -> bool:
        """Whether the job's end is durable somewhere."""
        journals = [self.thing(self.thing(office).durable) for office in world.offices]
        ends = [journal.end for journal in journals if journal is not None]
        return any(end is not None and end.how is not How.SUPERSEDED for end in ends)

    def _check_end(self, world: World, i: int, journal: Journal) -> None:
        end, known = journal.end, self.thing(self.office(world, i).durable)
        if end is None or (known is not None and known.end is not None):
            return
        if end.how in (How.EXITED, How.KILLED) and not self.ghost(world).exited:
            raise Violation("an end is reported, but the job did not end")
        if end.how is How.LOST and (held := self._holder(world)):
            raise Violation(f"I2: declared lost, but {held}")

    def _holder(self, world: World) -> str:
        ghost = self.ghost(world)
        for i, name in enumerate(self.names):
            node, record = self.node(world, i), self.held(world, i)
            if any(s == "running" for _, s in node.pods):
                return f"it runs at {name}"
            if record is None or record.move is None:
                continue
            past = max(ghost.ran, ghost.granted) >= record.move
            if not past and record.state is CopyState.SEALED and (record.move in node.images or node.pods):
                return f"{name} holds its sealed copy"
            if not past and node.images and record.state is not CopyState.INVITED and not record.part:
                return f"{name} holds its images"
        return ""

    # ---- crashes

    def _spend(self, world: World, budget: str) -> World | None:
        i = BUDGETS.index(budget)
        if world.left[i] <= 0:
            return None
        return world._replace(left=(*world.left[:i], world.left[i] - 1, *world.left[i + 1 :]))

    def _crashes(self, world: World, name: str) -> list[World]:
        found: list[World] = []
        if name not in self.bounds.crashing:
            return found
        if (after := self._spend(world, "engine_crashes")) is not None:
            found += self._engine_crash(after, name)
        if (after := self._spend(world, "node_crashes")) is not None:
            found += self._node_crash(after, name)
        return found

    def _engine_crash(self, world: World, name: str) -> list[World]:
        i = self.names.index(name)
        node, record = self.node(world, i), self.held(world, i)
        alive = tuple(p for p in node.pods if p[1] in ("stopped", "running"))
        world = self.change(world, i, machine=self._reborn(name, node), pods=alive)
        whole = max(node.images, default=None)
        facts = Facts(pod=alive[-1][0] if alive else None, images=whole)
        if record is not None:
            wanted = [p for p, _ in alive if p == record.pod]
            facts = replace(facts, pod=wanted[0] if wanted else facts.pod)
        worlds = [world]
        office = self.office(world, i)
        journal = self.thing(office.unsynced[-1] if office.unsynced else office.durable)
        if journal is not None and record is not None and may_take(record, NodeId(name)):
            facts = replace(facts, heir=journal if journal.generation > record.generation else None)
        if facts.heir is None and journal is not None:
            worlds = self._open(world, name, journal)
        out: list[World] = []
        for w in worlds:
            out += self._part(w, name, EngineRestarted(record, facts))
        return out

    def _reborn(self, name: str, node: Node) -> int:
        return self._freeze(Participant(JOB, NodeId(name), notes=node.notes, promises=node.promises))

    def _node_crash(self, world: World, name: str) -> list[World]:
        i = self.names.index(name)
        fresh = self._reborn(name, self.node(world, i))
        world = self.change(world, i, machine=fresh, record=self.intern(None), pods=(), images=frozenset())
        if self.bounds.oaths:
            world = self.haunt(world, rebooted=self.ghost(world).rebooted | {name})
        if world.offices[i] == self.vacant:
            return [world]
        found: list[World] = []
        office = self.office(world, i)
        for read in {office.durable, *office.unsynced}:
            if read == self.nothing:
                found.append(self.appoint(world, i, machine=self.nothing, durable=read, unsynced=()))
            else:
                found += self._open(self.appoint(world, i, durable=read, unsynced=()), name, self.thing(read))
        return found

    def _open(self, world: World, name: str, journal: Journal) -> list[World]:
        i = self.names.index(name)
        world = self.appoint(world, i, machine=self._freeze(Home(JOB, NodeId(name))))
        return self._home(world, name, Opened(journal))

    def _durable(self, world: World, i: int) -> World:
        """The last journal write of a node has reached its disk."""
        office = self.office(world, i)
        return self.appoint(world, i, durable=office.unsynced[-1], unsynced=()) if office.unsynced else world

    def _synced(self, world: World, name: str, ok: bool) -> World:
        return self._synced_all(world, name, ok)[0]

    def _synced_all(self, world: World, name: str, ok: bool) -> list[World]:
        if ok:
            world = self._durable(world, self.names.index(name))
        return self._home(world, name, JournalSynced(0, ok, "" if ok else "EIO"))

    # ---- what may happen next

    def next(self, world: World) -> Iterator[tuple[str, World]]:
        if self.bounds.eager and (acts := list(self._acts(world))):
            yield from acts
            for name in self.names:
                for after in self._crashes(world, name):
                    yield f"{name}: crash", after
            return
        yield from self._deliveries(world)
        for name, machine in self.homes(world):
            yield from self._home_events(world, name, machine)
        yield from self._takeovers(world)
        for i, name in enumerate(self.names):
            for what, event, changed in self._local(world, i):
                for after in self._part(changed, name, event):
                    yield f"{name}: {what}", after
            for after in self._crashes(world, name):
                yield f"{name}: crash", after

    def _acts(self, world: World) -> Iterator[tuple[str, World]]:
        """The first local act that can end now, however it may end; nothing if there is none."""
        for name, machine in self.homes(world):
            if self.value(machine, "syncing") is not None:
                yield from self._home_events(world, name, machine)
                return
        for i, name in enumerate(self.names):
            acts = [a for a in self._local(world, i) if not a[0].startswith(("timer", "job", "stopped", "stream"))]
            if acts:
                for what, event, changed in acts:
                    for after in self._part(changed, name, event):
                        yield f"{name}: {what}", after
                return

    def _deliveries(self, world: World) -> Iterator[tuple[str, World]]:
        rest = world.net
        while rest:
            low = rest & -rest
            rest ^= low
            yield from self.deliver(world, low.bit_length() - 1)

    def deliver(self, world: World, bit: int) -> list[tuple[str, World]]:
        """One message to home and, apart from it, to the participant; nothing if nothing would change."""
        i, text, could_home, could_part = self._label[bit]
        for_home, for_part = self.takers(world, bit)
        found: list[tuple[str, World]] = []
        if for_home and self._matters(world, self.office(world, i).machine, bit, bit):
            found += [(text, after) for after in self._home(world, self.names[i], bit)]
        if for_part:
            node: Node = self._things[world.nodes[i]]
            key = bit + (node.draws << 32)
            if self._matters(world, node.machine, key, bit):
                found += [(text + " (p)", after) for after in self._part(world, self.names[i], key)]
        if not could_home and not could_part:
            found += self._seal(world, i, bit, text)
        return found

    def _matters(self, world: World, machine: int, key: int, bit: int) -> bool:
        made = self._memo.get((machine, key))
        if made is None:
            to, sender, what = self._mail[bit]
            session = f"{to}{key >> 32}".ljust(16).encode()
            made = self.step(machine, key, Received(NodeId(sender), what, session))
        number, out = made
        if number != machine:
            return True
        net = world.net
        return any(type(one) is not int or one & net != one for one in out)

    def _seal(self, world: World, i: int, bit: int, text: str) -> list[tuple[str, World]]:
        record, session = self.held(world, i), self._mail[bit][2]
        if record is None or record.state is not CopyState.INVITED or record.session != session:
            return []
        changed = self.change(world, i, images=self.node(world, i).images | {record.pod})
        sealed = StreamSealed(session, self.bounds.locks, self.bounds.part)
        return [(text, after) for after in self._part(changed, self.names[i], sealed)]

    def value(self, number: int, name: str) -> Any:
        thing = self._things[number]
        return thing[self._places[thing[0]][name]]

    def timers(self, number: int) -> tuple[Timer, ...]:
        found: tuple[Timer, ...] = self._things[number][1]
        return found

    def _home_events(self, world: World, name: str, h: int) -> Iterator[tuple[str, World]]:
        if self.value(h, "syncing") is not None:
            for after in self._synced_all(world, name, ok=True):
                yield f"{name}: synced", after
            if (spent := self._spend(world, "sync_failures")) is not None:
                for after in self._synced_all(spent, name, ok=False):
                    yield f"{name}: sync failed", after
        else:
            for timer in self.timers(h):
                for after in self._home(world, name, timer):
                    yield f"{name}: timer {timer}", after
            if self.value(h, "ending") is not None:
                for after in self._home(world, name, AllOutputDelivered()):
                    yield f"{name}: delivered", after
        yield from self._people(world, name, h)
        yield from self._oaths(world, name)

    def _takeovers(self, world: World) -> Iterator[tuple[str, World]]:
        """Whoever runs the job, or saw it end, is told to become its home."""
        spent = self._spend(world, "takeovers")
        if spent is None:
            return
        for i, name in enumerate(self.names):
            machine = self.node(world, i).machine
            if may_take(self.held(world, i), NodeId(name)) and self.value(machine, "heir") is None:
                for after in self._part(spent, name, TakeOver()):
                    yield f"{name}: take over", after

    def _people(self, world: World, name: str, h: int) -> Iterator[tuple[str, World]]:
        moved, state = world.left[0], self.value(h, "state")
        if moved < len(self.bounds.moves) and state is HomeState.IDLE:
            spent = world._replace(left=(moved + 1, *world.left[1:]))
            for after in self._home(spent, name, MoveRequested(NodeId(self.bounds.moves[moved]))):
                yield f"{name}: move to {self.bounds.moves[moved]}", after
        if state not in (HomeState.IDLE, HomeState.CLOSED) and (w := self._spend(world, "cancels")) is not None:
            for after in self._home(w, name, CancelRequested()):
                yield f"{name}: cancel", after
        if state in (HomeState.DOUBT1, HomeState.DOUBT2):
            for choice in ("rerun", "salvage", "drop"):
                if (w := self._spend(world, "decisions")) is not None:
                    yield from self.decide(w, name, choice)
        if state in (HomeState.IDLE, HomeState.CLOSED) and (w := self._spend(world, "drops")) is not None:
            yield from self.decide(w, name, "drop")
        if state is HomeState.IDLE and world.left[2] < self.bounds.node_crashes and not self.value(h, "asking_runner"):
            for after in self._home(world, name, CheckRunner()):
                yield f"{name}: check owner", after

    def _oaths(self, world: World, home: str) -> Iterator[tuple[str, World]]:
        """Somebody swears that a node went down, or carries a word from the dest to the source."""
        spent = self._spend(world, "oaths")
        if spent is None:
            return
        ghost = self.ghost(world)
        for name in sorted(ghost.rebooted - ghost.took) if not self.bounds.liar else self.names:
            for after in self._home(spent, home, Attested(NodeId(name))):
                yield f"{home}: {name} is off", after
        for i, name in enumerate(self.names):
            record = self.held(world, i)
            if record is None or record.session is None:
                continue
            if record.state in (CopyState.RESTORING, CopyState.READY):
                for after in self._part(spent, name, Carried(Carry.VOID)):
                    yield f"{name}: void, by a person", after
            if record.state is CopyState.SEALED and (self.bounds.liar or record.session in ghost.voided):
                for after in self._part(spent, name, Carried(Carry.VOIDED, record.session)):
                    yield f"{name}: voided, by a person", after

    def decide(self, world: World, name: str, choice: str) -> Iterator[tuple[str, World]]:
        world = self.haunt(world, decided=True, dropped=self.ghost(world).dropped or choice == "drop")
        for after in self._home(world, name, Decision(choice)):
            yield f"{name}: {choice}", after

    def _local(self, world: World, i: int) -> Iterator[tuple[str, Any, World]]:
        """Facts that the node's own driver may report now: (text, input, world with the fact).

        They have nothing to do with the network and the other nodes, so they are found out once.
        """
        offices, nodes, net, left, ghost = world
        key = i, offices[i], nodes[i], left, ghost
        found = self._facts.get(key)
        if found is None:
            found = self._facts[key] = [
                (what, event, (after.offices[i], after.nodes[i], after.left, after.ghost))
                for what, event, after in self._find_local(world, i)
            ]
        for what, event, (office, node, left_then, ghost_then) in found:
            there = (*offices[:i], office, *offices[i + 1 :])
            yield what, event, World(there, (*nodes[:i], node, *nodes[i + 1 :]), net, left_then, ghost_then)

    def _find_local(self, world: World, i: int) -> Iterator[tuple[str, Any, World]]:
        node = self.node(world, i)
        for timer in self.timers(node.machine):
            yield f"timer {timer}", timer, world
        yield from self._deaths(world, i)
        if self.value(node.machine, "heir") is not None and Timer.CLAIM not in self.timers(node.machine):
            yield "claimed", HomeClaimed(True), self._durable(world, i)
            if (spent := self._spend(world, "sync_failures")) is not None:
                yield "not claimed", HomeClaimed(False, "EIO"), spent
        if (granting := self.value(node.machine, "granting")) is not None:
            noted = self.change(world, i, notes=node.notes | {granting})
            yield "noted", GrantNoted(granting, True), noted
            yield "noted, unheard as yet", None, noted
            if (spent := self._spend(world, "sync_failures")) is not None:
                yield "not noted", GrantNoted(granting, False), spent
        r: Record | None = self.value(node.machine, "record")
        if r is None or r.move is None:
            return
        if r.state is CopyState.SEALED and r.killed and not self.value(node.machine, "copy_dead"):
            if not r.part:
                yield "buried", CopyDied(r.pod), world
            elif node.unlocking:
                heard = self.change(world, i, unlocking=False)
                yield "unlocked", LocksReleased(r.move), heard
                if spent := self._spend(heard, "failures"):
                    yield "not unlocked", LocksReleased(r.move, "no"), spent
        pods = dict(node.pods)
        failing = self._spend(world, "failures")
        if r.state is CopyState.FROZEN:
            yield from self._frozen(world, i, r, pods)
        elif r.state is CopyState.INVITED and r.session:
            if self.value(node.machine, "invitation") is None:
                promises = node.promises | {r.move} if self.bounds.noted else node.promises
                promised = self.change(world, i, promises=promises)
                yield "pod", PodPrepared(r.session, "a", b"k", promised=self.bounds.noted), promised
                if failing:
                    yield "no pod", PodFailed(r.session, "no room"), failing
            elif failing:
                yield "stream broken", StreamBroken(r.session, "broken"), failing
        for pod, state in node.pods:
            if state == "restoring":
                done = self.change(world, i, pods=self._set(node, pod, "stopped"))
                yield "restored", RestoreDone(pod), done
                if failing:
                    gone = self.change(failing, i, pods=self._set(node, pod, None))
                    yield "restore failed", self._restore_failed(gone, i, pod), gone
        if r.state is CopyState.RUNNING and not r.resumed and not r.rebuild:
            if pods.get(r.pod) == "running":
                yield "resumed", ResumeDone(r.pod), world
            elif r.pod not in pods:
                yield from self._not_resumed(world, i, r)

    def _not_resumed(self, world: World, i: int, r: Record) -> Iterator[tuple[str, Any, World]]:
        """The pod was dead when it was to be let go; a driver that let nothing of it go may know so."""
        ghost = self.ghost(world)
        if (ghost.ran, ghost.ran_at) != (r.epoch, self.names[i]):
            yield "was dead before its resume", CopyDied(r.pod, untouched=True), world
        yield "resume failed", CopyDied(r.pod), self._ended_ghost(world)

    def _restore_failed(self, world: World, i: int, pod: Epoch) -> RestoreFailed:
        return RestoreFailed(pod, "no memory")

    def _ended_ghost(self, world: World) -> World:
        return self.haunt(world, exited=True)

    def _frozen(self, world: World, i: int, r: Record, pods: dict[Epoch, str]) -> Iterator[tuple[str, Any, World]]:
        node, m = self.node(world, i), r.move
        if m is None:
            return
        failing = self._spend(world, "failures")
        if pods.get(r.pod) == "running":
            stopped = self.change(world, i, pods=self._set(node, r.pod, "stopped"), images=node.images | {m})
            yield "dumped", DumpDone(m, self.bounds.part), stopped
            if failing:
                yield "dump failed", DumpFailed(m, "io_uring"), failing
        elif pods.get(r.pod) == "stopped":
            yield "shipped", ShipDone(m), world
            if failing:
                yield "ship failed", ShipFailed(m, "link"), failing

    def _deaths(self, world: World, i: int) -> Iterator[tuple[str, Any, World]]:
        node = self.node(world, i)
        for pod, state in node.pods:
            less = self._set(node, pod, None)
            if state == "running" and (spent := self._spend(world, "exits")) is not None:
                gone = self._ended_ghost(self.change(spent, i, pods=less))
                yield "job exits", JobExited(pod, End(How.EXITED, 0)), gone
            if state == "stopped" and (spent := self._spend(world, "deaths")) is not None:
                gone = self.change(spent, i, pods=less)
                record = self.held(world, i)
                if record and (record.state is CopyState.RUNNING or record.part):
                    gone = self._ended_ghost(gone)
                if record and record.state is CopyState.SEALED:
                    yield "stopped copy dies, unseen as yet", None, gone
                yield "stopped copy dies", CopyDied(pod), gone

    def _set(self, node: Node, pod: Epoch, state: str | None) -> Pods:
        rest = tuple((p, state if p == pod and state else s) for p, s in node.pods if p != pod or state)
        return tuple(sorted(rest))

    # ---- the search

    def run(self) -> list[World]:
        """All reachable worlds; raises Violation with the way to the first bad one."""
        first = self.start()
        self.parents = {first: None}
        nets: dict[World, list[int]] = {first.sent(0): [first.net]}
        todo = deque([first])
        take = todo.popleft if self.bounds.shortest else todo.pop
        while todo:
            world = take()
            if world.net not in nets[world.sent(0)]:
                continue  # the same with more messages was found meanwhile
            try:
                for text, after in self.next(world):
                    if after in self.parents or self._covered(nets, after):
                        continue
                    self.parents[after] = (world, text)
                    self._check(after)
                    todo.append(after)
            except Violation as error:
                raise Violation(f"{error}\n{self.way(world)}") from None
            if len(self.parents) > self.bounds.max_states:
                raise AssertionError(f"more than {self.bounds.max_states} states: choose smaller bounds")
        return list(self.parents)

    @staticmethod
    def _covered(nets: dict[World, list[int]], world: World) -> bool:
        """Whether the same world with at least these messages was seen: it can do all that this one can."""
        rest = world.sent(0)
        known = nets.get(rest)
        if known is None:
            nets[rest] = [world.net]
            return False
        net = world.net
        for one in known:
            if one & net == net:
                return True
        known[:] = [one for one in known if one & net != one]
        known.append(net)
        return False

    def _check(self, world: World) -> None:
        running = [
            n for n, x in zip(self.names, world.nodes, strict=True) for _, s in self.thing(x).pods if s == "running"
        ]
        if len(running) > 1:
            raise Violation(f"I1: runs at {running}\n{self.way(world)}")
        if self.bounds.locks:
            pods = [p for x in map(self.thing, world.nodes) for p in x.pods if p[1] != "empty" and p[0] != x.unlocked]
            if len(pods) > 1:
                raise Violation(f"I7: two pods want the same locks: {pods}\n{self.way(world)}")

    def way(self, key: World) -> str:
        """The steps from the start to a world."""
        steps: list[str] = []
        while (parent := self.parents.get(key)) is not None:
            key, text = parent
            steps.append(text)
        return "\n".join(reversed(steps))


# ---- what must come true once faults are over


def describe(explorer: Explorer, world: World) -> str:
    """One world, for a failing test."""
    lines = []
    for name, machine in explorer.homes(world):
        lines.append(f"home {name} {explorer.value(machine, 'state')} {explorer.value(machine, 'journal')}")
    for i, name in enumerate(explorer.names):
        node = explorer.node(world, i)
        lines.append(f"{name} {explorer.held(world, i)} {node.pods} {sorted(node.images)}")
    return "\n".join(lines)


class Healer:
    """From one world: an empty network, no more faults, resending on; until nothing changes any more."""

    def __init__(self, explorer: Explorer) -> None:
        self.explorer = explorer
        self._ends: dict[World, World] = {}  # of worlds that were met on the way

    def settle(self, world: World) -> World:
        """The quiet end.  Raises Violation if there is none within 60 rounds."""
        e = self.explorer
        world = world._replace(net=0, left=(len(e.bounds.moves), *([0] * (len(BUDGETS) - 1))))
        for name, _ in e.homes(world):
            world = e._home(world, name, CheckRunner())[0]
        met: list[World] = []
        for _ in range(60):
            end = self._ends.get(world)
            if end is None:
                met.append(world)
                before = world
                world = self._quiet(self._resend(world))
                if world.sent(0) == before.sent(0):
                    late = self._late(world)
                    end = world if late is None else None
                    world = late or world
            if end is not None:
                self._ends.update(dict.fromkeys(met, end))
                return end
        raise Violation(f"never quiet\n{describe(e, world)}")

    def _quiet(self, world: World) -> World:
        """Deliver everything once, in order, and let every local act finish."""
        e = self.explorer
        for _ in range(2000):
            after = self._act(world)
            if after is not None:
                world = after
                continue
            if not world.net:
                return world
            bit = (world.net & -world.net).bit_length() - 1
            world = world.sent(world.net & ~(1 << bit))
            world = self._both(world, bit)
        raise Violation(f"endless talk\n{describe(e, world)}")

    def _both(self, world: World, bit: int) -> World:
        """To home first, then to the participant of the same node; no crashes."""
        e = self.explorer
        i, text, could_home, could_part = e._label[bit]
        for_home, for_part = e.takers(world, bit)
        if for_home and e._matters(world, e.office(world, i).machine, bit, bit):
            world = e._home(world, e.names[i], bit)[0]
        if for_part:
            node = e.node(world, i)
            key = bit + (node.draws << 32)
            if e._matters(world, node.machine, key, bit):
                world = e._part(world, e.names[i], key)[0]
        for _, after in e._seal(world, i, bit, text)[:1] if not could_home and not could_part else []:
            world = after
        return world

    def _act(self, world: World) -> World | None:
        e = self.explorer
        for name, machine in e.homes(world):
            if e.value(machine, "syncing") is not None:
                return e._synced(world, name, ok=True)
            if e.value(machine, "ending") is not None:
                return e._home(world, name, AllOutputDelivered())[0]
        for i, name in enumerate(e.names):
            for what, event, changed in e._local(world, i):
                if not what.startswith("timer"):
                    return e._part(changed, name, event)[0]
        return None

    def _resend(self, world: World) -> World:
        e = self.explorer
        homes = [machine for _, machine in e.homes(world)]
        numbers = [*homes, *(e.node(world, i).machine for i in range(len(e.names)))]
        for machine in map(e.thaw, numbers):
            for to, message in machine.voice():
                world = world.sent(world.net | 1 << e._bit(to, machine.me, message))
        return world

    def _late(self, world: World) -> World | None:
        """Nothing moves: time passes, all timers fire."""
        e = self.explorer
        after = world
        for name, machine in e.homes(world):
            for timer in e.timers(machine):
                after = e._home(after, name, timer)[0]
        for i, name in enumerate(e.names):
            for timer in e.timers(e.node(world, i).machine):
                after = e._part(after, name, timer)[0]
        return after if after != world else None

    def check(self, world: World) -> World:
        """I2, I5, I7 at the quiet end; a doubt is settled once with each choice."""
        end = self.settle(world)
        e = self.explorer
        name, home = self._ruler(end)
        state = e.value(home, "state")
        if state is HomeState.DOUBT1 and e.bounds.noted:
            move = e.value(home, "journal").move
            if move.epoch not in e.node(end, e.names.index(move.dest)).notes:
                raise Violation(f"a doubt, though the dest's disk says that nothing ran there\n{describe(e, end)}")
        if state in (HomeState.DOUBT1, HomeState.DOUBT2):
            for choice in ("rerun" if state is HomeState.DOUBT1 else "salvage", "drop"):
                for _, decided in e.decide(end, name, choice):
                    self._judge(self.settle(decided), decided=True)
                    break
        else:
            self._judge(end, decided=False)
        return end

    def _ruler(self, world: World) -> tuple[str, int]:
        """The authority of the highest generation."""
        e = self.explorer
        return max(e.homes(world), key=lambda home: e.value(home[1], "journal").generation)

    def _judge(self, world: World, decided: bool) -> None:
        e = self.explorer
        ruler = self._ruler(world)[1]
        journal: Journal = e.value(ruler, "journal")
        state = e.value(ruler, "state")
        nodes: list[Node] = [e.thing(n) for n in world.nodes]
        running = [n for n, node in enumerate(nodes) for p, s in node.pods if s == "running"]
        stopped = [p for node in nodes for p in node.pods if p[1] != "running"]
        holders = [e.thing(n.record).state for n in nodes if e.thing(n.record)]
        text = describe(e, world)
        if state is HomeState.IDLE:
            if len(running) != 1:
                raise Violation(f"I2: {len(running)} copies run\n{text}")
            at, record = e.names[running[0]], e.held(world, running[0])
            if journal.owner != at or record is None or journal.epoch != record.epoch:
                raise Violation(f"I7: the journal names another owner\n{text}")
        elif state is HomeState.CLOSED:
            if running or journal.end is None:
                raise Violation(f"I2: closed, but a copy runs\n{text}")
            if journal.end.how is How.SUPERSEDED:
                raise Violation(f"I2: taken over, and nobody has it\n{text}")
        else:
            raise Violation(f"I2: {state} for ever\n{text}")
        for name, machine in e.homes(world):
            if machine != ruler and e.value(machine, "state") is not HomeState.CLOSED:
                raise Violation(f"I7: {name} was taken over and does not know\n{text}")
        left = [one for _, machine in e.homes(world) for one in e.value(machine, "journal").leftovers]
        if stopped or any(n.images for n in nodes) or left:
            raise Violation(f"I5: something is left\n{text}")
        if set(holders) - {CopyState.RUNNING, CopyState.GONE}:
            raise Violation(f"I5: {holders}\n{text}")


def sizes(worlds: list[World]) -> int:
    """How many distinct combinations of node states there are, whatever the network."""
    return len({w._replace(net=0, left=()) for w in worlds})


__all__ = ["Bounds", "Explorer", "Healer", "Violation", "describe", "sizes", "Message"]
