"""Whether somebody uses this machine: at its desktop, at a terminal, or with programs that are not jobs.  Blocking."""

from __future__ import annotations

import contextlib
import glob
import math
import os
import subprocess
import time
from pathlib import Path

from omcore.host.linux import procfs
from omcore.host.linux.proc import cpu_ns, run_wait_ns, stat, task_ids
from omcore.host.linux.procfs import Stat
from omcore.host.sensors.process_scan import KERNEL_THREAD

SEAT = Path("/run/systemd/seats/seat0")
BUSY = 0.2  # of a core; the owner's programs compete with the guests at first
CROWDED, RUNNABLE = 0.01, 0.7
"""Guests with many threads leave a program less than BUSY.  It is busy all the same if it gets CROWDED of a core, and
one of its threads runs or waits for a core during RUNNABLE of the time."""
LEAST_BUSY_S = 3.0
DESKTOP_S = 1.0  # interval between logind queries


class OwnerSensor:
    """Detects whether the machine's owner is using it.  Read it twice a second."""

    def __init__(self, idle_s: float, cores: float) -> None:
        """The machine counts as in use for `idle_s` seconds after keyboard input.

        After CPU load it counts as in use for as long as the load lasted, but at most for `idle_s`.
        """
        self._idle_s, self._limit = idle_s, BUSY * min(1.0, cores)
        self._processes: dict[int, tuple[int, Stat]] = {}  # with their CPU clocks
        self._runnable_ns: dict[int, int] = {}  # by thread
        self._read_at = self._busy_since = math.inf
        self._busy_until = self._desktop_at = -math.inf
        self._was_busy = self._desktop = False

    def read(self, now: float) -> str:
        """Return the reason why the machine counts as in use, or ""."""
        used_s, passed_s = self._cpu_of_others(), now - self._read_at
        runnable_s = self._longest_runnable_s([pid for pid in used_s if used_s[pid] > CROWDED * passed_s])
        busy = 0 < self._limit * passed_s < sum(used_s.values()) or 0 < RUNNABLE * passed_s < runnable_s
        self._read_at = now
        if busy and self._was_busy:  # one reading alone may be the start of any command
            self._busy_since = self._busy_since if now < self._busy_until else now
            self._busy_until = now + min(self._idle_s, max(LEAST_BUSY_S, now - self._busy_since))
        self._was_busy = busy
        if self._has_input():
            return "somebody types at a terminal"
        if now - self._desktop_at >= DESKTOP_S:
            self._desktop_at, self._desktop = now, desktop_is_used()
        if self._desktop:
            return "somebody uses its desktop"
        return "other programs are busy" if now < self._busy_until else ""

    def _cpu_of_others(self) -> dict[int, float]:
        """Return the CPU seconds since the last call, by process."""
        before, self._processes, used_ns = self._processes, {}, {}
        for pid in procfs.pids():
            old, clock = before.get(pid), cpu_ns(pid)
            if old and old[0] == clock:
                self._processes[pid] = old
            elif found := stat(pid):
                self._processes[pid] = clock, found
                used_ns[pid] = max(0, clock - (old[0] if old else 0))
        return {pid: ns / 1e9 for pid, ns in used_ns.items() if not self._is_ours(pid)}

    def _longest_runnable_s(self, pids: list[int]) -> float:
        """Return the longest time that a thread of these processes has run or waited to since the last call."""
        before = self._runnable_ns
        self._runnable_ns = {tid: run_wait_ns(tid, threads=1) for pid in pids for tid in task_ids(pid)}
        return max((ns - before[tid] for tid, ns in self._runnable_ns.items() if tid in before), default=0) / 1e9

    def _is_ours(self, pid: int) -> bool:
        """Return True for the engine, pods, their descendants, and kernel threads, which also work for guests."""
        for _ in self._processes:  # bounded: a reused PID could form a cycle
            if (known := self._processes.get(pid)) is None:
                break
            if pid == os.getpid() or known[1].name == "omview-pod" or known[1].flags & KERNEL_THREAD:
                return True
            pid = known[1].ppid
        return False

    def _has_input(self) -> bool:
        """Detect recent input.  Containers share /dev/pts, so skip terminals known to have no process here."""
        here = {found.tty for _, found in self._processes.values()}
        for path in (*glob.glob("/dev/pts/[0-9]*"), *glob.glob("/dev/tty[1-9]")):
            with contextlib.suppress(OSError):
                info = os.stat(path)
                counts = info.st_rdev in here or 1 not in self._processes
                if counts and abs(time.time() - info.st_atime) < self._idle_s:
                    return True
        return False


def desktop_is_used() -> bool:
    """Return True if the desktop is in use.  One that never reports idleness to logind counts until it is locked."""
    try:
        seat = _fields(SEAT.read_text())
    except OSError:
        return False
    if "ACTIVE" not in seat:
        return False
    try:
        said = subprocess.check_output(
            ["loginctl", "show-session", seat["ACTIVE"]], text=True, errors="replace", timeout=5
        )
    except OSError, subprocess.SubprocessError:
        return True
    session = _fields(said)
    at_desktop = session.get("Class", "").startswith("user") and session.get("Type") != "tty"
    return at_desktop and "yes" not in (session.get("IdleHint"), session.get("LockedHint"))


def _fields(text: str) -> dict[str, str]:
    return dict(line.partition("=")[::2] for line in text.splitlines())
