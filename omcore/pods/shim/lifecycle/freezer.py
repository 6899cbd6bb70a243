"""Stops and resumes a job, and meanwhile holds the state removed for the dump, such as io_urings and terminal data."""

from __future__ import annotations

import sys

from omcore.host.linux.ptrace import SeizeError
from omcore.pods.shim import processes
from omcore.pods.shim.carried import (
    both_ends,
    ignored_traps,
    inner_terminals,
    loopback,
    rings,
    settings,
    stop_reports,
    stops,
    tcp,
    waking,
)
from omcore.pods.shim.carried.interrupted_calls import Waits
from omcore.pods.shim.carried.memory import vdso
from omcore.pods.shim.carried.state import CarriedState
from omcore.pods.shim.hold import Hold
from omcore.pods.shim.lifecycle.engine import Refused
from omcore.pods.shim.lifecycle.job import Job
from omcore.pods.shim.namespaces import HELD, WENT, mark
from omcore.pods.shim.stdio import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


class Freezer:
    """What must be undone before a stopped job runs again, after a dump, a restore or a short stop."""

    def __init__(self, job: Job, userns: bool, lock: int) -> None:
        self._job, self._userns, self._lock = job, userns, lock
        self.carried = CarriedState()  # of the last dump or restore
        self.usual = settings.usual()
        self.reads_clocks = False  # so often that a dump has found the job in the vDSO
        self._missing = settings.Missing()
        self._hold = Hold()
        self._stopped_by_us = False  # before CRIU stopped it
        self._unread: list[inner_terminals.Unread] = []  # taken out of the job's own terminals
        self._silenced: list[tcp.Connection] | None = None  # connections in repair mode; None: there are none
        self._deaf = both_ends.SilencedConnections()
        self._borrowed = loopback.Borrowed()
        self._rings = rings.Rings()

    # -- stopping

    def stop_if(self, needed: bool, waits: Waits) -> None:
        """Stop the job now if `needed`; otherwise note that this is left to CRIU.  Raises Refused."""
        self._stopped_by_us = needed
        if needed:
            self._stop(waits)

    def _stop(self, waits: Waits) -> None:
        if self._job.tracer.traced:
            self.hold_traced(waits)
            self._job.tracer.hand_over()
            stops.stop_job()  # debuggers, which were not traced
            stop_reports.make_plain(self.carried.asleep)
        else:
            stops.stop_job()
            waits.confirm()
        if self.reads_clocks:
            vdso.step_out([pid for pid in processes.pids() if pid not in self.carried.asleep])

    def hold_traced(self, waits: Waits) -> None:
        """Have the tracer hold all of the running job; raises Refused, after which the job resumes."""
        try:
            self._job.tracer.take(processes.pids)
        except SeizeError as error:
            stops.all_wait_on(self._job.tracer.threads, waits)
            self._job.tracer.release()
            raise Refused(str(error), "Try again in a moment.") from error
        if self._job.phase != "running":
            raise Refused("the job has just ended")
        waits.confirm()

    def while_stopped(self, work: Callable[[], None]) -> None:
        """Stop the job, call `work`, and resume the job; no images are written."""
        waits = Waits(processes.pids(), self._job.clock())
        self.carried, self._stopped_by_us = CarriedState(self._job.root, self._userns), True
        self.carried.collect(processes.tasks(), waits, self.usual)
        self._stop(waits)
        try:
            work()
        finally:
            self._job.forwarder.go()
            self._take_back_stops()

    def change_worker(self, change: Callable[[list[int]], None]) -> None:
        """Stop a running worker, call `change` with its PIDs, and resume it."""
        self.while_stopped(lambda: self.with_settled_worker(change))

    def with_settled_worker(self, step: Callable[[list[int]], None]) -> None:
        """Call `step` with the PIDs of a stopped worker, once its forwarded calls have settled."""
        try:
            self._job.forwarder.settle()
            step([task.pid for task in processes.tasks() if not task.ended])
        except ValueError as error:
            raise Refused(str(error), "Try again in a moment.") from error

    def hold(self) -> None:
        """Hold the stopped copy by ptrace, so that no signal resumes it."""
        self._hold.take(self._job.tasks())

    @property
    def holds(self) -> bool:
        """Whether a stopped copy is held by ptrace."""
        return bool(self._hold.threads)

    def mark_held(self) -> None:
        """Record in the pod's lock file that this copy has not run since its images were made."""
        mark(self._lock, HELD)

    # -- for a dump

    def begin_dump(self, lazy: bool, verify: bool) -> None:
        """Reset the record of the job's state that CRIU does not save, before a dump."""
        self.reads_clocks |= bool(self.carried.memory.reading_clocks)
        self.carried = CarriedState(self._job.root, self._userns, lazy, verify)

    def collect(self, found: list[processes.Task], waits: Waits) -> None:
        """Record the job's state that CRIU does not save, including thread settings that this node could not apply."""
        self.carried.collect(found, waits, self.usual)
        self._missing.add(self.carried.settings)

    def empty_terminals(self) -> None:
        """Take the unread data out of the terminals that the job has created."""
        self._unread = inner_terminals.empty([task.pid for task in processes.tasks()])

    def take_out_rings(self) -> None:
        """Take the io_uring instances out of the job, since CRIU cannot save them.  Raises Refused."""
        try:
            self._rings.take_out([task.pid for task in processes.tasks()])
        except (SeizeError, ValueError) as error:
            raise Refused(str(error), "Try again in a moment.") from error

    def silence_connections(self) -> None:
        """Keep the job's TCP connections from changing during the dump."""
        self._silenced = tcp.connections(processes.tasks())
        self._deaf.begin(self._silenced)

    def kept_connections(self, found: list[processes.Task]) -> list[tcp.Connection]:
        """Check and return the TCP connections that move with the dumped job."""
        kept = tcp.connections(found) if self._silenced is not None else []
        self._deaf.check(kept)
        return kept

    def save(self, found: list[processes.Task], inner_tcp: bool) -> dict[str, Any]:
        """Return the relay.img entries for the job's io_urings, internal TCP connections and unread terminal data."""
        return {
            "rings": self._rings.save(),
            "loopback": loopback.save(found, self._borrowed) if inner_tcp else [],
            "terminals": [list(row) for row in self._unread],
        }

    # -- for a restore

    def begin_restore(self, root: int) -> None:
        """Reset the record of the job's state that CRIU does not save, before a restore."""
        self.carried = CarriedState(root, self._userns)

    def reconnect(self, saved: dict[str, Any], found: list[processes.Task]) -> None:
        """Recreate a restored job's internal TCP connections and io_urings; raises OSError, ValueError or TypeError."""
        if saved.get("tcp") == "inner" and "loopback" not in saved:
            raise ValueError("it was started by an older omview, which cannot save the connections inside it")
        if saved.get("tcp") in ("inner", "close"):
            loopback.restore(found, saved.get("loopback", []))
        try:
            self._rings.restore(saved.get("rings", []))
        except SeizeError as error:
            raise ValueError(f"io_uring: {error}") from error

    def load(self, images: int, saved: dict[str, Any], found: list[processes.Task]) -> None:
        """Apply the state that CRIU does not save to a restored job; unread terminal data is kept until it resumes."""
        self.carried.memory.give(images, saved, [task.pid for task in found])
        self.carried.load(saved, self._job.clock())
        self.carried.give(self._missing)
        self._unread = inner_terminals.load(saved.get("terminals", []))
        inner_terminals.hang_up(self._unread)

    # -- resuming

    def resume(self, frozen: bool = False) -> None:
        """Resume a dumped or restored copy.  `frozen`: a cgroup still holds it."""
        self._mend()
        self._job.resume_streams()
        mark(self._lock, WENT)
        self.carried.memory.exits.arm()
        self._hold.leave()
        self._give_back_rings()
        half = "source.undo.half_resumed" if self._job.phase == "frozen" else "dest.resume.half"
        self.wake(self._job.tasks(), half, frozen)
        self._job.phase = "running"

    def undo_failed_dump(self, criu_resumed: bool) -> None:
        """Resume the job after a dump that wrote no images.  `criu_resumed`: CRIU has resumed what it had stopped."""
        self._mend()  # needed if CRIU was killed before it could undo its own changes
        if not criu_resumed or self._stopped_by_us:
            self._take_back_stops()

    def undo_unfinished_dump(self, relay: Relay) -> None:
        """Resume the job after CRIU has dumped it but the images could not be finished."""
        self._mend()
        relay.input.push_back(relay.pty)
        self._give_back_rings()
        self.wake(self._job.tasks())

    def wake(self, stopped: list[processes.Task], half: str = "", frozen: bool = False) -> None:
        """Continue stopped processes, under the tracer if they need it.  `half` names a fault point."""
        was = self.carried
        ignored_traps.ignore_again([] if frozen else was.trapless)
        tracer = self._job.tracer.take_over if self._job.tracer.wanted else None
        waking.go_on(stopped, was.asleep, was.owed, was.waits, was.reports, half, frozen, tracer)
        if tracer:
            self._job.tracer.take_rest()

    def _take_back_stops(self) -> None:
        """Resume the processes that are still stopped after CRIU failed or was killed during a dump.

        That is safe: without CRIU's success there is no complete image, and so no other copy.  One case cannot be
        mended: a process dies of SIGTRAP if CRIU is killed while injecting code into it, which takes under 1 ms.
        """
        self._give_back_rings()
        # If we sent SIGSTOP, include all: some are only about to stop.
        stopped = [task for task in processes.tasks() if self._stopped_by_us or task.state == "T"]
        self.wake(stopped)  # also to those that do not look stopped yet
        processes.stop(self.carried.asleep)  # CRIU wakes these for its work

    def _give_back_rings(self) -> None:
        try:
            self._rings.put_back()
        except (SeizeError, OSError, ValueError) as error:  # a process was killed meanwhile
            print(f"io_uring could not be put back: {error}", file=sys.stderr, flush=True)

    def _mend(self) -> None:
        """Refill the job's terminals and reactivate its connections.  Call before any of its processes resumes."""
        unread, self._unread = self._unread, []
        inner_terminals.refill(unread)
        self._job.forwarder.go()
        self._borrowed.give_back()
        if self._silenced is not None:
            tasks = processes.tasks()
            self._deaf.end(tasks)
            tcp.mend(tasks, self._silenced)
            self._silenced = None
        if self._job.phase != "restored":
            self.carried.roll_back()
