"""Restores a job from its images into an empty pod, where it stays stopped until an engine resumes it."""

from __future__ import annotations

import os
import sys
import termios
from typing import Any

from omcore.capture import criu_images, failures, pod_processes, saved_streams
from omcore.capture.compare import fingerprint, rehearsal, stand_ins
from omcore.capture.compare.check import Comparison
from omcore.capture.failures import Refused
from omcore.capture.file_locks.handover import Handover
from omcore.capture.kind import WholeJob
from omcore.capture.kinds.descriptors import inner_terminals, listings, proc_files, terminal_files
from omcore.capture.kinds.memory import inherited, library_numbers, vdso
from omcore.capture.kinds.network import socket_names, tcp
from omcore.capture.kinds.proc_view import deputy_looks
from omcore.capture.saved_facts import SavedFacts
from omcore.capture.transaction import Repair, Transaction, repair
from omcore.common import faults
from omcore.forwarding import worker_state
from omcore.forwarding.server import Server
from omcore.forwarding.worker_state import (
    WorkerState,
)
from omcore.host.linux import ptrace
from omcore.host.linux.net import pod_interface
from omcore.host.processor.allowed_processors import TRACED_WORKER, Unfit
from omcore.host.processor.kind import ProcessorKind, kind_of
from omcore.host.processor.past_processors import history_of
from omcore.protocol import records
from omcore.protocol.frames import GATE_FD
from omcore.shim import answers, exec
from omcore.shim.ahead import streamed
from omcore.shim.ahead.fill import PageStore
from omcore.shim.lifecycle import groups
from omcore.shim.lifecycle.criu import Criu, CriuRun
from omcore.shim.lifecycle.engine import Engine, micro
from omcore.shim.lifecycle.following_files import UsedFiles
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import KILL, Job, kill_all
from omcore.shim.lifecycle.recording import Recording
from omcore.shim.namespaces import Hardening, note_mounts
from omcore.shim.processor.arrival import ProcessorArrival
from omcore.shim.protocol import Call, ImagesCall, RestoreCall
from omcore.shim.safeguards import confirm
from omcore.shim.stdio import Relay
from omcore.shim.trapped.worker_calls import TrappedCalls

NOT_COMPARED = "the job has resumed without being compared with its original, because an early release has saved it"


class Restorer:
    """Runs CRIU's restore, and checks the restored processes before any of them runs."""

    _call: RestoreCall  # the latest
    _locks: Handover  # of that restore

    def __init__(
        self,
        job: Job,
        engine: Engine,
        criu: Criu,
        freezer: Freezer,
        files: UsedFiles,
        recording: Recording,
        hardening: Hardening,
        kind: ProcessorKind | None,
    ) -> None:
        self._job, self._engine, self._criu, self._freezer, self._files = job, engine, criu, freezer, files
        self._recording, self._hardening = recording, hardening
        self._kind = kind  # of this node's processor
        self.store = PageStore()
        self._told: list[str] = []  # notices for the user from placing the job's files
        self._stand_ins = proc_files.StandIns()
        self._until_restored = Transaction()  # what is needed only while CRIU restores
        self._resuming: list[Repair] = []
        self._awaited: Handover | None = None
        self._worker: WorkerState | None = None  # of the latest restore

    def await_locks(self, call: ImagesCall) -> None:
        """Begin to ask for the locks of a job whose original is about to end."""
        if self._hardening.home:
            self._hardening.home.barrier(arriving=True)
        images = self._files.open_images(call)
        try:
            self._awaited = self._awaited or Handover(criu_images.read_relay(images), self._hardening.apart)
        except (ValueError, LookupError, TypeError) as error:
            raise Refused(f"the relay state is damaged: {error}") from error
        finally:
            os.close(images)
        self._awaited.await_original()
        self._engine.succeed(call)

    def begin(self, call: RestoreCall) -> None:
        """Prepare the pod and start `criu restore`; `finish` replies to the engine later."""
        self._call = call
        images = self._files.open_images(call)
        try:
            with Transaction() as restore:
                restore.on_rollback("its streams", self._job.forget)
                restore.on_rollback("the memory that was copied ahead", self.store.close)
                if call.rehearsal:
                    real, images = images, _for_rehearsal(images)
                    os.close(real)
                try:
                    saved = self._prepare(restore, images)
                except (ValueError, LookupError, TypeError) as error:
                    raise Refused(f"the relay state is damaged: {error}") from error
                restore.on_rollback("its processes", self._kill_copy)
                pid = self._start_restore(saved, images)
                work = self._criu.begin(call, pid, images)
                work.saved, work.undo = saved, restore
                self._job.phase = "restoring"
                faults.point("dest.restore.start")
                work.original = _fingerprint_if_readable(images)
        except BaseException:
            os.close(images)
            raise

    def _prepare(self, restore: Transaction, images: int) -> dict[str, Any]:
        """Put the job's files in place and prepare its images; return the entries of relay.img."""
        call, job, hardening = self._call, self._job, self._hardening
        if call.stand_ins:
            self._put_in_stand_ins(images)
        elif hardening.home:
            hardening.home.barrier(arriving=True)  # the job has run elsewhere since this pod was made
        saved = criu_images.read_relay(images)
        facts = SavedFacts.of(saved)
        if arrival := self._arrival(saved):
            arrival.check_images(images)
        if facts.streamed:
            self.store.streamed, sizes = streamed.take(images)
            saved["ahead"] = streamed.divide(images, self.store.streamed, sizes, saved["ahead"], call.free_bytes)
        confirm(call, "free_bytes")  # only a streamed job can exceed it
        carried = self._freezer.begin_restore(saved["root"], WholeJob(tap=hardening.tap >= 0))
        carried.on_discard(restore)
        if job.tracer.home and not call.stand_ins:
            job.tracer.home.appends.serve_image(images)
        self._prepare_locks(restore, images, saved)
        restore.on_rollback("its server", job.forwarder.end)
        restore.on_rollback("the preparations for CRIU", self._until_restored.roll_back)
        self._files.load_network_paths(images, not call.last_copy, facts.outsider)
        self._criu.fetch_kdat()
        self._until_restored.on_rollback("the stand-in processes", self._stand_ins.end)
        self._stand_ins.begin(images, saved["pids"])
        pod_processes.keep_clear_of(saved["pids"])
        self._told = self._files.scratch.load(images)
        self._worker = records.convert(saved[worker_state.ENTRY], WorkerState) if worker_state.ENTRY in saved else None
        if self._worker:
            self._serve_worker(self._worker, saved["root"])
        hardening.old_libraries.lay_out(images)
        groups.prepare(images, saved["papers"], hardening.userns)
        job.family.load(saved)
        job.leftovers.load(saved)
        spare: list[int] = []
        self._until_restored.on_rollback("the spare terminals", lambda: _close_all(spare))
        with inner_terminals.numbers_reserved(terminal_files.numbers(images), spare):
            job.relay = Relay.load(saved_streams.ENTRY.read(saved))
        carried.before_restore(images, saved, call.last_copy, self._until_restored, self._stand_ins.hold)
        if call.tested_criu and len(saved["pids"]) > 1:
            inherited.mark(images)
        if hardening.own_net:
            self._until_restored.on_rollback("its network", lambda: pod_interface.narrow(False))
            pod_interface.narrow(True)
        return saved

    def _prepare_locks(self, restore: Transaction, images: int, saved: dict[str, Any]) -> None:
        listed = saved | {"file_locks": {}} if self._call.rehearsal else saved
        self._locks, self._awaited = self._awaited or Handover(listed, self._hardening.apart), None
        restore.on_rollback("its locks", self._locks.close)
        self._locks.leave_out(images)
        if self._locks.is_late:
            self._locks.await_original()
        else:
            self._locks.secure()
            self._locks.excuse_sizes(images)

    def _put_in_stand_ins(self, images: int) -> None:
        inherited = [word.partition("]:")[2] for word in self._call.argv if word.startswith("fd[")]
        try:
            stand_ins.put_in(images, self._hardening.apart, inherited)
        except (OSError, ValueError, LookupError) as error:
            raise Refused(f"a trial restore is not possible, because {error}") from error
        confirm(self._call, "stand_ins")

    def _kill_copy(self) -> None:
        """Kill everything in the pod.  A CRIU that we trace would stop once more on its way out."""
        kill_all()
        if work := self._criu.run:
            self._criu.end()
            while os.WIFSTOPPED(os.waitpid(work.pid, 0)[1]):
                kill_all()
                ptrace.let_go(work.pid)

    def _serve_worker(self, worker: WorkerState, root: int) -> None:
        forwarder = self._job.forwarder
        forwarder.begin(worker, lambda given: Server(worker, root, given, forwarder.flags).serve())
        if not self._hardening.userns:
            note_mounts()

    def _arrival(self, saved: dict[str, Any]) -> ProcessorArrival | None:
        kind = kind_of(self._call.destination) or self._kind
        history = None if kind else history_of(saved["processor"])
        if history and history.lacking(history.last):
            raise Unfit("it must be traced, and the other node cannot tell which processor it has")
        return ProcessorArrival(saved, kind) if kind else None

    def _start_restore(self, saved: dict[str, Any], images: int) -> int:
        """Start criu under ptrace: if it dies before it has stopped the job, the job must be killed, not run.

        On a busy machine criu could make the job's processes before it is traced.  So it first reads an empty
        configuration from a pipe, whose end comes only then.
        """
        argv = [*self._criu.argv(self._call), "--config", f"/proc/self/fd/{GATE_FD}"]
        has_orphans = SavedFacts.of(saved).orphans
        read, gate = os.pipe()
        try:
            pid = exec.start_criu(argv, images, self._job.relay, more={GATE_FD: read})
            faults.point("dest.restore.spawned")
            try:
                ptrace.watch(pid, births=has_orphans)
            except ptrace.SeizeError:
                os.kill(pid, KILL)
        finally:
            os.close(gate)
        return pid

    def handle_stop(self, work: CriuRun, pid: int, status: int) -> None:
        """Handle a ptrace stop of the restoring criu or of a process that it created."""
        if pid != work.pid:
            if ptrace.newborn(status):
                work.born.add(pid)
                self._born(work, pid)
            return
        if ptrace.dying(pid, status):
            kill_all()  # what it leaves half restored would run
        child = ptrace.new_child(pid, status)
        if child and child not in work.born:
            os.waitpid(child, 0)
            self._born(work, child)
        if ptrace.signalled(status):
            if not pod_processes.catches(pid, pod_processes.SIGCHLD):
                self._block_signals(pid)
            faults.point("dest.restore.signalled")
        ptrace.let_on(pid, status)

    def _block_signals(self, criu: int) -> None:
        """Block all signals of criu once it has dropped its SIGCHLD handler, so that none stops it any more.

        Otherwise criu could be killed during a signal stop, and the `let_on` meant for that stop would release it from
        its exit stop, where it still holds the job (`ptrace.dying`).  Earlier than this the job cannot run on its own.
        """
        try:
            ptrace.mask(criu, ptrace.ALL_SIGNALS)
        except ptrace.SeizeError:
            return  # it has just been killed

    def _born(self, work: CriuRun, pid: int) -> None:
        """Release a process that criu created; make the job's root a subreaper first, which CRIU does too late."""
        try:
            if pid == work.saved["root"]:
                ptrace.make_subreaper(pid)
        except ptrace.SeizeError as error:
            print(f"the root is not a subreaper: {error}", file=sys.stderr, flush=True)  # `finish` will see it
        ptrace.let_go(pid)

    def give_up(self, work: CriuRun, error: Exception) -> None:
        """Kill a restoring CRIU, and all that it has made, after an error of ours; `finish` will raise that."""
        work.error = work.error or error
        kill_all()
        ptrace.let_go(work.pid)

    def finish(self, work: CriuRun, status: int, took: float) -> None:
        """Complete and check the copy after criu has exited, and answer the call.  If this raises, the pod is empty."""
        call = self._call
        with work.undo as restore:
            try:
                self._complete(work, failed=bool(status or work.error))
            except listings.ListingMismatch as error:
                raise Refused.for_now(str(error)) from error
            except socket_names.NameTaken as error:
                raise self._unusable(str(error), "Free that name, or choose another node.") from error
            except (OSError, ValueError, KeyError, TypeError, termios.error) as error:
                raise self._unusable(f"after criu: {error}", "") from error
            if call.rehearsal:
                restore.roll_back()
                confirm(call, "rehearsal")
                self._engine.succeed(call, answers.Restored(micro(took)))
                return
            home = self._hardening.home
            self._resuming = [
                *([("its locks", lambda: home.settle_locks(restored=True))] if home else ()),
                ("its undo log", lambda: self._recording.resume(work.saved)),
                *self._freezer.plan_resume(),
            ]
            self._job.phase = "restored"
            self._freezer.lease.begin()
            if self._freezer.lease.guarded:
                confirm(call, "leased")
            self._freezer.mark_held()
            self._engine.succeed(call, answers.Restored(micro(took), tuple(self._told), self._files.scratch.conflict))
            restore.commit()  # the engine discards a copy by killing its pod

    def _restored_tasks(self, work: CriuRun, failed: bool) -> list[pod_processes.Task]:
        """Return the processes that CRIU has restored; raises Refused if they cannot be the job."""
        saved = work.saved
        faults.point("dest.restore.failed" if failed else "dest.restore.done")
        if failed and self._locks.problem:
            raise Refused(self._locks.problem, "Check that file.")
        if failed:
            raise work.failure("restore.log", "criu could not restore the job")
        found = self._job.tasks()
        if doctored := self._tampering(saved, found):
            raise Refused(f"the image was tampered with: {doctored}", doctored=True)
        if lost := tcp.broken(tcp.KEPT.read(saved)):
            raise Refused(f"{lost} of its TCP connections did not survive the restore", "Try again when they are idle.")
        if beside := pod_processes.strays(found, saved["root"]):
            text = f"its daemon {beside[0].name} came back outside of the job's tree"
            raise self._unusable(text, "End that process, or keep the job here.")
        return found

    def _complete(self, work: CriuRun, failed: bool) -> None:
        """Give the copy what CRIU has left out, and compare it with the original."""
        job, call, saved, carried = self._job, self._call, work.saved, self._freezer.carried
        if losses := self._until_restored.roll_back():
            raise Refused(losses[0], failures.where_to_look(), bug=True)
        found = self._restored_tasks(work, failed)
        relay = job.relay
        assert relay is not None
        streams = [*relay.job_fds.values(), *([relay.pty.slave] if relay.pty else [])]
        streams += [channel.job_end for channel in relay.channels.all()]
        original = work.original or fingerprint.read(work.images)
        facts = SavedFacts.of(saved)
        outsider = saved["root"] if facts.outsider else 0
        comparison = Comparison(original, streams, outsider, call.rehearsal)
        if saved.get("ahead"):
            mapped = comparison.read_mappings(found)
            faults.point("dest.ahead.fill")
            self.store.fill(work.images, saved["ahead"], mapped)
        if worker := self._worker:
            job.forwarder.connect(worker)
            comparison.note_relayed((one.pid, one.fd) for one in worker.sockets)
        relay.close_job_ends()
        job.root, job.stopped = saved["root"], saved["stopped"]
        pod_processes.count_from(facts.last or max(saved["pids"]))  # for CRIU it was told to count elsewhere
        if relay.pty and (terminal := saved_streams.ENTRY.read(saved).pty):
            relay.pty.apply(terminal.mode)
            relay.pty.set_foreground(terminal.foreground)
        carried.load(work.images, saved, job.clock())
        carried.give(work.images, saved, found, self._freezer.missing)
        if not self._locks.is_late:
            self._locks.give()
        if home := self._hardening.home:
            comparison.home_locks = home.locks_of([task.pid for task in found if not task.ended])
        comparison.owed_locks = [*self._locks.locks] if self._locks.is_late or self._locks.problem else []
        self._compare(comparison, found)
        if original or not saved["has_fingerprint"]:  # only a migration says so, of an old release's file
            confirm(call, "compare")
        if not (original or saved["has_fingerprint"]):
            self._told.append(NOT_COMPARED)
        if comparison.has_all_memory:
            confirm(call, "verify")
        vdso.give(vdso.ENTRY.read(saved), call.last_copy)
        mapped = comparison.mappings or fingerprint.mappings_of(found)
        library_numbers.give(library_numbers.ENTRY.read(saved), mapped)
        if arrival := self._arrival(saved):
            job.tracer.begin(arrival.fit(work.images, found, call.verify))
            if kind_of(call.destination):
                confirm(call, "destination")
        if job.forwarder.pid and job.tracer.wanted:
            raise Unfit(*TRACED_WORKER)
        if not call.rehearsal:
            job.use.load(saved, found)
            carried.cpu_clocks.go_on(found)
        if worker:
            job.forwarder.wrap(worker, [task.pid for task in found])
        if worker and worker.trapped:
            trapped = TrappedCalls(worker.trapped, job.root, relay, job.forwarder, self._files.changed)
            trapped.earlier_ticks = carried.cpu_clocks.earlier_ticks(job.root)
            self._trap_calls(work.undo, trapped, found)
        self._recording.load(work.undo, saved)
        deputy_looks.show_all(job.root, found)

    def _trap_calls(self, restore: Transaction, trapped: TrappedCalls, found: list[pod_processes.Task]) -> None:
        def forget() -> None:
            self._job.tracer.trapped = self._job.leftovers.outlive = None
            trapped.close()

        restore.on_rollback("its trapped calls", forget)
        try:
            trapped.install([task.pid for task in found if not task.ended], self._job.tracer.home)
        except ptrace.SeizeError as error:
            raise ValueError(f"its calls cannot be trapped: {error}") from error
        self._job.tracer.trapped = trapped
        self._job.leftovers.outlive = trapped.outlive

    def _unusable(self, text: str, hint: str) -> Refused:
        """Return the refusal of a restored copy.  After a trial restore, it rolls the move back."""
        return Refused(text, hint, differs=self._call.rehearsal)

    def _compare(self, comparison: Comparison, found: list[pod_processes.Task]) -> None:
        """Raise Refused if the copy differs from the original."""
        try:
            differs = comparison.result(found)
        except (OSError, ValueError, LookupError) as error:
            differs = f"it cannot be compared with the original ({error})"
        if differs and self._call.last_copy:  # refusing would lose all of the job instead of a detail
            self._told.append(f"the job was resumed from its images and has changed; check its results: {differs}")
        elif differs:
            raise Refused(differs, differs=True, transient=comparison.momentary)
        elif self._call.verify and not comparison.has_all_memory:
            raise Refused(
                "its memory cannot be verified, because its images have no checksums of it", "Move it without --verify."
            )

    def _tampering(self, saved: dict[str, Any], found: list[pod_processes.Task]) -> str:
        """Describe how the restored tasks differ from those that were saved; "" if they do not."""
        if self._hardening.userns and (mighty := pod_processes.overprivileged(found, os.getuid())):
            return f"it gives rights to {mighty[0]} that no job has"
        own = pod_processes.own_groups() if self._hardening.userns else None
        return pod_processes.difference(saved["papers"], pod_processes.credentials(found), own)

    def resume(self, call: Call) -> None:
        """Let the restored copy run."""
        if self._locks.is_late:
            self._locks.give_late()
        problem = self._locks.problem
        repair(self._freezer.plan_end(problem) if problem else self._resuming, self._job.tell_user)
        self._engine.succeed(call)
        self._files.after_resume()
        self._freezer.lock_ages.arrived(self._locks.locks)


def _close_all(fds: list[int]) -> None:
    while fds:
        os.close(fds.pop())


def _fingerprint_if_readable(images: int) -> fingerprint.Fingerprint | None:
    """Read the fingerprint while CRIU works.  A damaged one is refused later, after what CRIU has to say."""
    try:
        return fingerprint.read(images)
    except OSError, ValueError:
        return None


def _for_rehearsal(images: int) -> int:
    try:
        return rehearsal.lay_out(images)
    except (ValueError, LookupError) as error:
        raise Refused(f"a trial restore is not possible, because {error}") from error
