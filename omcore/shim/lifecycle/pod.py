"""Creates the objects of a pod, and dispatches an engine's calls to them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from omcore.capture import pod_processes
from omcore.capture.failures import Refused
from omcore.capture.kinds.memory import queues
from omcore.capture.kinds.proc_view import deputy_looks
from omcore.capture.temp_files.home_search import DEPUTY
from omcore.common import faults
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.net import pod_interface, tap
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History, history_of
from omcore.protocol import records
from omcore.protocol.frames import STOPPED_ALONE, STOPPED_LIKE_PART
from omcore.shim import answers, exec, part
from omcore.shim.lifecycle.criu import Criu
from omcore.shim.lifecycle.daemons import Daemons
from omcore.shim.lifecycle.dump import Dumper
from omcore.shim.lifecycle.engine import Engine
from omcore.shim.lifecycle.following_files import UsedFiles
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import Job
from omcore.shim.lifecycle.leftovers import Leftovers
from omcore.shim.lifecycle.parts import Parts
from omcore.shim.lifecycle.pause import Pause
from omcore.shim.lifecycle.reaper import Reaper
from omcore.shim.lifecycle.recording import Recording, guards_acls
from omcore.shim.lifecycle.restore import Restorer
from omcore.shim.lifecycle.series import HARMLESS_CALLS, Series
from omcore.shim.lifecycle.worker import WorkerCalls
from omcore.shim.namespaces import Hardening, Host
from omcore.shim.processor.tracer import Tracer
from omcore.shim.protocol import (
    AddressCall,
    BorrowCall,
    Call,
    CriuCall,
    DeputiesCall,
    DumpCall,
    ImagesCall,
    JobStart,
    MemoryCall,
    NextCall,
    PartCall,
    PauseCall,
    Phase,
    RecordCall,
    RestoreCall,
    StartCall,
    WaiveCall,
)
from omcore.shim.safeguards import confirm
from omcore.shim.side_socket import SideSocket
from omcore.shim.stdio import Relay
from omcore.shim.trapped.appends import is_appending
from omcore.shim.trapped.home_calls import HomeCalls
from omcore.shim.undo_log.remains import Remains

_BLOCKED = 32  # the field of /proc/PID/stat
_NEED_THE_ROOT = ("dump", "ahead", "part", "system_v")
_STOP_THE_JOB = ("dump", "ahead", "part", "pause", "forward_outputs")


class Pod:
    """All objects of one pod.  Only the main loop gets the whole; each object gets the others that it needs."""

    def __init__(
        self, host: Host, hardening: Hardening, kdat: str, side: int, lock: int, kind: ProcessorKind | None
    ) -> None:
        self.host, self._hardening = host, hardening
        self._kind = kind  # of this node's processor
        self._starter: exec.Starter | None = None
        self.pause = Pause()
        self.engine = engine = Engine(self.state)
        self.job = job = Job(Tracer(lambda: self.reaper.reap()), SideSocket(side))
        job.daemons = Daemons(lock)
        if hardening.home and hardening.away and os.uname().machine == "x86_64":
            job.tracer.home = HomeCalls(hardening.home, hardening.own_net, job.tell_user)
        self.series = Series(job, hardening.apart)
        self.criu = criu = Criu(host, hardening, kdat)
        self.files = files = UsedFiles(engine, host, hardening)
        self.freezer = freezer = Freezer(job, hardening.userns, lock)
        self.parts = Parts(job, engine, criu, freezer, files=files, host=host, hardening=hardening)
        self.recording = recording = Recording(job, engine, freezer, hardening.apart, hardening.home is not None)
        self.dumper = Dumper(
            job, engine, criu, freezer, files=files, parts=self.parts, recording=recording, hardening=hardening
        )
        self.restorer = Restorer(
            job, engine, criu, freezer, files=files, recording=recording, hardening=hardening, kind=kind
        )
        self.reaper: Reaper = Reaper(
            job, engine, criu, freezer, parts=self.parts, dumper=self.dumper, restorer=self.restorer
        )
        worker = WorkerCalls(job, engine, freezer, hardening.userns)
        # For each call: the phase in which it is allowed (None: in any), its fields, and its handler.
        self._calls: dict[str, tuple[Phase | None, type[Call], Callable[[Any], None]]] = {
            "tap": (None, Call, self._tap),
            "start": ("empty", StartCall, self._start),
            "address": ("empty", AddressCall, self._address),
            "probe": ("empty", CriuCall, self._probe),
            "await_locks": ("empty", ImagesCall, self.restorer.await_locks),
            "restore": ("empty", RestoreCall, self.restorer.begin),
            "system_v": ("running", Call, self._system_v),
            "pause": ("running", PauseCall, self._pause),
            "memory": ("running", MemoryCall, self.dumper.measure_memory),
            "ahead": ("running", ImagesCall, self.dumper.copy_ahead),
            "quick_images": ("running", Call, self.dumper.quick_images),
            "dump": ("running", DumpCall, self.dumper.begin),
            "forward_outputs": ("running", Call, self._forward_outputs),
            "part": ("running", PartCall, self.parts.send_off),
            "deputies": ("running", DeputiesCall, self._deputies),
            "calls": ("running", Call, worker.connect),
            "need": ("running", Call, worker.need),
            "waive": ("running", WaiveCall, worker.waive),
            "lend": ("running", Call, self.parts.lend),
            "borrow": ("running", BorrowCall, worker.borrow),
            "give_back": ("running", Call, worker.give_back),
            "merge": ("running", ImagesCall, files.merge),
            "release_locks": ("frozen", Call, self.dumper.release_locks),
            "record": ("frozen", RecordCall, recording.record),
            "undo": ("frozen", Call, self.dumper.undo),
            "resume": ("restored", Call, self.restorer.resume),
            "next": ("ended", NextCall, self._next),
            "bring": ("ended", ImagesCall, files.bring),
        }

    def call(self, fields: dict[str, Any]) -> None:
        """Execute or refuse an engine's call.  A dump or restore is answered when criu has ended."""
        call = records.convert(fields, Call)
        try:
            if call.op not in HARMLESS_CALLS:
                self.series.close()
            phase, kind, handler = self._calls.get(call.op, (None, Call, None))
            if phase == "running" and self.job.phase == "ended":  # the engine learns that only after the last output
                raise Refused("the job has just ended")
            if handler is None or phase not in (None, self.job.phase):
                raise Refused(f"cannot {call.op}: the pod is {self.job.phase}")
            if call.op in _NEED_THE_ROOT and self.job.leftovers.root_status is not None:
                raise Refused("its first process has ended")
            if call.op in _STOP_THE_JOB and self.job.relay and self.job.relay.redirections.locks.waiting:
                raise Refused.for_now("it waits for a lock on a redirected file")  # and cannot be stopped meanwhile
            handler(records.convert(fields, kind))
        except Exception as error:  # each handler has rolled back by now
            self.engine.fail(call, error)
        self.job.apply_signals()

    def state(self) -> answers.PodState:
        """Return the state that an engine needs to take control of this pod."""
        return replace(
            self.job.state(),
            userns=self._hardening.userns,
            deputies=os.path.exists(DEPUTY),
            paused=self.pause.until > time.monotonic(),
            confirmed=self._hardening.confirmed,
        )

    def _start(self, call: StartCall) -> None:
        run = exec.prepared(call.run)
        self._starter = exec.Starter(run, self._hardening)
        if self.job.tracer.home:
            self.job.tracer.home.tripwires.lay()
        if run.task:
            if self.job.tracer.home:
                pod_processes.note_own_filters(None)  # or the note would count as a leftover of the first task
            elif guards_acls():
                os.makedirs(pod_processes.SEEKS_NOTE, exist_ok=True)  # likewise
            self.series.open(run)
        self._run(call, run)
        faults.point("start.running")

    def _next(self, call: NextCall) -> None:
        awaited = self.series.awaits_task_after(call.after)
        self.series.close()
        if not (awaited and call.task):
            raise Refused("it takes no further task")
        confirm(call, "variables", "outputs")
        self._run(call, self.series.run_of(call))

    def _run(self, call: Call, run: JobStart) -> None:
        self.freezer.lease.wait()
        if self.freezer.lease.guarded:
            confirm(call, "leased")
        self.files.before_start(run)
        self._serve_appends(run)
        run = exec.without_line(run)
        relay = Relay(list(run.tty))
        if relay.pty:
            relay.pty.resize(run.rows, run.cols)
            relay.pty.apply(run.term)
        if redirections := run.redirections:
            relay.redirections.begin(redirections, at_home=not self._hardening.away)
            confirm(call, "run.redirections")
        if run.first:
            pod_processes.count_from((run.outer_pid or run.first) - 1)
        if self._kind and not self.series.task:
            self.job.tracer.begin(history_of(run.processor) or History(self._kind))
        if self._kind and not self.series.task and history_of(run.processor):
            confirm(call, "run.processor")
        since_ns = run.remains_since_ns
        is_trapped = self.job.tracer.home or run.checkpoints or since_ns or relay.redirections.needs_trap
        stopped = self.job.tracer.wanted or bool(is_trapped)
        assert self._starter is not None
        is_like_last = self.series.task and not relay.redirections.needs_trap
        trap = self.job.calls.filter_for_next_task() if is_like_last else b""
        notices = self.recording.trap_for_start(run, relay)
        pid, number, step, subject = self._starter.start(run, relay, stopped, trap, notices)
        if run.outer_pid:
            pod_processes.count_from(run.first)
        relay.close_job_ends()
        if not pid:
            relay.close()
            raise Refused("", errno=number, step=step, subject=subject)
        if task := run.task:
            self.series.started(task)
            self.job.forget()
            relay.input.end(0)
        self.job.relay, self.job.root, self.job.phase, self.job.status = relay, pid, "running", None
        is_batch_script = any(one.kind == "script" for one in run.descriptors)  # which ends the rest, as in Slurm
        self.job.leftovers = Leftovers(not is_batch_script, self.job.leftovers.spares_daemons)
        if is_trapped and not trap:
            self.recording.trap_calls(is_recorded=bool(run.checkpoints or since_ns))
        if run.checkpoints:
            self.recording.trap([])
        if since_ns:
            self.recording.watch(Remains(since_ns))
            confirm(call, "run.remains_since_ns")
        if trap:
            self.job.tracer.take_new(pid)
        elif stopped:
            self.freezer.wake_new_job()
        self.engine.succeed(call)

    def _serve_appends(self, run: JobStart) -> None:
        """Prepare the files that a start opens for appending, since no trap is set yet."""
        if (home := self.job.tracer.home) is None:
            return
        named = run.redirections.named if run.redirections else ()
        home.appends.serve(one.path for one in named if is_appending(one.flags))
        for one in run.descriptors:
            if one.kind == "path" and is_appending(one.flags):
                home.appends.serve([one.path])
            elif one.kind == "output" and one.append:
                home.appends.serve_output(os.path.realpath(os.path.join(run.cwd, one.path)), run.umask)

    def _address(self, call: AddressCall) -> None:
        pod_interface.configure(call.address, call.gateway)
        self.job.leftovers.spares_daemons = False  # another job gets the address next
        self.engine.succeed(call)

    def _forward_outputs(self, call: Call) -> None:
        self.dumper.forward_shared_outputs()
        self.engine.succeed(call)

    def _tap(self, call: Call) -> None:
        tap.hand_over(self._hardening.tap, self.job.side_socket.accept())
        self.engine.succeed(call)

    def _probe(self, call: CriuCall) -> None:
        if not self.criu.probe(call):
            self.engine.succeed(call)

    def _system_v(self, call: Call) -> None:
        segments, all_queues, semaphores = pod_processes.system_v(self.job.root)
        self.engine.succeed(
            call, answers.SystemV((segments, queues.filled() if self._hardening.userns else all_queues, semaphores))
        )

    def _pause(self, call: PauseCall) -> None:
        paging = self.job.forwarder.pages or self.dumper.rounds.fd >= 0
        if paging or self.parts.busy or self.job.last_status is not None:
            raise Refused("others wait for it")
        self.pause.request(call.seconds)
        confirm(call, "seconds")
        self.engine.succeed(call)

    def _deputies(self, call: DeputiesCall) -> None:
        def unpaused(pid: int, found: str) -> str:
            return "S" if found == "T" and self.pause.in_effect and pid not in self.freezer.carried.asleep else found

        def state(pid: int) -> str:
            if self.parts.senders and int(procfs.status_or_empty(pid).get("TracerPid", 0)) in self.parts.senders:
                return "t"  # the original of a streamed part, which its deputy has yet to replace
            tasks = self.job.tracer.as_untraced(deputy_looks.as_they_are([pid]))
            found = unpaused(pid, part.deputy_state(tasks))
            witnesses = self.job.tracer.as_untraced(procfs.stats(procfs.children(pid))) if found == "T" else []
            states = {unpaused(one.pid, one.state) for one in witnesses if not one.ended}
            if found == "T" and "T" not in states and not tasks[0].field(_BLOCKED) >> pod_processes.SIGCHLD - 1 & 1:
                return STOPPED_LIKE_PART  # see host/injected/own_stop.c
            return STOPPED_ALONE if states and "T" not in states else found

        for pid in () if self.pause.in_effect else call.wake:
            try:
                if state(pid) == STOPPED_LIKE_PART:
                    syscalls.signal_thread(pid, pid, pod_processes.SIGCONT)
            except ProcessLookupError:
                continue
        states = {pid: state(pid) for pid in call.pids}
        heirs = deputy_looks.heirs() if "X" in states.values() else {}
        states |= {pid: state(heir) for pid, heir in heirs.items() if states.get(pid) == "X"}
        self.engine.succeed(call, answers.DeputyStates("".join(states[pid] for pid in call.pids)))
