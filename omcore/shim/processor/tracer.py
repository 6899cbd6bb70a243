"""The pod's PID 1 as the tracer of a running job.  It does three things.

On a processor that lacks instructions which the job has met elsewhere, it keeps a thread in front of an instruction
that faults, until the engine has moved the job.  Under `--processor common` it answers CPUID.  And it serves the
trapped calls (`trapped/`) of a worker, of a job that is away from home, or of one with an undo log.

Each of these would fail in an untraced thread.  So the job passes from the tracer to CRIU and back only while it is
stopped: by `hand_over` and `take_over`.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from omcore.capture import pod_processes
from omcore.capture.tracing import holding, stops
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import STOPS_S, ThreadHold, has_signal_to_take, release_process
from omcore.host.processor import cpuid
from omcore.host.processor.past_processors import History
from omcore.shim.job_calls import JobCalls
from omcore.shim.processor import debuggers, instructions, loader
from omcore.shim.processor.actions import Actions
from omcore.shim.processor.woken_calls import WokenCalls
from omcore.shim.trapped import noticed_calls
from omcore.shim.trapped.caller import IS_POSTPONED, RUNS_TO_ITS_END, WAITS
from omcore.shim.trapped.home_calls import HomeCalls
from omcore.shim.trapped.worker_calls import TrappedCalls

_X86 = ptrace.MACHINES["x86_64"]
_OPTIONS = 0x3F  # PTRACE_O_TRACESYSGOOD, FORK, VFORK, CLONE, EXEC and VFORKDONE
_VFORK, _EXEC, _VFORK_DONE, _TRAPPED, _STOP = 2, 4, 5, 7, 128
_SIGTRAP, _SYSTEM_CALL = 5, 0x85
_PAUSE_S, _RETRY_S = 0.0001, 0.25
_WORKER_STOPS_S = 8.0  # its calls in progress must be answered first
_BORN, _EXECUTED, _ARRIVED = "born", "executed", "arrived"


class Tracer:
    """Traces a job, and can act as its `ThreadHold`.  `reap` must pass all wait statuses to `hears`."""

    def __init__(self, reap: Callable[[], None]) -> None:
        self.history: History | None = None
        self.catches = False  # instructions that this processor lacks
        self.trapped: TrappedCalls | None = None
        self.job_calls = JobCalls()
        self.home: HomeCalls | None = None  # if this is not the job's home
        self.traced: set[int] = set()
        self.threads: dict[int, int] = {}  # the process of each held thread
        self.stopped: dict[int, int] = {}  # the signal that has stopped a thread
        self._reap = reap
        self._answers: instructions.CpuidAnswers | None = None
        self._actions, self._calls = Actions(), WokenCalls()
        self._new: dict[int, str] = {}  # threads that `_prepare` has yet to see
        self._vforks: dict[int, int] = {}  # the child for whose exec() a thread waits
        self._stranded: set[int] = set()
        self._retry_at = 0.0
        self._holding = False

    def begin(self, history: History) -> None:
        """Decide from the processors that a job has run on whether to catch missing instructions and emulate CPUID."""
        self.history, self.catches = history, bool(history.lacking(history.last))
        hidden = history.hidden(history.last)
        self._answers = instructions.CpuidAnswers(hidden) if hidden and cpuid.can_fault() else None

    @property
    def wanted(self) -> bool:
        """Whether the job is to be traced here."""
        return self.minds_processor or self.trap is not None

    @property
    def minds_processor(self) -> bool:
        """Whether the job is traced for the sake of this processor."""
        return self.catches or self._answers is not None

    @property
    def trap(self) -> TrappedCalls | JobCalls | None:
        """What serves the job's seccomp filter, if it has ours."""
        return self.trapped or (self.job_calls if self.job_calls.is_set else None)

    def _must_not_trace(self, pid: int) -> bool:
        return not self.trap and bool(debuggers.why_untraceable(pid))

    def as_untraced(self, found: list[procfs.Stat]) -> list[procfs.Stat]:
        """Return these stat records with "T" or "R" in place of the state "t" that our tracing causes."""
        return [
            replace(task, state="T" if task.pid in self.stopped else "R")
            if task.state == "t" and task.pid in self.traced
            else task
            for task in found
        ]

    # -- beginning and ending

    def take_over(self, pid: int, threads: list[int]) -> None:
        """Start tracing a process whose threads the shim has stopped with ptrace, and resume it, main thread first.

        A process that must not be traced, such as a debugger, is only resumed.
        """
        if self._must_not_trace(pid):
            for thread in threads if self._answers else ():  # we may have traced it until a dump that has failed
                try:
                    _allow_cpuid(thread, True)
                except (SeizeError, OSError) as error:
                    _log(error)
            release_process(pid, threads)
            return
        for thread in threads:
            try:
                self._prepare(thread, _ARRIVED)
                ptrace.set_options(thread, self._options())
                self.traced.add(thread)
            except SeizeError:
                continue  # it was killed
        self._release(pid, threads)

    def take_new(self, pid: int) -> None:
        """Trace and resume a child that was sent SIGSTOP before its first instruction, and needs only its trap."""
        try:
            stops.hold_new(pid)
            self.traced.add(pid)
            self._resume(pid)
        except SeizeError, ProcessLookupError:
            return  # it was killed

    def take_rest(self) -> None:
        """Trace the running processes that nobody traces, except debuggers and their children."""
        hold = ThreadHold()
        try:
            hold.take(lambda: self._untraced(hold))
        except SeizeError as error:
            _log(error)
        for pid, threads in holding.by_process(hold.threads).items():
            self.take_over(pid, [thread for thread in threads if procfs.state(thread) == "t"])

    def _untraced(self, hold: ThreadHold) -> list[int]:
        free, left_out = [], set()
        for task in reversed(pod_processes.leaves_first(pod_processes.tasks())):
            if task.pid in self.traced or task.ended:
                continue
            if task.ppid in left_out or self._must_not_trace(task.pid):
                left_out.add(task.pid)
            elif task.pid in hold.threads or procfs.status_or_empty(task.pid).get("TracerPid") == "0":
                free.append(task.pid)
        return free

    def hand_over(self) -> None:
        """Detach from the job for CRIU, leaving it stopped by SIGSTOP; it does not run in between."""
        holding.leave_stopped(self.threads, self.stopped)
        self._forget_all()

    def pause(self, pids: list[int]) -> None:
        """Detach from these held processes, and let them run with native CPUID until `take_rest` traces them again.

        Must not be called on a processor that lacks instructions which the job may use.
        """
        held = {pid: threads for pid, threads in holding.by_process(self.threads).items() if pid in pids}
        for pid, threads in held.items():
            try:
                if self.trap and not self.trap.debugged.prepare(threads[0]):
                    raise SeizeError(f"process {pid} cannot run without its tracer")
                for thread in threads if self.minds_processor else ():
                    _allow_cpuid(thread, True)
            except (SeizeError, OSError) as error:
                if procfs.state(pid) not in "ZX":
                    raise SeizeError(str(error)) from error
        for pid, threads in held.items():
            release_process(pid, threads)
            for thread in threads:
                self._forget(thread)

    def _forget_all(self) -> None:
        for thread in list(self.traced):
            self._forget(thread)
        self._holding = False

    def _forget(self, thread: int) -> None:
        self.traced.discard(thread)
        self._stranded.discard(thread)
        for table in (self.threads, self.stopped, self._new, self._vforks):
            table.pop(thread, None)
        self._actions.forget(thread)
        self._calls.forget(thread)

    # -- holding

    def take(self, pids: Callable[[], Iterable[int]]) -> None:
        """Stop all traced threads until `release`, which must also be called after a SeizeError."""
        self._holding, until = True, time.monotonic() + (_WORKER_STOPS_S if self.trapped else STOPS_S)
        self.retry()
        while True:
            for child in self.threads.keys() & self._vforks.values():  # its parent cannot stop before its exec()
                del self.threads[child]
                self._resume(child)
            running = [one for one in self.traced - self.threads.keys() if self._ask_to_stop(one)]
            if not running and not (running := self._unreported(pids())):
                return
            if time.monotonic() > until:
                raise SeizeError(f"thread {running[0]} does not stop")
            time.sleep(_PAUSE_S)
            self._reap()
            self.serve()

    def _ask_to_stop(self, thread: int) -> bool:
        if thread not in self._vforks.values():
            ptrace.try_interrupt(thread)
        return procfs.state(thread) not in "ZX"

    def _unreported(self, pids: Iterable[int]) -> list[int]:
        """Return the new threads whose first stop has not been reported yet."""
        unknown = (thread for pid in pids for thread in procfs.threads(pid) if thread not in self.traced)
        return [thread for thread in unknown if procfs.status_or_empty(thread).get("TracerPid") == "1"]

    def release(self) -> None:
        """Resume the held threads."""
        held, self.threads, self._holding = self.threads, {}, False
        for pid, threads in holding.by_process(held).items():
            self._release(pid, threads)

    def let_run(self, seconds: float) -> None:
        """Serve the released threads for a moment.  Each stops for us once more before it takes a signal."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self._reap()
            time.sleep(_PAUSE_S)

    def _release(self, pid: int, threads: list[int]) -> None:
        for thread in sorted(threads, key=pid.__ne__):
            ptrace.try_interrupt(thread)  # the next stop tells whether a signal has stopped its process
            self._resume(thread)
            until = time.monotonic() + STOPS_S
            while thread == pid and len(threads) > 1 and has_signal_to_take(pid) and time.monotonic() < until:
                try:
                    if (status := ptrace.stop_of(pid, wait=False)) is None:
                        time.sleep(_PAUSE_S)
                    elif self.hears(pid, status) and pid in self.stopped:
                        break
                except SeizeError, OSError:
                    break  # it was killed

    # -- serving

    def serve(self) -> None:
        """Handle what has come for the trapped calls."""
        for thread, verdict in self.trapped.serve() if self.trapped else self.job_calls.serve(self._holding):
            try:
                self._enters(thread, verdict)
            except SeizeError:
                continue  # it was killed

    def hears(self, thread: int, status: int) -> bool:
        """Handle a wait status; return True if it was a stop that concerns only the tracer."""
        if not os.WIFSTOPPED(status):
            self._forget(thread)
            if self.trap:
                self.trap.ended(thread)
            if self.home:
                self.home.ended(thread)
            return False
        if thread not in self.traced:
            if not ptrace.newborn(status):
                return False
            self.traced.add(thread)
            self._new[thread] = _BORN
        event, number = status >> 16, os.WSTOPSIG(status)
        try:
            if event == _STOP:
                self._paused(thread, status)
            elif event == _TRAPPED and self.trap:
                self._enters(thread, self.trap.enters(thread, self._holding))
            elif event:
                self._event(thread, event)
            elif number != _SYSTEM_CALL:
                self._signal(thread, number)
            elif self._has_left_call(thread):
                self._resume(thread)
            else:
                ptrace.to_next_call(thread)
        except (SeizeError, OSError) as error:  # as a rule it was killed
            if procfs.state(thread) == "t":
                _log(error)
                self._reset_options(thread)
                ptrace.let_on(thread, status & 0xFF if number == _SYSTEM_CALL else status)
        return True

    def _has_left_call(self, thread: int) -> bool:
        """Handle a stop at a system call; False if the thread must stop at its next one too."""
        if self.trap and self.trap.leaves(thread):
            return True
        return self._holding or not self.minds_processor or loader.has_asked_processor(thread)

    def _enters(self, thread: int, verdict: int) -> None:
        if verdict == RUNS_TO_ITS_END:
            ptrace.to_next_call(thread)
        elif verdict == IS_POSTPONED and not self._holding:
            self._stranded.add(thread)
            self._retry_at = self._retry_at or time.monotonic() + _RETRY_S
        elif verdict != WAITS:
            self._resume(thread)

    def _options(self) -> int:
        return _OPTIONS | (ptrace.O_TRACE_SECCOMP if self.trap else 0)

    def _reset_options(self, thread: int) -> None:
        """Set the ptrace options again; an `Agent` may have replaced them."""
        try:
            ptrace.set_options(thread, self._options())
        except SeizeError:
            return  # it has ended

    def _resume(self, thread: int, signal: int = 0) -> None:
        wanted = thread in self._new or (self.trap and self.trap.wants_stop(thread))
        if wanted or (self._holding and thread not in self._vforks.values()):
            ptrace.try_interrupt(thread)
        self._reset_options(thread)
        ptrace.go_on(thread, signal)

    def _event(self, thread: int, event: int) -> None:
        if event == _VFORK:
            self._vforks[thread] = ptrace.message(thread)
        elif event == _VFORK_DONE:
            self._vforks.pop(thread, None)
        elif event == _EXEC:
            for old in (thread, ptrace.message(thread)):  # the thread takes the ID of its process
                self._forget(old)
                if self.trapped:
                    self.trapped.ended(old)
            if self._must_not_trace(thread):
                ptrace.let_go(thread)
                return
            self.traced.add(thread)
            if self.job_calls.recorder:
                self.job_calls.recorder.executed(thread)
            if self.minds_processor:
                self._new[thread] = _EXECUTED
            if self._answers and self._answers.spare_loader(thread):
                ptrace.to_next_call(thread)
                return
        self._resume(thread)

    def _paused(self, thread: int, status: int) -> None:
        was_stopped, number = self.stopped.pop(thread, 0), os.WSTOPSIG(status)
        if number != _SIGTRAP:
            self.stopped[thread] = number
        self._finish_call(thread)
        if self.trap and self.trap.debugged.gives_up(thread):
            self._give_up(thread)
            return
        if how := self._new.pop(thread, ""):
            if self._prepare(thread, how):  # its calls for us may have hidden a stop, or the end of one
                ptrace.try_interrupt(thread)
                self._resume(thread)
                return
        elif not (self._holding or was_stopped or thread in self.stopped):
            self._calls.mend(thread)
            self._reset_options(thread)
        if self.job_calls.stays_stopped(thread) and not (self._holding or thread in self.stopped):
            self._enters(thread, IS_POSTPONED)
        elif not self._holding:
            ptrace.let_on(thread, status)
        elif any(map(instructions.is_refusal, ptrace.waiting(thread, own=True))):  # it must not stay for CRIU
            ptrace.go_on(thread)
            self.hears(thread, stops.arrive(thread))
        else:
            self.threads[thread] = int(procfs.status(thread)["Tgid"])

    def _finish_call(self, thread: int) -> None:
        """Correct the result of the call that a thread has left, which it must not see as it is."""
        if self.trap:
            self.trap.restart(thread)
        if self.home and thread not in self._new:
            noticed_calls.hide_error(thread)

    def _give_up(self, thread: int) -> None:
        """Leave a held thread to a debugger."""
        if self._answers:
            _allow_cpuid(thread, True)
        self._calls.mend(thread)
        self._forget(thread)
        ptrace.let_go(thread)

    def _prepare(self, thread: int, how: str) -> bool:
        """Set up CPUID faulting and record signal actions for a newly traced thread; True if calls were injected."""
        if not self.minds_processor:
            return False
        arms = self._answers is not None and how != _BORN  # CRIU and exec() clear the flag, a new thread inherits it
        try:
            if arms:
                _allow_cpuid(thread, False)
            return self._actions.note(thread, how == _ARRIVED) or arms
        except SeizeError, OSError:  # it was killed, or seccomp forbids our calls
            return True

    def _signal(self, thread: int, number: int) -> None:
        if self.home and number == pod_processes.SIGSTOP and noticed_calls.is_views_signal(thread):
            self._enters(thread, noticed_calls.judge(thread, self.home))
            return
        self._finish_call(thread)
        faults = (instructions.SIGILL, instructions.SIGSEGV) if self.minds_processor else ()
        if number in faults and instructions.is_refusal(ptrace.signal_of(thread)):
            self._fault(thread, number)
        else:
            self._resume(thread, 0 if self._calls.mend(thread, number) else number)

    def _fault(self, thread: int, number: int) -> None:
        registers, history = ptrace.registers(thread, _X86), self.history
        address = _X86.get(registers, "pc")
        opcode, opcode_address = instructions.opcode_at(thread, address)
        if self._answers and number == instructions.SIGSEGV and opcode.startswith(instructions.CPUID):
            self._answers.give(thread, registers, opcode_address)
        elif history and self.catches and instructions.may_run_elsewhere(number, opcode) and history.fail(address):
            history.waits_at, self._retry_at = address, self._retry_at or time.monotonic() + _RETRY_S
            self._stranded.update(() if self._holding else (thread,))
        else:
            self._resume(thread, number)
            return
        try:
            self._actions.repair(thread, number)
        except (SeizeError, OSError) as error:
            _log(error)
        if thread not in self._stranded:
            self._resume(thread)

    def tick(self) -> int | None:
        """Retry threads that wait for another node, so that they get signals; return ms until the next retry."""
        if self.job_calls.has_waiting:
            self.serve()
        if not self._retry_at:
            return None
        if (now := time.monotonic()) >= self._retry_at:
            if not self._stranded:
                self._retry_at = 0.0
                if self.history:
                    self.history.waits_at = 0
                return None
            self._retry_at = now + _RETRY_S
            self.retry()
        return int((self._retry_at - now) * 1000) + 1

    def retry(self) -> None:
        """Let the threads that wait for another node make their calls again."""
        while self._stranded:
            self._resume(self._stranded.pop())


def _allow_cpuid(thread: int, allowed: bool) -> None:
    with Agent(thread, thread) as agent:
        agent.call("arch_prctl", cpuid.ARCH_SET_CPUID, int(allowed))


def _log(error: Exception) -> None:
    print(f"tracer: {error}", file=sys.stderr, flush=True)
