"""The copy of a job in a pod: start it, stop it, dump it, restore it, see its end.  Runs in the pod's PID 1.

Phases: empty -> running (start) -> frozen (dump) -> running (undo); empty -> restored (restore) -> running (resume);
running -> ended.  While criu runs the phase is "dumping" or "restoring".  A stopped copy resumes only when an engine
asks for it.

Any of these may die without causing a second running copy or leaving the only one stopped: CRIU during a dump
(`dump.py`), a restore (`restore.py`) or a page transfer (`_pages_done`, `lazy_pages.py`); one process of a stopped copy
(`hold.py`); the shim, since the whole pod dies with its PID 1.  The engine, its helper, fork servers and transfer
workers hold no process of a job.  Their work is either recorded and repeated, or leaves only an empty pod or a partial
image, which is never run.
"""

from __future__ import annotations

import os
import termios
import time

from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.processor.history import History, history_of
from omcore.host.processor.rules import TRACED_JOB, TRACED_WORKER, Unfit
from omcore.pods.shim import exec, network, part, processes, tap
from omcore.pods.shim.ahead import memory
from omcore.pods.shim.caches import image as network_paths
from omcore.pods.shim.caches import used
from omcore.pods.shim.caches.network_mounts import NetworkMounts, refresh
from omcore.pods.shim.carried import listings, socket_names, stops
from omcore.pods.shim.carried.interrupted_calls import Waits
from omcore.pods.shim.carried.memory import criu_calls
from omcore.pods.shim.carried.state import CarriedState
from omcore.pods.shim.dump import Dumping
from omcore.pods.shim.forwarding import places, server
from omcore.pods.shim.forwarding.departure import Shared
from omcore.pods.shim.forwarding.memory import worker_memory
from omcore.pods.shim.forwarding.memory.job_memory import MemoryLost
from omcore.pods.shim.forwarding.semaphore_files import SemaphoreFiles
from omcore.pods.shim.job import KDAT, KILL, CriuRun, Refused
from omcore.pods.shim.namespaces import note_mounts
from omcore.pods.shim.proof import rehearsal
from omcore.pods.shim.restore import Restoring
from omcore.pods.shim.scratch import places as scratch
from omcore.pods.shim.scratch.files import DEPUTY
from omcore.pods.shim.stdio import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_AT_A_TIME = 256  # wait statuses; a traced job can make them without end
_TEND_MS = 100
_NEEDED = {
    "start": "empty",
    "system_v": "running",
    "address": "empty",
    "probe": "empty",
    "pause": "running",
    "memory": "running",
    "ahead": "running",
    "quick_images": "running",
    "before_freeze": "running",
    "dump": "running",
    "part": "running",
    "deputies": "running",
    "calls": "running",
    "need": "running",
    "waive": "running",
    "lend": "running",
    "borrow": "running",
    "give_back": "running",
    "merge": "running",
    "undo": "frozen",
    "restore": "empty",
    "resume": "restored",
    "bring": "ended",
}


class Copy(Dumping, Restoring):
    """The job of a pod, and the calls that an engine may make."""

    senders: frozenset[int] = frozenset()  # the forks that send parts off
    unreaped = False  # `reap` has made way for other work
    last_status: int | None = None  # of a worker whose server still delivers, or of a job that has lost memory
    paused, pause_until = False, 0.0  # for the owner of the machine: see `main.py`
    semaphore_files = SemaphoreFiles()

    def call(self, call: dict[str, Any]) -> None:
        """Execute or refuse an engine's call.  A dump or restore is answered when criu has ended."""
        try:
            operation = call["op"]
            if operation != "tap" and _NEEDED.get(operation) != self.phase:
                raise Refused(f"cannot {operation}: the pod is {self.phase}")
            getattr(self, "_" + operation)(call)
        except Refused as refusal:
            self._answer(call, ok=False, text=refusal.text, hint=refusal.hint, log="")
        except Unfit as unfit:
            self._unfit(call, unfit)
        except OSError as error:
            subject = f" {error.filename}" if error.filename else ""
            self._answer(call, ok=False, text=f"{error.strerror}{subject}", hint="", log="")
        except termios.error as error:
            self._answer(call, ok=False, text=f"terminal: {error}", hint="", log="")

    def _unfit(self, call: dict[str, Any], unfit: Unfit) -> None:
        self._answer(call, ok=False, text=unfit.text, hint=unfit.hint, log="", unfit=True)

    def _start(self, call: dict[str, Any]) -> None:
        run = call["run"]
        if self.scratch.apart:  # it was typed on another node
            self.named = used.by_command(run["cwd"], run["command"], NetworkMounts())
            refresh(self.named)
        relay = Relay(run["tty"])
        if relay.pty:
            relay.pty.resize(run["rows"], run["cols"])
            relay.pty.apply(run["term"])
        if run["first"]:
            processes.count_from(run["first"] - 1)
        if self.kind:
            self.tracer.begin(history_of(run.get("processor", "")) or History(self.kind))
        pid, number, step, subject = exec.start_job(run, relay, self.hardening, stopped=self.tracer.wanted)
        relay.close_job_ends()
        if not pid:
            relay.close()
            self._answer(call, ok=False, text="", hint="", log="", errno=number, step=step, subject=subject)
            return
        self.relay, self.root, self.phase = relay, pid, "running"
        if self.tracer.wanted:
            self._wake(self._tasks())
        self._answer(call, ok=True)

    def _address(self, call: dict[str, Any]) -> None:
        network.configure(call["address"], call["gateway"])
        self._answer(call, ok=True)

    def _tap(self, call: dict[str, Any]) -> None:
        tap.hand_over(self.hardening.tap, self.pages.stream())
        self._answer(call, ok=True)

    def _probe(self, call: dict[str, Any]) -> None:
        self._fetch_kdat()
        if os.path.exists(KDAT):
            self._answer(call, ok=True)
            return
        place = os.open("/run", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self.criu = CriuRun(call, exec.start_criu(self._argv(call), place, None), place)

    def _system_v(self, call: dict[str, Any]) -> None:
        self._answer(call, ok=True, counts=list(processes.system_v(self.root)))

    def _memory(self, call: dict[str, Any]) -> None:
        found = processes.tasks()
        # Nobody can hold a running worker: its forwarded calls would end with EINTR.
        hindered = self.pages.fetching or self.forwarder.pid or criu_calls.filtered(found)
        sizes = {} if hindered else memory.candidates(found)
        touched = sum(memory.touched(pid, call["count"] == "anew") for pid in sizes if call["count"])
        self._answer(call, ok=True, bytes=sum(sizes.values()), touched=touched)

    def _ahead(self, call: dict[str, Any]) -> None:
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY)
        try:
            self.rounds.begin(images)
        finally:
            os.close(images)
        self._answer(call, ok=True)

    def _part(self, call: dict[str, Any]) -> None:
        """Begin to send a process of the job off alone, with all below it: see `part.py`."""
        if self.pages.fetching:
            raise Refused("its memory is still arriving here", "Try again in a moment.")
        if self.hardening.home:
            raise Refused("it works on its home's files", "Move all of the job.")
        if self.tracer.catches:
            raise Refused(*TRACED_JOB)
        if self.forwarder.pid:
            raise Refused("it belongs to a worker that has left its own job", "Move all of that worker.")
        if call.get("worker") and self.tracer.wanted:
            raise Refused(*TRACED_WORKER)
        if self.shared_memory.leases.files and not call.get("worker"):
            raise Refused("it would get a copy of /dev/shm, which workers share", "Start it with OMVIEW_TMP=live.")
        self._fetch_kdat()
        self._watch_directories()
        line = self.pages.stream()
        try:
            shared = self._shared_by(call["root"], call.get("memory", False)) if call.get("worker") else None
            self._pause_tracer()
        except Refused:
            os.close(line)
            raise
        watch, history = self.watch.copy(), self.history()
        sender = part.send_off(call["root"], line, self.host, self.hardening, self.usual, watch, history, shared)
        if shared and shared.keeper >= 0:
            os.close(shared.keeper)
        self.senders |= {sender}
        self.semaphore_files.close_named()
        self._answer(call, ok=True)

    def _shared_by(self, root: int, memory: bool) -> Shared:
        tree = [root]
        for pid in tree:  # grows
            tree += procfs.children(pid)
        what = "semaphores"
        try:
            self.semaphore_files.find(tree, self._clock())
            what = "memory"
            return Shared(self.semaphore_files.open, self.shared_memory.admit(tree, self._clock()) if memory else -1)
        except (OSError, ValueError, ptrace.SeizeError) as error:
            raise Refused(f"its {what} cannot be shared: {error}", "Try again in a moment.") from error
        except MemoryLost as lost:
            self._lose_memory(lost)
            raise Refused(str(lost)) from lost

    def _calls(self, call: dict[str, Any]) -> None:
        """Give the engine the socket on which this worker's calls come from now on."""
        if not self.forwarder.pid:
            raise Refused("it is not a worker")
        with open(self.pages.stream(), "wb") as stream, open(self.forwarder.new_line(), "wb") as line:
            syscalls.send_fds(stream.fileno(), [line.fileno()])
        self._answer(call, ok=True)

    def _need(self, call: dict[str, Any]) -> None:
        self._answer(call, ok=True, **self.forwarder.ask(server.NEED))

    def _waive(self, call: dict[str, Any]) -> None:
        self.forwarder.ask(server.WAIVE_ALL if call["vital"] else server.WAIVE)
        self._answer(call, ok=True)

    def _lend(self, call: dict[str, Any]) -> None:
        with open(self.pages.stream(), "wb") as stream:
            self.loans.lend(stream.fileno())
        self._answer(call, ok=True)

    def _borrow(self, call: dict[str, Any]) -> None:
        with open(self.pages.stream(), "wb") as stream:
            os.set_blocking(stream.fileno(), False)
            handed = syscalls.receive_fds(stream.fileno(), places.MOST_DESCRIPTORS)
        try:
            if not self.forwarder.places.lender:
                self._change_worker(lambda pids: self.forwarder.places.take(call["lender"], handed, pids))
                if self.forwarder.pages:
                    worker_memory.say(self.forwarder.places.link, worker_memory.HERE)
        finally:
            for fd in handed:
                os.close(fd)
        if not self.hardening.userns:
            note_mounts()
        self._answer(call, ok=True)

    def _give_back(self, call: dict[str, Any]) -> None:
        self._change_worker(self.forwarder.places.give_back)
        self._answer(call, ok=True)

    def _change_worker(self, change: Callable[[list[int]], None]) -> None:
        self._while_stopped(lambda: self._with_settled_worker(change))

    def _while_stopped(self, work: Callable[[], None]) -> None:
        """Stop the job as for a dump, and resume it as after one that was refused."""
        waits = Waits(processes.pids(), self._clock())
        self.carried, self.stood = CarriedState(self.root, self.hardening.userns), True
        self.carried.collect(processes.tasks(), waits, self.usual)
        self._stand_still(waits)
        try:
            work()
        finally:
            self.forwarder.go()
            self._take_back_stops()

    def tend_memory(self) -> int | None:
        """End the paging of shared memory when that is due; return the milliseconds until the next look."""
        link = self.forwarder.places.link if self.forwarder.pages and self.last_status is None else -1
        if link < 0 and not self.shared_memory.paged:
            return None
        try:
            if link >= 0 and worker_memory.is_called(link):
                self._change_worker(self.forwarder.join_memory)
            elif link < 0 and self.shared_memory.watch() and not self.senders:
                self.shared_memory.reunite(self._while_stopped)
        except (Refused, OSError):  # the job tries again
            worker_memory.say(link, worker_memory.BUSY)
        except MemoryLost as lost:
            self._lose_memory(lost)
        return _TEND_MS

    def _lose_memory(self, lost: MemoryLost) -> None:
        self._kill_all()
        if not self.killed:
            self.last_status = -KILL
            self._tell_user(
                f"the job was ended, because {lost}. Start it again; with --together it needs no other node."
            )
        self._end_paging(whole=False)

    def _end_paging(self, whole: bool) -> None:
        for name in () if whole else self.shared_memory.leases.names():
            self._tell_user(f"{name} may lack the last changes that the job has made to it.")
        self.shared_memory.end()

    def _last_look_at_memory(self) -> None:
        """End memory paging after the root's exit, which losing the keeper may have caused.  /dev/shm outlives it."""
        try:
            away = self.shared_memory.ask()["workers"]
            if named := not away and self.shared_memory.leases.names():
                processes.kill_job()
            self._end_paging(whole=bool(named) and self.shared_memory.collect())
        except MemoryLost as lost:
            self._lose_memory(lost)

    def _tell_user(self, text: str) -> None:
        if self.relay:
            self.relay.add_error(f"omview: {text}")

    def _pause_tracer(self) -> None:
        """Pause the tracer so that the sender of a part can trace it; `reap` ends the pause."""
        if self.tracer.traced:
            self._hold_traced(waits := Waits(processes.pids(), self._clock()))
            stops.all_wait_on(self.tracer.threads, waits)
            try:
                self.tracer.pause()
            except ptrace.SeizeError as error:
                self.tracer.release()
                raise Refused(str(error), "Move all of the job.") from error

    def _deputies(self, call: dict[str, Any]) -> None:
        def state(pid: int) -> str:
            found = part.deputy_state(self.tracer.as_untraced(procfs.stats([pid])))
            return "S" if found == "T" and self.paused and pid not in self.carried.asleep else found

        self._answer(call, ok=True, states="".join(map(state, call["pids"])))

    def _merge(self, call: dict[str, Any]) -> None:
        """Put the scratch files of a part that has ended where this job sees them."""
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY)
        try:
            self.watch.note(network_paths.load(images)[0], time.time())
            self._answer(call, ok=True, told=scratch.bring(images))
        except (ValueError, KeyError, TypeError) as error:
            raise Refused(f"its files came damaged: {error}") from error
        finally:
            os.close(images)

    def state(self) -> dict[str, Any]:
        knows = {"ahead": True, "workers": True, "paging": True}
        return {
            **super().state(),
            "deputies": os.path.exists(DEPUTY),
            "paused": self.pause_until > time.monotonic(),
            **knows,
        }

    def pages_ready(self) -> None:
        """Proceed with a lazy move once criu has written the images, or its page daemon is ready."""
        ready, work = self.pages.is_ready(), self.criu
        if not ready or work is None:
            return  # it has ended, and will be reaped
        self.pages.pid = work.pid
        if self.phase == "restoring":
            work.pid = self._start_restore(work.call, work.saved, work.images, self.relay)
            return
        self.criu = None
        try:
            self._dumped(work, False, time.monotonic() - work.started)
        finally:
            os.close(work.images)

    def _pages_done(self, status: int) -> None:
        """Handle the exit of the criu that sent pages, or of the guardian that received them."""
        fetching = self.pages.fetching
        self.pages.over()
        if not fetching:
            return
        if status == 0:
            self._tell_whole()
        elif self.phase == "restored":
            os._exit(3)  # the copy never ran, so only this pod ends, not the job
        elif self.phase == "running":
            self.pages.lost = not self.killed  # that signal strikes the guardian too
            self._kill_all()

    def reap(self) -> None:
        self.unreaped = False
        for _ in range(_AT_A_TIME):
            try:  # a tracer that asked for continued processes would take that news from their parents
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | (0 if self.tracer.traced else os.WCONTINUED))
            except ChildProcessError:
                break
            if pid == 0:
                break
            if self.tracer.traced and self.tracer.hears(pid, status):
                if pid == self.root and ptrace.newborn(status):
                    self.stopped = (self.stopped or self.tracer.stopped[pid]) if pid in self.tracer.stopped else 0
                continue
            if self.phase in ("running", "dumping") and os.WIFSTOPPED(status) and ptrace.let_go_with(pid, status):
                continue  # we had given up waiting for it to stop
            if self.criu and self.phase == "restoring" and os.WIFSTOPPED(status):
                self._held_up(self.criu, pid, status)
            elif self.criu and pid == self.criu.pid:
                if not (os.WIFSTOPPED(status) or os.WIFCONTINUED(status)):
                    self._criu_done(status)
            elif pid == self.pages.pid:
                if not (os.WIFSTOPPED(status) or os.WIFCONTINUED(status)):
                    self._pages_done(status)
            elif pid == self.root:
                self._root_changed(status)
            elif pid == self.forwarder.pid:
                if not (os.WIFSTOPPED(status) or os.WIFCONTINUED(status)):
                    self._server_ended(status)
            elif pid in processes.OURS:
                if not (os.WIFSTOPPED(status) or os.WIFCONTINUED(status)):
                    processes.OURS.remove(pid)
            elif pid in self.senders and not os.WIFSTOPPED(status) and not os.WIFCONTINUED(status):
                self.senders -= {pid}
                if self.tracer.wanted and self.phase == "running" and not self.senders:
                    self.tracer.take_rest()
            elif self.hold.threads and not os.WIFSTOPPED(status) and not os.WIFCONTINUED(status):
                os._exit(3)  # a part of a stopped copy was killed: as with its root
        else:
            self.unreaped = True
        if self.phase == "ended" and self.relay and self.relay.pty:
            self.relay.pty.close_slave()

    def _server_ended(self, status: int) -> None:
        """Handle the exit of the forwarding server, without which a worker cannot run."""
        if self.phase in ("frozen", "restored"):
            os._exit(3)
        self._kill_all()
        if self.last_status is not None:
            self.status = -KILL if status else self.last_status
            self._end()

    def _root_changed(self, status: int) -> None:
        if os.WIFSTOPPED(status):
            if self.phase == "running":
                self.stopped = os.WSTOPSIG(status)
        elif os.WIFCONTINUED(status):
            if self.phase == "running":
                self.stopped = 0
        elif self.phase in ("running", "dumping"):
            served = not self.forwarder.pid or self.forwarder.lives()  # else it may have ended over an error of ours
            if served and (self.forwarder.relays or self.forwarder.pages) and self.phase == "running":
                self.last_status = os.waitstatus_to_exitcode(status)
                self.forwarder.finish()
                return
            if self.shared_memory.paged:
                self._last_look_at_memory()
            self.status = os.waitstatus_to_exitcode(status) if served and self.last_status is None else -KILL
            self._end()
        elif self.phase in ("frozen", "restored"):
            os._exit(3)  # a stopped copy was killed: only this pod ends, not the job

    def _end(self) -> None:
        """Kill the rest of the pod after the root has exited.  The remaining output is still read."""
        self.stopped = 0
        if self.phase == "running":
            self.phase = "ended"
        self.pages.lost = self.pages.lost or (self.pages.fetching and self.pages.failed())
        self._kill_all()
        self.forwarder.places.drop()
        self.pages.over()
        self.rounds.end()

    def _criu_done(self, status: int) -> None:
        work, self.criu = self.criu, None
        if work is None:
            return
        took = time.monotonic() - work.started
        failed = status != 0
        self.criu_calls.close()
        try:
            if self.phase == "empty":
                if self.kdat:
                    self._share_kdat()
                self._answer(work.call, ok=True)  # a probe's exit status does not matter
            elif self.phase == "dumping":
                self._dumped(work, failed, took, killed=os.WIFSIGNALED(status))
            else:
                self._restored(work, failed, took)
        except Unfit as unfit:
            self._clear()
            self._unfit(work.call, unfit)
        except (OSError, ValueError, KeyError, TypeError, termios.error) as error:
            if self.phase != "restoring":
                raise
            self._clear()
            if isinstance(error, listings.ListingMismatch):
                self._answer(work.call, ok=False, text=str(error), hint="Try again in a moment.", log="")
            elif isinstance(error, socket_names.NameTaken):
                self._copy_failed(work, str(error), "Free that name, or choose another node.")
            else:
                self._copy_failed(work, f"after criu: {error}", "")
        finally:
            if work.call.get("rehearsal"):
                rehearsal.remove(work.images)
            os.close(work.images)
        if self.kdat:
            self._share_kdat()
