"""Collects the wait statuses of the pod's children, and passes each to the object that it concerns."""

from __future__ import annotations

import os
import resource
import signal
import time

from omcore.capture import pod_processes
from omcore.capture.compare import rehearsal
from omcore.host.linux import ptrace
from omcore.shim.lifecycle.criu import Criu, CriuRun
from omcore.shim.lifecycle.dump import Dumper
from omcore.shim.lifecycle.engine import Engine
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import KILL, Job, kill_all
from omcore.shim.lifecycle.leftovers import LOOK_MS, hang_up_orphans
from omcore.shim.lifecycle.parts import Parts
from omcore.shim.lifecycle.restore import Restorer
from omcore.shim.protocol import RestoreCall

_AT_A_TIME = 256  # wait statuses; a traced job can make them without end
_NEXT_STOP_S, _LONGEST_STAY_S = 0.001, 0.02


class Reaper:
    """Decides what follows when the job's root, criu or one of the shim's own forks stops or exits."""

    def __init__(
        self, job: Job, engine: Engine, criu: Criu, freezer: Freezer, parts: Parts, dumper: Dumper, restorer: Restorer
    ) -> None:
        self._job, self._engine, self._criu, self._freezer = job, engine, criu, freezer
        self._parts, self._dumper, self._restorer = parts, dumper, restorer
        self.unreaped = False  # `reap` stopped early, and must be called again

    def reap(self) -> None:
        """Handle every child that has exited, stopped or resumed."""
        self.unreaped = True  # also if this raises
        tracer = self._job.tracer
        asked = os.WNOHANG | os.WUNTRACED
        until = time.monotonic() + _LONGEST_STAY_S
        for _ in range(_AT_A_TIME):
            before = _reaped_so_far() if tracer.traced else None
            try:  # a tracer that asked for continued processes would take that news from their parents
                pid, status, usage = os.wait4(-1, asked | (0 if tracer.traced else os.WCONTINUED))
            except ChildProcessError:
                pid = 0
            if pid == 0 and self._awaits_stop(until):
                continue
            if pid == 0:
                self.unreaped = False
                break
            # A tracer also hears of the ends of threads, and of processes that their parents reap afterwards.
            if _has_exited(status) and self._is_of_job(pid) and (before is None or before != _reaped_so_far()):
                self._job.use.reaped(usage)
            if not (self._may_be_traced() and self._concerns_tracer(pid, status)):
                self._changed(pid, status)
        if self._job.leftovers.root_status is not None and self._job.phase == "running":
            self._root_changed(self._job.leftovers.root_status)
        if self._job.phase == "ended" and self._job.relay and self._job.relay.pty:
            self._job.relay.pty.close_slave()

    def _awaits_stop(self, until: float) -> bool:
        """Wait a moment for a job that is busy with files.  A turn of the main loop would cost as much as its stop."""
        recorder = self._job.calls.recorder
        if not (recorder and recorder.is_busy and self._job.phase == "running" and time.monotonic() < until):
            return False
        return signal.sigtimedwait((signal.SIGCHLD,), _NEXT_STOP_S) is not None

    def _is_of_job(self, pid: int) -> bool:
        job, work = self._job, self._criu.run
        ours = job.forwarder.pid, work.pid if work else 0, *pod_processes.OURS, *self._parts.senders
        return job.phase in ("running", "dumping") and pid not in ours

    def _may_be_traced(self) -> bool:
        """The tracer learns of a child by its first stop, which can come after the end of all that it knows."""
        job = self._job
        return bool(job.tracer.traced) or (job.tracer.wanted and job.phase == "running")

    def _concerns_tracer(self, pid: int, status: int) -> bool:
        job = self._job
        try:
            if not job.tracer.hears(pid, status):
                return False
        except Exception as bug:
            job.abort_for(bug)
            return os.WIFSTOPPED(status)
        if pid == job.root and ptrace.newborn(status):
            job.stopped = (job.stopped or job.tracer.stopped[pid]) if pid in job.tracer.stopped else 0
        return True

    def _changed(self, pid: int, status: int) -> None:
        unheld = self._job.phase in ("empty", "running", "dumping")
        if unheld and os.WIFSTOPPED(status) and ptrace.let_go_with(pid, status):
            return  # we had given up waiting for it to stop
        work, exited = self._criu.run, _has_exited(status)
        if work and self._job.phase == "restoring" and os.WIFSTOPPED(status):
            try:
                self._restorer.handle_stop(work, pid, status)
            except Exception as error:
                self._restorer.give_up(work, error)
        elif work and pid == work.pid:
            if exited:
                self._criu_done(work, status)
        elif pid == self._job.root and self._job.leftovers.root_status is None:  # else the PID is another's now
            self._root_changed(status)
        elif pid == self._job.forwarder.pid:
            if exited:
                self._server_ended(status)
        elif pid in pod_processes.OURS:
            if exited:
                pod_processes.OURS.remove(pid)
        elif pid in self._parts.senders and exited:
            self._parts.sender_ended(pid)
        elif self._freezer.holds and exited:
            os._exit(3)  # a part of a stopped copy was killed: as with its root
        elif exited:
            self._job.leftovers.ended(status)

    def tend_family(self) -> int | None:
        """Watch a part's processes, and a job's leftovers; return the milliseconds until the next call, or None."""
        job = self._job
        job.leftovers.watch_heir(job.root, job.relay)
        if job.leftovers.root_status is not None:
            self.reap()
        job.family.look()
        leftovers_ms = LOOK_MS if job.leftovers.has_heir or job.leftovers.root_status is not None else None
        due = job.family.look_at_stop(job.stopped, job.relay, job.needs_no_deputy), leftovers_ms
        return min((one for one in due if one is not None), default=None)

    def _server_ended(self, status: int) -> None:
        """Handle the exit of the forwarding server, without which a worker cannot run."""
        if self._job.phase in ("frozen", "restored"):
            os._exit(3)
        kill_all()
        if self._job.last_status is not None:
            self._end(-KILL if status else self._job.last_status)

    def _root_changed(self, status: int) -> None:
        try:
            self._follow_root(status)
        except Exception:
            if _has_exited(status) and self._job.status is None:  # nothing would ever report its end again
                self._job.leftovers.root_status = None
                self._job.tell_user("the job has ended, but a bug kept omview from waiting for what it left behind.")
                self._end(os.waitstatus_to_exitcode(status) or 1)
            raise

    def _follow_root(self, status: int) -> None:
        job = self._job
        if os.WIFSTOPPED(status):
            if job.phase == "running":
                job.stopped = os.WSTOPSIG(status)
        elif os.WIFCONTINUED(status):
            if job.phase == "running":
                job.stopped = 0
        elif job.phase == "running":
            job.family.hear(job.root)
            job.stopped = 0
            if job.leftovers.of_adopted and job.leftovers.root_status is None:
                hang_up_orphans(job.tasks(), job.root, job.relay.pty if job.relay else None)
            found = job.tracer.as_untraced(job.tasks())
            if (final := job.leftovers.final_status(status, found, job.relay)) is not None:
                self._finish(final)
            elif heir := job.leftovers.take_heir(found):
                job.root = heir
        elif job.phase == "dumping" and job.leftovers.may_wait() and not self._is_all_over():
            job.leftovers.root_status = status  # the dump fails, and `reap` comes back to this
        elif job.phase == "dumping":
            self._finish(status)
        elif job.phase in ("frozen", "restored"):
            os._exit(3)  # a stopped copy was killed: only this pod ends, not the job

    def _is_all_over(self) -> bool:
        """Return whether the job's first process has left nothing behind, so that its end need not wait for CRIU."""
        rest = self._job.leftovers
        if rest.has_heir or rest.of_adopted or rest.told:
            return False
        return not any(self._is_of_job(task.pid) for task in self._job.tasks())

    def _finish(self, status: int) -> None:
        job = self._job
        served = not job.forwarder.pid or job.forwarder.lives()  # else it may have ended over an error of ours
        owes = job.forwarder.relays or job.forwarder.pages or job.forwarder.has_changes
        if served and owes and job.phase == "running":
            job.last_status = os.waitstatus_to_exitcode(status)
            job.forwarder.finish()
            return
        self._parts.root_ended()
        self._end(os.waitstatus_to_exitcode(status) if served and job.last_status is None else -KILL)

    def _end(self, status: int) -> None:
        self._job.end(status)
        self._dumper.rounds.end()

    def _criu_done(self, work: CriuRun, status: int) -> None:
        self._criu.end()
        self._answer(work, status)
        self._dumper.criu_calls.close()
        self._criu.share_kdat()

    def _answer(self, work: CriuRun, status: int) -> None:
        """Finish the dump or restore that criu was started for.  Whatever goes wrong, the call is answered."""
        job, took = self._job, time.monotonic() - work.started
        try:
            if job.phase == "empty":
                self._criu.share_kdat()
                self._engine.succeed(work.call)  # a probe's exit status does not matter
            elif job.phase == "dumping":
                self._dumper.finish(work, status, took)
            else:
                self._restorer.finish(work, status, took)
        except Exception as error:
            self._engine.fail(work.call, error)
        finally:
            try:
                if isinstance(work.call, RestoreCall) and work.call.rehearsal:
                    rehearsal.remove(work.images)
            finally:
                os.close(work.images)
        job.apply_signals()
        self._dumper.hold()


def _reaped_so_far() -> resource.struct_rusage:
    return resource.getrusage(resource.RUSAGE_CHILDREN)


def _has_exited(status: int) -> bool:
    return not (os.WIFSTOPPED(status) or os.WIFCONTINUED(status))
