"""Lets the shim intercept some of CRIU's system calls during a dump.

`ahead/skipping.py` narrows CRIU's search for pages, and `lookups.py` opens files that CRIU may not open.
`inner_terminals.py` must know when CRIU comes to a terminal, and when it lets go.  They share one trap, because a
process can have only one.
"""

from __future__ import annotations

import os
import select
import struct
import sys
import time
from collections.abc import Callable
from typing import Protocol

from omcore.capture import pod_processes
from omcore.host.linux import call_trap, procfs, syscalls, written_pages

Handler = Callable[[call_trap.TrappedCall], None]


def filtered(found: list[pod_processes.Task]) -> bool:
    """Return whether any thread has a seccomp filter.  CRIU cannot dump such a thread while it has a filter itself."""
    for thread in (thread for task in found for thread in procfs.threads(task.pid)):
        try:
            if pod_processes.filters_calls(thread):
                return True
        except OSError:
            continue  # it has ended
    return False


def _answer_capget(call: call_trap.TrappedCall) -> None:
    """Report CAP_CHECKPOINT_RESTORE, which CRIU asks for and a dump does not use.  The kernel checks each call."""
    if sets := call.arguments[1]:
        pod_processes.poke(call.pid, sets, struct.pack("12xI8x", 1 << syscalls.CAP_CHECKPOINT_RESTORE - 32))
        call.answer(0)


class Terminals(Protocol):
    """What keeps the terminals of a tree empty while CRIU holds it."""

    expected: bool  # the tree has some
    request: int  # the ioctl by which CRIU comes to one

    def empty(self) -> None: ...
    def refill(self) -> None: ...


class CriuCalls:
    """Intercepts system calls of the CRIU process that was started last.

    Keep calling `serve` until CRIU exits.
    """

    def __init__(self) -> None:
        self.fd = -1  # readable when CRIU waits for `serve`
        self._scan: Handler | None = None
        self._lookup: Handler | None = None
        self._terminals: Terminals | None = None

    def start(
        self,
        start_criu: Callable[[Callable[[], None] | None], int],
        scan: Handler | None,
        lookup: Handler | None,
        capget: bool = False,
        terminals: Terminals | None = None,
    ) -> int:
        """Start CRIU and return its PID; raises OSError.  Where no trap can be set, CRIU runs without it.

        `start_criu` takes a function that the new process must call before it executes CRIU.
        `capget`: CRIU has no capability, and is to start all the same.  `terminals` excludes `scan`.
        """
        self.close()
        if not (scan or lookup or terminals):
            return start_criu(None)
        self._scan, self._lookup, self._terminals = scan, lookup, terminals
        request = written_pages.SCAN if scan else terminals.request if terminals else 0
        detach = terminals is not None and terminals.expected
        ours, theirs = syscalls.socketpair()

        def install() -> None:
            try:
                syscalls.send_fds(theirs, [call_trap.install(request, bool(lookup), capget, detach)])
            except OSError as error:
                print(f"the calls of CRIU cannot be trapped: {error}", file=sys.stderr, flush=True)

        try:
            try:
                pid = start_criu(install)
            finally:
                os.close(theirs)
            self.fd = next(iter(syscalls.receive_fds(ours, 1)), -1)
        finally:
            os.close(ours)
        return pid

    def serve(self) -> None:
        """Handle CRIU's pending trapped call, then let CRIU continue."""
        try:
            call = call_trap.take(self.fd)
        except EOFError:
            self.close()
            return
        if call is None:
            return
        try:
            if call.name == "capget":
                _answer_capget(call)
            elif self._terminals and call.name == "ioctl":
                self._terminals.empty()
            elif self._terminals and call.name == "ptrace":
                self._terminals.refill()
            elif handler := self._scan if call.name == "ioctl" else self._lookup:
                handler(call)
        finally:
            call.finish()

    def serve_until(self, fds: list[int], timeout_s: float | None = None) -> list[int]:
        """Serve trapped calls until some of `fds` are readable, and return those; [] on timeout."""
        until = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            poll = select.poll()
            for fd in [*fds, self.fd] if self.fd >= 0 else fds:
                poll.register(fd, select.POLLIN)
            ready = [fd for fd, _ in poll.poll(None if until is None else max(0.0, until - time.monotonic()) * 1000)]
            if ready != [self.fd]:
                return [fd for fd in ready if fd != self.fd]
            self.serve()

    def close(self) -> None:
        """Drop the trap; a CRIU that still runs fails at its next trapped call."""
        if self.fd >= 0:
            os.close(self.fd)
        self.fd, self._scan, self._lookup, self._terminals = -1, None, None, None
