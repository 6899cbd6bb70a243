"""The engine's side of a fork server: starting it, asking it for a child, and stopping it."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from pathlib import Path

from omcore import FULL_VERSION
from omcore.common import faults, startup

STANDALONE = Path(__file__).parents[2] / "standalone.py"


OPTIONS = (*startup.isolated(), "-X", f"omview={FULL_VERSION}")
"""For the Python that runs `standalone.py`."""


def standalone(program: str) -> tuple[str, ...]:
    """Return the command line that starts a program of `standalone.py`."""
    return sys.executable, *OPTIONS, str(STANDALONE), program


class ForkClient:
    """Owns one fork server, which starts on first use and again after it has exited.  Thread-safe."""

    def __init__(self, program: str, *, inherit: bool = False) -> None:
        """`program` is a name in `standalone.py`.  With `inherit`, it gets the engine's environment and directory."""
        self.process: subprocess.Popen[bytes] | None = None
        self._program = program
        self._inherit = inherit
        self._socket: socket.socket | None = None
        self._lock = threading.RLock()

    def is_running(self) -> bool:
        """Return whether the server takes requests, and reap it if it has exited.  Does not block."""
        return self.process is not None and self.process.poll() is None and self._socket is not None

    def start(self) -> subprocess.Popen[bytes]:
        """Start a new server in place of the present one.  Raises OSError."""
        ours, theirs = socket.socketpair()
        with self._lock, ours, theirs:
            self.hang_up()
            self.process = subprocess.Popen(
                standalone(self._program),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                env=None if self._inherit else faults.environment(),
                cwd=None if self._inherit else "/",
            )
            self._socket = socket.socket(fileno=ours.detach())
            return self.process

    def keep_running(self) -> None:
        """Start the server unless it runs.  Raises OSError."""
        with self._lock:
            if not self.is_running():
                self.start()

    def fork(self, *descriptors: int) -> socket.socket:
        """Ask for a child that gets these descriptors; return a socket to it.  Raises OSError."""
        with self._lock:
            self.keep_running()
            assert self._socket is not None
            ours, theirs = socket.socketpair()
            with ours, theirs:
                socket.send_fds(self._socket, [b"f"], [theirs.fileno(), *descriptors])
                return socket.socket(fileno=ours.detach())

    def hang_up(self) -> None:
        """Make the server exit, without waiting for it."""
        with self._lock:
            if self._socket is not None:
                self._socket.close()
                self._socket = None

    def close(self) -> None:
        """Make the server exit, and wait for it."""
        with self._lock:
            self.hang_up()
            if self.process is not None:
                self.process.wait()
