"""The shim's side of the rounds: tells a transfer worker which pages to copy (`protocol.py`).

Each round begins with all threads held for a moment.  A system call that has pinned a page, such as a direct read,
could otherwise write to it after it was protected and copied.
"""

from __future__ import annotations

import os

from omcore.capture import pod_processes
from omcore.capture.clocks import Clock
from omcore.capture.kinds.memory import criu_calls, spans
from omcore.capture.tracing import stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.common import faults
from omcore.host.linux import kcmp, syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold
from omcore.protocol import records
from omcore.shim.ahead import copyable_memory, protocol
from omcore.shim.ahead.watch import Protected, WriteWatch
from omcore.shim.processor.tracer import Tracer


class Rounds:
    """The write tracking for one move.  It ends when the worker disconnects, after a crash or rollback too."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self.fd = -1
        self.watches: dict[int, WriteWatch] = {}
        self.waits = Waits()  # that the last round interrupted
        self._listens = False
        self._top = 0  # of the store

    def begin(self, images: int) -> None:
        """Listen, in the image directory, for the transfer process that copies memory ahead; raises OSError."""
        self.end()
        self.fd = syscalls.listen_at(f"/proc/self/fd/{images}/{protocol.ROUNDS_SOCKET}")
        self._listens, self.waits = True, Waits()

    def end(self) -> None:
        """Disconnect the worker and remove all write protection."""
        for watch in self.watches.values():
            watch.close()
        if self.fd >= 0:
            os.close(self.fd)
        self.fd, self.watches, self._top = -1, {}, 0

    def serve(self, own_time: int, root: int) -> None:
        """Answer the transfer worker's next request."""
        try:
            if self._listens:
                listener, self.fd, self._listens = self.fd, syscalls.accept(self.fd), False
                os.close(listener)
            question = records.convert(protocol.hear(self.fd)[0], protocol.Question)
            try:
                answer = self._round(Clock(own_time, root)) if question.op == "round" else self._left(question.unread)
            except (SeizeError, OSError) as error:
                protocol.tell(self.fd, protocol.Refusal(str(error)))
                raise
            pids = answer.pids if isinstance(answer, protocol.Round) else []
            protocol.tell(self.fd, answer, [self.watches[pid].memory for pid in pids])
        except BlockingIOError:
            return
        except SeizeError, OSError, ValueError, LookupError, TypeError:  # the job would die with us
            self.end()

    def _round(self, clock: Clock) -> protocol.Round:
        found = self._tracer.as_untraced(pod_processes.tasks())
        if pod_processes.stopped_by_user(found):
            raise SeizeError("one of its processes is stopped")
        wanted = copyable_memory.candidates(found, tuple(pid for pid, watch in self.watches.items() if watch.alive()))
        self.waits = Waits((task.pid for task in found), clock, self.waits.lasting())
        hold = self._tracer if self._tracer.traced else ThreadHold()
        try:
            hold.take(pod_processes.pids)
            self.waits.confirm()
            faults.point("source.ahead.held")
            protected = self._protect(list(wanted), set(hold.threads.values()))
        finally:
            try:
                stops.all_wait_on(hold.threads, self.waits)
            finally:
                hold.release()
        runs: list[protocol.Run] = []
        for pid, one in protected.items():
            needed, layout = self.watches[pid].begin_round(one), self.watches[pid].layout
            self._top = layout.extend(needed, self._top)
            runs += ((pid, *place) for place in layout.places(needed))
        return protocol.Round(protocol.pack_runs(runs), list(protected))

    def _protect(self, wanted: list[int], held: set[int]) -> dict[int, Protected]:
        """Write-protect the memory of the held job, so that later writes can be detected."""
        if criu_calls.filtered(pod_processes.tasks()):
            raise SeizeError("it filters its system calls")
        for pid in [pid for pid, watch in self.watches.items() if pid not in held or not watch.alive()]:
            self.watches.pop(pid).close()
        protected = {}
        for pid in sorted(held & {*self.watches, *wanted}):
            mappings = copyable_memory.Mappings(pid)
            if copyable_memory.written_unseen(pid, mappings):
                raise SeizeError("it has begun asynchronous I/O")
            # Each of two watches on it would hide writes from the other.
            if any(kcmp.shared(pid, other, kcmp.VM) for other in held - {pid}):
                raise SeizeError("two of its processes have one address space")
            if pid not in self.watches:
                self.watches[pid] = WriteWatch(pid)
            protected[pid] = self.watches[pid].protect(mappings)
        return protected

    def _left(self, unread: bytes | None) -> protocol.Left:
        runs = protocol.unpack_runs(unread or b"")
        left = whole = 0
        for pid, watch in self.watches.items():
            if unread is not None:
                watch.end_round(spans.joined([(at, at + length) for one, at, length, _ in runs if one == pid]))
            try:
                some, of = watch.left()
            except FileNotFoundError, ProcessLookupError:
                continue
            left, whole = left + some, whole + of
        return protocol.Left(left, whole)
