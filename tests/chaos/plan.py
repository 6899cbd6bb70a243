"""What happens in a chaos run: all of it is drawn from the seed, so that a seed can be replayed."""

from __future__ import annotations

from random import Random

import msgspec

from omcore.types import replace

POINTS = (
    "home.move_begin.before_sync", "home.move_begin.after_sync", "home.prepare.before_send",
    "home.freeze_record.before_sync", "home.freeze_record.after_sync", "home.freeze.before_send",
    "home.commit.before_sync", "home.commit.after_sync", "home.go.before_send",
    "home.resumed.before_write", "home.retire.before_send", "home.abort.before_send", "home.undone.before_write",
    "home.discard.before_send", "home.ended.before_sync", "home.ended.after_sync", "home.ended_ack.before_send",
    "home.start.before_resync", "home.start.before_sync", "home.start.after_sync",
    "source.freeze.before_record", "source.freeze.after_record",
    "source.dump.start", "source.dump.half", "source.dump.done", "source.drain.before", "source.drain.after",
    "source.ship.first", "source.ship.half", "source.ship.last",
    "source.seal.before_record", "source.seal.after_record", "source.seal.sent",
    "source.undo.before_record", "source.undo.after_record", "source.undo.half_resumed",
    "source.undone.before_record", "source.undone.after_record", "source.undone.before_send",
    "source.retire.before_kill", "source.retire.killed", "source.retire.before_delete",
    "source.retire.before_record", "source.retire.after_record", "source.retire.before_send",
    "source.reclaim.before_send",
    "source.ended.before_record", "source.ended.after_record", "source.ended.before_send",
    "dest.prepare.before_record", "dest.prepare.after_record",
    "dest.recv.first", "dest.recv.half", "dest.recv.full",
    "dest.sealed.before_record", "dest.sealed.after_record",
    "dest.restore.start", "dest.restore.half", "dest.restore.failed", "dest.restore.done",
    "dest.ready.before_record", "dest.ready.after_record", "dest.ready.before_send",
    "dest.go.before_record", "dest.go.after_record", "dest.resume.half",
    "dest.resumed.before_record", "dest.resumed.after_record", "dest.resumed.before_send",
    "dest.void.before_record", "dest.void.after_record", "dest.void.before_send",
    "dest.delete.before_kill", "dest.delete.before_delete", "dest.delete.after_record", "dest.discard.before_send",
)  # fmt: skip
"""Where a fault may strike: the fault points of the drivers."""

TAKEOVER = ("home.takeover.before_sync", "home.takeover.after_sync")
"""Reached where somebody takes a job over."""

HEIRS_FROM = 200_000
"""From this seed on every tenth run is one of a home that is gone for good."""

PARTS_FROM = 1_000_000
"""From this seed on a child of the job moves, and then the rest of the job."""

AHEAD_FROM = 2_000_000
"""From this seed on the job is large enough to be copied ahead."""

WORKERS_FROM = 3_000_000
"""From this seed on the child writes into a further pipe, and so is a worker whose calls are forwarded."""
SHARERS_FROM = 4_000_000
"""From this seed on it also counts in memory that its parent reads.  A reboot would end the job, so there is none."""

LOCKS_FROM = 5_000_000
"""From this seed on the job holds a file lock, and its move is cancelled or runs late."""

STALLS_FROM = 6_000_000
"""From this seed on an engine stands still for a minute."""

STREAMED_FROM = 7_000_000
"""From this seed on no host has room for an image, so the job or its child is streamed."""

KILLING = ("source.seal.before_kill", "source.seal.killed")
"""Reached where the original must end before its copy is restored."""

AHEAD = ("source.ahead.held", "source.ahead.round", "source.ahead.done", "dest.ahead.first", "dest.ahead.fill")

PARTING = ("source.part.saved", "source.part.armed", "source.part.execed")

HALVES = {
    "source.dump.half": "source.dump.start",
    "dest.restore.half": "dest.restore.start",
}
"""CRIU cannot be stopped in its middle: a moment after it was started is drawn instead."""

_VOIDED = ("home.abort", "home.discard", "dest.restore.failed", "dest.void", "dest.delete", "dest.discard")
_UNDONE = ("home.undone", "source.undo")


class Fault(msgspec.Struct, frozen=True):
    """At its `point` `action` is done to the node in `role`, and taken back after `seconds`."""

    point: str
    action: str
    role: str
    seconds: float

    def __str__(self) -> str:
        return f"{self.action} {self.role} at {self.point} ({self.seconds:.1f} s)"


class Plan(msgspec.Struct, frozen=True):
    """One run."""

    seed: int
    home: str
    source: str
    dest: str
    third: str
    mib: int
    children: int
    status: int
    back: bool  # after all a second, undisturbed move
    terminal: bool  # its input and output are a terminal; else pipes
    chains: tuple[tuple[Fault, ...], ...]  # those of a chain one after the other
    heir: bool = False  # its home is gone for good, and who runs it takes it over
    part: str = ""  # with a part: the faults strike as the "child" leaves, or as the "rest" follows
    lock: str = ""  # the function of `fcntl` by which the job locks a file
    worker: bool = False
    shares: bool = False  # memory with its parent
    streamed: bool = False

    @property
    def faults(self) -> tuple[Fault, ...]:
        """All of them."""
        return tuple(fault for chain in self.chains for fault in chain)

    @property
    def stalls(self) -> bool:
        """Whether an engine is made to stand still."""
        return any(fault.action in ("stall", "late") for fault in self.faults)

    @property
    def kinds(self) -> tuple[str, ...]:
        """What is special about its job."""
        reboots = any(fault.action == "reboot" and self.host(fault.role) == self.home for fault in self.faults)
        named = (("terminal", self.terminal), ("home reboots", reboots), ("taken over", self.heir))
        more = ("with a part", self.part), ("with a lock", self.lock), ("streamed", self.streamed)
        return tuple(word for word, so in (*named, *more) if so)

    def host(self, role: str) -> str:
        """The host in this role."""
        return str(getattr(self, role))

    def __str__(self) -> str:
        places = ", ".join((f"home {self.home}, {self.source} to {self.dest}", *self.kinds))
        return f"seed {self.seed}: {places}, {self.mib} MiB; " + "; ".join(map(str, self.faults))


def draw(seed: int) -> Plan:
    """The plan of a seed; every point is the main one in turn."""
    if seed >= STREAMED_FROM:
        return _streamed(seed)
    if seed >= STALLS_FROM:
        return _stall(seed)
    if seed >= LOCKS_FROM:
        return _lock(seed)
    if seed >= WORKERS_FROM:
        return _part(seed)
    if seed >= AHEAD_FROM:
        return _ahead(seed)
    if seed >= PARTS_FROM:
        return _part(seed)
    if seed % 10 == 9 and seed >= HEIRS_FROM:
        return _heir(seed)
    dice = Random(seed)
    a, b, c = dice.sample(("node1", "node2", "node3"), 3)
    home, source, dest, third = dice.choice(((a, b, c, a), (a, b, c, a), (a, b, c, a), (a, a, b, c), (a, b, a, c)))
    point = POINTS[seed % len(POINTS)]
    chains = [(*_cause(point, dice), _fault(point, dice, home, source, dest))]
    if dice.random() < 0.3:  # one more, somewhere
        chains.append((_fault(dice.choice(POINTS), dice, home, source, dest),))
    mib, children, status = dice.choice((1, 4, 4, 16)), dice.choice((0, 1, 3)), dice.choice((0, 3, 77))
    back = dice.random() < 0.4
    kinds = Random(
        f"kinds of {seed}"
    )  # dice of their own: what was drawn above stays as it was before there were kinds
    terminal, large = kinds.random() < 0.35, kinds.random() < 0.3
    if large:
        mib = kinds.choice((32, 48))
    if kinds.random() < 0.2:
        seconds = kinds.choice((0.1, 1.0, 4.0))
        chains.append((Fault(kinds.choice((point, *POINTS)), "reboot", "home", seconds),))
    return Plan(seed, home, source, dest, third, mib, children, status, back, terminal=terminal, chains=tuple(chains))


def _streamed(seed: int) -> Plan:
    """The faults of another seed, for a job that leaves no images to fall back on."""
    turn, kind = divmod(seed - STREAMED_FROM, 7)
    plain = (3 * turn + share for share in range(3))
    plan = draw([*plain, *(first + turn for first in (PARTS_FROM, WORKERS_FROM + 50, AHEAD_FROM, LOCKS_FROM))][kind])
    before_locks_go = {point: "dest.sealed.after_record" for point in KILLING}
    chains = tuple(
        tuple(replace(fault, point=before_locks_go.get(fault.point, fault.point)) for fault in chain)
        for chain in plan.chains
    )
    return replace(plan, seed=seed, mib=max(36, plan.mib), children=0, streamed=True, chains=chains)


def _ahead(seed: int) -> Plan:
    """Faults in the rounds, and in the dump and the restore that build on them."""
    dice = Random(f"ahead of {seed}")
    a, b, c = dice.sample(("node1", "node2", "node3"), 3)
    home, source, dest, third = dice.choice(((a, b, c, a), (a, a, b, c), (a, b, a, c)))
    points = (*AHEAD, "source.dump.half", "source.seal.sent", "dest.restore.half")
    fault = _fault(points[seed % len(points)], dice, home, source, dest)
    return Plan(seed, home, source, dest, third, 80, dice.choice((0, 1)), 3, True, False, False, ((fault,),))


def _lock(seed: int) -> Plan:
    """A move that is rolled back around the death of the original, so that both ends may want the job's lock.

    A destination that stalls meanwhile reads the order to restore and the order to give up at once.
    """
    dice = Random(f"lock of {seed}")
    a, b, c = dice.sample(("node1", "node2", "node3"), 3)
    home, source, dest, third = dice.choice(((a, b, c, a), (a, a, b, c)))
    around = ("source.dump.done", "source.ship.last", "source.seal.sent", "dest.restore.start", "dest.restore.done")
    restoring = ("dest.sealed.after_record", "dest.ready.before_record")  # the two before are the source's rehearsal
    point = dice.choice((*KILLING, *KILLING, *around, *restoring))
    short = Fault(point, "stall", "dest", dice.choice((1.0, 2.0)))
    cancel = Fault(point, "cancel soon" if seed % 4 == 0 else "cancel", "home", 0)
    late = Fault(point, "late", "dest", 50.0)
    restart = Fault(dice.choice(("source.undo.after_record", "dest.restore.done")), "engine", "source", 0.3)
    lags = Fault("source.undo.before_record", "stall", "source", 2.0)  # a void copy would get the lock first
    chains = (((short,), (cancel, lags)), ((late,),), ((cancel,),), ((short,), (cancel, restart)))[seed % 4]
    return Plan(
        seed, home, source, dest, third, dice.choice((1, 4, 16)), dice.choice((0, 1, 3)), dice.choice((0, 3, 77)),
        back=dice.random() < 0.4, terminal=dice.random() < 0.35, chains=chains,
        lock=dice.choice(("flock", "lockf")),
    )  # fmt: skip


def _stall(seed: int) -> Plan:
    """An engine that stands still for a minute from some moment of a move, while the others go on sending to it."""
    dice = Random(f"stall of {seed}")
    a, b, c = dice.sample(("node1", "node2", "node3"), 3)
    home, source, dest, third = dice.choice(((a, b, c, a), (a, b, c, a), (a, a, b, c), (a, b, a, c)))
    rare = ("home.start", "home.ended", "source.ended", "source.reclaim", *_VOIDED, *_UNDONE)
    point = dice.choice([point for point in POINTS if not point.startswith(rare)])
    stall = Fault(point, "stall", ("home", "source", "dest")[seed % 3], 60.0)
    return Plan(
        seed, home, source, dest, third, dice.choice((1, 4, 16)), dice.choice((0, 1, 3)), dice.choice((0, 3, 77)),
        back=True, terminal=dice.random() < 0.35, chains=((stall,),),
        lock=dice.choice(("", "", "flock", "lockf")),
    )  # fmt: skip


def _part(seed: int) -> Plan:
    """Faults that must cost nothing, and the reboot of the part's node, which ends the job as lost."""
    dice = Random(f"part of {seed}")
    a, b, c = dice.sample(("node1", "node2", "node3"), 3)
    home, source, dest, third = dice.choice(((a, b, c, a), (a, a, b, c), (a, b, a, c)))
    points = [point for point in POINTS if not point.startswith(("home.start", "source.reclaim"))]
    of_pods = ("source.dump", "source.drain", "source.undo.half")
    if shares := seed >= SHARERS_FROM:  # the rest of its job cannot move
        points = [point for point in points if not point.startswith(of_pods)]
    point = PARTING[seed // 3 % 3] if seed % 3 == 0 else points[seed % len(points)]
    of_pod = point.startswith(of_pods)
    when = "rest" if of_pod or (point not in PARTING and not shares and dice.random() < 0.3) else "child"
    actions = ["engine", "engine", "engine", "cut", "split", "worker"]
    actions += ["departure"] * (point in PARTING) + ["reboot"] * (dest != home and when == "child" and not shares)
    action = dice.choice(actions)
    role = {"reboot": "dest", "departure": "source"}.get(action) or dice.choice(
        (point.partition(".")[0],) * 3 + ("home", "source", "dest")
    )
    cause = (Fault("dest.restore.start", "criu", "dest", 0),) if point.startswith((*_VOIDED, *_UNDONE)) else ()
    chain = (*cause, Fault(point, action, role, dice.choice((0.1, 0.5, 2.0, 6.0))))
    return Plan(
        seed,
        home,
        source,
        dest,
        third,
        4,
        0,
        77,
        False,
        False,
        False,
        (chain,),
        part=when,
        worker=seed >= WORKERS_FROM,
        shares=shares,
    )


def _heir(seed: int) -> Plan:
    """A home that is gone for good at some moment of a move, or after it; whoever has the job then takes it over."""
    dice = Random(f"heir of {seed}")
    home, source, dest = dice.sample(("node1", "node2", "node3"), 3)
    asked = ("home.start", *_VOIDED, *_UNDONE, "source.undone", "source.reclaim", "source.ended")
    point = dice.choice([point for point in POINTS if not point.startswith(asked)])
    chains = [(Fault(point, "gone", "home", dice.choice((0.0, 0.5, 2.0, 8.0))),)]
    if dice.random() < 0.4:
        again = dice.choice(TAKEOVER)
        chains.append((Fault(again, "engine", "heir", dice.choice((0.1, 1.0))),))
    terminal = dice.random() < 0.35
    return Plan(
        seed, home, source, dest, home, dice.choice((1, 4, 16)), dice.choice((0, 1, 3)), dice.choice((0, 3, 77)),
        back=True, terminal=terminal, chains=tuple(chains), heir=True,
    )  # fmt: skip


def _cause(point: str, dice: Random) -> tuple[Fault, ...]:
    """What must go wrong before, so that the run comes to this point at all."""
    if point == "source.reclaim.before_send":
        return (Fault("dest.ready.before_send", "engine", "home", 7.0),)
    if point.startswith("home.start"):
        early = dice.choice(("home.freeze.before_send", "home.go.before_send", "home.resumed.before_write"))
        return (Fault(early, "engine", "home", 0.3),)
    killed = Fault("dest.restore.start", "criu", "dest", 0)
    if point.startswith(_VOIDED):
        return (killed,)
    if point.startswith(_UNDONE):
        ways = [killed, Fault("dest.recv.first", "engine", "dest", 0.5)]
        if point != "source.undo.half_resumed":  # these two find it running
            ways.append(Fault("source.dump.start", "criu", "source", 0))
            ways.append(Fault("home.freeze.before_send", "engine", "home", 0.2))
        return (dice.choice(ways),)
    return ()


def _fault(point: str, dice: Random, home: str, source: str, dest: str) -> Fault:
    here = point.partition(".")[0]
    others = [role for role in ("home", "source", "dest") if role != here]
    seconds = dice.choice((0.1, 0.5, 1.0, 2.0, 6.0))
    odds: dict[str, float] = {
        "engine": 4, "engine elsewhere": 2, "shim": 1.5, "shim elsewhere": 0.7, "cut": 1.5, "split": 1.5,
        "type": 0.7, "exit": 0.8, "again": 0.4, "cancel": 0.8, "slow": 0.5, "reboot": 1, "reboot elsewhere": 0.6,
    }  # fmt: skip
    if ".dump." in point or ".restore." in point or "freeze" in point:
        odds["criu"] = 4
    if point.startswith(("dest.prepare", "dest.recv", "dest.sealed", "source.dump")):
        odds |= {"full": 4, "memory": 2}
    if point in AHEAD:
        odds |= {"worker": 4, "full": 2, "cancel": 2}
    if point.startswith("dest.restore"):
        odds |= {"memory": 3}
    if point.endswith("before_sync"):
        odds |= {"eio": 5, "disk": 1}
    if point == "home.commit.before_sync":
        odds["torn"] = 4
    if point.endswith("before_record"):
        odds["enospc"] = 2
    action = dice.choices(list(odds), list(odds.values()))[0]
    role = dice.choice(others) if action.endswith(" elsewhere") else here
    action = action.removesuffix(" elsewhere")
    if action in ("full", "memory"):
        role = "source" if point.startswith("source") and action == "full" else "dest"
    if action == "disk":
        role = "home"
    if action == "criu":
        role = "dest" if here == "dest" else "source"
    if action == "reboot" and {"home": home, "source": source, "dest": dest}[role] == home:
        action = "engine"  # its terminal would be gone with it: that is another story than that of the move
    return Fault(point, action, role, seconds)
