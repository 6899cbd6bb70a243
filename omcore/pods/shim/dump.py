"""Saves a running job: CRIU writes the images, and the shim adds unread input, output and other state."""

from __future__ import annotations

import os
import termios
import time

from omcore.common import faults
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.pods.shim import criu_images, exec, part, processes
from omcore.pods.shim.ahead.skipping import Skipping
from omcore.pods.shim.caches import image as network_paths
from omcore.pods.shim.caches.watch import FINISH_S
from omcore.pods.shim.carried import (
    alarms,
    both_ends,
    inner_terminals,
    interrupted_calls,
    loopback,
    rings,
    round_trips,
    stop_reports,
    stops,
    tcp,
    tcp_windows,
)
from omcore.pods.shim.carried.descriptors import proc_reads, terminal_files
from omcore.pods.shim.carried.memory import criu_calls, stand_ins, system_v, vdso
from omcore.pods.shim.carried.state import CarriedState, criu_words
from omcore.pods.shim.job import CriuRun, JobCopy, Refused, micro
from omcore.pods.shim.namespaces import HELD, mark
from omcore.pods.shim.scratch.files import Wanted, leased_by

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


class Dumping(JobCopy):
    """Stops the job for a dump, and resumes it if the move fails."""

    quick = -1  # the directory for the next dump that names none
    has_failed = False  # perhaps over a mapping that the job made after we had looked
    reads_clocks = False  # so often that a dump has found it in the vDSO
    seen: interrupted_calls.Seen = ()  # for the next dump

    def _before_freeze(self, call: dict[str, Any]) -> None:
        self.seen = interrupted_calls.before_freeze(task.pid for task in processes.tasks())
        self._answer(call, ok=True)

    def _quick_images(self, call: dict[str, Any]) -> None:
        """Give the engine a directory in huge pages, which CRIU fills twice as fast as /dev/shm (Linux 6.12)."""
        with open(self.pages.stream(), "wb") as stream:
            if self.quick >= 0:
                os.close(self._take_quick())
            self.quick = syscalls.loose_tmpfs("/run", "huge=within_size,mode=700")
            syscalls.send_fds(stream.fileno(), [self.quick])
        self._answer(call, ok=True)

    def _take_quick(self) -> int:
        quick, self.quick = self.quick, -1
        return quick

    def _dump(self, call: dict[str, Any]) -> None:
        if not call["images"] and self.quick < 0:
            raise Refused("it has just come from another pod", "Try again.")
        if self.pages.fetching:
            raise Refused("its memory is still arriving here", "Try again in a moment.")
        if self.shared_memory.paged:
            raise Refused("it shares memory with workers that have left it", "Try again when those have ended.")
        if self.loans.outstanding():
            text = "one of its workers uses memory, or a file in /tmp or /dev/shm, together with it"
            raise Refused(text, "Try again when that worker has closed the file, or has ended.")
        if self.scratch.apart and not call["scratch"]:
            text = f"its files in {' and '.join(self.scratch.apart)} would stay behind: an engine is too old for them"
            raise Refused(text, "Update omview at its home and at the destination.")
        if _is_move(call):
            self._watch_directories()
            self.watch.work(FINISH_S)
        if call["lazy"] and self.forwarder.pid:
            raise Refused("a worker cannot move lazily", "Move it with --plain.")
        if call["lazy"] and self.tracer.wanted:
            raise Refused("it is traced on this processor, so it cannot move lazily", "Move it with --plain.")
        found = self.tracer.as_untraced(part.tasks_without_senders())
        if left := processes.strays(found, self.root):
            names = ", ".join(f"{task.pid} ({task.name})" for task in left[:3])
            raise Refused(
                f"process {names} left the job's tree (a daemon)",
                "CRIU moves only the job and its descendants; end that process or keep the job here.",
            )
        if not any(task.pid == self.root and task.state not in "ZX" for task in found):
            raise Refused("the job has just ended")
        counts = processes.system_v(self.root)
        own_ipc = any(counts) and not self.hardening.userns
        if self.hardening.userns and (any(counts[1:]) or system_v.apart(task.pid for task in found)):
            text = "the job uses System V queues or semaphores, or memory that none of its processes has attached"
            raise Refused(text, "A job that root starts can move with it.")
        self.reads_clocks |= bool(self.carried.memory.reading_clocks)
        self.carried = CarriedState(self.root, self.hardening.userns, call["lazy"], call.get("verify", False))
        lookups = self.carried.memory.lookups(self.root, found, thorough=self.has_failed)
        began = time.monotonic()  # this counts towards the freeze too
        pids, clock = [task.pid for task in found], self._clock()
        waits = interrupted_calls.Waits(pids, clock, self.rounds.waits.lasting(), self.seen)
        self.rounds.waits, self.seen = interrupted_calls.Waits(), ()
        skipping = Skipping(self.rounds.watches) if call.get("ahead") and not criu_calls.filtered(found) else None
        if call["lazy"]:
            waits.use_remainders()
        self.carried.collect(found, waits, self.usual)
        self.missing.add(self.carried.settings)
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY) if call["images"] else self._take_quick()
        self._fetch_kdat()
        self.carried.prepare_images(images, found)
        more = self.pages.ends() if call["lazy"] else None
        # To look for a build-id CRIU opens each file again, which breaks a write lease.  Preflight has compared those.
        # Nor can it read a file of a worker's server.
        leased, worker = bool(leased_by(pids)), bool(self.forwarder.pid)
        unopened = ["--file-validation=filesize"] if leased or worker else []

        def start(first: Callable[[], None] | None) -> int:
            argv = [*self._argv(call), *criu_words(found, self.root, call["tcp"]), *unopened]
            argv += self.forwarder.criu_words(pids)
            return exec.start_criu(argv, images, None, own_ipc, more, first)

        terminals = bool(inner_terminals.masters(pids))
        ringed = not call["lazy"] and bool(rings.used(pids))
        connected = call["tcp"] == "keep"
        delicate = terminals or ringed or connected or leased or worker or self.tracer.wanted or self.reads_clocks
        self.stood = not call["lazy"] and (delicate or waits.endangered(pids) or stops.parent_listens(found))
        try:
            if self.stood:
                self._stand_still(waits)
        except Refused:
            os.close(images)
            raise
        if terminals:
            self.unread = inner_terminals.empty([task.pid for task in processes.tasks()])
        try:
            if worker:
                self._with_settled_worker(self.forwarder.prepare_dump)
            if leased:
                _check_leases([task.pid for task in self._tasks()])
            if ringed or connected:  # the dump changes these; the job is stopped or frozen
                self.carried.look_at_original(self._tasks(), early=True)
            if ringed:
                self._take_out_rings()
            if connected:
                self.silenced = tcp.connections(processes.tasks())
                self.deaf.begin(self.silenced)
            self.criu = CriuRun(
                call, self.criu_calls.start(start, skipping.serve if skipping else None, lookups), images
            )
        except (OSError, Refused):
            os.close(images)
            self._mend()
            self._take_back_stops()
            raise
        self.criu.started = began
        self.criu.saved, self.criu.skipping = {"tasks": len(found)}, skipping
        self.phase = "dumping"
        faults.point("source.dump.start")

    def _stand_still(self, waits: interrupted_calls.Waits) -> None:
        if self.tracer.traced:
            self._hold_traced(waits)
            self.tracer.hand_over()
            stops.stop_job()  # debuggers, which were not traced
            stop_reports.make_plain(self.carried.asleep)
        else:
            stops.stop_job()
            waits.confirm()
        if self.reads_clocks:
            vdso.step_out([pid for pid in processes.pids() if pid not in self.carried.asleep])

    def _with_settled_worker(self, step: Callable[[list[int]], None]) -> None:
        try:
            self.forwarder.settle()
            step([task.pid for task in processes.tasks() if not task.ended])
        except ValueError as error:
            raise Refused(str(error), "Try again in a moment.") from error

    def _take_out_rings(self) -> None:
        try:
            self.rings.take_out([task.pid for task in processes.tasks()])
        except (ptrace.SeizeError, ValueError) as error:
            raise Refused(str(error), "Try again in a moment.") from error

    def _dumped(self, work: CriuRun, failed: bool, took: float, killed: bool = False) -> None:
        if self.status is not None:
            self.phase = "ended"
            self._answer(work.call, ok=False, text="the job has just ended", hint="", log="")
            return
        if failed or self.relay is None:
            self.has_failed = True
            self.pages.over()
            self._mend()  # needed if CRIU was killed before it could undo its own changes
            if killed or self.stood:
                self._take_back_stops()
            self.phase = "running"
            self._criu_failed(work, "dump.log", "criu could not dump the job")
            self.apply_signals()
            return
        faults.point("source.dump.done")
        began = time.monotonic()
        self.phase = "frozen"
        try:
            bytes_total = self._cut(work)
        except (OSError, ValueError, KeyError, termios.error) as error:
            self.has_failed = True
            self.pages.stop()
            self._mend()
            self.relay.input.push_back(self.relay.pty)
            self._give_back_rings()
            self._wake(self._tasks())
            self.phase = "running"
            passing = isinstance(error, (loopback.InFlux, stand_ins.Unanswered, alarms.JustRanOut, proc_reads.HalfRead))
            hint = "Try again in a moment." if passing else ""
            self._answer(work.call, ok=False, text=f"its image cannot be finished: {error}", hint=hint, log="")
            return
        self.carried.memory.exits.disarm_original(frozen=work.call["lazy"])
        mark(self.lock, HELD)
        cut_s = micro(time.monotonic() - began)
        self._answer(work.call, ok=True, criu_s=micro(took), cut_s=cut_s, bytes=bytes_total, **work.saved)
        if not work.call["lazy"]:  # else a cgroup holds it, and CRIU still works with it
            self.hold.take(self._tasks())  # now, while its images are on their way

    def _cut(self, work: CriuRun) -> int:
        """Correct the images of the stopped job and write its relay state; returns the size of all images."""
        relay = self.relay
        if relay is None:
            raise ValueError("no job")
        faults.point("source.drain.before")
        found = self._tasks()
        self.carried.look_at_original(found)
        if self.hardening.home:
            self.hardening.home.flush()
        relay.drain()
        relay.input.pull_back(relay.pty)
        kept = tcp.connections(found) if self.silenced is not None else []
        self.deaf.check(kept)
        if self.hardening.tap >= 0:
            tcp_windows.count_as_sent(work.images, (one.inode for one in set(kept).difference(tcp.inner(kept))))
        tcp_windows.keep_open(work.images, (one.inode for one in kept if one.state != tcp.ESTABLISHED))
        terminal_files.correct(work.images, (task.pid for task in found), relay.pty.key if relay.pty else "")
        criu_images.free_terminal(work.images)
        self.carried.fix_images(work.images, found)
        if work.call["scratch"]:
            wanted = Wanted(**work.call["scratch"])
            wanted.look((task.pid for task in found), locks=lambda: self.host.read("/proc/locks"))
            self.scratch.save(work.images, wanted)
        living, moves = [task.pid for task in found if not task.ended], _is_move(work.call)
        if self.watch.mounts or not moves:
            network_paths.save(work.images, living, self.watch.changed() if moves else [], same_files=moves)
        ahead = work.skipping.runs(work.images) if work.skipping else b""
        # An older pod would leave these out.
        versions = {1: True, 2: self.rings.save(), 3: ahead, 4: relay.channels.open, 5: self.tracer.catches}
        own = {
            "version": max(version for version, needed in versions.items() if needed),
            "processor": self.history(),
            "ahead": ahead,
            "rings": self.rings.save(),
            "loopback": loopback.save(found, self.borrowed) if work.call["tcp"] == "inner" else [],
            "last": processes.last_number(),
            "outsider": False,
            "stopped": self.stopped,
            "orphans": processes.has_orphans(found, self.root),
            "relay": relay.save(),
            "tcp": work.call["tcp"],
            "lazy": work.call["lazy"],
            "terminals": [list(row) for row in self.unread],
            "connections": [[one.pid, one.fd, one.state] for one in kept],
            "busy_ports": both_ends.busy_ports(kept),
            "peers": round_trips.peers(kept) if self.hardening.tap >= 0 else [],
        }
        size = self.carried.save(work.images, found, self._clock(), own)
        if self.forwarder.pid:
            self.forwarder.save(work.images, living)
        faults.point("source.drain.after")
        return size

    def _bring(self, call: dict[str, Any]) -> None:
        """Save the scratch files of a job that ended away from home, so that they can be sent home."""
        images = self.host.open(call["images"], os.O_RDONLY | os.O_DIRECTORY)
        try:
            listed = network_paths.save(images, [], [*self.named, *self.watch.changed(self.made_at)])
            size = listed + self.scratch.save(images, Wanted(), ended=True)
            self._answer(call, ok=True, bytes=size, empty=not listed and self.scratch.is_empty)
        finally:
            os.close(images)

    def _take_back_stops(self) -> None:
        """Resume the processes that are still stopped after CRIU failed or was killed during a dump.

        That is safe: without CRIU's success there is no complete image, and so no other copy.  One case cannot be
        mended: a process dies of SIGTRAP if CRIU is killed while injecting code into it, which takes under 1 ms.
        """
        self._give_back_rings()
        # If we sent SIGSTOP, include all: some are only about to stop.
        stopped = [task for task in processes.tasks() if self.stood or task.state == "T"]
        self._wake(stopped)  # also to those that do not look stopped yet
        processes.stop(self.carried.asleep)  # CRIU wakes these for its work

    def _undo(self, call: dict[str, Any]) -> None:
        frozen = self.pages.pid > 0  # by the cgroup that holds it while its pages are served
        self.pages.stop()
        self._go_on(call, frozen)


def _is_move(call: dict[str, Any]) -> bool:
    """Return whether a dump is for a move.  That of a checkpoint carries no start time of the job."""
    return bool(call["scratch"] and call["scratch"]["since"])


def _check_leases(pids: list[int]) -> None:
    """Refuse leases on mapped or deleted files, which may have appeared since preflight."""
    mapped = {one.inode for pid in pids for one in procfs.maps(pid)}
    for (_, inode), (pid, fd) in leased_by(pids).items():
        if inode in mapped:
            raise Refused("it has a lease on a mapped file, and mapping that again would break it", "Try again later.")
        if not os.stat(f"/proc/{pid}/fd/{fd}").st_nlink:
            raise Refused("it has a lease on a deleted file, and saving the file would break that", "Try again later.")
