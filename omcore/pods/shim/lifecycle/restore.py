"""Restores a job from its images into an empty pod, where it stays stopped until an engine resumes it."""

from __future__ import annotations

import os
import sys

from omcore.cluster.protocol.frames import GATE_FD
from omcore.common import faults
from omcore.host.linux import ptrace
from omcore.host.processor.kind import Kind, kind_of
from omcore.host.processor.rules import TRACED_WORKER, Unfit
from omcore.pods.shim import criu_images, exec, network, processes
from omcore.pods.shim.ahead.fill import Store
from omcore.pods.shim.carried import both_ends, clocks, listings, round_trips, socket_names, start_times, tcp
from omcore.pods.shim.carried.descriptors import deleted_files, named_pipes, proc_files, unnamed_files
from omcore.pods.shim.carried.memory import vdso
from omcore.pods.shim.lifecycle import groups
from omcore.pods.shim.lifecycle.criu import Criu, CriuRun
from omcore.pods.shim.lifecycle.engine import Engine, Refused, micro
from omcore.pods.shim.lifecycle.files import Files
from omcore.pods.shim.lifecycle.freezer import Freezer
from omcore.pods.shim.lifecycle.job import KILL, Job, kill_all
from omcore.pods.shim.namespaces import Hardening, note_mounts
from omcore.pods.shim.processor.arrival import Arrival
from omcore.pods.shim.proof import fingerprint, rehearsal
from omcore.pods.shim.proof.check import Comparison
from omcore.pods.shim.stdio import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Restorer:
    """Runs CRIU's restore, and checks the restored processes before any of them runs."""

    def __init__(
        self,
        job: Job,
        engine: Engine,
        criu: Criu,
        freezer: Freezer,
        files: Files,
        hardening: Hardening,
        kind: Kind | None,
    ) -> None:
        self._job, self._engine, self._criu, self._freezer, self._files = job, engine, criu, freezer, files
        self._hardening = hardening
        self._kind = kind  # of this node's processor
        self.store = Store()
        self._told: list[str] = []  # notices for the user from placing the job's files
        self._deleted_parents: list[bytes] = []  # which exist only while CRIU restores
        self._stand_ins = proc_files.StandIns()
        self._resets = -1  # the descriptor that holds TCP resets back while CRIU restores

    def begin(self, call: dict[str, Any]) -> None:
        """Prepare the pod and start `criu restore`; `finish` replies to the engine later."""
        images = self._files.open_images(call)
        try:
            if call.get("rehearsal"):
                real, images = images, rehearsal.lay_out(images)
                os.close(real)
            saved = criu_images.read_relay(images)
            if arrival := self._arrival(call, saved):
                arrival.check_images(images)
            self._files.load_network_paths(images, not call.get("last_copy"), bool(saved.get("outsider")))
            self._criu.fetch_kdat()
            self._stand_ins.end()  # of a restore that did not begin
            self._stand_ins.begin(images, saved["pids"])
            processes.keep_clear_of(saved["pids"])
            self._told = self._files.scratch.load(images)
            if "worker" in saved:
                self._serve_worker(saved)
            self._hardening.old_libraries.lay_out(images)
            named_pipes.prepare(images, criu_images.rows(saved.get("readers", []), named_pipes.SAVED))
            self._deleted_parents = deleted_files.prepare(images)
            unnamed_files.prepare(images, self._stand_ins.hold)
            start_times.prepare(images, saved.get("starts"))
            groups.prepare(images, saved["papers"], self._hardening.userns)
            self._freezer.begin_restore(saved["root"])
            if self._hardening.userns:
                clocks.go_on(images)
            if self._hardening.tap >= 0:
                round_trips.teach(saved.get("peers", []))
            busy = criu_images.rows(saved.get("busy_ports", []), 2)
            self._job.family.load(saved)
            relay = self._job.relay = Relay.load(saved["relay"])
            self._freezer.carried.before_restore(images, saved, call.get("last_copy", False))
        except BaseException as error:
            os.close(images)
            self._job.forget()
            if isinstance(error, (ValueError, LookupError, TypeError)):
                raise Refused(f"the relay state is damaged: {error}") from error
            raise
        if self._hardening.own_net:
            network.narrow(True)
        try:
            self._resets = both_ends.hold_back_resets(busy)
            if call["fetch"]:  # the daemon first; the restore begins when it is ready
                pid = self._job.pages.fetch(
                    lambda more: exec.start_criu(call["fetch"], images, None, more=more), images
                )
            else:
                pid = self._start_restore(call, saved, images, relay)
        except BaseException:
            os.close(images)
            self._end_preparations()
            self._clear()
            raise
        work = self._criu.begin(call, pid, images)
        work.saved = saved
        self._job.phase = "restoring"
        faults.point("dest.restore.start")
        try:
            work.original = fingerprint.read(images)
        except (OSError, ValueError):
            return  # `finish` gets the same error, and can then empty the pod

    def _end_preparations(self) -> None:
        """Undo what is needed only while CRIU restores."""
        self._stand_ins.end()
        deleted_files.remove_parents(self._deleted_parents)
        self._let_resets_pass()
        if self._hardening.own_net:
            network.narrow(False)

    def pages_ready(self, work: CriuRun) -> None:
        """Start the restore of a lazy move, now that the page daemon is ready."""
        work.pid = self._start_restore(work.call, work.saved, work.images, self._job.relay)

    def _serve_worker(self, saved: dict[str, Any]) -> None:
        self._job.forwarder.end()  # of a restore that did not begin
        self._job.forwarder.begin(saved["worker"], saved["root"])
        if not self._hardening.userns:
            note_mounts()

    def _arrival(self, call: dict[str, Any], saved: dict[str, Any]) -> Arrival | None:
        kind = kind_of(call.get("destination", "")) or self._kind
        if kind is None and saved["version"] == 5:
            raise Unfit("it must be traced, and the other node cannot tell which processor it has")
        return Arrival(saved, kind) if kind else None

    def _start_restore(self, call: dict[str, Any], saved: dict[str, Any], images: int, relay: Relay | None) -> int:
        """Start criu under ptrace: if it dies before it has stopped the job, the job must be killed, not run.

        On a busy machine criu could make the job's processes before it is traced.  So it first reads an empty
        configuration from a pipe, whose end comes only then.
        """
        argv = [*self._criu.argv(call), "--config", f"/proc/self/fd/{GATE_FD}"]
        read, gate = os.pipe()
        try:
            pid = exec.start_criu(argv, images, relay, more={GATE_FD: read})
            faults.point("dest.restore.spawned")
            try:
                ptrace.watch(pid, births=saved.get("orphans") is True)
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
            if not processes.catches(pid, processes.SIGCHLD):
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

    def finish(self, work: CriuRun, failed: bool, took: float) -> None:
        """Complete and check the copy after criu has exited, and answer the call.  If this raises, call `abandon`."""
        job = self._job
        relay, saved = job.relay, work.saved
        self._end_preparations()
        found = [] if failed else job.tasks()
        doctored = "" if failed else self._tampering(saved, found)
        faults.point("dest.restore.failed" if failed else "dest.restore.done")
        lost = 0 if failed else tcp.broken(saved.get("connections", []))
        beside = processes.strays(found, saved["root"])
        if failed or doctored or lost or beside or relay is None:
            self._clear()
            if doctored:
                text = f"the image was tampered with: {doctored}"
                self._engine.fail(work.call, text, doctored=True)
            elif lost:
                text = f"{lost} of its TCP connections did not survive the restore"
                self._engine.fail(work.call, text, "Try again when they are idle.")
            elif beside:
                text = f"its daemon {beside[0].name} came back outside of the job's tree"
                self._copy_failed(work, text, "End that process, or keep the job here.")
            else:
                work.fail(self._engine, "restore.log", "criu could not restore the job")
            return
        rehearsed = work.call.get("rehearsal", False)
        streams = [*relay.job_fds.values(), *([relay.pty.slave] if relay.pty else [])]
        streams += [channel.job_end for channel in relay.channels.all()]
        original = work.original or fingerprint.read(work.images)
        comparison = Comparison(original, streams, saved["root"] if saved.get("outsider") else 0, rehearsed)
        if saved.get("ahead"):
            mapped = comparison.read_mappings(found)
            faults.point("dest.ahead.fill")
            self.store.fill(work.images, saved["ahead"], mapped)
        job.forwarder.connect(worker := saved.get("worker", {}))
        comparison.note_relayed((pid, fd) for pid, fd, *_ in worker.get("sockets", []))
        self._freezer.reconnect(saved, found)
        relay.close_job_ends()
        job.root, job.stopped = saved["root"], saved["stopped"]
        processes.count_from(saved.get("last") or max(saved["pids"]))  # for CRIU it was told to count elsewhere
        if relay.pty and saved["relay"]["pty"]:
            relay.pty.apply(saved["relay"]["pty"][1])
            relay.pty.set_foreground(saved["relay"]["pty"][4])
        if work.call["fetch"] and not job.pages.begin():
            self._clear()
            self._engine.fail(work.call, "the transfer of its memory stalled", "Try again.")
            return
        self._freezer.load(work.images, saved, found)
        if not self._proven(work, comparison, found):
            return
        vdso.give(criu_images.rows(saved.get("vdso", []), vdso.SAVED), work.call.get("last_copy", False))
        if arrival := self._arrival(work.call, saved):
            job.tracer.begin(arrival.fit(work.images, found, work.call.get("verify", False)))
        if job.forwarder.pid and job.tracer.wanted:
            raise Unfit(*TRACED_WORKER)
        job.forwarder.wrap(worker, [task.pid for task in found])
        if rehearsed:
            self._clear()
            self._engine.succeed(work.call, criu_s=micro(took), told=[])
            return
        job.phase = "restored"
        if not work.call["fetch"]:  # pages that were fetched lazily cannot be fetched again
            self._freezer.mark_held()
        self._engine.succeed(work.call, criu_s=micro(took), told=self._told)

    def abandon(self, work: CriuRun, error: Exception) -> None:
        """Empty the pod and answer the call with an error that `finish` has raised."""
        self._clear()
        if isinstance(error, Unfit):
            self._engine.fail(work.call, error.text, error.hint, unfit=True, transient=error.transient)
        elif isinstance(error, listings.ListingMismatch):
            self._engine.fail(work.call, str(error), "Try again in a moment.")
        elif isinstance(error, socket_names.NameTaken):
            self._copy_failed(work, str(error), "Free that name, or choose another node.")
        else:
            self._copy_failed(work, f"after criu: {error}", "")

    def _copy_failed(self, work: CriuRun, text: str, hint: str) -> None:
        """Tell the engine that the restored copy is unusable.  After a trial restore, that rolls the move back."""
        rehearsed = work.call.get("rehearsal", False)
        self._engine.fail(work.call, text, hint, differs=rehearsed, momentary=False)

    def _proven(self, work: CriuRun, comparison: Comparison, found: list[processes.Task]) -> bool:
        """Compare the copy with the original.  If they differ, empty the pod, answer the call and return False."""
        try:
            differs = comparison.result(found)
        except (OSError, ValueError, LookupError) as error:
            differs = f"it cannot be compared with the original ({error})"
        if differs and work.call.get("last_copy"):  # refusing would lose all of the job instead of a detail
            self._told.append(f"the job was resumed from its images and has changed; check its results: {differs}")
        elif differs:
            self._clear()
            self._engine.fail(work.call, differs, differs=True, momentary=comparison.momentary)
            return False
        elif work.call.get("verify") and not comparison.has_all_memory:
            self._clear()
            text = "its memory cannot be verified, because an older omview started it"
            self._engine.fail(work.call, text, "Move it once without --verify.")
            return False
        return True

    def _let_resets_pass(self) -> None:
        resets, self._resets = self._resets, -1
        if resets >= 0:
            os.close(resets)

    def _tampering(self, saved: dict[str, Any], found: list[processes.Task]) -> str:
        """Describe how the restored tasks differ from those that were saved; "" if they do not."""
        if self._hardening.userns and (mighty := processes.overprivileged(found, os.getuid())):
            return f"it gives rights to {mighty[0]} that no job has"
        own = processes.own_groups() if self._hardening.userns else None
        return processes.difference(saved["papers"], processes.credentials(found), own)

    def _clear(self) -> None:
        """Empty the pod after a failed restore."""
        kill_all()
        self._job.forwarder.end()
        self._freezer.carried.drop_copy()
        self._job.pages.over()
        self.store.close()
        self._job.forget()

    def resume(self, call: dict[str, Any]) -> None:
        """Let the restored copy run."""
        self._freezer.carried.before_resume(self._job.clock())
        self._freezer.resume()
        self._engine.succeed(call)
        self._job.apply_signals()
        self._files.after_resume()
