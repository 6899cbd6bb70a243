"""The state of a pod's job, and the steps that dump and restore have in common."""

from __future__ import annotations

import os
import sys
import time

from omcore.cluster.protocol.frames import ALONE
from omcore.host.linux.ptrace import SeizeError
from omcore.host.processor.kind import Kind
from omcore.pods.shim import criu_images, processes
from omcore.pods.shim.ahead.fill import Store
from omcore.pods.shim.ahead.rounds import Rounds
from omcore.pods.shim.ahead.skipping import Skipping
from omcore.pods.shim.caches import used
from omcore.pods.shim.caches.network_mounts import NetworkMounts
from omcore.pods.shim.caches.watch import Watch
from omcore.pods.shim.carried import (
    both_ends,
    clocks,
    ignored_traps,
    inner_terminals,
    loopback,
    rings,
    settings,
    stops,
    tcp,
    waking,
)
from omcore.pods.shim.carried.interrupted_calls import Waits
from omcore.pods.shim.carried.memory.criu_calls import CriuCalls
from omcore.pods.shim.carried.state import CarriedState
from omcore.pods.shim.forwarding.forwarder import Forwarder
from omcore.pods.shim.forwarding.memory.job_memory import JobMemory
from omcore.pods.shim.forwarding.places import Loans
from omcore.pods.shim.hold import Hold
from omcore.pods.shim.lazy_pages import Pages
from omcore.pods.shim.namespaces import WENT, Hardening, Host, mark
from omcore.pods.shim.processor.tracer import Tracer
from omcore.pods.shim.proof.fingerprint import Fingerprint
from omcore.pods.shim.scratch.places import Scratch
from omcore.pods.shim.stdio import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

KILL = 9
KDAT = "/run/criu.kdat"


class Refused(Exception):
    """A call that cannot be done; the text goes to the engine."""

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint


class CriuRun:
    """A running criu: the call that it serves, its deadline and its images."""

    def __init__(self, call: dict[str, Any], pid: int, images: int) -> None:
        self.call = call
        self.pid = pid
        self.images = images
        self.started = time.monotonic()
        self.deadline = self.started + call["timeout"]
        self.expired = False
        self.skipping: Skipping | None = None  # of a dump after memory was copied ahead
        self.saved: dict[str, Any] = {}
        self.original: Fingerprint | None = None  # of a restore, if it could be read while criu worked
        self.born: set[int] = set()  # children of criu that stopped before their fork was reported


class JobCopy:
    """One job's processes and what is known of them; `answer` tells the engine how a call went."""

    def __init__(self, host: Host, hardening: Hardening, kdat: str, pages: int, lock: int, kind: Kind | None) -> None:
        self.kind = kind  # of this node's processor
        self.tracer = Tracer(self.reap)
        self.pages = Pages(pages)
        self.hold = Hold()
        self.rounds = Rounds(self.tracer)
        self.store = Store()
        self.lock = lock
        self.host = host
        self.hardening = hardening
        self.kdat = kdat
        self.phase = "empty"
        self.root = 0
        self.stopped = 0  # signal that stopped the root; 0: it runs
        self.status: int | None = None
        self.killed = False  # by its user
        self.relay: Relay | None = None
        self.criu: CriuRun | None = None
        self.began: dict[str, int] = {}  # what each output stream had made when this copy began to run
        self.carried = CarriedState()  # of the last dump or restore
        self.unread: list[inner_terminals.Unread] = []  # taken out of the job's own terminals
        self.own_time = clocks.offset()
        self.usual = settings.usual()
        self.missing = settings.Missing()
        self.stood = False  # we had stopped it before CRIU did
        self.silenced: list[tcp.Connection] | None = None  # connections in repair mode; None: there are none
        self.signals: list[tuple[int, int]] = []  # numbered signals that wait for the end of a dump
        self.criu_calls = CriuCalls()
        self.rings = rings.Rings()
        self.borrowed = loopback.Borrowed()
        self.deaf = both_ends.SilencedConnections()
        self.scratch = Scratch(hardening.apart)
        self.forwarder = Forwarder()
        self.loans = Loans(hardening.userns)
        self.shared_memory = JobMemory(self.loans.outstanding, self.loans.sharers)
        self.watch = Watch()
        self.named: list[str] = []  # paths on network file systems that it is known to have used here
        self.made_at = time.time()

    def _answer(self, call: dict[str, Any], ok: bool, **more: Any) -> None:
        raise NotImplementedError

    def _tell_whole(self) -> None:
        raise NotImplementedError

    def reap(self) -> None:
        """Handle every child that has exited, stopped or resumed."""
        raise NotImplementedError

    def history(self) -> str:
        """Return the job's processor history as text."""
        return str(self.tracer.history or "")

    def state(self) -> dict[str, Any]:
        """Return the state that an engine needs to take control of this pod."""
        relay = self.relay
        counters = relay.counters() if relay else {"tty": [], "streams": {}, "taken": 0, "received": 0, "signals": 0}
        key = relay.pty.key if relay and relay.pty and relay.pty.slave >= 0 else ""
        return {
            "phase": self.phase,
            "root": self.root,
            "stopped": self.stopped,
            "status": self.status,
            "key": key,
            "userns": self.hardening.userns,
            "began": self.began,
            "fetching": self.pages.fetching,
            "lost": self.pages.lost,
            "processor": self.history(),
            "is_worker": bool(self.forwarder.pid),
            "lender": self.forwarder.places.lender,
            **counters,
        }

    def apply_signals(self) -> None:
        """Send the waiting signals, each once and in order; none unless the job runs."""
        if self.phase != "running" or self.relay is None:
            return
        waiting, self.signals = self.signals, []
        for seq, number in waiting:
            if seq == self.relay.signals_taken + 1:
                self.relay.signals_taken = seq
                self._signal(number)

    def _signal(self, number: int) -> None:
        try:
            if number == KILL:
                self.killed = True
                self._kill_all()
            elif number & ALONE:
                os.kill(self.root, number & ~ALONE)
            else:
                os.killpg(os.getpgid(self.root), number)
        except (ProcessLookupError, PermissionError):
            return  # it ended

    def _kill_all(self) -> None:
        try:
            os.kill(-1, KILL)  # everything in the pod but PID 1
        except ProcessLookupError:
            return

    def _tasks(self) -> list[processes.Task]:
        """Return the job's processes: all in the pod except PID 1 and the page helpers of a lazy move."""
        other = self.pages.pid or -1
        return [task for task in processes.tasks() if other not in (task.pid, task.ppid)]

    def _watch_directories(self) -> None:
        """Begin to learn what changes around the job on network file systems."""
        mounts = NetworkMounts()
        self.watch.add(used.by_processes(processes.pids(), mounts), mounts)

    def _go_on(self, call: dict[str, Any], frozen: bool = False) -> None:
        self._mend()
        if self.relay:
            self.relay.input.push_back(self.relay.pty)
            self.began = {stream.name: stream.made for stream in self.relay.streams.values()}
        mark(self.lock, WENT)
        self.carried.memory.exits.arm()
        self.hold.leave()
        self._give_back_rings()
        half = "source.undo.half_resumed" if self.phase == "frozen" else "dest.resume.half"
        self._wake(self._tasks(), half, frozen)
        self.phase = "running"
        self._answer(call, ok=True)
        self.apply_signals()

    def _wake(self, stopped: list[processes.Task], half: str = "", frozen: bool = False) -> None:
        was = self.carried
        ignored_traps.ignore_again([] if frozen else was.trapless)
        tracer = self.tracer.take_over if self.tracer.wanted else None
        waking.go_on(stopped, was.asleep, was.owed, was.waits, was.reports, half, frozen, tracer)
        if tracer:
            self.tracer.take_rest()

    def _hold_traced(self, waits: Waits) -> None:
        """Have the tracer hold all of the running job; raises Refused, after which the job resumes."""
        try:
            self.tracer.take(processes.pids)
        except SeizeError as error:
            stops.all_wait_on(self.tracer.threads, waits)
            self.tracer.release()
            raise Refused(str(error), "Try again in a moment.") from error
        if self.phase != "running":
            raise Refused("the job has just ended")
        waits.confirm()

    def _clock(self) -> clocks.Clock:
        return clocks.Clock(self.own_time, self.root)

    def _give_back_rings(self) -> None:
        try:
            self.rings.put_back()
        except (SeizeError, OSError, ValueError) as error:  # a process was killed meanwhile
            print(f"io_uring could not be put back: {error}", file=sys.stderr, flush=True)

    def _mend(self) -> None:
        """Refill the job's terminals and reactivate its connections.  Call before any of its processes resumes."""
        unread, self.unread = self.unread, []
        inner_terminals.refill(unread)
        self.forwarder.go()
        self.borrowed.give_back()
        if self.silenced is not None:
            tasks = processes.tasks()
            self.deaf.end(tasks)
            tcp.mend(tasks, self.silenced)
            self.silenced = None
        if self.phase != "restored":
            self.carried.roll_back()

    def _argv(self, call: dict[str, Any]) -> list[str]:
        home = self.hardening.home
        argv: list[str] = call["argv"]
        return home.inside(argv) if home else argv

    def _criu_failed(self, work: CriuRun, log: str, text: str) -> None:
        if work.expired:
            text = f"criu took longer than {work.call['timeout']:g} s"
        self._answer(work.call, ok=False, text=text, hint="", log=criu_images.log_of(work.images, log))

    def _fetch_kdat(self) -> None:
        """Copy CRIU's cache of kernel features into this pod's /run, unless it is there."""
        if self.kdat and not os.path.exists(KDAT) and (data := self.host.read(self.kdat)):
            with open(KDAT, "wb") as file:
                file.write(data)

    def _share_kdat(self) -> None:
        """Store CRIU's cache of kernel features for later pods; it saves 55 ms in each run of criu."""
        if not self.host.read(self.kdat):
            try:
                with open(KDAT, "rb") as file:
                    self.host.replace(self.kdat, file.read())
            except OSError:
                return  # criu made none
        self.kdat = ""


def micro(seconds: float) -> int:
    """Convert seconds to whole microseconds, the unit of answers to the engine."""
    return int(seconds * 1e6)
