"""Tracks the criu process of a pod, and shares CRIU's cache of kernel features between pods."""

from __future__ import annotations

import contextlib
import os
import select
import time
from typing import Any

from omcore.capture import criu_images
from omcore.capture.compare.fingerprint import Fingerprint
from omcore.capture.failures import Refused
from omcore.capture.transaction import Transaction
from omcore.host.linux import syscalls
from omcore.host.linux.polling import events
from omcore.shim import exec
from omcore.shim.ahead.skipping import Skipping
from omcore.shim.lifecycle.job import KILL
from omcore.shim.namespaces import Hardening, Host
from omcore.shim.protocol import CriuCall

_KDAT = "/run/criu.kdat"


class CriuRun:
    """A running criu: the call that it serves, its deadline and its images."""

    def __init__(self, call: CriuCall, pid: int, images: int) -> None:
        self.call = call
        self.pid = pid
        self.images = images
        self.started = time.monotonic()
        self.deadline = self.started + call.timeout
        self.expired = False
        self.undo = Transaction()  # of the dump or restore
        self.error: Exception | None = None  # of ours, while criu was at work
        self.skipping: Skipping | None = None  # of a dump after memory was copied ahead
        self.saved: dict[str, Any] = {}
        self.original: Fingerprint | None = None  # of a restore, if it could be read while criu worked
        self.born: set[int] = set()  # children of criu that stopped before their fork was reported

    def failure(self, log: str, text: str) -> Exception:
        """Return why criu has failed or timed out, with the end of the log file named `log`."""
        if self.error:
            return self.error
        if self.expired:
            text = f"criu took longer than {self.call.timeout:g} s"
        return Refused(text, log=criu_images.log_of(self.images, log), in_criu=True, late=self.expired)


class Criu:
    """The pod's use of CRIU: at most one run at a time.  `kdat` is the host's path of the cache."""

    def __init__(self, host: Host, hardening: Hardening, kdat: str) -> None:
        self.run: CriuRun | None = None
        self._host, self._hardening, self._kdat = host, hardening, kdat

    def argv(self, call: CriuCall) -> list[str]:
        """Return the criu command line from an engine's call, with its paths adjusted to this pod's root."""
        home = self._hardening.home
        return home.inside(call.argv) if home else call.argv

    def begin(self, call: CriuCall, pid: int, images: int) -> CriuRun:
        """Record that criu has been started for a call."""
        self.run = CriuRun(call, pid, images)
        return self.run

    def end(self) -> None:
        """Forget the current run.  The caller closes its images."""
        self.run = None

    def await_end(self, pid: int, within_s: int) -> int:
        """Return the wait status of a criu whose dump is rolled back.  To kill it at once might kill a running job."""
        self.run = None
        with open(os.pidfd_open(pid), "rb", buffering=0) as process:
            if not events(process.fileno(), select.POLLIN, within_ms=within_s * 1000):
                os.kill(pid, KILL)
        return os.waitpid(pid, 0)[1]

    def kill_if_late(self) -> None:
        """Kill criu if it has passed its deadline."""
        if self.run and time.monotonic() >= self.run.deadline and not self.run.expired:
            self.run.expired = True
            os.kill(self.run.pid, KILL)  # the kernel drops ptrace: a dumped job resumes

    def probe(self, call: CriuCall) -> bool:
        """Start criu to fill its cache of kernel features; return False instead if the cache exists."""
        self.fetch_kdat()
        if os.path.exists(_KDAT):
            return False
        place = os.open("/run", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        first = _hide_tmp if self._hardening.home else None
        self.begin(call, exec.start_criu(self.argv(call), place, None, first=first), place)
        return True

    def fetch_kdat(self) -> None:
        """Copy CRIU's cache of kernel features into this pod's /run, unless it is there."""
        if self._kdat and not os.path.exists(_KDAT) and (data := self._host.read(self._kdat)):
            with open(_KDAT, "wb") as file:
                file.write(data)

    def share_kdat(self) -> None:
        """Store CRIU's cache of kernel features for later pods; it saves 55 ms in each run of criu."""
        if self._kdat and not self._host.read(self._kdat):
            try:
                with open(_KDAT, "rb") as file:
                    self._host.replace(self._kdat, file.read())
            except OSError:
                return  # criu made none
        self._kdat = ""


def _hide_tmp() -> None:
    """The probe works in /tmp.  If that is home's, it would make the job depend on its home."""
    with contextlib.suppress(OSError):
        syscalls.unshare(syscalls.CLONE_NEWNS)
        syscalls.mount("omview-probe", "/tmp", "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=1777")
