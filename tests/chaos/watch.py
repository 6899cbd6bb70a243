"""Looks every 10 ms which copies of the job run on which host, from outside of the lab."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

PAUSE_S = 0.01
JOB = "chaos-job"
_TO_STOP_NS = 1_000_000  # far more than the kernel needs for that
PF_EXITING = 4  # of the kernel's task flags


@dataclass
class Copy:
    """One root of the job, as it was seen."""

    host: str
    shim: int
    pid: int
    state: str  # running, stopped, dumping, restoring, dying


@dataclass
class Watch:
    """A thread that notes every change of who runs; `doubles` are moments when two ran for certain."""

    inits: Mapping[str, int]
    story: list[tuple[float, str]] = field(default_factory=list)
    doubles: list[str] = field(default_factory=list)
    looks: int = 0
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def start(self) -> None:
        """Begin."""
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End."""
        self._stop.set()
        if self._thread:
            self._thread.join()

    def check(self) -> None:
        """Raise RuntimeError unless it has been watching since `start`: a second copy could have gone unseen."""
        if not (self._thread and self._thread.is_alive() and self.looks):
            raise RuntimeError("the watcher of copies has died")

    def look(self) -> list[Copy]:
        """All copies of the job there are now."""
        found = []
        for host, init in self.inits.items():
            for shim in _children(init):
                if _stat(shim).name == "omview-pod":
                    found += _copies(host, shim)
        return found

    def shims(self, host: str) -> list[int]:
        """PIDs of all shims of a host."""
        return [pid for pid in _children(self.inits[host]) if _stat(pid).name == "omview-pod"]

    def criu(self, host: str) -> list[int]:
        """PIDs of all criu that work in pods of a host: of the shim, or of its guardian of pages."""
        mine = [pid for shim in self.shims(host) for pid in _children(shim)]
        return [pid for pid in mine + [pid for guardian in mine for pid in _children(guardian)] if _criu(pid)]

    def _run(self) -> None:
        before = ""
        while not self._stop.wait(PAUSE_S):
            copies = self.look()
            self.looks += 1
            now = " ".join(f"{copy.host}:{copy.pid}:{copy.state}" for copy in copies)
            if now != before:
                self.story.append((time.monotonic(), now))
                before = now
            running = [copy for copy in copies if copy.state == "running"]
            if len({copy.shim for copy in running}) > 1 and self._still(running):
                self.doubles.append(now)

    def _still(self, suspects: list[Copy]) -> bool:
        """They were looked at one after the other: only what still runs at a second look ran all the time between."""
        again = {copy.pid for copy in self.look() if copy.state == "running" and not _about_to_stop(copy.pid)}
        return all(copy.pid in again for copy in suspects)


def _copies(host: str, shim: int) -> list[Copy]:
    stats = {pid: _stat(pid) for pid in _children(shim)}
    # After the states were read: a restore that ends, or a shim that is killed meanwhile, has no running copy.
    criu = next((word for pid in _children(shim) if (word := _criu(pid))), "")
    dying = _stat(shim).exiting  # its whole PID namespace goes with it: nobody there runs his own code any more
    found = []
    for pid, stat in stats.items():
        if stat.name != JOB or stat.state in "ZX":
            continue
        if dying or stat.exiting:
            kind = "dying"
        elif criu == "restore":
            kind = "restoring"
        elif stat.state in "Tt" or _calls_for_its_shim(pid):
            kind = "dumping" if criu else "stopped"
        else:
            kind = "running"
        found.append(Copy(host, shim, pid, kind))
    return found


def _children(pid: int) -> list[int]:
    with suppress(OSError), open(f"/proc/{pid}/task/{pid}/children", encoding="ascii") as file:
        return [int(word) for word in file.read().split()]
    return []


class _Stat(NamedTuple):
    name: str
    state: str
    exiting: bool


def _stat(pid: int) -> _Stat:
    with suppress(OSError), open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
        name, _, rest = file.read().partition("(")[2].rpartition(")")
        fields = rest.split()
        return _Stat(name, fields[0], bool(int(fields[6]) & PF_EXITING))
    return _Stat("", "X", True)


def _calls_for_its_shim(pid: int) -> bool:
    """Whether it is inside an injected system call: traced, with the signal mask that `Agent` sets."""
    with suppress(OSError), open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
        status = file.read()
        return "TracerPid:\t0\n" not in status and "SigBlk:\tfffffffffffbfeff\n" in status
    return False


def _cpu_ns(pid: int) -> int:
    with suppress(OSError), open(f"/proc/{pid}/schedstat", encoding="ascii") as file:
        return int(file.read().split()[0])
    return 0


def _about_to_stop(pid: int) -> bool:
    """Whether it obeys SIGSTOP or SIGKILL before it runs a step of its own: so a restore ends on a busy machine."""
    pending, began_ns = 0, _cpu_ns(pid)
    # A stopped process that its tracer lets go is woken, with no signal pending, and stops again when it gets a core.
    while (now := _stat(pid)).state == "R" and _cpu_ns(pid) - began_ns < _TO_STOP_NS:
        time.sleep(0.001)
    if now.state in "Tt":  # a later look might meet the next injected call
        return True
    with suppress(OSError), open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
        for line in file:
            if line.startswith(("SigPnd:", "ShdPnd:")):
                pending |= int(line.split()[1], 16)
    obeyed = (now := _stat(pid)).exiting or now.state in "TtZX"  # since it was seen; then nothing is pending any more
    return obeyed or bool(pending & (1 << (signal.SIGSTOP - 1) | 1 << (signal.SIGKILL - 1)))


def _criu(pid: int) -> str:
    """What a criu is doing, "dump" or "restore"; "" for any other process.  It may run under a loader of its own."""
    with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
        words = file.read().split(b"\0")
        program = next((n for n, word in enumerate(words[:5]) if os.path.basename(word) == b"criu"), -1)
        return words[program + 1].decode() if 0 <= program < len(words) - 1 else ""
    return ""
