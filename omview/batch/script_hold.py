"""Keeps the batch script alive while its job is saved.

Slurm sends its SIGTERM to the script's shell, which dies of it.  Then Slurm kills all other processes at once, without
the grace time.  So we trace the shells above us, and hold their signal back until we are done.
"""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable

from omcore.host.linux import procfs, ptrace
from omview.terminal.caller import is_shell

HELD = (signal.SIGTERM, signal.SIGUSR1)


def _script_processes() -> tuple[list[int], bool]:
    """Return the processes between slurmstepd and us, and whether they are certainly all of the script's."""
    found, pid = list[int](), os.getppid()
    while status := procfs.status_or_empty(pid):
        if status["Name"] == "slurmstepd":
            return found, True
        found.append(pid)
        pid = int(status["PPid"])
    # hidepid or a PID namespace hides slurmstepd.  Only with the former are all that we see below it.
    return found if pid else [], not any(map(_may_be_script, found))


def _may_be_script(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return is_shell(pid) or b"\0SLURM_JOB_ID=" in b"\0" + procfs.read(pid, "environ")
    return False


class ScriptHold:
    """Intercepts Slurm's signals to the batch script.  `signalled` is called in another thread."""

    def __init__(self, signalled: Callable[[int], object]) -> None:
        self._signalled = signalled
        self._pids, certain = _script_processes()
        self._released = False
        self._threads: list[threading.Thread] = []
        self.unsure = not certain  # or the kernel does not let us trace them
        for pid in self._pids:
            tried = threading.Event()
            self._threads.append(threading.Thread(target=self._trace, args=(pid, tried), daemon=True))
            self._threads[-1].start()
            tried.wait()

    def _trace(self, pid: int, tried: threading.Event) -> None:
        try:
            ptrace.ptrace(ptrace.SEIZE, pid)
        except ptrace.SeizeError:
            self.unsure = True
            return
        finally:
            tried.set()
        with contextlib.suppress(ChildProcessError, RuntimeError):  # RuntimeError: the event loop has ended
            while os.WIFSTOPPED(status := os.waitpid(pid, 0)[1]):
                if self._released:
                    ptrace.let_go_with(pid, status)
                    return
                if ptrace.signalled(status) and os.WSTOPSIG(status) in HELD:
                    ptrace.go_on(pid)
                    self._signalled(os.WSTOPSIG(status))
                else:
                    ptrace.let_on(pid, status)

    def end_script(self) -> None:
        """Send the script SIGTERM, so that it does not go on to its next line with unfinished results."""
        self._released = True
        for pid, thread in zip(reversed(self._pids), reversed(self._threads), strict=True):
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGTERM)
                thread.join(1.0)
