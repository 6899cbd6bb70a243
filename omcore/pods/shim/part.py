"""Moves a part of a job, one process and its descendants, out of the pod.  Runs in a fork of PID 1.

    save      CRIU writes its images.  It is stopped from then on, and held by ptrace, so that no signal resumes it
    replace   its root becomes a deputy by one execve(); what is below it is killed.  From here on it is elsewhere

Its parent must not see a child that was stopped, or a shell would say so.  So the parent is held too, but only
from the moment in which CRIU has read all of the part until we hold that: some milliseconds.

Any failure before the execve() is rolled back: if the engine disconnects or this fork dies, the part resumes.
"""

from __future__ import annotations

import os
import select
import time

from omcore.cluster.protocol import frames
from omcore.host.linux import ptrace, syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.seizure import Seizure
from omcore.host.linux.thread_hold import ThreadHold
from omcore.pods.shim import criu_images, failures, outsider, processes
from omcore.pods.shim.caches import image as network_paths
from omcore.pods.shim.caches.watch import Watch
from omcore.pods.shim.carried import clocks, ignored_traps, inner_terminals, interrupted_calls, settings, stops, waking
from omcore.pods.shim.carried.descriptors import terminal_files
from omcore.pods.shim.carried.kind import Changed
from omcore.pods.shim.carried.proc_view import deputy_looks
from omcore.pods.shim.carried.state import CarriedState, criu_words
from omcore.pods.shim.carried.stops import ChildNews
from omcore.pods.shim.failures import Refused
from omcore.pods.shim.forwarding import sockets
from omcore.pods.shim.forwarding.departure import IDLE, InCall, Shared
from omcore.pods.shim.forwarding.semaphores import SemaphoreWaits
from omcore.pods.shim.namespaces import Hardening, Host
from omcore.pods.shim.open_files import events
from omcore.pods.shim.scratch.files import DEPUTY, Wanted
from omcore.pods.shim.scratch.places import Scratch
from omcore.pods.shim.scripted_criu import ScriptedCriu
from omcore.pods.shim.transaction import Transaction, repair
from omcore.pods.shim.trapped.cpu_times import CpuTimes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from omcore.pods.protocol import Call, ReplacePartCall, SavePartCall
    from omcore.pods.shim.transaction import Repair

_PARENT_S, _STOPS_S, _IDLE_S = 2.0, 5.0, 2.0
_PAUSE_S = 0.0002
_STARTS = 5  # of CRIU, for a worker that is between two tasks each time
_NAME = "omview-part"


def send_off(
    root: int,
    line: int,
    host: Host,
    hardening: Hardening,
    usual: settings.Settings,
    watch: Watch,
    history: str,
    shared: Shared | None,
) -> int:
    """Fork a process that saves the part at `root`, serving the engine's calls on the socket `line`; return its PID.

    `shared`: what a worker shares with its job; None for other parts.
    """
    child = -1
    try:
        child = os.fork()
    finally:
        if child:
            os.close(line)
            watch.close()
    if child:
        return child
    try:
        processes.keep_only(line, host.root, watch.fd, *(shared.descriptors() if shared else ()))
        syscalls.set_name(_NAME.encode())
        Departure(root, line, host, hardening, usual, watch, history, shared).serve()
    finally:
        os._exit(0)


def tasks_without_senders() -> list[processes.Task]:
    """Return the job's processes, after waiting up to five seconds for the shim's children that save parts to exit."""
    until = time.monotonic() + _STOPS_S
    while True:
        found = processes.tasks()
        senders = [task for task in found if (task.ppid, task.name) == (1, _NAME)]
        if all(task.state in "ZX" for task in senders):
            return [task for task in found if task not in senders]
        if time.monotonic() > until:
            return found
        time.sleep(_PAUSE_S)


def deputy_state(found: list[processes.Task]) -> str:
    """Return the state letter of the deputy among these processes; "X" only where there certainly is none."""
    deputies = [task for task in found if task.name == os.path.basename(DEPUTY) and not task.ended]
    return deputies[0].state if deputies else "X"


def _install_program(path: bytes, program: bytes) -> None:
    """Write a program into the pod's private /run, whole or not at all, unless it is there."""
    if os.path.exists(path):
        with open(path, "rb") as old:
            if old.read() == program:
                return
    new = path + b".%d" % os.getpid()
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o755), "wb") as file:
        file.write(program)
        os.fchmod(file.fileno(), 0o755)
    os.replace(new, path)


def _forget_stops(hold: ThreadHold, asleep: list[int], waits: interrupted_calls.Waits, news: ChildNews) -> None:
    """Hide from the traced threads that they or their children were stopped."""
    for tid, pid in hold.threads.items():
        try:
            stops.forget_held(tid, pid, asleep, waits, news)
        except (SeizeError, OSError):
            continue  # it has ended


class _Parent:
    """The parent of a part, which is held so that it does not see its child stop."""

    def __init__(self, pid: int, within_s: float) -> None:
        self.held_s = 0.0
        self._pid, self._within_s = pid, within_s
        self._hold, self._news = ThreadHold(), ChildNews()
        self._since = 0.0

    def hold(self) -> None:
        """Hold the parent, unless that is the shim; raises SeizeError."""
        self._news, self._since = ChildNews(processes.tasks()), time.monotonic()
        if self._pid > 1:
            self._hold.take(lambda: [self._pid], self._within_s)

    def release(self) -> None:
        """Let the parent run again, without a trace of the stop."""
        try:
            _forget_stops(self._hold, [], interrupted_calls.Waits(), self._news)
        finally:
            self._hold.release()
        self.held_s = time.monotonic() - self._since


class Departure:
    """Saves one part of a job and replaces it with a deputy."""

    def __init__(
        self,
        root: int,
        line: int,
        host: Host,
        hardening: Hardening,
        usual: settings.Settings,
        watch: Watch,
        history: str,
        shared: Shared | None,
    ) -> None:
        self.shared = shared  # of a worker
        self.history = history  # of the job's processors
        self.root = root
        self.watch = watch
        self.usual = usual
        self.clock = clocks.Clock(clocks.offset(), root)  # a fork has the clocks of PID 1's children, not its own
        self.host = host
        self.hardening = hardening
        self.held = ThreadHold()
        self.pids: list[int] = []
        self.carried = CarriedState(root, hardening.userns)
        self.signals: list[int] = []  # pending for the root, and in its image
        self.stopping = False  # CRIU leaves the part stopped, and we do not hold all of it yet
        self._undo = Transaction(self._tell_user)
        self._line = line
        self._splitter = frames.Splitter()
        self._calls: list[Call] = []

    def serve(self) -> None:
        """Serve the engine's calls until it disconnects, and then roll back unless the part has been replaced."""
        handlers: dict[str, Callable[[Any], dict[str, object]]] = {"save": self._save, "replace": self._replace}
        try:
            while (call := self._next()) is not None:
                began = time.monotonic()
                try:
                    answer = {"ok": True, **handlers[call["op"]](call), "took": int((time.monotonic() - began) * 1e6)}
                except Exception as error:
                    answer = failures.reply_to(error)
                    answer |= {"momentary": answer["transient"], "bugs": failures.unsent}
                os.write(self._line, frames.frame(frames.K_REPLY, frames.pack(answer)))
        except (ConnectionError, frames.FrameError):
            return
        finally:
            self._undo.roll_back()

    def _next(self) -> Call | None:
        while not self._calls:
            data = os.read(self._line, frames.MAX_DATA)
            if not data:
                return None
            self._calls += [frames.unpack(payload) for _, payload in self._splitter.feed(data)]
        return self._calls.pop(0)

    def _tell_user(self, text: str) -> None:
        """Write a message from omview to the part's standard error."""
        if (fd := processes.borrow(self.root, 2)) >= 0:
            with open(fd, "wb", buffering=0) as stream:
                if events(fd, select.POLLOUT, 0) & select.POLLOUT:
                    stream.write(f"omview: {text}\n".encode())

    # -- saving

    def _save(self, call: SavePartCall) -> dict[str, object]:
        """Write the part's images to a host directory, and leave the part stopped."""
        parent = self._check(self._found())
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY)
        try:
            with self._undo:
                try:
                    held_s = self._dump_at_work(call, images, parent)
                    return {"tasks": len(self.pids), "parent": int(held_s * 1e6), "bytes": self._finish(call, images)}
                except (InCall, Changed) as error:
                    raise Refused.for_now(str(error)) from error
                except (ValueError, SeizeError) as error:
                    raise Refused(str(error)) from error
        finally:
            os.close(images)

    def _check(self, found: list[processes.Task]) -> int:
        """Return the part's parent; raises Refused if it cannot leave.  Only the answer for the frozen part counts."""
        if not found or found[0].state in "ZX":
            raise Refused("it has just ended")
        if any(processes.system_v(self.root)):
            raise Refused("its job uses System V memory, queues or semaphores")
        if inner_terminals.masters(task.pid for task in found):  # only a whole job carries their unread bytes exactly
            raise Refused("it has made a terminal of its own")
        return found[0].ppid

    def _found(self) -> list[processes.Task]:
        """Return the part's root task, followed by its descendants."""
        every = processes.tasks()
        found = [task for task in every if task.pid == self.root]
        for task in found:  # grows
            found += [other for other in every if other.ppid == task.pid]
        return found

    def _dump_at_work(self, call: SavePartCall, images: int, parent: int) -> float:
        """Dump the part, but a worker only while it has a task; returns for how many seconds its parent was stopped."""
        for _ in range(_STARTS):
            waits = SemaphoreWaits([task.pid for task in self._found()] if self.shared else [])
            if not waits.await_work(_IDLE_S):
                break
            if (held_s := self._dump(call, images, parent, waits)) is not None:
                return held_s
            self._undo.commit()  # nothing has touched it
            self.carried = CarriedState(self.root, self.hardening.userns)
        raise InCall(IDLE)

    def _dump(self, call: SavePartCall, images: int, parent: int, waits: SemaphoreWaits) -> float | None:
        """Dump the part with criu; returns for how many seconds the part's parent was stopped.

        None: a worker has finished its task while criu started, and criu has left it alone.  The part runs until criu
        stops it: if we did, and then died, nobody would resume it.
        """
        found = self._found()
        self._resume_on_rollback()
        self.carried.look_while_running(found)
        self.carried.collect(found, interrupted_calls.Waits((task.pid for task in found), self.clock))
        self.carried.prepare_images(images, found, running=True)
        criu, above = ScriptedCriu(call["timeout"]), _Parent(parent, _PARENT_S * call.get("patience", 1))

        def take_over() -> bool:
            return self._take_over(criu, above, _STOPS_S * call.get("patience", 1))

        with Transaction() as run:
            run.on_rollback("the waiting calls of its parent", above.release)
            run.on_rollback("the stop of its processes", criu.end)
            self._start_criu(criu, call, images, found)
            if criu.reaches_next_step():
                self.carried.collect(self._found(), self.carried.waits)  # as late as possible
                if waits.any():
                    run.roll_back()
                    return None
                criu.go_on()
            run.on_rollback("its waiting calls", take_over)  # a CRIU that fails resumes the part with those interrupted
            if criu.reaches_next_step():
                self.carried.collect_again(images, self._found())
            if not take_over():
                raise Refused("criu could not save it", log=criu_images.log_of(images, "dump.log"))
        run.roll_back()
        return above.held_s

    def _start_criu(self, criu: ScriptedCriu, call: SavePartCall, images: int, found: list[processes.Task]) -> None:
        argv = [*call["argv"], *criu_words(found, self.root)]
        argv += sockets.criu_words([task.pid for task in found], call.get("relayed", []))
        if self.shared and self.shared.keeper >= 0:  # CRIU would read shared memory in search of a build-id
            argv.append("--file-validation=filesize")
        criu.start(argv, images, self.carried.memory.lookups(self.root, found, thorough=True))

    def _take_over(self, criu: ScriptedCriu, above: _Parent, within_s: float) -> bool:
        """Let criu leave the saved part stopped, and hold it by ptrace instead; False if criu has failed.

        If this raises, another call continues the work.
        """
        if criu.reaches_next_step():
            try:
                above.hold()
            except SeizeError:
                criu.end()
                raise
            self.stopping = True
            criu.go_on()
        if criu.wait():
            return False
        if self.stopping:
            self.pids = [task.pid for task in self._found()]
            self.held.take_stopped(self.pids, within_s)
            for pid in reversed(self.pids):
                if pid not in self.carried.asleep and pid in self.held.threads:
                    # Do this while the parent is held, or the parent would be notified later.
                    stops.continue_held(pid, reported=pid in self.carried.reports.continued)
            self.stopping = False
        return True

    def _finish(self, call: SavePartCall, images: int) -> int:
        """Convert the part's images for use in a pod; return their size."""
        found = [task for task in self._found() if task.pid in self.pids]
        self._check(found)
        terminal_files.correct(images, self.pids, call["key"], keys_come=0 in call["tty"])
        outsider.join_pod(images, self.root, found[0].sid, found[0].pgid)
        self.carried.fix_images(images, found, self.usual)
        self.signals = stops.saved_signals(images, self.root)
        tty = call["tty"]
        pty = outsider.terminal(self.root, tty[0], call["key"], self.root, raw=True) if tty else None
        wanted = Wanted(**call["scratch"])
        if self.hardening.apart:  # these places hold the job's files only, and home's clock says nothing of them
            wanted = Wanted(wanted.elsewhere, 0, call["scratch"]["others"])
        wanted.look(self.pids, locks=lambda: self.host.read("/proc/locks"))
        Scratch([]).save(images, Wanted() if self.shared else wanted)
        network_paths.save(images, [task.pid for task in found if not task.ended], self.watch.changed())
        relay = {**outsider.streams_at_rest(tty, call["names"], pty), "shared": call["shared"]}
        own = {"last": call["first"], "relay": relay, "processor": self.history}
        size = self.carried.save(images, found, self.clock, own)
        if self.shared:
            living = [task.pid for task in found if not task.ended]
            trapped = {"times": CpuTimes([]).save(living), "clocks": [], "group": found[0].pgid}
            self.shared.save(images, living, call, trapped if call.get("trapped") else None)
        return size

    # -- replacing or resuming

    def _replace(self, call: ReplacePartCall) -> dict[str, object]:
        """Replace the part with its deputy.  On failure the part is unchanged and still held."""
        machine = ptrace.MACHINES.get(os.uname().machine)
        if machine is None:
            raise Refused(f"this processor architecture is not supported: {os.uname().machine}")
        if not self.held.threads:
            raise Refused("it has not been saved")
        if self.shared or not os.path.exists(DEPUTY):  # the deputy of an older omview makes no calls
            _install_program(DEPUTY.encode(), call["program"])
        seizure = Seizure(self.root, self.pids, os.getuid(), self.held)
        words = [word.encode() for word in (os.path.basename(DEPUTY), *call["words"])]
        self._undo.on_rollback("its robust mutexes", self.carried.memory.exits.arm)
        self.carried.memory.exits.disarm_original(frozen=False)
        if self.shared:
            words.append(self.shared.give(self.root).encode())
        looks = deputy_looks.environment(self.root)
        deputy_looks.show(self.root)  # PID 1 undoes that if the process stays
        try:
            seizure.replace(DEPUTY.encode(), words, looks, machine)
        except SeizeError as error:
            raise Refused(str(error)) from error
        self._undo.commit()
        last_steps: list[Repair] = [
            ("the descriptors that it shares", self.shared.close if self.shared else lambda: None),
            ("its pending signals", lambda: seizure.drop_signals(self.signals)),
            ("its processes", seizure.kill_others),
            ("the stop of its deputy", seizure.leave),
        ]
        repair(last_steps, self._tell_user)  # the part is gone from here, so the move must go on
        return {}

    def _resume_on_rollback(self) -> None:
        """Register how the part resumes unchanged.  Each undo does nothing if the dump has not come that far."""
        carried, held = self.carried, self.held
        self._undo.on_rollback("the stop of its processes", self._continue_unheld)
        self._undo.on_rollback("the stop of its processes", held.release)
        self._undo.on_rollback("its pending signals", self._send_signals_again)
        self._undo.on_rollback(
            "its signals and waiting calls",
            lambda: _forget_stops(held, carried.asleep, carried.waits, carried.reports.news),
        )
        self._undo.on_rollback("its SIGTRAP", lambda: ignored_traps.ignore_again(carried.trapless, held.threads))
        carried.on_rollback(self._undo)
        if shared := self.shared:
            self._undo.on_rollback("its descriptors", lambda: shared.take_back(self.root))

    def _send_signals_again(self) -> None:
        held = self.held.threads
        processes.resume([pid for pid in self.carried.owed if pid in held])
        waking.send_again([row for row in self.carried.reports.pending if row[0] in held])

    def _continue_unheld(self) -> None:
        if self.stopping:
            asleep = self.carried.asleep
            processes.resume([task.pid for task in reversed(self._found()) if task.pid not in asleep])
            self.stopping = False
