"""Moves a part of a job, one process and its descendants, out of the pod.  Runs in a fork of PID 1.

save      CRIU writes its images.  It is stopped from then on, and held by ptrace, so that no signal resumes it
replace   its root becomes a deputy by one execve(); what is below it is killed.  From here on it is elsewhere

A streamed part leaves no images to fall back on.  So it is replaced only after the commit (`leaving/verdict.py`).
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable

from omcore.capture import outsider, pod_processes, saved_streams
from omcore.capture.failures import Refused
from omcore.capture.kind import BadMoment
from omcore.capture.kinds.descriptors import inner_terminals, terminal_files
from omcore.capture.kinds.proc_view import deputy_looks
from omcore.capture.kinds.process import settings
from omcore.capture.nfs import image as network_paths
from omcore.capture.nfs.watch import PathWatch
from omcore.capture.temp_files.home_search import DEPUTY, TempSelection
from omcore.capture.temp_files.places import Scratch
from omcore.capture.tracing import stops
from omcore.forwarding import sockets
from omcore.forwarding.semaphores import SemaphoreWaits
from omcore.host.linux import syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.shim import answers
from omcore.shim.ahead.protocol import MEMORY_SOCKET
from omcore.shim.departure import IDLE, InCall, SharedWithJob
from omcore.shim.leaving import verdict
from omcore.shim.leaving.held_tree import STOPS_S, HeldTree, serve
from omcore.shim.leaving.scripted_criu import ScriptedCriu
from omcore.shim.namespaces import Hardening, Host
from omcore.shim.protocol import ReplacePartCall, SavePartCall
from omcore.shim.safeguards import confirm

_IDLE_S = 2.0
_PAUSE_S = 0.0002
_STARTS = 5  # of CRIU, for a worker that is between two tasks each time
_NAME = "omview-part"
_NO_PROGRAM = f"{DEPUTY}.trial".encode()


def send_off(
    root: int,
    line: int,
    host: Host,
    hardening: Hardening,
    usual: settings.Settings,
    watch: PathWatch,
    history: str,
    shared: SharedWithJob | None,
    shim: int = -1,
) -> int:
    """Fork a process that saves the part at `root`, serving the engine's calls on the socket `line`; return its PID.

    `shared`: what a worker shares with its job; None for other parts.  `shim`: as in `ParentHold`.
    """
    child = -1
    try:
        child = os.fork()
    finally:
        if child:
            os.close(line)
            watch.close()
            if shim >= 0:
                os.close(shim)
    if child:
        return child
    try:
        view = [hardening.home.view] if hardening.home else []
        pod_processes.keep_only(line, shim, host.root, watch.fd, *view, *(shared.descriptors() if shared else ()))
        syscalls.set_name(_NAME.encode())
        departure = Departure(root, host, hardening, usual, watch=watch, history=history, shared=shared)
        departure.tree.shim = shim
        departure.serve(line)
    finally:
        os._exit(0)


def tasks_without_senders() -> list[pod_processes.Task]:
    """Return the job's processes, after waiting up to five seconds for the shim's children that save parts to exit."""
    until = time.monotonic() + STOPS_S
    while True:
        found = pod_processes.tasks()
        senders = [task for task in found if (task.ppid, task.name) == (1, _NAME)]
        if all(task.state in "ZX" for task in senders):
            return [task for task in found if task not in senders]
        if time.monotonic() > until:
            return found
        time.sleep(_PAUSE_S)


def deputy_state(found: list[pod_processes.Task]) -> str:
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


class Departure:
    """Saves one part of a job and replaces it with a deputy."""

    def __init__(
        self,
        root: int,
        host: Host,
        hardening: Hardening,
        usual: settings.Settings,
        watch: PathWatch,
        history: str,
        shared: SharedWithJob | None,
    ) -> None:
        self.shared = shared  # of a worker
        self.history = history  # of the job's processors
        self.root = root
        self.watch = watch
        self.usual = usual
        self.host = host
        self.hardening = hardening
        self.tree = HeldTree(root, hardening.userns)
        self._line = -1
        self._pages = self._verdict = -1  # of a streamed move
        self._replace_later: Callable[[], None] | None = None

    def serve(self, line: int) -> None:
        """Serve the engine's calls until it disconnects, and then roll back unless the part has been replaced."""
        self._line = line
        serve(line, {"save": (SavePartCall, self._save), "replace": (ReplacePartCall, self._replace)}, self._conclude)

    def _conclude(self) -> None:
        """Roll back, unless the part's copy may run.  If this raises, our exit kills a part that awaits its verdict."""
        if self._replace_later:
            os.close(self._line)
            if not verdict.may_resume(self._verdict):
                try:
                    self._replace_later()
                except (Refused, OSError) as error:
                    self.tree.tell_user(f"process {self.root} is killed, because its deputy cannot start: {error}")
                return
        self.tree.undo.roll_back()

    def _save(self, call: SavePartCall) -> answers.PartSaved:
        """Write the part's images to a host directory, and leave the part stopped."""
        began = time.monotonic()
        parent = self._check(self.tree.tasks())
        images = self.host.open(call.images, os.O_RDONLY | os.O_DIRECTORY)
        try:
            with self.tree.undo:
                if call.streamed:
                    self._verdict = verdict.open_pipe(images)
                    self._pages = syscalls.connect_to(f"/proc/self/fd/{images}/{MEMORY_SOCKET}")
                    confirm(call, "streamed")
                try:
                    held_s = self._dump_at_work(call, images, parent)
                    size = self._finish(call, images)
                    took = int((time.monotonic() - began) * 1e6)
                    return answers.PartSaved(size, len(self.tree.pids), parent=int(held_s * 1e6), took=took)
                except (InCall, BadMoment) as error:
                    raise Refused.for_now(str(error)) from error
                except (ValueError, SeizeError) as error:
                    raise Refused(str(error)) from error
        finally:
            os.close(images)
            if self._pages >= 0:
                os.close(self._pages)

    def _check(self, found: list[pod_processes.Task]) -> int:
        """Return the part's parent; raises Refused if it cannot leave.  Only the answer for the frozen part counts."""
        if not found or found[0].state in "ZX":
            raise Refused("it has just ended")
        if any(pod_processes.system_v(self.root)):
            raise Refused("its job uses System V memory, queues or semaphores")
        if inner_terminals.masters(task.pid for task in found):  # only a whole job carries their unread bytes exactly
            raise Refused("it has made a terminal of its own")
        if self.hardening.home:
            self.hardening.home.refuse_locks([task.pid for task in found if not task.ended])
        return found[0].ppid

    def _dump_at_work(self, call: SavePartCall, images: int, parent: int) -> float:
        """Dump the part, but a worker only while it has a task; returns for how many seconds its parent was stopped."""
        for _ in range(_STARTS):
            waits = SemaphoreWaits([task.pid for task in self.tree.tasks()] if self.shared else [])
            if not waits.await_work(_IDLE_S):
                break
            if (held_s := self._dump(call, images, parent, waits)) is not None:
                return held_s
        raise InCall(IDLE)

    def _dump(self, call: SavePartCall, images: int, parent: int, waits: SemaphoreWaits) -> float | None:
        """Dump the part; None if a worker has finished its task while CRIU started."""
        argv = [*call.argv, *sockets.criu_words([task.pid for task in self.tree.tasks()], call.relayed)]
        if self.hardening.home:
            argv = self.hardening.home.inside(argv)
        if self.shared and self.shared.keeper >= 0:  # CRIU would read shared memory in search of a build-id
            argv.append("--file-validation=filesize")
        criu = ScriptedCriu(argv, call.timeout, pages=self._pages)
        return self.tree.dump(criu, images, parent, call.patience, lambda: not waits.any())

    def _finish(self, call: SavePartCall, images: int) -> int:
        """Convert the part's images for use in a pod; return their size."""
        if shared := self.shared:
            self.tree.undo.on_rollback("its descriptors", lambda: shared.take_back(self.root))
        found = [task for task in self.tree.tasks() if task.pid in self.tree.pids]
        if self.hardening.home:
            self.hardening.home.barrier()
        self._check(found)
        terminal_files.correct(images, self.tree.pids, call.key, keys_come=0 in call.tty)
        outsider.join_pod(images, self.root, found[0].sid, found[0].pgid)
        self.tree.carried.fix_images(images, found, self.usual)
        self.tree.signals = stops.saved_signals(images, self.root)
        tty = call.tty
        pty = outsider.terminal(self.root, tty[0], call.key, self.root, raw=True) if tty else None
        # Places of the pod's own hold the job's files only, and home's clock says nothing of them.
        since = 0 if self.hardening.apart else call.scratch.since
        wanted = TempSelection(call.scratch.elsewhere, since, call.scratch.others, call.scratch.returns_for)
        wanted.look(self.tree.pids, locks=lambda: self.host.read("/proc/locks"))
        Scratch([]).save(images, TempSelection() if self.shared else wanted)
        network_paths.save(images, [task.pid for task in found if not task.ended], self.watch.changed())
        own: dict[str, object] = {"last": call.first, "processor": self.history}
        saved_streams.ENTRY.write(own, outsider.streams_at_rest(tty, call.names, pty, call.shared))
        if call.streamed:
            own |= {"streamed": True, "ahead": b""}
        size = self.tree.carried.save(images, found, self.tree.clock, own)
        if self.shared:
            living = [task.pid for task in found if not task.ended]
            self.shared.save(images, living, call, found[0].pgid if call.trapped else None)
            confirm(call, "trapped", "in_turns")
        return size

    def _replace(self, call: ReplacePartCall) -> None:
        """Replace the part with its deputy.  On failure the part is unchanged and still held."""
        if self.shared or not os.path.exists(DEPUTY):  # a worker's deputy must be of the build of its wrappers
            _install_program(DEPUTY.encode(), call.program)
        words = [word.encode() for word in (os.path.basename(DEPUTY), *call.words)]
        self.tree.disarm()
        if self.shared:
            words.append(self.shared.give(self.root).encode())
        looks = deputy_looks.environment(self.root)
        deputy_looks.show(self.root)  # PID 1 undoes that if the process stays
        then = [("the descriptors that it shares", self.shared.close)] if self.shared else []

        def replace() -> None:
            self.tree.replace(DEPUTY.encode(), words, looks, *then)

        if call.on_verdict:
            _install_program(_NO_PROGRAM, b"not a program\n")
            self.tree.keep(_NO_PROGRAM, words, looks)
            self._replace_later = replace
            confirm(call, "on_verdict")
        else:
            replace()
