"""Stops a job for a dump or for a moment, and resumes it."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Literal

from omcore.capture import pod_processes
from omcore.capture.failures import Refused
from omcore.capture.file_locks.moments import LockAges
from omcore.capture.kind import WholeJob
from omcore.capture.kinds.memory import vdso
from omcore.capture.kinds.process import settings
from omcore.capture.kinds.signals import ignored_traps, waking
from omcore.capture.state import CarriedState
from omcore.capture.tracing import holding, stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.capture.transaction import Repair, Transaction
from omcore.host.linux.ptrace import SeizeError
from omcore.shim.lease import LOOK_S, Lease
from omcore.shim.lifecycle.hold import Hold
from omcore.shim.lifecycle.job import Job
from omcore.shim.lifecycle.stopping import HeldJob
from omcore.shim.namespaces import HELD, WENT, mark

_WAITS = "its signals and waiting calls"


class Freezer:
    """Knows how far the job is stopped, and what it takes to resume it after a dump, a restore or a short stop."""

    def __init__(self, job: Job, userns: bool, lock: int) -> None:
        self._job, self._userns, self._lock = job, userns, lock
        self.carried = CarriedState()  # of the last dump or restore
        self.usual = settings.usual()
        self.missing = settings.Missing()
        self.reads_clocks = False  # so often that a dump has found the job in the vDSO
        self.lock_ages = LockAges()
        self._stopped: Literal["no", "perhaps", "yes"] = "no"  # by us or by CRIU
        self._half = ""  # the fault point in the middle of resuming
        self._hold = Hold()
        self._stopped_by_user = False  # at the last look before a plain stop for the lease
        self.lease = Lease(lock, stands=lambda: self._stopped == "yes" or job.phase not in ("running", "dumping"))

    # -- stopping

    def begin_dump(self, dump: Transaction, whole: WholeJob, verify: bool) -> CarriedState:
        """Begin a new record of the state that CRIU does not save.  A rollback repairs that, then resumes the job."""
        self.reads_clocks |= bool(self.carried.memory.reading_clocks)
        self.carried = CarriedState(self._job.root, self._userns, verify, whole)
        self._resume_on_rollback(dump)
        self.carried.on_rollback(dump)
        return self.carried

    def _resume_on_rollback(self, change: Transaction) -> None:
        self._stopped, self._half = "no", ""
        for one in reversed(self._waking()):
            change.on_rollback(*one)

    def stop(self, change: Transaction, waits: Waits) -> None:
        """Stop the running job, and record what that hides.  Raises Refused or SeizeError."""
        if self._cannot_be_held():
            if not self._stop_by_signal(change, waits):
                raise Refused.for_now("one of its processes has just stopped or continued")
        else:
            self._hold_and_stop(change, waits)
        self._leave_clocks()

    def _cannot_be_held(self) -> bool:
        """Return whether the job is a worker whose forwarded calls would end with EINTR under a tracer."""
        return bool(self._job.forwarder.pid) and not self._job.tracer.traced

    def _leave_clocks(self) -> None:
        if self.reads_clocks:
            vdso.step_out([pid for pid in pod_processes.pids() if pid not in self.carried.asleep])

    def _hold_and_stop(self, change: Transaction, waits: Waits) -> None:
        held = HeldJob(self._job, waits)
        change.on_rollback(_WAITS, held.release)
        self.carried.collect(held.take(), held.waits)
        self.note_root_stop()
        self._stop_all(change, held.hand_over)

    def _stop_all(self, change: Transaction, stop: Callable[[], object]) -> None:
        """Call `stop`, and again in a rollback if it has failed: only a job that is all stopped resumes unnoticed."""

        def finish() -> None:
            if self._stopped == "perhaps":
                stop()
                self._stopped = "yes"

        change.on_rollback(_WAITS, finish)
        self._stopped = "perhaps"
        finish()

    def _stop_by_signal(self, change: Transaction, waits: Waits) -> bool:
        """Stop a job that cannot be held; return whether the processes that were stopped before are still the same."""
        self.carried.collect(pod_processes.tasks(), waits)
        ours: set[int] = set()
        self._stop_all(change, lambda: ours.update(stops.stop_job()))
        waits.confirm()
        return self.carried.correct_stops(sorted({*pod_processes.stopped_by_user(pod_processes.tasks())} - ours))

    def note_root_stop(self) -> None:
        """Bring the job's own record of its root's stop up to date; wait() may not have reported the last change."""
        job = self._job
        if job.root not in self.carried.asleep:
            job.stopped = 0
        elif not job.stopped:
            news = os.waitid(os.P_PID, job.root, os.WSTOPPED | os.WNOHANG)
            job.stopped = news.si_status if news else pod_processes.SIGSTOP

    def criu_ended(self, status: int) -> None:
        """Note what a dumping CRIU with this wait status has left stopped.  One that fails resumes what it stopped.

        One case cannot be mended: a process dies of SIGTRAP if CRIU is killed while injecting code, in under 1 ms.
        """
        if status == 0:
            self._stopped = "yes"
        elif os.WIFSIGNALED(status) and self._stopped == "no":
            self._stopped = "perhaps"

    def while_stopped(self, work: Callable[[], None]) -> None:
        """Stop the job, call `work`, and resume the job; no images are written."""
        self._briefly(lambda _: work())

    def change_worker(self, change: Callable[[list[int]], None]) -> None:
        """Stop a running worker, call `change` with its PIDs, and resume it."""
        self._briefly(lambda stop: self.with_settled_worker(stop, change))

    def _briefly(self, work: Callable[[Transaction], None]) -> None:
        self.carried = CarriedState(self._job.root, self._userns)
        with Transaction(self._job.tell_user) as stop:
            self._resume_on_rollback(stop)
            if self._cannot_be_held() or not self._holds_for_a_moment():
                self._stop_by_signal(stop, Waits(pod_processes.pids(), self._job.clock()))
            self._leave_clocks()
            work(stop)
        stop.roll_back()

    def _holds_for_a_moment(self) -> bool:
        """Stop the job exactly; False if it cannot be held, as under a debugger."""
        try:
            with Transaction(self._job.tell_user) as hold:
                self._hold_and_stop(hold, Waits(pod_processes.pids(), self._job.clock()))
        except SeizeError:
            if self._job.tracer.traced:
                raise
            return False
        return True

    def with_settled_worker(self, change: Transaction, step: Callable[[list[int]], None]) -> None:
        """Call `step` with the PIDs of a stopped worker, once its forwarded calls have settled."""
        change.on_rollback("its connection to its job", self._job.forwarder.go)
        try:
            self._job.forwarder.settle()
            step([task.pid for task in pod_processes.tasks() if not task.ended])
        except ValueError as error:
            raise Refused.for_now(str(error)) from error

    def obey_lease(self) -> int:
        """Freeze the running job for as long as its lease has expired; return the milliseconds until the next look."""
        if not self.lease.expired:
            if self.lease.stopped_plainly:
                self.lease.continue_plainly(stays_stopped=self._stopped_by_user)
            else:
                self._stopped_by_user = bool(self._job.stopped)
        elif not self.lease.stopped_plainly:
            try:
                self.while_stopped(lambda: None)  # resuming waits for the lease
            except Refused, OSError, SeizeError:
                self.lease.stop_plainly()
        return int(LOOK_S * 1000)

    def _wait_for_lease(self) -> None:
        """Keep a stopped job stopped until it may run.  Whatever resumes a job comes through here."""
        self.lease.begin()
        if self._stopped == "no" or not self.lease.expired:
            return
        try:
            if self._stopped == "yes":
                self.hold()
        finally:
            self.lease.wait()
            self._hold.leave()

    # -- a copy that waits for the engine's decision

    def set_aside(self, dump: Transaction) -> None:
        """Make the dumped original one that may be killed, or resumed by a rollback."""
        dump.on_rollback("the stop of its processes", self._hold.leave)
        dump.on_rollback("its robust mutexes", self.carried.memory.exits.arm)
        self.carried.memory.exits.disarm_original()
        dump.on_rollback("the note that it has run", self._mark_resumed)
        self.mark_held()
        dump.on_rollback("the place of its output", self._job.note_beginning)
        self._half = "source.undo.half_resumed"

    def hold(self) -> None:
        """Hold the stopped copy by ptrace, so that no signal resumes it."""
        self._hold.take(self._job.tasks())

    def leave_stopped(self) -> None:
        """End the hold, so that the stopped copy can be made to run system calls."""
        self._hold.leave()

    @property
    def holds(self) -> bool:
        """Whether a stopped copy is held by ptrace."""
        return bool(self._hold.threads)

    def mark_held(self) -> None:
        """Record in the pod's lock file that this copy has not run since its images were made."""
        mark(self._lock, HELD)

    def _mark_resumed(self) -> None:
        mark(self._lock, WENT)

    def begin_restore(self, root: int, whole: WholeJob) -> CarriedState:
        """Begin a new record of the state that CRIU does not save."""
        self.carried = CarriedState(root, self._userns, whole=whole)
        return self.carried

    # -- resuming

    def plan_resume(self) -> list[Repair]:
        """Return what lets the restored copy run.  It is the only one by then, so no failure may skip the rest."""
        job = self._job
        self._stopped, self._half = "yes", "dest.resume.half"
        return [
            *self.carried.before_resume(job.clock),
            ("its connection to its job", job.forwarder.go),
            ("its unread input", job.push_back_input),
            ("the place of its output", job.note_beginning),
            ("the note that it has run", self._mark_resumed),
            ("its robust mutexes", self.carried.memory.exits.arm),
            ("the stop of its processes", self._hold.leave),
            *self._waking(),
            ("the phase of its pod", job.runs_again),
        ]

    def plan_end(self, reason: str) -> list[Repair]:
        """Return what ends the job instead, before its stopped copy has run."""
        job = self._job
        self._stopped = "no"
        return [
            ("the place of its output", job.note_beginning),
            ("the note that it has run", self._mark_resumed),
            ("the stop of its processes", self._hold.leave),
            ("the phase of its pod", job.runs_again),
            (
                "its end",
                lambda: job.abort(f"the job was ended, because {reason}. Check its files, and start it again."),
            ),
        ]

    def wake_new_job(self) -> None:
        """Let a job run that was started stopped, so that it is traced from its first instruction."""
        self._stopped = "yes"
        self._wake()

    def _waking(self) -> list[Repair]:
        waits = ("the stop of its processes", self._wait_for_lease)
        return [waits, (_WAITS, self._wake), ("the stop of its processes", self._wake_plainly)]

    def _wake(self) -> None:
        """Continue the stopped processes without a trace, and under the tracer if they need it."""
        if self._stopped == "no":
            return
        job, was = self._job, self.carried
        certain = self._stopped == "yes"  # include all then: some are only about to stop
        self._stopped = "perhaps"
        stopped = [
            task
            for task in job.tasks()
            if certain or task.state == "T" or pod_processes.pending(task.pid, pod_processes.SIGSTOP)
        ]
        ignored_traps.ignore_again(was.trapless)
        tracer = job.tracer.take_over if job.tracer.wanted else None
        waking.go_on(
            stopped,
            was.asleep,
            was.owed,
            was.waits,
            reports=was.reports,
            half=self._half,
            tracer=tracer,
        )
        if tracer:
            job.tracer.take_rest()
        self._stopped = "no"

    def _wake_plainly(self) -> None:
        """Continue the job by a SIGCONT that it may notice, if `_wake` has failed."""
        if self._stopped == "no":
            return
        job = self._job
        try:
            holding.let_go_of_all(pod_processes.pids(), but=job.tracer.traced)
            if job.tracer.wanted:
                job.tracer.take_rest()
        finally:
            asleep = self.carried.asleep
            pod_processes.resume(
                [task.pid for task in pod_processes.leaves_first(job.tasks()) if task.pid not in asleep]
            )
        self._stopped = "no"
