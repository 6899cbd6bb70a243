"""Scans this node's process list and reports the changes, while a client is watching.

A scan costs one system call a process, and an open, read and close for each that has run since the last scan.  User
and command line are read when a process is new or runs another program, the user also every minute or so.  The first
scan takes a twentieth of a second longer, so that it has CPU figures already.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping

import msgspec

from omcore.common.text import COMMAND_LIMIT, PROGRAM_LIMIT, clean
from omcore.host.linux import procfs
from omcore.host.linux.proc import PAGE_BYTES, TICKS_PER_S, cpu_ns, owner, read_bytes, tty_name
from omcore.host.linux.procfs import Stat, parse_stat
from omcore.host.sensors.containers import container_of
from omcore.host.sensors.gpus import GpuSensor
from omcore.host.sensors.process_io import Traffic, TrafficSensor
from omcore.language.programs import WITNESS, is_witness
from omcore.types import JobId, ProcKey, ProcView, replace

KERNEL_THREAD = 0x00200000  # PF_KTHREAD
_SAME_CPU = 0.5  # shown without decimals
_SAME_RSS = 0.01
_SAME_RSS_BYTES = 512 * 1024
_REREAD_SCANS = 64
_LOOK_SCANS = 8  # idle processes are still read this often: they can be reniced or lose memory
_IDLE = 0.1  # percent
_TRAFFIC_SCANS = 2  # disks, network and GPUs are read that often
_NO_TRAFFIC = Traffic()
_NOT_IN_STAT = ("user", "command", "job", "root", "container", *Traffic.__struct_fields__)
_TICK_NS = 1_000_000_000 // TICKS_PER_S
_FIRST_S = 0.05  # between the two readings of the first scan


class _Seen(msgspec.Struct):
    """The last reading of one process."""

    path: str
    raw: bytes
    stat: Stat
    used: int  # nanoseconds of CPU until then
    at: int  # when, in monotonic nanoseconds
    view: ProcView
    traffic: Traffic | None = None  # what `view` says of it


def _share(entry: _Seen, used: int, at: int) -> float:
    """Return the percentage of a core since the last reading.

    Tiny values become 0, or rows of idle processes would change all the time.
    """
    share = 100.0 * (used - entry.used) / max(1, at - entry.at)
    return share if share >= _IDLE else 0.0


class ProcessSensor:
    """Keeps the list of all processes and reports what changed.

    Not thread-safe; blocking, about 7 us for a sleeping process, 20 us for a running one.
    """

    def __init__(self, node: int, gpus: GpuSensor | None = None) -> None:
        self._gpus = gpus
        self._traffic = TrafficSensor(gpus)
        self._ran: set[int] = set()  # since the traffic was read
        self._container = container_of(os.getpid())  # if the node itself is a container, rows omit it
        self._node = node
        self._seen: dict[int, _Seen] = {}
        self._roots: Mapping[int, JobId] = {}
        self._jobs: dict[int, tuple[JobId, bool]] = {}
        self._scans = 0
        self.skipped = False
        """The last scan could not read /proc (no descriptors left): figures are those of the one before."""

    def mark(self, roots: Mapping[int, JobId]) -> None:
        """Set the PIDs of jobs' first processes.  From the next scan on all processes below belong to the job."""
        self._roots = dict(roots)

    def full(self) -> tuple[ProcView, ...]:
        """Return all processes as of the last scan."""
        return tuple(seen.view for seen in self._seen.values())

    def forget(self) -> None:
        """Drop the process list when no client is watching.  The next scan reports every process as changed."""
        if self._seen:
            self._traffic = TrafficSensor(self._gpus)
        self._seen.clear()

    def scan(self) -> tuple[tuple[ProcView, ...], tuple[ProcKey, ...]]:
        """Read /proc; return processes that changed visibly, and those that ended."""
        self.skipped = False
        try:
            pids = procfs.pids()
        except OSError:
            self.skipped = True
            return (), ()
        self._scans += 1
        seen = self._seen
        first = not seen
        ended = seen.keys() - set(pids)
        gone = [seen.pop(pid).view.key for pid in ended]
        fresh: list[int] = []
        for pid in pids:
            old = seen.get(pid)
            used, at = cpu_ns(pid), time.monotonic_ns()
            sleeps = old is not None and used == old.used and not old.view.cpu_percent and old.stat.ppid not in ended
            if old is None or not sleeps or (self._scans + pid) % _LOOK_SCANS == 0:
                self._look(pid, old, used, at, gone, fresh)
            else:
                old.at = at
        if first:
            self._measure()
        if first or self._scans % _TRAFFIC_SCANS == 0:
            self._add_traffic(fresh)
        self._jobs = self._job_members()
        return self._changed(fresh), tuple(gone)

    def _add_traffic(self, fresh: list[int]) -> None:
        found = self._traffic.read(time.monotonic(), self._ran, self._seen)
        self._ran = set()
        for pid, entry in self._seen.items():
            traffic = found.get(pid, _NO_TRAFFIC)
            if traffic != entry.traffic:
                entry.traffic, entry.view = traffic, replace(entry.view, **msgspec.structs.asdict(traffic))
                fresh.append(pid)

    def _measure(self) -> None:
        """Read all processes a second time, so that the first list has CPU figures."""
        time.sleep(_FIRST_S)
        for pid, entry in self._seen.items():
            used, at = cpu_ns(pid), time.monotonic_ns()
            if used >= 0:
                entry.view = replace(entry.view, cpu_percent=_share(entry, used, at))
                entry.used, entry.at = used, at
            if entry.view.cpu_percent:
                self._ran.add(pid)

    def _look(self, pid: int, old: _Seen | None, used: int, at: int, gone: list[ProcKey], fresh: list[int]) -> None:
        """Read one process and note what changed."""
        path = old.path if old else f"/proc/{pid}/stat"
        try:
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            self._drop(pid, gone)
            return
        except OSError:
            self.skipped = True
            return
        try:
            raw = os.read(fd, 1024)
            stat = old.stat if old is not None and raw == old.raw else parse_stat(raw)
        except ProcessLookupError:
            self._drop(pid, gone)
            return
        except ValueError:
            return
        finally:
            os.close(fd)
        if used < 0:  # the kernel does not expose this CPU clock
            used = (stat.utime + stat.stime) * _TICK_NS
        if old is not None and old.stat.start != stat.start:  # the PID was used again
            gone.append(old.view.key)
            old = None
        if old is None:
            key = ProcKey(self._node, pid, stat.start)
            entry = self._seen[pid] = _Seen(path, raw, stat, used, at, row_of(key, stat, 0.0))
            self._describe(entry)
            fresh.append(pid)
            return
        cpu = _share(old, used, at)
        if cpu:
            self._ran.add(pid)
        renamed = stat.name != old.stat.name
        old.raw, old.stat, old.used, old.at = raw, stat, used, at
        if renamed or differs(old.view, stat, cpu):
            new = row_of(old.view.key, stat, cpu)
            old.view = replace(new, **{name: getattr(old.view, name) for name in _NOT_IN_STAT})
            fresh.append(pid)
        if renamed:
            self._describe(old)
        elif (self._scans + pid) % _REREAD_SCANS == 0:
            known = old.view
            self._describe(old)
            if old.view != known:
                fresh.append(pid)

    def _drop(self, pid: int, gone: list[ProcKey]) -> None:
        old = self._seen.pop(pid, None)
        if old is not None:
            gone.append(old.view.key)

    def _describe(self, entry: _Seen) -> None:
        """Read user, command line and container."""
        pid, stat = entry.view.key.pid, entry.stat
        command = container = ""
        if not stat.flags & KERNEL_THREAD:
            data = read_bytes(f"/proc/{pid}/cmdline", COMMAND_LIMIT) or b""
            command = data.rstrip(b"\0").replace(b"\0", b" ").decode(errors="surrogateescape")
            if is_witness(stat.name, lambda: read_bytes(f"/proc/{stat.ppid}/cmdline", COMMAND_LIMIT) or b""):
                command = WITNESS
            container = found if (found := container_of(pid)) != self._container else ""
        command = clean(command, COMMAND_LIMIT) or f"[{entry.view.name}]"
        entry.view = replace(entry.view, command=command, user=owner(pid) or entry.view.user, container=container)

    def _job_members(self) -> dict[int, tuple[JobId, bool]]:
        """Return the job of each process: that of the nearest job root above it."""
        if not self._roots:
            return {}
        below: dict[int, list[int]] = {}
        for pid, entry in self._seen.items():
            below.setdefault(entry.stat.ppid, []).append(pid)
        members: dict[int, tuple[JobId, bool]] = {}
        for root, job in self._roots.items():
            if root not in self._seen:
                continue
            members[root] = job, True
            todo = [root]
            for pid in todo:
                for child in below.get(pid, ()):
                    if child not in self._roots:
                        members[child] = job, False
                        todo.append(child)
        return members

    def _changed(self, fresh: list[int]) -> tuple[ProcView, ...]:
        changed = set(fresh)
        for pid, entry in self._seen.items():
            job, root = self._jobs.get(pid, (None, False))
            if entry.view.job != job or entry.view.root != root:
                entry.view = replace(entry.view, job=job, root=root)
                changed.add(pid)
        return tuple(self._seen[pid].view for pid in changed if pid in self._seen)


def differs(view: ProcView, stat: Stat, cpu: float) -> bool:
    """Return whether a new reading of a process differs visibly from its row in the process list."""
    rss = stat.rss_pages * PAGE_BYTES
    return (
        abs(cpu - view.cpu_percent) >= _SAME_CPU
        or (cpu == 0.0) != (view.cpu_percent == 0.0)
        or abs(rss - view.rss_bytes) >= max(_SAME_RSS_BYTES, _SAME_RSS * view.rss_bytes)
        or stat.state != view.state
        or stat.threads != view.threads
        or stat.ppid != view.ppid
        or stat.nice != view.nice
        or int((stat.utime + stat.stime) / TICKS_PER_S) != int(view.cpu_time_s)
    )


def row_of(key: ProcKey, stat: Stat, cpu: float) -> ProcView:
    """Make a row of a process, with user and command line still missing; `cpu` is percent of one core."""
    return ProcView(
        key=key,
        ppid=stat.ppid,
        user="",
        state=stat.state,
        cpu_percent=cpu,
        rss_bytes=stat.rss_pages * PAGE_BYTES,
        cpu_time_s=(stat.utime + stat.stime) / TICKS_PER_S,
        threads=stat.threads,
        name=clean(stat.name, PROGRAM_LIMIT),
        command="",
        tty=tty_name(stat.tty),
        nice=stat.nice,
    )
