"""Sends processes of a job to other nodes, and manages what the job still shares with them."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager

from omcore.capture import failures, pod_processes
from omcore.capture.compare import clock_patch
from omcore.capture.failures import Refused
from omcore.capture.kinds.proc_view import deputy_looks, stat_files
from omcore.capture.kinds.time.cpu.ancestors import Ancestors
from omcore.capture.tracing import holding, stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.capture.transaction import Transaction
from omcore.forwarding.memory import worker_memory
from omcore.forwarding.memory.job_memory import JobMemory, MemoryLost
from omcore.forwarding.memory.remap import CannotRemap
from omcore.forwarding.places import Loans
from omcore.forwarding.semaphore_files import SemaphoreFiles
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold
from omcore.host.processor.allowed_processors import TRACED_JOB, TRACED_WORKER
from omcore.shim import part
from omcore.shim.departure import SharedWithJob
from omcore.shim.lifecycle.criu import Criu
from omcore.shim.lifecycle.engine import Engine
from omcore.shim.lifecycle.following_files import UsedFiles
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import Job
from omcore.shim.lifecycle.parent_holds import ParentHolds
from omcore.shim.lifecycle.stopping import HeldJob
from omcore.shim.namespaces import Hardening, Host
from omcore.shim.protocol import Call, PartCall
from omcore.shim.safeguards import confirm

_TEND_MS = 100


class Parts:
    """The senders of departing parts, and the directories, semaphores and memory that workers share with the job."""

    def __init__(
        self, job: Job, engine: Engine, criu: Criu, freezer: Freezer, files: UsedFiles, host: Host, hardening: Hardening
    ) -> None:
        self._job, self._engine, self._criu, self._freezer, self._files = job, engine, criu, freezer, files
        self._host, self._hardening = host, hardening
        self.senders: frozenset[int] = frozenset()  # the forks that send parts off
        self.holds = ParentHolds(job)
        self._loans = Loans(hardening.userns)
        self._memory = JobMemory(self._loans.outstanding, self._loans.sharers)
        self._semaphores = SemaphoreFiles()
        self._told_obstacle = False
        self._workers: set[int] = set()  # of the senders
        self._ancestors = Ancestors(clock_patch.watch)

    @property
    def busy(self) -> bool:
        """Whether a part is leaving, or workers depend on this pod for their memory."""
        return bool(self.senders) or self._memory.paged

    def refuse_if_sharing(self) -> None:
        """Raise Refused if the job cannot be dumped because of what it shares with its workers."""
        if self._memory.paged:
            raise Refused("it shares memory with workers that have left it", "Try again when those have ended.")
        if self._loans.outstanding():
            text = "one of its workers uses memory, or a file in /tmp or /dev/shm, together with it"
            raise Refused(text, "Try again when that worker has closed the file, or has ended.")

    def send_off(self, call: PartCall) -> None:
        """Start moving one process of the job, with its descendants, to another node as a part; see `part.py`."""
        if self._job.tracer.catches:
            raise Refused(*TRACED_JOB)
        if self._job.calls.recorder and self._job.calls.deputy_files:
            raise Refused("its job seeks in its output file through its deputy", "Move all of the job.")
        if self._job.calls.recorder:
            why = "as for checkpoints or a second run, which holds its processes on one node"
            raise Refused(f"its job's calls on files are watched, {why}", "Move all of the job.")
        if self._job.forwarder.pid:
            raise Refused("it belongs to a worker that has left its own job", "Move all of that part.")
        if call.worker and self._job.tracer.minds_processor:
            raise Refused(*TRACED_WORKER)
        if self._memory.leases.files and not call.worker:
            raise Refused("it would get a copy of /dev/shm, which workers share", "Move all of the job.")
        if call.worker and not self.senders:  # else after the last of them, which may hold processes
            self._prepare_ancestors([call.root])
        self._criu.fetch_kdat()
        self._files.watch_directories()
        deputy_looks.prepare(self._job.root, [call.root])
        line = self._job.side_socket.accept()
        try:
            shared = self._shared_by(call.root, call.memory) if call.worker else None
            watch, history = self._files.watch.copy(), self._job.history()
            self._pause_tracer(call.root)
        except BaseException:
            os.close(line)
            raise
        try:
            sender = part.send_off(
                call.root,
                line=line,
                host=self._host,
                hardening=self._hardening,
                usual=self._freezer.usual,
                watch=watch,
                history=history,
                shared=shared,
                shim=self.holds.new_line() if self._job.tracer.wanted else -1,
            )
        except BaseException:
            self._trace_again()
            raise
        self.senders |= {sender}
        if shared:
            self._workers.add(call.root)
            confirm(call, "worker", "memory")
        if shared and shared.keeper >= 0:
            os.close(shared.keeper)
        self._semaphores.close_named()
        self._engine.succeed(call)

    def _shared_by(self, root: int, memory: bool) -> SharedWithJob:
        tree = procfs.family(root)
        what = "semaphores"
        try:
            self._semaphores.find(tree, self._held)
            what = "memory"
            return SharedWithJob(self._semaphores.open, self._memory.admit(tree, self._held) if memory else -1)
        except (OSError, ValueError, ptrace.SeizeError) as error:
            raise Refused.for_now(f"its {what} cannot be shared: {error}") from error
        except MemoryLost as lost:
            self._lose_memory(lost)
            raise Refused(str(lost)) from lost

    def _pause_tracer(self, root: int) -> None:
        """Stop tracing a tree, so that the fork that saves it can attach; `sender_ended` traces what is left of it."""
        tracer = self._job.tracer
        if not tracer.traced:
            return
        if tracer.trap and not pod_processes.has_only_own_filters():
            raise Refused("a program of its job has set a seccomp filter", "Move all of the job.")
        held = HeldJob(self._job, Waits(pod_processes.pids(), self._job.clock()))
        with Transaction(self._job.tell_user) as hold:
            hold.on_rollback("its waiting calls", held.release)
            held.take()
            tree = procfs.family(root)
            stops.all_wait_on([thread for thread, pid in tracer.threads.items() if pid in tree], held.waits)
            try:
                tracer.pause(tree)
            except ptrace.SeizeError as error:
                raise Refused(str(error), "Move all of the job.") from error
        hold.roll_back()

    def _held(self, users: Callable[[], Iterable[int]]) -> AbstractContextManager[dict[int, int]]:
        """Hold these running processes for a moment.  The tracer can only hold the whole job."""
        if self._job.tracer.traced:
            return holding.for_a_moment(self._job.tracer, pod_processes.pids, self._job.clock())
        return holding.for_a_moment(ThreadHold(), users, self._job.clock())

    def sender_ended(self, pid: int) -> None:
        """Handle the exit of a fork that saved a part; after the last one, trace the job again."""
        self.senders -= {pid}
        self._trace_again()
        if not self.senders:
            edited = stat_files.edited()
            deputies = {task.pid for task in deputy_looks.as_they_are(edited) if task.name == deputy_looks.NAME}
            stat_files.stop_editing([one for one in edited if one not in deputies])
            self._prepare_ancestors(sorted(deputies & self._workers))
            self._workers.clear()

    def _prepare_ancestors(self, deputies: list[int]) -> None:
        if self._job.phase == "running" and self._ancestors.unprepared(deputies):
            try:
                self._freezer.while_stopped(lambda: self._ancestors.prepare(deputies))
            except (Refused, OSError, ptrace.SeizeError) as error:
                failures.log(f"the parents of its parts will lack their CPU time: {error}")

    def _trace_again(self) -> None:
        if self._job.tracer.wanted and self._job.phase == "running" and not self.senders:
            self._job.tracer.take_rest()

    def lend(self, call: Call) -> None:
        """Hand out the job's temporary directories for a worker on this node."""
        with open(self._job.side_socket.accept(), "wb") as stream:
            self._loans.lend(stream.fileno())
        self._engine.succeed(call)

    def tend_memory(self) -> int | None:
        """Return job and workers from paged to ordinary shared memory when due; return the ms until the next call."""
        link = self._job.forwarder.places.link if self._job.forwarder.pages and self._job.last_status is None else -1
        if link < 0 and not self._memory.paged:
            return None
        try:
            if link >= 0 and worker_memory.is_called(link):
                self._freezer.change_worker(self._job.forwarder.join_memory)
            elif link < 0 and self._memory.watch() and not self.senders:
                self._memory.reunite(self._freezer.while_stopped)
        except CannotRemap as error:
            if not self._told_obstacle:
                self._told_obstacle = True
                self._job.tell_user(
                    f"the job is slow or waits, because its shared memory cannot be made local ({error}). "
                    "Raise that process's limits with prlimit, or start the job again with --together."
                )
        except Refused, OSError, ptrace.SeizeError:  # the job tries again
            worker_memory.say(link, worker_memory.BUSY)
        except MemoryLost as lost:
            self._lose_memory(lost)
        return _TEND_MS

    def root_ended(self) -> None:
        """Stop serving shared memory to workers, because the job's root has exited.

        A dead page server may have caused the exit.  The job's files in /dev/shm remain.
        """
        if not self._memory.paged:
            return
        try:
            away = self._memory.ask().workers
            if named := not away and self._memory.leases.names():
                pod_processes.kill_job()
            self._end_paging(whole=bool(named) and self._memory.collect())
        except MemoryLost as lost:
            self._lose_memory(lost)

    def give_up_memory(self, bug: Exception) -> None:
        """End the job after `tend_memory` has failed, which may have left its shared memory half switched."""
        self._job.abort_for(bug)
        self._end_paging(whole=False)

    def _lose_memory(self, lost: MemoryLost) -> None:
        self._job.abort(f"the job was ended, because {lost}. Start it again; with --together it needs no other node.")
        self._end_paging(whole=False)

    def _end_paging(self, whole: bool) -> None:
        for name in () if whole else self._memory.leases.names():
            self._job.tell_user(f"{name} may lack the last changes that the job has made to it.")
        self._memory.end()
