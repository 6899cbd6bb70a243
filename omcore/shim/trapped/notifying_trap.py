"""The trap of a job at home, whose filter notifies the shim and needs no tracer.

It has the calls of `seeks.py` and `access_lists.py`.  CRIU never sees the filter, and each new pod installs its own.
"""

from __future__ import annotations

import contextlib
import os
import select
import time
from collections.abc import Iterator

from omcore.capture import failures, pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.host.linux import call_trap, ptrace, seccomp, syscalls
from omcore.host.linux.call_numbers import X86_64
from omcore.shim.starting.steps import OPTIONAL, StartStep
from omcore.shim.trapped import access_lists, call_filter
from omcore.shim.trapped.caller import Caller
from omcore.shim.trapped.seeks import Seeks

_BURST_S, _PAUSE_S = 0.01, 0.001
_OF_ACLS = {X86_64[name]: name for name in access_lists.AT_HOME}


class NotifyingTrap:
    """That of one pod.  `ready` becomes readable when `serve` has work."""

    def __init__(self, seeks: Seeks | None, guards_acls: bool) -> None:
        self._seeks = seeks
        rows = call_filter.joined(seeks.rows() if seeks else {}, access_lists.AT_HOME if guards_acls else {})
        self._code = call_filter.for_only(seccomp.NOTIFY, rows)
        self._listeners: set[int] = set()
        self.ready = select.epoll()
        os.makedirs(pod_processes.SEEKS_NOTE, exist_ok=True)

    @property
    def takes_calls(self) -> bool:
        """False while calls must wait."""
        return self._seeks is None or self._seeks.takes_calls

    def install(self, pids: list[int]) -> None:
        """Give stopped processes the filter."""
        try:
            for pid in pids:
                with AgentSession(pid) as agent:
                    self._listen(pod_processes.borrow(pid, call_filter.install(agent, self._code, listens=True)))
        except (ptrace.SeizeError, OSError, ValueError) as error:
            failures.log(f"its calls cannot be trapped: {error}")

    @contextlib.contextmanager
    def first_step(self) -> Iterator[StartStep]:
        """Yield the step by which a new process gives itself the filter, which is far quicker than `install`."""
        ours, theirs = syscalls.socketpair(packets=True)
        os.close(lowest_free := os.dup(ours))  # the number that the listener gets in a child of a vfork
        setting = call_filter.call_that_listens(self._code)

        def in_fork(_: int) -> None:
            with contextlib.suppress(OSError):  # a container may have the only listener that a process can have
                syscalls.send_fds(theirs, [syscalls.make_call(setting)])

        message = syscalls.DescriptorMessage([lowest_free])
        try:
            yield StartStep(OPTIONAL, "", [setting, ("sendmsg", theirs, message.header, 0)], in_fork)
        finally:
            os.close(theirs)
            while listeners := syscalls.receive_fds(ours, 1):
                self._listen(listeners[0])
            os.close(ours)

    def _listen(self, listener: int) -> None:
        self.ready.register(listener, select.POLLIN)
        self._listeners.add(listener)

    def serve(self) -> None:
        """Answer the calls that wait, and those that follow at once: a shell seeks after each line that it reads."""
        until, pause_s = time.monotonic() + _BURST_S, _PAUSE_S if self._seeks else 0
        while time.monotonic() < until and self.takes_calls and (ready := self.ready.poll(pause_s)):
            for listener, _ in ready:
                self._serve(listener, self._seeks)

    def serve_daemons(self) -> None:
        """Answer the calls that wait after the job has ended.  Its streams stand for no files any more."""
        for listener, _ in self.ready.poll(0):
            self._serve(listener, None)

    def _serve(self, listener: int, seeks: Seeks | None) -> None:
        try:
            call = call_trap.take(listener)
        except EOFError:
            self._listeners.remove(listener)
            self.ready.unregister(listener)
            os.close(listener)
            return
        if call is None or (seeks and seeks.is_for(call) and seeks.takes(call)):
            return
        try:
            if (result := access_lists.result_of(Caller(call.pid, call.number, call.arguments, _OF_ACLS))) is not None:
                call.answer(result)
            elif seeks:
                seeks.passes(call)
        finally:
            call.finish()

    def close(self) -> None:
        """Drop the trap of a copy that never ran."""
        while self._listeners:
            os.close(self._listeners.pop())
        self.ready.close()
        Seeks.remove_note()
