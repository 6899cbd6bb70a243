"""Shows a job its deputies under the names, command lines, CPU times and memory of their parts.

A deputy has all that in place of an environment, so it moves with the job: first its usage, which a worker keeps up to
date, then its name, then its words.  Only the pod's /proc is edited (`stat_files.py`).  Engines and CRIU see
the deputy as it is.
"""

from __future__ import annotations

import contextlib
import os

from omcore.capture import failures, pod_processes
from omcore.capture.kinds.proc_view import start_times, stat_files
from omcore.capture.kinds.time.cpu import ancestors
from omcore.capture.temp_files.home_search import DEPUTY
from omcore.host.linux import procfs

NAME = os.path.basename(DEPUTY)
_USAGE_BYTES = 127  # as in host/injected/calls.c
_DAEMONS = b"daemons "
_MOST_COMMAND_BYTES = 16 << 10
_TIMES, _SIZE, _RESIDENT = stat_files.TIMES, 23, 24  # fields of proc_pid_stat(5)
_ENDS = 2  # in place of whether it runs: see `end` in host/injected/deputy.c
_PAGE = os.sysconf("SC_PAGE_SIZE")


def usage(found: procfs.Stat, earlier_ticks: list[int]) -> bytes:
    """Return what a deputy is to show of a process: whether it runs, four CPU times, its size and its memory."""
    times = (found.field(field) + earlier for field, earlier in zip(_TIMES, earlier_ticks, strict=True))
    numbers = found.state == "R", *times, found.field(_SIZE), found.field(_RESIDENT)
    return b" ".join(b"%d" % one for one in numbers).ljust(_USAGE_BYTES)


def environment(pid: int) -> list[bytes]:
    """Return the environment of the deputy for a process; raises OSError."""
    found = procfs.stat(pid)
    words = procfs.read(pid, "cmdline")[:_MOST_COMMAND_BYTES].removesuffix(b"\0").split(b"\0")
    return [usage(found, [0] * len(_TIMES)), os.fsencode(found.name), *words]


def as_they_are(pids: list[int]) -> list[procfs.Stat]:
    """Return the kernel's own stat of the first thread of each of these processes that still exists."""
    found = []
    for pid in pids:
        try:
            found.append(procfs.stat(f"{pid}/task/{pid}"))
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def of_heir(worker: int, daemons: str) -> bytes:
    """Return what the deputy of an ended worker's rest has in place of a usage.  `daemons`: if it has nothing else."""
    return (b"i%d;%b" % (worker, (_DAEMONS + daemons.encode()) * bool(daemons)))[:_USAGE_BYTES].ljust(_USAGE_BYTES)


def _usages(pids: list[int]) -> dict[int, bytes]:
    found = {}
    for task in as_they_are(pids):
        with contextlib.suppress(OSError):  # it has ended
            if task.name == NAME:
                found[task.pid] = procfs.read(task.pid, "environ")[:_USAGE_BYTES]
    return found


def heirs() -> dict[int, int]:
    """Return the deputies of what workers have left running, by the PIDs of those workers; see `calls.c`."""
    workers = {pid: own[1:].partition(b";")[0] for pid, own in _usages(pod_processes.pids()).items() if own[:1] == b"i"}
    return {int(worker): pid for pid, worker in workers.items() if worker.isdigit()}


def among(pids: list[int]) -> dict[int, str]:
    """Return the deputies among these processes.  One that stands for nothing but daemons has their names."""
    named = {pid: own.partition(b";" + _DAEMONS)[2] if own[:1] == b"i" else b"" for pid, own in _usages(pids).items()}
    return {pid: names.decode(errors="replace").strip() for pid, names in named.items()}


def prepare(root: int, pids: list[int]) -> None:
    """Get ready to `show` these processes of the job at `root`.  Only PID 1 can do that."""
    try:
        for pid, start in start_times.as_seen(root, pids).starts:
            if pid in pids:
                stat_files.edit(pid, _Looks(pid, start).edited)
    except OSError as error:  # leases may be switched off
        failures.log(f"deputies keep their own name: {error}")


def show(pid: int) -> None:
    """Let the job see this process as its part, from the moment at which it is a deputy."""
    try:
        stat_files.mount_edited(pid)
    except OSError as error:
        failures.log(f"deputy {pid} keeps its own name: {error}")


def show_all(root: int, found: list[procfs.Stat]) -> None:
    """Let the job see all deputies among these processes as their parts."""
    if deputies := [task.pid for task in found if task.name == NAME and not task.ended]:
        prepare(root, deputies)
        for pid in deputies:
            show(pid)


class _Looks:
    """Edits the files of one deputy.  `start`: its start time by the job's clock."""

    def __init__(self, pid: int, start: int) -> None:
        self._pid, self._start = pid, start
        self._known: list[bytes] = []  # a zombie has no environment

    def edited(self, name: str, real: bytes) -> bytes:
        own = f"{self._pid}/task/{self._pid}"
        try:
            if procfs.stat(own).name == NAME and (text := procfs.read(own, "environ"))[:1].isdigit():
                self._known = text.split(b"\0", 2)
        except OSError:
            pass  # it has ended
        try:
            numbers, program, command = self._known
            runs, *times, size, resident = map(int, numbers.split())
        except ValueError:
            return stat_files.with_fields(real, {stat_files.START: self._start}) if name == "stat" else real
        if name == "stat":
            if runs == _ENDS:
                ancestors.credit(procfs.parse_stat(real), times, resident * _PAGE >> 10)
            fields = dict(zip(_TIMES, times, strict=False))
            fields |= {stat_files.START: self._start, _SIZE: size, _RESIDENT: resident}
            line = stat_files.with_fields(real, fields).replace(b") S ", b") R " if runs else b") S ")
            return line.replace(NAME.encode(), program, 1)
        if name == "status":
            return _status(real, program, bool(runs), size >> 10, resident * _PAGE >> 10)
        if name == "statm":
            return b"%d %d %b" % (size // _PAGE, resident, real.split(b" ", 2)[2])
        return program + b"\n" if name == "comm" else real and command


def _status(real: bytes, program: bytes, runs: bool, size_kib: int, resident_kib: int) -> bytes:
    shown = {b"Name": program.replace(b"\n", b"\\n")}
    shown |= dict.fromkeys((b"VmPeak", b"VmSize"), b"%8d kB" % size_kib)
    shown |= dict.fromkeys((b"VmHWM", b"VmRSS"), b"%8d kB" % resident_kib)
    lines = real.replace(b"S (sleeping)", b"R (running)") if runs else real
    rows = (line.partition(b":\t") for line in lines.split(b"\n"))
    return b"\n".join(name + colon + shown.get(name, value) for name, colon, value in rows)
