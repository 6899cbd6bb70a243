"""Runs a dump in which CRIU waits for us twice: before it stops a tree, and when it has saved all of it."""

from __future__ import annotations

import os
from collections.abc import Callable

from omcore.capture.kinds.descriptors.inner_terminals import WhileHeld
from omcore.capture.kinds.memory.criu_calls import CriuCalls
from omcore.host.linux.call_trap import TrappedCall
from omcore.protocol.frames import PAGES_FD
from omcore.shim import exec

_KILL = 9
_SAID, _TOLD = 27, 28  # descriptors in criu: its script reports a step on one, and waits on the other
_SCRIPT = f"""#!/bin/sh
case $CRTOOLS_SCRIPT_ACTION in pre-dump|post-dump) ;; *) exit 0; esac
echo >/proc/$PPID/fd/{_SAID}
read go </proc/$PPID/fd/{_TOLD}
"""
"""CRIU's action script.  It fails if we close the pipe or die, which makes CRIU resume the tree."""


class ScriptedCriu:
    """One run of CRIU, whose trapped calls are served while we wait for it.  Call `end` whatever happens."""

    def __init__(self, argv: list[str], timeout_s: int, in_pod: bool = True, pages: int = -1) -> None:
        self._pages = pages  # the socket to the page server of a streamed move
        self._argv, self._timeout_s, self._in_pod = argv, timeout_s, in_pod
        self._calls = CriuCalls()
        self._pid = 0  # unless it has yet to be reaped
        self._status = 0
        self._waits = False  # for `go_on`
        self._said = self._told = -1
        self._script = f"/run/omview-part-{os.getpid()}"
        if not in_pod:  # each directory that the user may write could be mounted with noexec
            self._script = f"/proc/{os.getpid()}/fd/{os.memfd_create('action')}"

    def start(
        self,
        options: list[str],
        images: int,
        lookups: Callable[[TrappedCall], None] | None,
        terminals: WhileHeld | None,
    ) -> None:
        """Start CRIU with these further options; raises OSError."""
        with open(os.open(self._script, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o700), "w", encoding="ascii") as file:
            file.write(_SCRIPT)

        def spawn(first: Callable[[], None] | None) -> int:
            self._said, theirs_said = os.pipe2(os.O_CLOEXEC)
            theirs_told, self._told = os.pipe2(os.O_CLOEXEC)
            more = {_SAID: theirs_said, _TOLD: theirs_told}
            if self._pages >= 0:
                more[PAGES_FD] = os.dup(self._pages)
            argv = [*self._argv, *options, "--action-script", self._script]
            self._pid = exec.start_criu(argv, images, None, more=more, first=first)
            return self._pid

        self._calls.start(spawn, None, lookups, capget=not self._in_pod and os.geteuid() != 0, terminals=terminals)

    def reaches_next_step(self) -> bool:
        """Wait until CRIU waits for `go_on`; False: it has ended, or took too long.

        CRIU is not killed if the engine disconnects, because that could kill the tree too.
        """
        if self._waits or not self._pid:
            return self._waits
        with open(os.pidfd_open(self._pid), "rb", buffering=0) as process:
            ready = self._calls.serve_until([process.fileno(), self._said], self._timeout_s)
        if self._said in ready:
            self._waits = bool(os.read(self._said, 1))
        elif not ready:
            os.kill(self._pid, _KILL)  # the kernel lets go of what it held
        return self._waits

    def go_on(self) -> None:
        """Let CRIU take its next step."""
        os.write(self._told, b"\n")
        self._waits = False

    def wait(self) -> int:
        """Wait for the end of CRIU, and return its wait status."""
        if self._pid:
            with open(os.pidfd_open(self._pid), "rb", buffering=0) as process:
                self._calls.serve_until([process.fileno()])
            self._pid, self._status = 0, os.waitpid(self._pid, 0)[1]
        return self._status

    def end(self) -> None:
        """Make a CRIU that is still at work fail, wait until it has resumed the tree, and clean up."""
        told, self._told = self._told, -1
        if told >= 0:
            os.close(told)
        self._waits = False
        self._calls.close()
        self.wait()
        said, self._said = self._said, -1
        if said >= 0:
            os.close(said)
            if self._in_pod:
                os.unlink(self._script)
