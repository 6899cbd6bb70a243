"""Serves the trapped calls of a job or a plain part for the pod's tracer.  `trapped/worker_calls.py` serves a worker.

Away from home a job is trapped for the calls that need its home, and for its seeks.  With checkpoints it is trapped
for its undo log too.  Each call is offered to these in turn.
"""

from __future__ import annotations

import os
import select

from omcore.capture import failures, pod_processes
from omcore.host.linux import ptrace, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.host.linux.call_trap import RESTART, TrappedCall
from omcore.shim.trapped import access_lists, call_filter, file_calls, table
from omcore.shim.trapped.caller import HELD, IS_POSTPONED, RUNS, WAITS, X86, TrappedThread
from omcore.shim.trapped.debugged import Debugged
from omcore.shim.trapped.deputy_files import DeputyFiles
from omcore.shim.trapped.home_calls import HomeCalls
from omcore.shim.trapped.seeks import Seeks
from omcore.shim.trapped.waiting_calls import NotifiedCall, StoppedCall
from omcore.shim.undo_log.recorder import Recorder

_NAMES = {number: name for name, number in X86_64.items()}


class JobCalls:
    """The trapped calls in one pod.  The methods for the tracer raise SeizeError or OSError if a thread was killed."""

    def __init__(self) -> None:
        self.ready = select.epoll()  # readable when `serve` has work
        self.recorder: Recorder | None = None
        self.deputy_files: DeputyFiles | None = None  # its calls are in the recorder's filter
        self.debugged = Debugged(self._second_filter, self.ready)
        self._home: HomeCalls | None = None
        self._seeks: Seeks | None = None
        self._rows: dict[str, seccomp.Condition] = {}  # apart from the recorder's
        self._for_next_task = b""
        self._has_own_filter = False  # one of the job's programs has set one
        self._behind: list[StoppedCall | NotifiedCall] = []  # they wait for the job's output, or for its home
        # By thread:
        self._waiting: dict[int, StoppedCall] = {}
        self._interrupted: dict[int, int] = {}  # the number of its call
        self._postponed: set[int] = set()  # until its next stop

    @property
    def is_set(self) -> bool:
        """Whether the job has a filter that stops it for the tracer."""
        return bool(self._rows or self.recorder)

    @property
    def has_waiting(self) -> bool:
        """Whether `serve` may have work although `ready` is not readable."""
        return bool(self._waiting or self._behind)

    def trap_away(self, pids: list[int], home: HomeCalls, seeks: Seeks | None) -> None:
        """Give stopped processes the filter of a job that is away from home.  They must be traced from then on."""
        self._home, self._seeks, self._has_own_filter = home, seeks, False
        self._rows = call_filter.joined(home.rows(), table.ABOUT_TRAPS, seeks.rows() if seeks else {})
        home.has_job = True
        self.note_filters()
        code, self._for_next_task = call_filter.for_only(seccomp.TRACE, self._rows), b""
        try:
            call_filter.install_in_all(pids, code)
        except (ptrace.SeizeError, OSError) as error:
            failures.log(f"its calls cannot be trapped: {error}")
        else:
            self._for_next_task = b"" if seeks else code

    def filter_for_next_task(self) -> bytes:
        """Return the filter that a series' next task can set itself, which is quicker than `trap_away`; or b""."""
        if self._home is None or self._has_own_filter:
            return b""
        self._home.has_job = True
        return self._for_next_task

    def note_filters(self) -> None:
        """Tell CRIU's trap and preflight how many of a thread's filters are ours.

        That differs among threads once some have the second filter.  But all are ours until the job sets one itself.
        """
        if self._rows:
            pod_processes.note_own_filters(1 + bool(self.recorder) if self._has_own_filter else None)

    def job_has_ended(self) -> None:
        """Leave the calls of the job's daemons to the kernel, as far as they can work here."""
        self._seeks = None
        if self._home:
            self._home.has_job = False

    def forget(self) -> None:
        """Undo all for a copy that never ran."""
        if self._seeks:
            self._seeks.remove_note()
        if self._rows:
            os.unlink(pod_processes.FILTERS_NOTE)
        if self.is_set:
            os.rmdir(pod_processes.TRAP_NOTE)
        self.recorder = self.deputy_files = self._home = self._seeks = None
        self._rows = {}

    def _second_filter(self) -> bytes:
        if self.recorder is None:
            return call_filter.for_only(seccomp.NOTIFY, self._rows)
        rows = call_filter.joined(self._rows, self.recorder.rows)
        return call_filter.for_calls(seccomp.NOTIFY, rows, file_calls.OF_I386)

    # -- for the tracer

    def enters(self, thread: int, holding: bool) -> int:
        """Handle a thread in front of a trapped call.  `holding`: the tracer is stopping the job."""
        if self.recorder and (verdict := self.recorder.intercepts(thread)) is not None:
            return verdict
        call = StoppedCall(TrappedThread(thread, _NAMES))
        if self._takes(call):
            if call.is_finished:
                return self._verdict_for(call)
            self._waiting[thread] = call
            return WAITS
        if self.deputy_files and (verdict := self.deputy_files.enters(thread, holding)) is not None:
            return verdict
        name = call.caller.name
        is_recorded = name not in table.ABOUT_TRAPS and (name in file_calls.TRAPPED or name not in self._rows)
        return self.recorder.enters(thread) if self.recorder and is_recorded else RUNS

    def leaves(self, thread: int) -> bool:
        """Handle a thread behind a call; False if `enters` has not asked for that."""
        return self.recorder is not None and self.recorder.leaves(thread)

    def wants_stop(self, thread: int) -> bool:
        """Return whether a thread must stop for the tracer once more before it executes anything."""
        return thread in self._interrupted or self.debugged.is_due(thread)

    def restart(self, thread: int) -> None:
        """Leave it to the kernel whether the interrupted call of a stopped thread is made again."""
        if thread in self._interrupted:
            registers = ptrace.registers(thread, X86)
            ptrace.set_registers(
                thread, X86.put(registers, asked=self._interrupted.pop(thread), result=2**64 - RESTART)
            )

    def stays_stopped(self, thread: int) -> bool:
        """Return whether a thread has stopped because its call was postponed."""
        is_postponed = thread in self._postponed
        self._postponed.discard(thread)
        return is_postponed

    def ended(self, thread: int) -> None:
        """Forget a thread that has ended."""
        self._waiting.pop(thread, None)
        self._interrupted.pop(thread, None)
        self._postponed.discard(thread)
        self.debugged.ended(thread)
        if self.recorder:
            self.recorder.ended(thread)

    def serve(self, holding: bool) -> list[tuple[int, int]]:
        """Handle what has come; return the threads that can be resumed, each with how."""
        for listener, _ in self.ready.poll(0):
            if notice := self.debugged.take(listener):
                self._notified(notice)
        behind, self._behind = self._behind, []
        for call in behind:
            if call.is_finished or (holding and call.postpone()):
                continue
            if not self._takes(call):
                call.finish()
        finished = [call for call in self._waiting.values() if call.is_finished]
        for call in finished:
            del self._waiting[call.pid]
        of_deputy = self.deputy_files.to_resume(holding) if self.deputy_files else []
        return [*((call.pid, self._verdict_for(call)) for call in finished), *((one, RUNS) for one in of_deputy)]

    # -- the kinds of calls

    def _notified(self, notice: TrappedCall) -> None:
        if self.recorder:
            self.recorder.missed_debugged_call()
        call, is_taken = NotifiedCall(notice, _NAMES), False
        try:
            is_taken = self._takes(call)
        finally:
            if not is_taken:
                call.finish()

    def _verdict_for(self, call: StoppedCall) -> int:
        if call.is_interrupted:
            self._interrupted[call.pid] = call.number
        return IS_POSTPONED if call.is_postponed and not self.debugged.is_due(call.pid) else RUNS

    def _takes(self, call: StoppedCall | NotifiedCall) -> bool:
        """Return whether a call is answered, postponed or kept waiting."""
        caller = call.caller
        if caller.name in ("ptrace", "clone"):
            return self.debugged.make_way(caller) and self._postpone(call)
        if caller.name in table.ABOUT_TRAPS:
            self._has_own_filter = True
            self.note_filters()
            return False
        if self._takes_seek(call):
            return True
        if (result := access_lists.result_of(caller)) is not None:
            call.answer(result)
            call.finish()
            return True
        error = self._home.error_of(caller) if self._home else 0
        if error == HELD:
            if not self._postpone(call):  # a debugger traces its thread
                self._behind.append(call)
            return True
        if error:
            call.answer(-error)
            call.finish()
        return bool(error)

    def _takes_seek(self, call: StoppedCall | NotifiedCall) -> bool:
        if self._seeks is None or not self._seeks.is_for(call):
            return False
        if self._seeks.takes_calls:
            return self._seeks.takes(call)
        self._behind.append(call)
        return True

    def _postpone(self, call: StoppedCall | NotifiedCall) -> bool:
        is_postponed = call.postpone()
        if is_postponed and isinstance(call, NotifiedCall):
            self._postponed.add(call.pid)
        return is_postponed
