"""Restores a job from its images into an empty pod, where it stays stopped until an engine resumes it."""

from __future__ import annotations

import os
import sys
import time

from omcore.cluster.protocol.frames import GATE_FD
from omcore.common import faults
from omcore.host.linux import ptrace
from omcore.host.processor.kind import kind_of
from omcore.host.processor.rules import TRACED_WORKER, Unfit
from omcore.pods.shim import criu_images, exec, network, processes
from omcore.pods.shim.caches import image as network_paths
from omcore.pods.shim.caches.network_mounts import NetworkMounts
from omcore.pods.shim.caches.watch import SKEW_S
from omcore.pods.shim.carried import both_ends, clocks, inner_terminals, loopback, round_trips, start_times, tcp
from omcore.pods.shim.carried.descriptors import deleted_files, named_pipes, proc_files, unnamed_files
from omcore.pods.shim.carried.memory import vdso
from omcore.pods.shim.carried.state import CarriedState
from omcore.pods.shim.job import KILL, CriuRun, JobCopy, Refused, micro
from omcore.pods.shim.namespaces import HELD, mark, note_mounts
from omcore.pods.shim.processor.arrival import Arrival
from omcore.pods.shim.proof import fingerprint, rehearsal
from omcore.pods.shim.proof.check import Comparison
from omcore.pods.shim.stdio import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_CHLD = 17


class Restoring(JobCopy):
    """Runs CRIU's restore, and checks the restored processes before any of them runs."""

    told: list[str]  # notices for the user from placing the job's files
    deleted_parents: list[bytes]  # which exist only while CRIU restores
    stand_ins = proc_files.StandIns()
    resets = -1  # the descriptor that holds TCP resets back while CRIU restores

    def _restore(self, call: dict[str, Any]) -> None:
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY)
        try:
            if call.get("rehearsal"):
                real, images = images, rehearsal.lay_out(images)
                os.close(real)
            saved = criu_images.read_relay(images)
            if arrival := self._arrival(call, saved):
                arrival.check_images(images)
            changed, self.named = network_paths.load(images, same_files=not call.get("last_copy"))
            # Those of a part are dated before its pod: its parent knows them, and need not be told at its end.
            self.watch.note(changed, self.made_at - 2 * SKEW_S if saved.get("outsider") else time.time())
            self._fetch_kdat()
            self.stand_ins.end()  # of a restore that did not begin
            self.stand_ins.begin(images, saved["pids"])
            processes.keep_clear_of(saved["pids"])
            self.told = self.scratch.load(images)
            if "worker" in saved:
                self._serve_worker(saved)
            self.hardening.old_libraries.lay_out(images)
            named_pipes.prepare(images, criu_images.rows(saved.get("readers", []), named_pipes.SAVED))
            self.deleted_parents = deleted_files.prepare(images)
            unnamed_files.prepare(images, self.stand_ins.hold)
            start_times.prepare(images, saved.get("starts"))
            self.carried = CarriedState(saved["root"], self.hardening.userns)
            if self.hardening.userns:
                clocks.go_on(images)
            if self.hardening.tap >= 0:
                round_trips.teach(saved.get("peers", []))
            busy = criu_images.rows(saved.get("busy_ports", []), 2)
            relay = Relay.load(saved["relay"])
            self.carried.before_restore(images, saved, call.get("last_copy", False))
        except (ValueError, LookupError, TypeError) as error:
            os.close(images)
            raise Refused(f"the relay state is damaged: {error}") from error
        except (OSError, Unfit):
            os.close(images)
            raise
        if self.hardening.own_net:
            network.narrow(True)
        self._let_resets_pass()
        self.resets = both_ends.hold_back_resets(busy)
        if call["fetch"]:  # the daemon first; the restore begins when it is ready
            pid = self.pages.fetch(lambda more: exec.start_criu(call["fetch"], images, None, more=more), images)
        else:
            pid = self._start_restore(call, saved, images, relay)
        self.criu = CriuRun(call, pid, images)
        self.criu.saved = saved
        self.relay = relay
        self.phase = "restoring"
        faults.point("dest.restore.start")
        try:
            self.criu.original = fingerprint.read(images)
        except (OSError, ValueError):
            return  # `_restored` meets it again, and can then empty the pod

    def _serve_worker(self, saved: dict[str, Any]) -> None:
        self.forwarder.end()  # of a restore that did not begin
        self.forwarder.begin(saved["worker"], saved["root"])
        if not self.hardening.userns:
            note_mounts()

    def _arrival(self, call: dict[str, Any], saved: dict[str, Any]) -> Arrival | None:
        kind = kind_of(call.get("destination", "")) or self.kind
        if kind is None and saved["version"] == 5:
            raise Unfit("it must be traced, and the other node cannot tell which processor it has")
        return Arrival(saved, kind) if kind else None

    def _start_restore(self, call: dict[str, Any], saved: dict[str, Any], images: int, relay: Relay | None) -> int:
        """Start criu under ptrace: if it dies before it has stopped the job, the job must be killed, not run.

        On a busy machine criu could make the job's processes before it is traced.  So it first reads an empty
        configuration from a pipe, whose end comes only then.
        """
        argv = [*self._argv(call), "--config", f"/proc/self/fd/{GATE_FD}"]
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

    def _held_up(self, work: CriuRun, pid: int, status: int) -> None:
        """Handle a ptrace stop of the restoring criu or of a process that it created."""
        if pid != work.pid:
            if ptrace.newborn(status):
                work.born.add(pid)
                self._born(work, pid)
            return
        if ptrace.dying(pid, status):
            self._kill_all()  # what it leaves half restored would run
        child = ptrace.new_child(pid, status)
        if child and child not in work.born:
            os.waitpid(child, 0)
            self._born(work, child)
        if ptrace.signalled(status):
            if not processes.catches(pid, _CHLD):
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
            print(f"the root is not a subreaper: {error}", file=sys.stderr, flush=True)  # `_restored` will see it
        ptrace.let_go(pid)

    def _restored(self, work: CriuRun, failed: bool, took: float) -> None:
        relay, saved = self.relay, work.saved
        self.stand_ins.end()
        deleted_files.remove_parents(self.deleted_parents)
        self._let_resets_pass()
        if self.hardening.own_net:
            network.narrow(False)
        found = [] if failed else self._tasks()
        doctored = "" if failed else self._tampering(saved, found)
        faults.point("dest.restore.failed" if failed else "dest.restore.done")
        lost = 0 if failed else tcp.broken(saved.get("connections", []))
        beside = processes.strays(found, saved["root"])
        if failed or doctored or lost or beside or relay is None:
            self._clear()
            if doctored:
                text = f"the image was tampered with: {doctored}"
                self._answer(work.call, ok=False, text=text, hint="", log="", doctored=True)
            elif lost:
                text = f"{lost} of its TCP connections did not survive the restore"
                self._answer(work.call, ok=False, text=text, hint="Try again when they are idle.", log="")
            elif beside:
                text = f"its daemon {beside[0].name} came back outside of the job's tree"
                self._copy_failed(work, text, "End that process, or keep the job here.")
            else:
                self._criu_failed(work, "restore.log", "criu could not restore the job")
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
        self.forwarder.connect(worker := saved.get("worker", {}))
        comparison.note_relayed((pid, fd) for pid, fd, *_ in worker.get("sockets", []))
        self._reconnect(saved, found)
        relay.close_job_ends()
        self.root, self.stopped = saved["root"], saved["stopped"]
        processes.count_from(saved.get("last") or max(saved["pids"]))  # for CRIU it was told to count elsewhere
        if relay.pty and saved["relay"]["pty"]:
            relay.pty.apply(saved["relay"]["pty"][1])
            relay.pty.set_foreground(saved["relay"]["pty"][4])
        if work.call["fetch"] and not self.pages.begin():
            self._clear()
            self._answer(work.call, ok=False, text="its memory stopped coming", hint="Try again.", log="")
            return
        self.carried.memory.give(work.images, saved, [task.pid for task in found])
        self.carried.load(saved, self._clock())
        self.carried.give(self.missing)
        self.unread = inner_terminals.load(saved.get("terminals", []))
        inner_terminals.hang_up(self.unread)
        if not self._proven(work, comparison, found):
            return
        vdso.give(criu_images.rows(saved.get("vdso", []), vdso.SAVED), work.call.get("last_copy", False))
        if arrival := self._arrival(work.call, saved):
            self.tracer.begin(arrival.fit(work.images, found, work.call.get("verify", False)))
        if self.forwarder.pid and self.tracer.wanted:
            raise Unfit(*TRACED_WORKER)
        self.forwarder.wrap(worker, [task.pid for task in found])
        if rehearsed:
            self._clear()
            self._answer(work.call, ok=True, criu_s=micro(took), told=[])
            return
        self.phase = "restored"
        if not work.call["fetch"]:  # what came of its memory since cannot come again
            mark(self.lock, HELD)
        self._answer(work.call, ok=True, criu_s=micro(took), told=self.told)

    def _copy_failed(self, work: CriuRun, text: str, hint: str) -> None:
        """Answer that CRIU has made a copy which cannot be used.  After a rehearsal that rolls the move back."""
        rehearsed = work.call.get("rehearsal", False)
        self._answer(work.call, ok=False, text=text, hint=hint, log="", differs=rehearsed, momentary=False)

    def _proven(self, work: CriuRun, comparison: Comparison, found: list[processes.Task]) -> bool:
        """Compare the copy with the original.  If they differ, empty the pod, answer the call and return False."""
        try:
            differs = comparison.result(found)
        except (OSError, ValueError, LookupError) as error:
            differs = f"it cannot be compared with the original ({error})"
        if differs and work.call.get("last_copy"):  # refusing would lose all of the job instead of a detail
            self.told.append(f"the job was resumed from its images and has changed; check its results: {differs}")
        elif differs:
            self._clear()
            self._answer(
                work.call, ok=False, text=differs, hint="", log="", differs=True, momentary=comparison.momentary
            )
            return False
        elif work.call.get("verify") and not comparison.has_all_memory:
            self._clear()
            text = "its memory cannot be verified, because an older omview started it"
            self._answer(work.call, ok=False, text=text, hint="Move it once without --verify.", log="")
            return False
        return True

    def _let_resets_pass(self) -> None:
        resets, self.resets = self.resets, -1
        if resets >= 0:
            os.close(resets)

    def _reconnect(self, saved: dict[str, Any], found: list[processes.Task]) -> None:
        """Give the job what CRIU has left out; raises OSError, ValueError or TypeError."""
        if saved.get("tcp") == "inner" and "loopback" not in saved:
            raise ValueError("it was started by an older omview, which cannot save the connections inside it")
        if saved.get("tcp") in ("inner", "close"):
            loopback.restore(found, saved.get("loopback", []))
        try:
            self.rings.restore(saved.get("rings", []))
        except ptrace.SeizeError as error:
            raise ValueError(f"io_uring: {error}") from error

    def _tampering(self, saved: dict[str, Any], found: list[processes.Task]) -> str:
        """Describe how the restored tasks differ from those that were saved; "" if they do not."""
        if self.hardening.userns and (mighty := processes.overprivileged(found, os.getuid())):
            return f"it gives rights to {mighty[0]} that no job has"
        groups = processes.own_groups() if self.hardening.userns else None
        return processes.difference(saved["papers"], processes.credentials(found), groups)

    def _clear(self) -> None:
        """Empty the pod after a failed restore."""
        self._kill_all()
        self.forwarder.end()
        self.carried.drop_copy()
        self.pages.over()
        self.store.close()
        if self.relay:
            self.relay.close()
        self.relay, self.root, self.phase = None, 0, "empty"

    def _resume(self, call: dict[str, Any]) -> None:
        self.carried.before_resume(self._clock())
        self._go_on(call)
        if self.named and self.scratch.apart:
            self.watch.add(self.named, NetworkMounts())

    def stand(self) -> None:
        """Hold a restored copy by ptrace when the request to resume is slow to come.

        Not at once: as a rule the request comes within milliseconds, and this would add to the freeze.
        """
        self.hold.take(self._tasks())
