"""Collects the wait statuses of the pod's children, and passes each to the object that it concerns."""

from __future__ import annotations

import os
import termios
import time

from omcore.host.linux import ptrace
from omcore.host.processor.rules import Unfit
from omcore.pods.shim import processes
from omcore.pods.shim.lifecycle.criu import Criu, CriuRun
from omcore.pods.shim.lifecycle.dump import Dumper
from omcore.pods.shim.lifecycle.engine import Engine
from omcore.pods.shim.lifecycle.freezer import Freezer
from omcore.pods.shim.lifecycle.job import KILL, Job, kill_all
from omcore.pods.shim.lifecycle.parts import Parts
from omcore.pods.shim.lifecycle.restore import Restorer
from omcore.pods.shim.proof import rehearsal

_AT_A_TIME = 256  # wait statuses; a traced job can make them without end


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
        self.unreaped = False
        tracer = self._job.tracer
        for _ in range(_AT_A_TIME):
            try:  # a tracer that asked for continued processes would take that news from their parents
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | (0 if tracer.traced else os.WCONTINUED))
            except ChildProcessError:
                break
            if pid == 0:
                break
            if tracer.traced and tracer.hears(pid, status):
                if pid == self._job.root and ptrace.newborn(status):
                    self._job.stopped = (self._job.stopped or tracer.stopped[pid]) if pid in tracer.stopped else 0
                continue
            if self._job.phase in ("running", "dumping") and os.WIFSTOPPED(status) and ptrace.let_go_with(pid, status):
                continue  # we had given up waiting for it to stop
            exited = not (os.WIFSTOPPED(status) or os.WIFCONTINUED(status))
            if self._criu.run and self._job.phase == "restoring" and os.WIFSTOPPED(status):
                self._restorer.handle_stop(self._criu.run, pid, status)
            elif self._criu.run and pid == self._criu.run.pid:
                if exited:
                    self._criu_done(self._criu.run, status)
            elif pid == self._job.pages.pid:
                if exited:
                    self._pages_done(status)
            elif pid == self._job.root:
                self._root_changed(status)
            elif pid == self._job.forwarder.pid:
                if exited:
                    self._server_ended(status)
            elif pid in processes.OURS:
                if exited:
                    processes.OURS.remove(pid)
            elif pid in self._parts.senders and exited:
                self._parts.sender_ended(pid)
            elif self._freezer.holds and exited:
                os._exit(3)  # a part of a stopped copy was killed: as with its root
        else:
            self.unreaped = True
        if self._job.family.root_status is not None and self._job.phase == "running":
            self._root_changed(self._job.family.root_status)
        if self._job.phase == "ended" and self._job.relay and self._job.relay.pty:
            self._job.relay.pty.close_slave()

    def tend_family(self) -> int | None:
        """Watch a running part's processes; return the milliseconds until the next call, or None."""
        if self._job.family.root_status is not None:
            self.reap()
        job = self._job
        due = job.family.look_at_stop(job.stopped, job.relay, job.needs_no_deputy), job.family.look()
        return min((one for one in due if one is not None), default=None)

    def pages_ready(self) -> None:
        """Proceed with a lazy move once criu has written the images, or its page daemon is ready."""
        ready, work = self._job.pages.is_ready(), self._criu.run
        if not ready or work is None:
            return  # it has ended, and will be reaped
        self._job.pages.pid = work.pid
        if self._job.phase == "restoring":
            self._restorer.pages_ready(work)
            return
        self._criu.end()
        try:
            self._dumper.finish(work, False, time.monotonic() - work.started)
        finally:
            os.close(work.images)

    def _pages_done(self, status: int) -> None:
        """Handle the exit of the criu that sent pages, or of the guardian that received them."""
        fetching = self._job.pages.fetching
        self._job.pages.over()
        if not fetching:
            return
        if status == 0:
            self._engine.tell_whole()
        elif self._job.phase == "restored":
            os._exit(3)  # the copy never ran, so only this pod ends, not the job
        elif self._job.phase == "running":
            self._job.pages.lost = not self._job.killed  # that signal strikes the guardian too
            kill_all()

    def _server_ended(self, status: int) -> None:
        """Handle the exit of the forwarding server, without which a worker cannot run."""
        if self._job.phase in ("frozen", "restored"):
            os._exit(3)
        kill_all()
        if self._job.last_status is not None:
            self._end(-KILL if status else self._job.last_status)

    def _root_changed(self, status: int) -> None:
        job = self._job
        if os.WIFSTOPPED(status):
            if job.phase == "running":
                job.stopped = os.WSTOPSIG(status)
        elif os.WIFCONTINUED(status):
            if job.phase == "running":
                job.stopped = 0
        elif job.phase == "running" and job.family.waits_for_leftovers(job.root, status, job.pages.pid):
            return
        elif job.phase in ("running", "dumping"):
            served = not job.forwarder.pid or job.forwarder.lives()  # else it may have ended over an error of ours
            if served and (job.forwarder.relays or job.forwarder.pages) and job.phase == "running":
                job.last_status = os.waitstatus_to_exitcode(status)
                job.forwarder.finish()
                return
            self._parts.root_ended()
            self._end(os.waitstatus_to_exitcode(status) if served and job.last_status is None else -KILL)
        elif job.phase in ("frozen", "restored"):
            os._exit(3)  # a stopped copy was killed: only this pod ends, not the job

    def _end(self, status: int) -> None:
        self._job.end(status)
        self._dumper.rounds.end()

    def _criu_done(self, work: CriuRun, status: int) -> None:
        self._criu.end()
        took = time.monotonic() - work.started
        failed = status != 0
        self._dumper.criu_calls.close()
        try:
            if self._job.phase == "empty":
                self._criu.share_kdat()
                self._engine.succeed(work.call)  # a probe's exit status does not matter
            elif self._job.phase == "dumping":
                self._dumper.finish(work, failed, took, killed=os.WIFSIGNALED(status))
            else:
                self._restorer.finish(work, failed, took)
        except Unfit as unfit:
            self._restorer.abandon(work, unfit)
        except (OSError, ValueError, KeyError, TypeError, termios.error) as error:
            if self._job.phase != "restoring":
                raise
            self._restorer.abandon(work, error)
        finally:
            if work.call.get("rehearsal"):
                rehearsal.remove(work.images)
            os.close(work.images)
        self._criu.share_kdat()
