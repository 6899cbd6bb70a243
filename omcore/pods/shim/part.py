"""Moves a part of a job, one process and its descendants, out of the pod.  Runs in a fork of PID 1.

    save      CRIU writes its images.  It is stopped from then on, and held by ptrace, so that no signal resumes it
    replace   its root becomes a deputy by one execve(); what is below it is killed.  From here on it is elsewhere

Its parent must not see a child that was stopped, or a shell would say so.  So the parent is held too, but only
from the moment in which CRIU has read all of the part until we hold that: some milliseconds.

Any failure before the execve() is rolled back: if the engine disconnects or this fork dies, the part resumes.
"""

from __future__ import annotations

import os
import time

from omcore.cluster.protocol import frames
from omcore.host.linux import ptrace, syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.seizure import Seizure
from omcore.host.linux.thread_hold import ThreadHold
from omcore.pods.shim import criu_images, exec, outsider, processes
from omcore.pods.shim.caches import image as network_paths
from omcore.pods.shim.caches.watch import Watch
from omcore.pods.shim.carried import (
    clocks,
    ignored_traps,
    inner_terminals,
    interrupted_calls,
    settings,
    stops,
    waking,
)
from omcore.pods.shim.carried.descriptors import terminal_files
from omcore.pods.shim.carried.memory.criu_calls import CriuCalls
from omcore.pods.shim.carried.state import CarriedState, criu_words
from omcore.pods.shim.carried.stops import ChildNews
from omcore.pods.shim.forwarding import sockets
from omcore.pods.shim.forwarding.departure import IDLE, InCall, Shared
from omcore.pods.shim.forwarding.semaphores import SemaphoreWaits
from omcore.pods.shim.namespaces import Hardening, Host
from omcore.pods.shim.scratch.files import DEPUTY, Wanted
from omcore.pods.shim.scratch.places import Scratch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_CONT, _KILL = 18, 9
_SAID, _TOLD = 27, 28  # descriptors in criu: its script reports a step on one, and waits on the other
_SCRIPT = f"""#!/bin/sh
case $CRTOOLS_SCRIPT_ACTION in pre-dump|post-dump) ;; *) exit 0; esac
echo >/proc/$PPID/fd/{_SAID}
read no </proc/$PPID/fd/{_TOLD} && [ -z "$no" ]
"""
"""CRIU's action script.  It fails if the sender says no or has died, which makes CRIU resume the part."""
_PARENT_S, _STOPS_S, _IDLE_S = 2.0, 5.0, 2.0
_PAUSE_S = 0.0002
_STARTS = 5  # of CRIU, for a worker that is between two tasks each time
_NAME = "omview-part"


class Refused(Exception):
    """The part cannot leave its job.  Carries the reason and the end of CRIU's log."""

    def __init__(self, text: str, log: str = "", momentary: bool = False) -> None:
        super().__init__(text)
        self.text = text
        self.momentary = momentary
        self.log = log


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
        self.criu_calls = CriuCalls()
        self.pids: list[int] = []
        self.carried = CarriedState(root, hardening.userns)
        self.signals: list[int] = []  # pending for the root, and in its image
        self.gone = self.stopping = False
        self._line = line
        self._splitter = frames.Splitter()
        self._calls: list[dict[str, Any]] = []

    def serve(self) -> None:
        """Serve the engine's calls until it disconnects."""
        try:
            while (call := self._next()) is not None:
                began = time.monotonic()
                try:
                    said = getattr(self, "_" + call["op"])(call)
                    answer = {"ok": True, **said, "took": int((time.monotonic() - began) * 1e6)}
                except Refused as refusal:
                    answer = {"ok": False, "text": refusal.text, "log": refusal.log, "momentary": refusal.momentary}
                except (OSError, ValueError, SeizeError) as error:
                    answer = {"ok": False, "text": str(error) or type(error).__name__, "log": ""}
                os.write(self._line, frames.frame(frames.K_REPLY, frames.pack(answer)))
        except (ConnectionError, ValueError, KeyError):
            return
        finally:
            if not self.gone:
                self._let_go()

    def _next(self) -> dict[str, Any] | None:
        while not self._calls:
            data = os.read(self._line, frames.MAX_DATA)
            if not data:
                return None
            self._calls += [frames.unpack(payload) for _, payload in self._splitter.feed(data)]
        return self._calls.pop(0)

    # -- saving

    def _save(self, call: dict[str, Any]) -> dict[str, Any]:
        """Write the part's images to a host directory, and leave the part stopped."""
        found = self._found()
        if not found or found[0].state in "ZX":
            raise Refused("it has just ended")
        if any(processes.system_v(self.root)):
            raise Refused("its job uses System V memory, queues or semaphores")
        if inner_terminals.masters(task.pid for task in found):  # only a whole job carries their unread bytes exactly
            raise Refused("it has made a terminal of its own")
        parent = found[0].ppid
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY)
        try:
            held_s = self._dump_at_work(call, images, parent)
            return {"tasks": len(self.pids), "parent": int(held_s * 1e6), "bytes": self._finish(call, images)}
        except InCall as error:
            self._let_go()
            raise Refused(str(error), momentary=True) from error
        except BaseException:
            self._let_go()
            raise
        finally:
            os.close(images)

    def _found(self) -> list[processes.Task]:
        """Return the part's root task, followed by its descendants."""
        every = processes.tasks()
        found = [task for task in every if task.pid == self.root]
        for task in found:  # grows
            found += [other for other in every if other.ppid == task.pid]
        return found

    def _dump_at_work(self, call: dict[str, Any], images: int, parent: int) -> float:
        """Dump the part, but a worker only while it has a task; returns for how many seconds its parent was stopped."""
        for _ in range(_STARTS):
            waits = SemaphoreWaits([task.pid for task in self._found()] if self.shared else [])
            if not waits.await_work(_IDLE_S):
                break
            if (held_s := self._dump(call, images, parent, waits)) is not None:
                return held_s
            self.carried = CarriedState(self.root, self.hardening.userns)
        raise InCall(IDLE)

    def _dump(self, call: dict[str, Any], images: int, parent: int, waits: SemaphoreWaits) -> float | None:
        """Dump the part with criu; returns for how many seconds the part's parent was stopped.

        None: a worker has finished its task while criu started, and criu has left it alone.
        """
        found = self._found()
        self.carried.collect(found, interrupted_calls.Waits((task.pid for task in found), self.clock), self.usual)
        self.carried.prepare_images(images, found)
        news = ChildNews(processes.tasks())  # also of the parent that stays
        script = f"/run/omview-part-{os.getpid()}"
        with open(os.open(script, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o700), "w", encoding="ascii") as file:
            file.write(_SCRIPT)
        said, theirs_said = os.pipe2(os.O_CLOEXEC)
        theirs_told, told = os.pipe2(os.O_CLOEXEC)
        above, began, patience = ThreadHold(), 0.0, call.get("patience", 1)
        try:
            more = {_SAID: theirs_said, _TOLD: theirs_told}
            argv = [*call["argv"], *criu_words(found, self.root), "--action-script", script]
            argv += sockets.criu_words([task.pid for task in found], call.get("relayed", []))
            if self.shared and self.shared.keeper >= 0:  # CRIU would read shared memory in search of a build-id
                argv.append("--file-validation=filesize")
            criu = self.criu_calls.start(
                lambda first: exec.start_criu(argv, images, None, more=more, first=first),
                None,
                self.carried.memory.lookups(self.root, found, thorough=True),
            )
            if started := self._read(criu, said, call["timeout"]):
                if waits.any():
                    os.write(told, b"no\n")
                    self._status(criu)
                    return None
                os.write(told, b"\n")
            if started and self._read(criu, said, call["timeout"]):
                began = time.monotonic()
                if parent > 1:
                    above.take(lambda: [parent], _PARENT_S * patience)
                self.stopping = True
                os.write(told, b"\n")
            if self._status(criu):
                raise Refused("criu could not save it", criu_images.log_of(images, "dump.log"))
            self.pids = [task.pid for task in self._found()]
            self.held.take_stopped(self.pids, _STOPS_S * patience)
            for pid in reversed(self.pids):
                if pid not in self.carried.asleep and pid in self.held.threads:
                    # Do this while the parent is held, or the parent would be notified later.
                    stops.continue_held(pid, reported=pid in self.carried.reports.continued)
            self.stopping = False
            _forget_stops(above, [], interrupted_calls.Waits(), news)
        finally:
            above.release()
            os.unlink(script)
            for fd in (said, told):
                os.close(fd)
        return time.monotonic() - began

    def _read(self, criu: int, said: int, timeout: int) -> bool:
        """Wait until criu is about to stop the part, or has read all of it; False: it has ended, or took too long.

        CRIU is not killed if the engine disconnects, because that could kill the part too.
        """
        process = os.pidfd_open(criu)
        try:
            ready = self.criu_calls.serve_until([process, said], timeout)
            if said in ready:
                return bool(os.read(said, 1))
            if process not in ready:
                os.kill(criu, _KILL)  # the kernel lets go of what it held
            return False
        finally:
            os.close(process)

    def _status(self, criu: int) -> int:
        """Wait for the end of criu."""
        with open(os.pidfd_open(criu), "rb", buffering=0) as process:
            self.criu_calls.serve_until([process.fileno()])
        return os.waitpid(criu, 0)[1]

    def _finish(self, call: dict[str, Any], images: int) -> int:
        """Convert the part's images for use in a pod; return their size."""
        found = [task for task in self._found() if task.pid in self.pids]
        terminal_files.correct(images, self.pids, call["key"], keys_come=0 in call["tty"])
        outsider.join_pod(images, self.root, found[0].sid, found[0].pgid)
        self.carried.fix_images(images, found)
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
            self.shared.save(images, living, call["names"], call["wrappers"], call.get("relayed", []))
        return size

    # -- replacing or resuming

    def _replace(self, call: dict[str, Any]) -> dict[str, Any]:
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
        self.carried.memory.exits.disarm_original(frozen=False)
        if self.shared:
            words.append(self.shared.give(self.root).encode())
        seizure.replace(DEPUTY.encode(), words, [], machine)
        self.gone = True
        if self.shared:
            self.shared.close()
        seizure.drop_signals(self.signals)
        seizure.kill_others()
        seizure.leave()
        return {}

    def _let_go(self) -> None:
        """Roll back, and resume the part unchanged."""
        if self.shared:
            self.shared.take_back(self.root)
        self.carried.roll_back()
        self.carried.memory.exits.arm()
        ignored_traps.ignore_again(self.carried.trapless, self.held.threads)
        _forget_stops(self.held, self.carried.asleep, self.carried.waits, self.carried.reports.news)
        waking.send_again(self.carried.reports.pending)
        for pid in self.carried.owed:
            if pid in self.held.threads:
                os.kill(pid, _CONT)
        self.held.release()
        if self.stopping:  # CRIU has left them stopped, and we did not get hold of all
            for task in reversed(self._found()):
                if task.pid not in self.carried.asleep and task.state not in "ZX":
                    os.kill(task.pid, _CONT)
            self.stopping = False
