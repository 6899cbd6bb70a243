"""Tells a signal for `omview run` alone from one for its process group, as `omcore/host/injected/witness.c` does.

Linux does not say which it was.  So a child in the same group waits with all signals blocked, and a signal that is
pending there too was for the group.  A new child then takes its place.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess

from omcore.host.linux import procfs


class Witness:
    """Without `cat`, or without room for another process, every signal counts as one for the group."""

    def __init__(self) -> None:
        self._child = _start()
        self._for_group = 0  # a bit for each signal that a child has seen, and we not yet

    def is_alone(self, number: int) -> bool:
        """Return whether a signal that we have just received was for this process alone."""
        if (old := self._child) is None:
            return False
        bit = 1 << number - 1
        with contextlib.suppress(OSError):
            os.setpgid(old.pid, os.getpgrp())  # it fails, but only when a kill() has gone through all of the group
        if _pending(old, bit):
            self._child = _start()
            self._for_group |= _pending(old, bit)
            _end(old)
        seen, self._for_group = self._for_group & bit, self._for_group & ~bit
        return not seen

    def close(self) -> None:
        """End the child.  It also ends if we are killed, because its input does."""
        if self._child is not None:
            _end(self._child)
            self._child = None


def _start() -> subprocess.Popen[bytes] | None:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        quiet = subprocess.DEVNULL
        return subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, cwd="/", env={})
    except OSError:
        return None
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _pending(child: subprocess.Popen[bytes], if_gone: int) -> int:
    status = procfs.status_or_empty(child.pid) if child.poll() is None else {}
    return int(status["ShdPnd"], 16) if "ShdPnd" in status else if_gone


def _end(child: subprocess.Popen[bytes]) -> None:
    with child:
        child.kill()
