"""Serves the trapped calls of a worker for the pod's tracer."""

from __future__ import annotations

import os
import select
import time
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.kinds.proc_view import deputy_looks, stat_files
from omcore.capture.temp_files.home_search import SERVED
from omcore.forwarding import errands, fuse_files, restarts
from omcore.forwarding.forwarder import Forwarder
from omcore.forwarding.holdings import is_in_view
from omcore.forwarding.recall import Recall
from omcore.forwarding.worker_state import (
    Trapped,
)
from omcore.host.linux import ptrace, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.shim.stdio import Relay
from omcore.shim.trapped import access_lists, call_filter, table
from omcore.shim.trapped.caller import HELD, IS_POSTPONED, RUNS, RUNS_TO_ITS_END, WAITS, DeputyCall, TrappedThread
from omcore.shim.trapped.debugged import Debugged
from omcore.shim.trapped.distant import Distant
from omcore.shim.trapped.home_calls import HomeCalls
from omcore.shim.trapped.network_paths import NetworkPaths, NetworkUse
from omcore.shim.trapped.outputs import Outputs
from omcore.shim.trapped.relatives import Relatives

_SAME_PARENT_S, _USAGE_S = 0.25, 0.5


class TrappedCalls:
    """The trapped calls in one pod."""

    def __init__(self, saved: Trapped, root: int, relay: Relay, forwarder: Forwarder, changed: dict[str, None]) -> None:
        """`changed` gets the paths that the worker changes on network file systems."""
        self.recall = Recall()
        self.earlier_ticks: Callable[[], list[int]] = lambda: [0] * 4  # what the root's CPU times in /proc lack
        self.ready = select.epoll()  # readable when `serve` has work
        self.ready.register(forwarder.errands, select.POLLIN)
        self._root, self._forwarder = root, forwarder
        self._names = {X86_64[name]: name for name in (*table.TRAPPED, *table.ON_PATHS, *access_lists.AWAY)}
        self._relatives = Relatives(root, saved.group)
        self._outputs = Outputs(relay, saved.outputs)
        self._descriptors = self._outputs.descriptors(pod_processes.pids())
        self.debugged = Debugged(lambda: self._filter(seccomp.NOTIFY), self.ready)
        self._home: HomeCalls | None = None
        self._distant = Distant()
        flags = forwarder.flags
        self.network = None if flags is None else NetworkPaths(self._distant, relay, forwarder, flags, changed)
        self._has_kept_locks = saved.locks
        self._parent, self._parent_until = 0, 0.0
        self._usage, self._usage_at = b"", 0.0
        self._daemons: str | None = None  # as in `outlive`; None: the root runs
        self._serial = 0
        self._waiting: dict[int, TrappedThread] = {}  # for the deputy, by serial
        # By thread:
        self._fetching: dict[int, NetworkUse] = {}
        self._at_end: dict[int, Callable[[], None]] = {}
        self._restarts: dict[int, int] = {}

    def _is_forwarded(self, path: str) -> bool:
        """Return whether the worker's server has a path, which the shim must not wait for."""
        return is_in_view(path) and not self._forwarder.places.lender

    def _filter(self, action: int) -> bytes:
        return call_filter.build(action, self._descriptors, paths=self._forwarder.flags is not None)

    def install(self, pids: list[int], home: HomeCalls | None = None) -> None:
        """Give the restored, stopped processes the filter; raises SeizeError or OSError.  `home`: if they are away."""
        self._home = home
        if home:
            home.rules.leaves_alone = self._is_forwarded
        if not all(map(call_filter.fits, pids)):
            raise ptrace.SeizeError("one of its processes cannot be given a seccomp filter")
        os.mkdir(pod_processes.TRAP_NOTE)
        call_filter.install_in_all(pids, self._filter(seccomp.TRACE))

    def close(self) -> None:
        """Undo `install` for a copy that has been killed."""
        self.ready.close()
        if os.path.exists(pod_processes.TRAP_NOTE):
            os.rmdir(pod_processes.TRAP_NOTE)

    def save(self) -> Trapped:
        """Return the entry of relay.img for the stopped worker."""
        return Trapped(self._relatives.group, self._outputs.files, self._has_kept_locks)

    # -- for the tracer; these raise SeizeError or OSError if the thread has been killed

    def enters(self, thread: int, holding: bool) -> int:
        """Handle a thread in front of a trapped call.  `holding`: the tracer is stopping the worker."""
        caller = TrappedThread(thread, self._names)
        if (result := access_lists.result_of(caller, self._is_forwarded)) is not None:
            caller.answer(result)
            return RUNS
        if caller.name and caller.name not in table.TRAPPED:
            return self._use_paths(caller) if (verdict := self._for_home(caller)) is None else verdict
        kind = table.TRAPPED[caller.name][0] if caller.name else table.RETURNS
        if caller.name == "clone" and caller.arguments[0] & table.NEW_NAMESPACES:
            kind = table.RETURNS
        if kind in (table.RETURNS, table.DEBUGS):
            waits = self._must_return(caller) if kind == table.RETURNS else self.debugged.make_way(caller)
        elif holding and kind == table.ON_OUTPUT:  # no output is sent meanwhile
            waits = True
        elif caller.name == "flock":
            return self._lock(caller) if (verdict := self._for_home(caller)) is None else verdict
        else:
            judge = self._outputs if kind == table.ON_OUTPUT else self._relatives
            return self._forward(caller, judge.for_deputy(caller))
        if waits:
            caller.postpone()
            return IS_POSTPONED
        return self._use_paths(caller) if (verdict := self._for_home(caller)) is None else verdict

    def leaves(self, thread: int) -> bool:
        """Handle a thread behind a call for which `enters` has said `RUNS_TO_ITS_END`."""
        if finish := self._at_end.pop(thread, None):
            finish()
        return True

    def wants_stop(self, thread: int) -> bool:
        """Return whether a thread must stop for the tracer once more before it executes anything."""
        return thread in self._restarts or self.debugged.is_due(thread)

    def restart(self, thread: int) -> None:
        """Have the kernel restart the forwarded call that a stopped thread was in, if the server has asked for that."""
        if thread in self._restarts:
            restarts.restart(thread, self._restarts.pop(thread))

    def ended(self, thread: int) -> None:
        """Forget the call of a thread that has ended, or whose ID another has taken by exec()."""
        self._waiting = {serial: one for serial, one in self._waiting.items() if one.thread != thread}
        self._at_end.pop(thread, None)
        self._fetching.pop(thread, None)
        self._restarts.pop(thread, None)
        self.debugged.ended(thread)

    def serve(self) -> list[tuple[int, int]]:
        """Handle what the worker's server has sent; return the threads that can be resumed, each with how."""
        answered = []
        for fd, _ in self.ready.poll(0):
            if fd != self._forwarder.errands:
                if call := self.debugged.take(fd):
                    call.finish()
            elif not (message := errands.receive(fd)):
                self.ready.unregister(fd)  # the server has ended, which ends the worker too
            elif message[0] == errands.RESTART:
                self._prepare_restart(*message[1:])
            elif message[0] == errands.SHARE and self.network:
                self.network.shared(message[1])
            elif caller := self._waiting.pop(message[1], None):
                answered.append((caller.thread, self._continue(caller, message[2])))
        return answered

    # -- for the job

    def report_usage(self) -> int:
        """Tell the deputy what to show as its CPU time and memory; return the milliseconds until the next call."""
        if (now := time.monotonic()) >= self._usage_at:
            self._usage_at = now + _USAGE_S
            try:
                usage = deputy_looks.usage(stat_files.unedited(self._root), self.earlier_ticks())
            except FileNotFoundError, ProcessLookupError:
                usage = self._usage
            if self._daemons is not None:  # again and again, because the deputy drops it until it has forked
                errands.send(self._forwarder.errands, errands.USAGE, deputy_looks.of_heir(self._root, self._daemons))
            elif usage != self._usage:
                self._usage = usage
                errands.send(self._forwarder.errands, errands.USAGE, usage)
        return int((self._usage_at - now) * 1000) + 1

    def outlive(self, status: int, daemons: str) -> None:
        """Let the job see the root end with this wait status, once, while the rest of the worker runs on.

        `daemons`: the names of that rest, if the job need not wait for it.
        """
        if self._daemons is None:
            calls = [self._outputs.all_written(), ["outlive", os.waitstatus_to_exitcode(status)]]
            errands.send(self._forwarder.errands, errands.OUTLIVE, 0, calls)
        self._daemons = daemons

    # -- the kinds of calls

    def _must_return(self, caller: TrappedThread) -> bool:
        need = "" if self._forwarder.places.lender else self._distant.need(caller)
        return bool(need) and self.recall.wants(os.fsencode(need), vital=not caller.name.startswith("unlink"))

    def _use_paths(self, caller: TrappedThread) -> int:
        if (network := self.network) is None or caller.name not in table.ON_PATHS:
            return RUNS
        use = network.enters(caller)
        if use.notes:
            self._at_end[caller.thread] = lambda: network.note([] if caller.result() >> 63 else use.notes)
        if not use.stale:
            return RUNS_TO_ITS_END if use.notes else RUNS
        self._fetching[caller.thread] = use
        return self._ask(caller, errands.FETCH, list(map(os.fsencode, use.stale)))

    def _for_home(self, caller: TrappedThread) -> int | None:
        """Hold or refuse a call that only the job's home can serve; None for any other."""
        if self._home is None:
            return None
        error = self._home.error_of(caller)
        if error == HELD:
            caller.postpone()
            return IS_POSTPONED
        if error:
            caller.answer(-error)
        return RUNS if error else None

    def _lock(self, caller: TrappedThread) -> int:
        """FUSE would lock a directory only in this kernel, so that call becomes an ioctl() for the server."""
        operation, opened = caller.signed(1), f"/proc/{caller.thread}/fd/{caller.signed(0)}"
        is_directory = is_in_view(caller.file(0)) and os.path.isdir(opened)
        if (
            is_directory
            and 0 < operation <= fuse_files.LOCK_OPERATION
            and os.stat(opened).st_dev == os.stat(SERVED).st_dev
        ):
            caller.change(asked=X86_64["ioctl"], second=fuse_files.LOCK_DIRECTORY | operation)
            self._at_end[caller.thread] = lambda: caller.change(result=caller.result())
            return RUNS_TO_ITS_END
        # close() does not wait until the deputy has closed a locked file.  Any later call of the deputy does.
        return self._forward(caller, [["getppid"]] if self._has_kept_locks else [])

    def _forward(self, caller: TrappedThread, calls: list[DeputyCall]) -> int:
        if not calls:
            return RUNS
        if caller.name == "getppid" and time.monotonic() < self._parent_until:
            caller.answer(self._parent)
            return RUNS
        return self._ask(caller, errands.CALLS, calls)

    def _ask(self, caller: TrappedThread, errand: int, details: object) -> int:
        self._serial += 1
        self._waiting[self._serial] = caller
        errands.send(self._forwarder.errands, errand, self._serial, details)
        return WAITS

    def _continue(self, caller: TrappedThread, result: int) -> int:
        if self.network and (use := self._fetching.pop(caller.thread, None)):
            self.network.fetched(use)
            return RUNS_TO_ITS_END if use.notes else RUNS
        self._answer(caller, result)
        return RUNS

    def _answer(self, caller: TrappedThread, result: int) -> None:
        if caller.name == "getppid":
            self._parent, self._parent_until = result, time.monotonic() + _SAME_PARENT_S
        try:
            if caller.name != "flock":
                caller.answer(result)
        except ptrace.SeizeError:
            return  # it was killed

    def _prepare_restart(self, thread: int, code: int, request: int) -> None:
        if ptrace.try_interrupt(thread):
            self._restarts[thread] = code
        errands.send(self._forwarder.errands, errands.RESTART, request)
