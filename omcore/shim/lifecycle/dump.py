"""Saves a running job: CRIU writes the images, and the shim adds unread input, output and other state."""

from __future__ import annotations

import contextlib
import os
import termios
import time
from collections.abc import Callable

import msgspec

from omcore.capture import failures, pod_processes, saved_streams
from omcore.capture.failures import Refused
from omcore.capture.file_locks import listed, moments
from omcore.capture.kind import BadMoment, Changed, WholeJob
from omcore.capture.kinds.descriptors import inner_terminals, rings
from omcore.capture.kinds.descriptors.home_locks import HomeLock
from omcore.capture.kinds.memory import criu_calls, queues, system_v
from omcore.capture.kinds.proc_view import deputy_looks, stat_files
from omcore.capture.kinds.process import landlock
from omcore.capture.nfs.watch import FINISH_S
from omcore.capture.state import criu_words
from omcore.capture.temp_files.home_search import leased_by
from omcore.capture.tracing import interrupted_calls
from omcore.capture.transaction import Transaction, repair
from omcore.common import faults
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.call_trap import TrappedCall
from omcore.host.linux.ptrace import SeizeError
from omcore.protocol import records
from omcore.protocol.frames import PAGES_FD
from omcore.shim import answers, exec, part
from omcore.shim.ahead import copyable_memory
from omcore.shim.ahead.protocol import MEMORY_SOCKET
from omcore.shim.ahead.rounds import Rounds
from omcore.shim.ahead.skipping import Skipping
from omcore.shim.home_root import HomeRoot
from omcore.shim.lifecycle.criu import Criu, CriuRun
from omcore.shim.lifecycle.engine import Engine, micro
from omcore.shim.lifecycle.following_files import UsedFiles
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import Job
from omcore.shim.lifecycle.parts import Parts
from omcore.shim.lifecycle.recording import Recording
from omcore.shim.lifecycle.released_locks import ReleasedLocks
from omcore.shim.namespaces import Hardening
from omcore.shim.protocol import Call, DumpCall, ImagesCall, MemoryCall
from omcore.shim.safeguards import confirm
from omcore.shim.stdio import Relay
from omcore.shim.trapped import deputy_files

_FAULTS_OF_CHILDREN = 11  # the field cminflt of /proc/PID/stat


class _Dump(msgspec.Struct, eq=False):
    """What was decided for a dump.  `running`: CRIU stops the job.  `own_ipc`: it saves System V objects."""

    call: DumpCall
    tasks: list[pod_processes.Task]
    running: bool
    own_ipc: bool
    criu: int = 0  # its PID, once it was started
    status: int | None = None  # of CRIU, once it has ended
    locks: ReleasedLocks | None = None
    home_locks: list[HomeLock] = []  # those that the copy cannot take while the original has them
    stamped: list[listed.FileLock] = []  # those that other programs could take meanwhile


class Dumper:
    """Copies memory ahead, dumps the job, and resumes it if the move fails."""

    _dump: _Dump  # the latest

    def __init__(
        self,
        job: Job,
        engine: Engine,
        criu: Criu,
        freezer: Freezer,
        files: UsedFiles,
        parts: Parts,
        recording: Recording,
        hardening: Hardening,
    ) -> None:
        self._job, self._engine, self._criu, self._freezer, self._files = job, engine, criu, freezer, files
        self._parts, self._recording, self._hardening = parts, recording, hardening
        self.rounds = Rounds(job.tracer)
        self.criu_calls = criu_calls.CriuCalls()
        self._quick = -1  # the directory for the next dump that names none
        self._has_failed = False  # perhaps over something that the job did after we had looked
        self._pending = Transaction()  # of the frozen job

    def measure_memory(self, call: MemoryCall) -> None:
        """Report how much memory could be copied ahead, and how much of it the job has touched."""
        found = pod_processes.tasks()
        # Nobody can hold a running worker: its forwarded calls would end with EINTR.
        hindered = self._job.forwarder.pid or criu_calls.filtered(found)
        sizes = {} if hindered else copyable_memory.candidates(found)
        touched = sum(copyable_memory.touched(pid, call.count == "anew") for pid in sizes if call.count)
        self._engine.succeed(call, answers.MemorySizes(sum(sizes.values()), touched))

    def copy_ahead(self, call: ImagesCall) -> None:
        """Begin to copy the running job's memory ahead of the dump."""
        self.forward_shared_outputs()
        images = self._files.open_images(call)
        try:
            self.rounds.begin(images)
        finally:
            os.close(images)
        self._engine.succeed(call)

    def quick_images(self, call: Call) -> None:
        """Give the engine a directory in huge pages, which CRIU fills twice as fast as /dev/shm (Linux 6.12)."""
        with open(self._job.side_socket.accept(), "wb") as stream:
            if self._quick >= 0:
                os.close(self._take_quick())
            self._quick = syscalls.loose_tmpfs("/run", "huge=within_size,mode=700")
            syscalls.send_fds(stream.fileno(), [self._quick])
        self._engine.succeed(call)

    def forward_shared_outputs(self) -> None:
        """Replace the descriptors of its caller that the job has, since CRIU cannot save those."""
        if (relay := self._job.relay) and relay.redirections.shares_outputs:
            self._freezer.while_stopped(relay.redirections.forward_shared_outputs)

    def _take_quick(self) -> int:
        quick, self._quick = self._quick, -1
        return quick

    def _check(self, call: DumpCall) -> None:
        """Raise Refused if the pod cannot be dumped as the call asks."""
        job, files = self._job, self._files
        if not call.images and self._quick < 0:
            raise Refused("it has just come from another pod", "Try again.")
        for stream in job.relay.streams.values() if job.relay else ():
            stream.spills = False
            if stream.spool:
                raise Refused.for_now("its earlier output is still on the way to its home")
        self._parts.refuse_if_sharing()
        if files.scratch.apart and not call.scratch:
            text = f"its files in {' and '.join(files.scratch.apart)} would stay behind"
            raise Refused(text, "Move it to its home.")
        if _is_move(call):
            files.watch_directories()
            files.watch.work(FINISH_S)

    def _refuse_short_locks(self, call: DumpCall, **fields: object) -> None:
        """Raise Refused, with these fields, if the job is in a transaction that this dump would open to others."""
        if not call.awaits_locks:
            return
        pids, home = pod_processes.pids(), self._hardening.home
        at_home = home.locks_of(pids) if home and not call.hand_over else []
        if lock := self._freezer.lock_ages.short(
            listed.held_by(pids, self._hardening.apart, at_home), time.monotonic()
        ):
            raise moments.refusal(lock, **fields)

    def _check_processes(self, found: list[pod_processes.Task]) -> bool:
        """Return whether CRIU must save the System V objects of these tasks; raises Refused.

        The job may change all this while it runs, so only the answer for the frozen job counts.
        """
        root = self._job.root
        if left := pod_processes.strays(found, root):
            names = ", ".join(f"{task.pid} ({task.name})" for task in left[:3])
            raise Refused(
                f"process {names} left the job's tree (a daemon)",
                "CRIU moves only the job and its descendants; end that process or keep the job here.",
            )
        if not any(task.pid == root and task.state not in "ZX" for task in found):
            raise Refused("the job has just ended")
        has_ours = self._job.tracer.trap or self._recording.notices
        if has_ours and criu_calls.filtered([task for task in found if not task.ended]):
            raise Refused("one of its processes is debugged, or has a seccomp filter", "Try again when that has ended.")
        counts = pod_processes.system_v(root)
        if self._hardening.userns and (queues.filled() or counts[2] or system_v.apart(task.pid for task in found)):
            text = "the job has System V semaphores, messages in a queue, or memory that no process of it has attached"
            raise Refused(text, "A job that root starts can move with it.")
        return any(counts) and not self._hardening.userns

    def begin(self, call: DumpCall) -> None:
        """Prepare the job and start `criu dump`; `finish` replies to the engine later."""
        job, freezer = self._job, self._freezer
        self._refuse_short_locks(call, short_lock=True)
        self._check(call)
        self.forward_shared_outputs()
        with Transaction(job.tell_user) as dump:
            if call.scratch:
                self._files.look_ahead(dump, call)
            found = job.tracer.as_untraced(part.tasks_without_senders())
            own_ipc = self._check_processes(found)
            terminal = job.relay.pty.key if job.relay and job.relay.pty else ""
            whole = WholeJob(call.tcp, terminal, self._hardening.tap >= 0)
            carried = freezer.begin_dump(dump, whole, call.verify)
            lookups = carried.memory.lookups(job.root, found, self._has_failed, trapped=bool(job.tracer.trap))
            began = time.monotonic()  # this counts towards the freeze too
            pids = [task.pid for task in found]
            waits = interrupted_calls.Waits(pids, job.clock(), self.rounds.waits.lasting())
            self.rounds.waits = interrupted_calls.Waits()
            skipping = Skipping(self.rounds.watches) if call.ahead and not criu_calls.filtered(found) else None
            self._criu.fetch_kdat()
            carried.look_while_running(found)
            running = self._criu_may_stop(call, found, waits)
            if running:
                carried.collect(found, waits)
            else:
                freezer.stop(dump, waits)
                self._refuse_short_locks(call, short_lock=True)
                found = job.tasks_to_save()
                own_ipc = self._check_processes(found)
            if stat_files.edited():
                dump.on_rollback("the names of its parts", lambda: deputy_looks.show_all(job.root, job.tasks_to_save()))
                stat_files.stop_editing(stat_files.edited())
                found = job.tasks_to_save()
            self._dump = _Dump(call, found, running, own_ipc)
            images = self._files.open_images(call) if call.images else self._take_quick()
            try:
                argv = self._prepare(dump, images)
                work = self._start_criu(dump, argv, images, skipping, lookups)
                faults.point("source.dump.start")
            except BaseException:
                os.close(images)
                raise
        work.started, work.skipping, work.undo = began, skipping, dump

    def _criu_may_stop(self, call: DumpCall, found: list[pod_processes.Task], waits: interrupted_calls.Waits) -> bool:
        """Return whether the job may run until CRIU stops it, which keeps the 10 ms of CRIU's start out of the freeze.

        That is so for one process that computes and has never had a child.  `_complete_images` looks at it again.
        """
        job, pids = self._job, [task.pid for task in found]
        if len(found) > 1 or found[0].state == "T" or found[0].field(_FAULTS_OF_CHILDREN):
            return False
        if self._has_failed or self._freezer.lock_ages.has_met_one or call.tcp == "keep":
            return False
        if pod_processes.expects_signal(job.root):  # it would enter its handler when CRIU lets go of it
            return False
        if job.forwarder.pid or job.tracer.wanted or self._freezer.reads_clocks or waits.endangered(pids):
            return False
        return not (inner_terminals.masters(pids) or rings.used(pids) or leased_by(pids))

    def _prepare(self, dump: Transaction, images: int) -> list[str]:
        """Take out of the job what CRIU cannot save, and return CRIU's command."""
        job, carried = self._job, self._freezer.carried
        call, found, running = self._dump.call, self._dump.tasks, self._dump.running
        pids = [task.pid for task in found]
        carried.prepare_images(images, found, running)
        if job.forwarder.pid:
            self._freezer.with_settled_worker(dump, job.forwarder.prepare_dump)
        if leased := not running and bool(leased_by(pids)):
            _check_leases(pids)
        if call.tcp == "keep" or (not running and rings.used(pids)):
            carried.take_out(job.tasks_to_save())
        # To look for a build-id CRIU opens each file again, which breaks a write lease.  Preflight has compared those.
        # Nor can it read a file of a worker's server.
        unopened = ["--file-validation=filesize"] if leased or job.forwarder.pid else []
        words = criu_words(found, job.root, call.tcp)
        return [*self._criu.argv(call), *words, *unopened, *job.forwarder.criu_words(pids)]

    def _start_criu(
        self,
        dump: Transaction,
        argv: list[str],
        images: int,
        skipping: Skipping | None,
        lookups: Callable[[TrappedCall], None] | None,
    ) -> CriuRun:
        job, call = self._job, self._dump.call

        def spawn(first: Callable[[], None] | None) -> int:
            pages = {}
            if call.streamed:
                pages = {PAGES_FD: syscalls.connect_to(f"/proc/self/fd/{images}/{MEMORY_SOCKET}")}
                confirm(call, "streamed")
            self._dump.criu = exec.start_criu(argv, images, None, self._dump.own_ipc, pages, first)
            return self._dump.criu

        dump.on_rollback("the phase of its pod", job.runs_again)
        job.phase = "dumping"
        dump.on_rollback("the stop of its processes", self._end_criu)
        pid = self.criu_calls.start(spawn, skipping.serve if skipping else None, lookups)
        return self._criu.begin(call, pid, images)

    def _end_criu(self) -> None:
        """Wait until CRIU has let go of the job."""
        self.criu_calls.close()
        last = self._dump
        if last.criu and last.status is None:
            last.status = self._criu.await_end(last.criu, last.call.timeout)
        if last.status is not None:
            self._freezer.criu_ended(last.status)
        woken = [pid for pid in self._freezer.carried.asleep if procfs.state(pid) not in "Tt"]  # by CRIU, for its work
        pod_processes.stop(woken)

    def give_up(self, error: Exception) -> None:
        """Let a dumping CRIU fail, after an error of ours in one of its trapped calls; `finish` will raise that."""
        if work := self._criu.run:
            work.error = error
        self.criu_calls.close()

    def finish(self, work: CriuRun, status: int, took: float) -> None:
        """Complete the images once criu has written them, and answer the call.  If this raises, it has rolled back."""
        job = self._job
        if job.status is not None:
            job.phase = "ended"
            raise Refused("the job has just ended")
        self._dump.status = status
        try:
            with work.undo:
                self._finish(work, status, took)
        except Refused:
            if os.WIFEXITED(status) and status and job.phase == "running":
                with contextlib.suppress(SeizeError):
                    self._freezer.while_stopped(lambda: landlock.explain_failure(job.tasks_to_save()))
            raise

    def _finish(self, work: CriuRun, status: int, took: float) -> None:
        job, call = self._job, self._dump.call
        failed_before, self._has_failed = self._has_failed, True
        if status or work.error or job.relay is None:
            raise work.failure("dump.log", "criu could not dump the job")
        faults.point("source.dump.done")
        began = time.monotonic()
        job.phase = "frozen"
        try:
            size = self._complete_images(work, job.relay)
        except BadMoment as error:
            raise Refused.for_now(f"its image cannot be finished: {error}") from error
        except (OSError, ValueError, termios.error) as error:
            raise Refused(f"its image cannot be finished: {error}") from error
        self._freezer.set_aside(work.undo)
        cut_s = micro(time.monotonic() - began)
        self._engine.succeed(call, answers.Dumped(size, len(self._dump.tasks), criu_s=micro(took), cut_s=cut_s))
        self._has_failed, self._pending = failed_before, work.undo

    def hold(self) -> None:
        """Hold the dumped job while its images are on their way."""
        if self._job.phase == "frozen":
            self._freezer.hold()

    def _look_again(self, images: int, found: list[pod_processes.Task]) -> None:
        """Check and correct what was read of a job that ran until CRIU stopped it; raises Refused or Changed."""
        self._freezer.carried.collect_again(images, self._job.tasks_to_save())
        self._freezer.note_root_stop()
        if len(found) > 1 or leased_by([self._job.root]):
            raise Changed("it has just started a process or taken a lease")
        if self._check_processes(found) and not self._dump.own_ipc:
            raise Changed("it has just made a System V object")

    def _complete_images(self, work: CriuRun, relay: Relay) -> int:
        """Correct CRIU's images of the stopped job and add relay.img; returns the size of all images."""
        job, freezer, call = self._job, self._freezer, self._dump.call
        found = job.tasks_to_save()
        if self._dump.running:
            self._look_again(work.images, found)
        if self._dump.running and call.passes_locks:
            self._refuse_short_locks(call)
        faults.point("source.drain.before")
        freezer.carried.look_at_original(found)
        if self._hardening.home:
            self._save_home_locks(self._hardening.home, work, [task.pid for task in found if not task.ended])
        if call.passes_locks:
            locks = listed.held_by([task.pid for task in found], self._hardening.apart, self._dump.home_locks)
            self._dump.stamped = listed.stamped(locks)
        relay.drain()
        work.undo.on_rollback("its unread input", job.push_back_input)
        relay.input.pull_back(relay.pty)
        freezer.carried.fix_images(work.images, found, freezer.usual, freezer.missing)
        self._files.save(work.images, found, call, _is_move(call))
        ahead = work.skipping.runs(work.images) if work.skipping else b""
        own = {
            "processor": job.history(),
            "ahead": ahead,
            "streamed": call.streamed,
            "last": pod_processes.last_number(),
            "outsider": False,
            "stopped": job.stopped,
            "family": records.plain(job.family.save(job.root)),
            "use": job.use.save(found),
            **job.leftovers.save(),
            saved_streams.ENTRY.key: records.plain(relay.save()),
            listed.ENTRY: listed.describe(self._dump.stamped, viewed=bool(self._hardening.home)),
        }
        if job.calls.deputy_files:
            deputy_files.ENTRY.write(own, job.calls.deputy_files.save())
        if not call.to_file:  # whoever resumes a file starts another job
            own |= self._recording.save(work.undo, _is_move(call))
        size = freezer.carried.save(work.images, found, job.clock(), own)
        if job.forwarder.pid:
            living = [task.pid for task in found if not task.ended]
            job.forwarder.save(work.images, living, job.tracer.trapped.save() if job.tracer.trapped else None)
        faults.point("source.drain.after")
        return size

    def _save_home_locks(self, home: HomeRoot, work: CriuRun, pids: list[int]) -> None:
        call = self._dump.call
        locks = home.save_locks(work.images, pids, work.undo if call.hand_over else None)
        if locks and _is_move(call) and not call.hand_over:
            home.refuse_waiters()
        self._freezer.carried.add_locks(locks)
        self._dump.home_locks = [] if call.hand_over else locks
        confirm(call, "hand_over")

    def release_locks(self, call: Call) -> None:
        """Make the dumped job release its file locks."""
        pids = [task.pid for task in self._job.tasks_to_save() if not task.ended]
        locks = self._dump.locks or ReleasedLocks(pids, self._dump.home_locks, self._dump.stamped)
        self._dump.locks = locks
        try:
            self._freezer.leave_stopped()
            locks.release()
        finally:
            self.hold()
        self._engine.succeed(call)

    def undo(self, call: Call) -> None:
        """Resume the dumped job, unless it lacks a lock: then it stays frozen, and the engine calls again."""
        awaited = problem = ""
        if self._dump.locks is not None:
            try:
                self._freezer.leave_stopped()
                awaited = self._dump.locks.take_again()
                problem = self._dump.locks.intrusion(awaited)
            except Exception as error:  # it must neither run without them, nor be given up
                failures.report(error)
                awaited = "its files"
        if problem:
            awaited = ""
            self._pending.commit()
            repair(self._freezer.plan_end(problem), self._job.tell_user)
        elif awaited:
            self.hold()
        else:
            self._pending.roll_back()
        self._engine.succeed(call, answers.Undone(awaited))


def _is_move(call: DumpCall) -> bool:
    """Return whether a dump request is for a move; a checkpoint's request lacks the job's start time."""
    return bool(call.scratch and call.scratch.since)


def _check_leases(pids: list[int]) -> None:
    """Refuse leases on mapped or deleted files, which may have appeared since preflight."""
    mapped = {one.inode for pid in pids for one in procfs.maps(pid)}
    for (_, inode), (pid, fd) in leased_by(pids).items():
        if inode in mapped:
            raise Refused("it has a lease on a mapped file, and mapping that again would break it", "Try again later.")
        if not os.stat(f"/proc/{pid}/fd/{fd}").st_nlink:
            raise Refused("it has a lease on a deleted file, and saving the file would break that", "Try again later.")
