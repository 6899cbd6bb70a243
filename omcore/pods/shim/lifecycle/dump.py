"""Saves a running job: CRIU writes the images, and the shim adds unread input, output and other state."""

from __future__ import annotations

import os
import termios
import time

from omcore.common import faults
from omcore.host.linux import procfs, syscalls
from omcore.pods.shim import criu_images, exec, part, processes
from omcore.pods.shim.ahead import memory
from omcore.pods.shim.ahead.rounds import Rounds
from omcore.pods.shim.ahead.skipping import Skipping
from omcore.pods.shim.caches.watch import FINISH_S
from omcore.pods.shim.carried import (
    alarms,
    both_ends,
    inner_terminals,
    interrupted_calls,
    loopback,
    rings,
    round_trips,
    stops,
    tcp,
    tcp_windows,
)
from omcore.pods.shim.carried.descriptors import proc_reads, terminal_files
from omcore.pods.shim.carried.memory import criu_calls, stand_ins, system_v
from omcore.pods.shim.carried.state import criu_words
from omcore.pods.shim.lifecycle.criu import Criu, CriuRun
from omcore.pods.shim.lifecycle.engine import Engine, Refused, micro
from omcore.pods.shim.lifecycle.files import Files
from omcore.pods.shim.lifecycle.freezer import Freezer
from omcore.pods.shim.lifecycle.job import Job
from omcore.pods.shim.lifecycle.parts import Parts
from omcore.pods.shim.namespaces import Hardening
from omcore.pods.shim.scratch.files import leased_by

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


class Dumper:
    """Copies memory ahead, dumps the job, and resumes it if the move fails."""

    def __init__(
        self, job: Job, engine: Engine, criu: Criu, freezer: Freezer, files: Files, parts: Parts, hardening: Hardening
    ) -> None:
        self._job, self._engine, self._criu, self._freezer, self._files = job, engine, criu, freezer, files
        self._parts, self._hardening = parts, hardening
        self.rounds = Rounds(job.tracer)
        self.criu_calls = criu_calls.CriuCalls()
        self._quick = -1  # the directory for the next dump that names none
        self._has_failed = False  # perhaps over a mapping that the job made after we had looked
        self._seen: interrupted_calls.Seen = ()  # for the next dump

    def measure_memory(self, call: dict[str, Any]) -> None:
        """Report how much memory could be copied ahead, and how much of it the job has touched."""
        found = processes.tasks()
        # Nobody can hold a running worker: its forwarded calls would end with EINTR.
        hindered = self._job.pages.fetching or self._job.forwarder.pid or criu_calls.filtered(found)
        sizes = {} if hindered else memory.candidates(found)
        touched = sum(memory.touched(pid, call["count"] == "anew") for pid in sizes if call["count"])
        self._engine.succeed(call, bytes=sum(sizes.values()), touched=touched)

    def copy_ahead(self, call: dict[str, Any]) -> None:
        """Begin to copy the running job's memory ahead of the dump."""
        images = self._files.open_images(call)
        try:
            self.rounds.begin(images)
        finally:
            os.close(images)
        self._engine.succeed(call)

    def before_freeze(self, call: dict[str, Any]) -> None:
        """Note which system calls the job waits in, before a cgroup freezes it."""
        self._seen = interrupted_calls.before_freeze(task.pid for task in processes.tasks())
        self._engine.succeed(call)

    def quick_images(self, call: dict[str, Any]) -> None:
        """Give the engine a directory in huge pages, which CRIU fills twice as fast as /dev/shm (Linux 6.12)."""
        with open(self._job.pages.stream(), "wb") as stream:
            if self._quick >= 0:
                os.close(self._take_quick())
            self._quick = syscalls.loose_tmpfs("/run", "huge=within_size,mode=700")
            syscalls.send_fds(stream.fileno(), [self._quick])
        self._engine.succeed(call)

    def _take_quick(self) -> int:
        quick, self._quick = self._quick, -1
        return quick

    def _check(self, call: dict[str, Any]) -> tuple[list[processes.Task], bool]:
        """Return the tasks to dump, and whether CRIU must save their System V objects; raises Refused."""
        job, files = self._job, self._files
        if not call["images"] and self._quick < 0:
            raise Refused("it has just come from another pod", "Try again.")
        if job.pages.fetching:
            raise Refused("its memory is still arriving here", "Try again in a moment.")
        self._parts.refuse_if_sharing()
        if files.scratch.apart and not call["scratch"]:
            text = f"its files in {' and '.join(files.scratch.apart)} would stay behind: an engine is too old for them"
            raise Refused(text, "Update omview at its home and at the destination.")
        if _is_move(call):
            files.watch_directories()
            files.watch.work(FINISH_S)
        if call["lazy"] and job.forwarder.pid:
            raise Refused("a worker cannot move lazily", "Move it with --plain.")
        if call["lazy"] and job.tracer.wanted:
            raise Refused("it is traced on this processor, so it cannot move lazily", "Move it with --plain.")
        found = job.tracer.as_untraced(part.tasks_without_senders())
        if left := processes.strays(found, job.root):
            names = ", ".join(f"{task.pid} ({task.name})" for task in left[:3])
            raise Refused(
                f"process {names} left the job's tree (a daemon)",
                "CRIU moves only the job and its descendants; end that process or keep the job here.",
            )
        if not any(task.pid == job.root and task.state not in "ZX" for task in found):
            raise Refused("the job has just ended")
        counts = processes.system_v(job.root)
        own_ipc = any(counts) and not self._hardening.userns
        if self._hardening.userns and (any(counts[1:]) or system_v.apart(task.pid for task in found)):
            text = "the job uses System V queues or semaphores, or memory that none of its processes has attached"
            raise Refused(text, "A job that root starts can move with it.")
        return found, own_ipc

    def begin(self, call: dict[str, Any]) -> None:
        """Prepare the job and start `criu dump`; `finish` replies to the engine later."""
        job, freezer = self._job, self._freezer
        found, own_ipc = self._check(call)
        freezer.begin_dump(call["lazy"], call.get("verify", False))
        lookups = freezer.carried.memory.lookups(job.root, found, thorough=self._has_failed)
        began = time.monotonic()  # this counts towards the freeze too
        pids, clock = [task.pid for task in found], job.clock()
        waits = interrupted_calls.Waits(pids, clock, self.rounds.waits.lasting(), self._seen)
        self.rounds.waits, self._seen = interrupted_calls.Waits(), ()
        skipping = Skipping(self.rounds.watches) if call.get("ahead") and not criu_calls.filtered(found) else None
        if call["lazy"]:
            waits.use_remainders()
        freezer.collect(found, waits)
        images = self._files.open_images(call) if call["images"] else self._take_quick()
        pages: dict[int, int] = {}

        def start(argv: list[str]) -> int:
            def spawn(first: Callable[[], None] | None) -> int:
                more = {number: pages.pop(number) for number in list(pages)}  # `start_criu` closes them
                return exec.start_criu(argv, images, None, own_ipc, more, first)

            return self.criu_calls.start(spawn, skipping.serve if skipping else None, lookups)

        try:
            self._criu.fetch_kdat()
            freezer.carried.prepare_images(images, found)
            if call["lazy"]:
                pages.update(job.pages.ends())
            pid = self._hand_to_criu(call, found, waits, start)
        except BaseException:
            for fd in (images, *pages.values()):
                os.close(fd)
            if call["lazy"]:
                job.pages.over()
            raise
        work = self._criu.begin(call, pid, images)
        work.started = began
        work.saved, work.skipping = {"tasks": len(found)}, skipping
        job.phase = "dumping"
        faults.point("source.dump.start")

    def _hand_to_criu(
        self,
        call: dict[str, Any],
        found: list[processes.Task],
        waits: interrupted_calls.Waits,
        start: Callable[[list[str]], int],
    ) -> int:
        """Stop the job if necessary, take out what CRIU cannot save, and `start` CRIU; return its PID."""
        job, freezer, pids = self._job, self._freezer, [task.pid for task in found]
        # To look for a build-id CRIU opens each file again, which breaks a write lease.  Preflight has compared those.
        # Nor can it read a file of a worker's server.
        leased, worker = bool(leased_by(pids)), bool(job.forwarder.pid)
        unopened = ["--file-validation=filesize"] if leased or worker else []
        terminals = bool(inner_terminals.masters(pids))
        ringed = not call["lazy"] and bool(rings.used(pids))
        connected = call["tcp"] == "keep"
        delicate = terminals or ringed or connected or leased or worker or job.tracer.wanted or freezer.reads_clocks
        stop_first = not call["lazy"] and (delicate or waits.endangered(pids) or stops.parent_listens(found))
        freezer.stop_if(stop_first, waits)
        if terminals:
            freezer.empty_terminals()
        try:
            if worker:
                freezer.with_settled_worker(job.forwarder.prepare_dump)
            if leased:
                _check_leases([task.pid for task in job.tasks()])
            if ringed or connected:  # the dump changes these; the job is stopped or frozen
                freezer.carried.look_at_original(job.tasks(), early=True)
            if ringed:
                freezer.take_out_rings()
            if connected:
                freezer.silence_connections()
            argv = [*self._criu.argv(call), *criu_words(found, job.root, call["tcp"]), *unopened]
            return start([*argv, *job.forwarder.criu_words(pids)])
        except (OSError, Refused):
            freezer.undo_failed_dump(criu_resumed=False)
            raise

    def finish(self, work: CriuRun, failed: bool, took: float, killed: bool = False) -> None:
        """Complete the images once criu has written them, or resume the job; answers the call."""
        if self._job.status is not None:
            self._job.phase = "ended"
            self._engine.fail(work.call, "the job has just ended")
            return
        if failed or self._job.relay is None:
            self._has_failed = True
            self._job.pages.over()
            self._freezer.undo_failed_dump(criu_resumed=not killed)
            self._job.phase = "running"
            work.fail(self._engine, "dump.log", "criu could not dump the job")
            self._job.apply_signals()
            return
        faults.point("source.dump.done")
        began = time.monotonic()
        self._job.phase = "frozen"
        try:
            bytes_total = self._complete_images(work)
        except (OSError, ValueError, KeyError, termios.error) as error:
            self._has_failed = True
            self._job.pages.stop()
            self._freezer.undo_unfinished_dump(self._job.relay)
            self._job.phase = "running"
            passing = isinstance(error, (loopback.InFlux, stand_ins.Unanswered, alarms.JustRanOut, proc_reads.HalfRead))
            hint = "Try again in a moment." if passing else ""
            self._engine.fail(work.call, f"its image cannot be finished: {error}", hint)
            self._job.apply_signals()
            return
        self._freezer.carried.memory.exits.disarm_original(frozen=work.call["lazy"])
        self._freezer.mark_held()
        cut_s = micro(time.monotonic() - began)
        self._engine.succeed(work.call, criu_s=micro(took), cut_s=cut_s, bytes=bytes_total, **work.saved)
        if not work.call["lazy"]:  # else a cgroup holds it, and CRIU still works with it
            self._freezer.hold()  # now, while its images are on their way

    def _complete_images(self, work: CriuRun) -> int:
        """Correct CRIU's images of the stopped job and add relay.img; returns the size of all images."""
        relay = self._job.relay
        if relay is None:
            raise ValueError("no job")
        faults.point("source.drain.before")
        found = self._job.tasks()
        self._freezer.carried.look_at_original(found)
        if self._hardening.home:
            self._hardening.home.flush()
        relay.drain()
        relay.input.pull_back(relay.pty)
        kept = self._freezer.kept_connections(found)
        if self._hardening.tap >= 0:
            tcp_windows.count_as_sent(work.images, (one.inode for one in set(kept).difference(tcp.inner(kept))))
        tcp_windows.keep_open(work.images, (one.inode for one in kept if one.state != tcp.ESTABLISHED))
        terminal_files.correct(work.images, (task.pid for task in found), relay.pty.key if relay.pty else "")
        criu_images.free_terminal(work.images)
        self._freezer.carried.fix_images(work.images, found)
        self._files.save(work.images, found, work.call["scratch"], _is_move(work.call))
        ahead = work.skipping.runs(work.images) if work.skipping else b""
        taken_out = self._freezer.save(found, inner_tcp=work.call["tcp"] == "inner")
        # An older pod would leave these out.
        versions = {1: True, 2: taken_out["rings"], 3: ahead, 4: relay.channels.open, 5: self._job.tracer.catches}
        own = {
            "version": max(version for version, needed in versions.items() if needed),
            "processor": self._job.history(),
            "ahead": ahead,
            **taken_out,
            "last": processes.last_number(),
            "outsider": False,
            "stopped": self._job.stopped,
            "family": self._job.family.save(self._job.root),
            "orphans": processes.has_orphans(found, self._job.root),
            "relay": relay.save(),
            "tcp": work.call["tcp"],
            "lazy": work.call["lazy"],
            "connections": [[one.pid, one.fd, one.state] for one in kept],
            "busy_ports": both_ends.busy_ports(kept),
            "peers": round_trips.peers(kept) if self._hardening.tap >= 0 else [],
        }
        size = self._freezer.carried.save(work.images, found, self._job.clock(), own)
        if self._job.forwarder.pid:
            self._job.forwarder.save(work.images, [task.pid for task in found if not task.ended])
        faults.point("source.drain.after")
        return size

    def undo(self, call: dict[str, Any]) -> None:
        """Resume the dumped job."""
        frozen = self._job.pages.pid > 0  # by the cgroup that holds it while its pages are served
        self._job.pages.stop()
        self._freezer.resume(frozen)
        self._engine.succeed(call)
        self._job.apply_signals()


def _is_move(call: dict[str, Any]) -> bool:
    """Return whether a dump request is for a move; a checkpoint's request lacks the job's start time."""
    return bool(call["scratch"] and call["scratch"]["since"])


def _check_leases(pids: list[int]) -> None:
    """Refuse leases on mapped or deleted files, which may have appeared since preflight."""
    mapped = {one.inode for pid in pids for one in procfs.maps(pid)}
    for (_, inode), (pid, fd) in leased_by(pids).items():
        if inode in mapped:
            raise Refused("it has a lease on a mapped file, and mapping that again would break it", "Try again later.")
        if not os.stat(f"/proc/{pid}/fd/{fd}").st_nlink:
            raise Refused("it has a lease on a deleted file, and saving the file would break that", "Try again later.")
