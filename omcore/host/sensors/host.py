"""Measures this node's load once a second, for gossip, relative to its cgroup limits if it has any.

The files in /proc are held open from the start, so that an engine which has run out of file descriptors can still
measure.  One sample costs 0.1 to 1 ms of CPU.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection

from omcore.host.linux import procfs
from omcore.host.linux.available_memory import ARCSTATS, available_bytes
from omcore.host.linux.proc import cpu_ticks, tree
from omcore.host.sensors.busy_processes import Unit, units
from omcore.host.sensors.job_trees import JobTrees
from omcore.host.sensors.node_limits import Limits, detect
from omcore.host.sensors.shared_pages import SharedPages
from omcore.host.sensors.task_meter import TaskMeter
from omcore.types import LoadSample

_PROCESSORS = os.cpu_count() or 1
_OURSELVES = 1  # the reader is running while it reads
_SHORT_READ = 3072  # /proc returns a table one page of whole lines at a time; a read this short was the last


class HostSensor:
    """Measures one node.  Not thread-safe; blocking, but well under 2 ms a call."""

    def __init__(self, limits: Limits | None = None, read: Callable[[str], str] | None = None) -> None:
        """`read` replaces file access, to measure another machine's /proc; it returns "" for a missing file."""
        self.limits = limits or detect()
        self.raw_load = 0.0
        """Runnable tasks per effective core over the last interval, not smoothed."""
        self._files: dict[str, int] = {}
        self._meter = TaskMeter()
        self._shared, self._lab_bytes = SharedPages(), 0
        self.trees = JobTrees()
        self._waiting: list[float] = []
        self._smooth: float | None = None
        self._last_now: float | None = None
        self._last_cpu: tuple[float, float] | None = None
        self._last_net: tuple[int, int] | None = None
        self._read = read or self._held
        for path in self._paths() if read is None else ():
            self._hold(path)

    def close(self) -> None:
        """Close the /proc and cgroup files that the sensor keeps open."""
        while self._files:
            os.close(self._files.popitem()[1])

    def tick(self) -> None:
        """Sample the number of tasks that wait for a CPU, in 4 us.  Optional; ten calls a second steady `load`."""
        if self.limits.cpu == "machine":
            running = int(self._read("/proc/loadavg").split()[3].partition("/")[0]) - _OURSELVES
            of_machine = _PROCESSORS if self.limits.cpus else self.limits.cores
            self._waiting.append(max(0.0, running - of_machine) * self.limits.cores / of_machine)

    def sample(self, now: float, own_roots: Collection[int] = (), guest_roots: Collection[int] = ()) -> LoadSample:
        """Measure load, memory and traffic at `now` (monotonic seconds).  The first sample has no rates yet.

        `own_roots` and `guest_roots` are PIDs of jobs whose home is this node or another.  The caller fills in `jobs_*`
        and `speed` of the sample.
        """
        span = now - self._last_now if self._last_now is not None else 0.0
        self.tick()
        self.trees.update([*own_roots, *guest_roots])
        own, guest = ([pid for root in roots for pid in self.trees.pids(root)] for roots in (own_roots, guest_roots))
        used_s = self._meter.measure(self._pids(own, guest), now)
        if self.limits.memory == "namespace":
            self._lab_bytes = self._shared.total({pid: one.rss_bytes for pid, one in self._meter.readings.items()})
        busy = self._busy_cores(span, used_s)
        cores = self.limits.cores
        raw_own = self._meter.runnable(own) / cores
        raw_guest = self._meter.runnable(guest) / cores
        self.raw_load = max(self._runnable(busy) / cores, raw_own + raw_guest)
        load = self._smoothed(self.raw_load)
        part = load / self.raw_load if self.raw_load > 0 else 0.0  # the parts rise as slowly as the whole
        self._last_now = now
        received, sent = self._network(span)
        return LoadSample(
            load=load,
            load_own=raw_own * part,
            load_guest=raw_guest * part,
            cpu_percent=min(100.0, 100.0 * busy / cores),
            wait_percent=self._pressure(self.limits.pressure_path),
            mem_used_bytes=self.memory_used(),
            mem_total_bytes=self.limits.mem_total_bytes,
            cores=cores,
            uptime_s=float(self._read("/proc/uptime").split()[0]),
            net_in_bps=received,
            net_out_bps=sent,
        )

    def _paths(self) -> tuple[str, ...]:
        limits = self.limits
        memory = ("memory.current", "memory.usage_in_bytes", "memory.stat")
        return (
            "/proc/stat",
            "/proc/loadavg",
            "/proc/meminfo",
            ARCSTATS,
            "/proc/uptime",
            # Opened for this process, so it stays the network namespace of the engine.
            "/proc/self/net/dev",
            limits.pressure_path,
            limits.memory_pressure_path,
            limits.cpu_usage_path,
            *(os.path.join(limits.memory_dir, name) for name in memory if limits.memory_dir),
        )

    def _hold(self, path: str) -> None:
        if path and os.path.exists(path):
            self._files[path] = os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def _held(self, path: str) -> str:
        fd = self._files.get(path)
        if fd is None:
            return ""
        try:
            data = chunk = os.pread(fd, 32768, 0)
            while len(chunk) > _SHORT_READ:
                chunk = os.pread(fd, 32768, len(data))
                data += chunk
            return data.decode("ascii", "replace")
        except OSError:  # no PSI in this kernel's configuration; or the control group was removed
            return ""

    # -- load ---------------------------------------------------------------------------------------------

    def _pids(self, own: list[int], guest: list[int]) -> list[int]:
        if self.limits.cpu == "machine" and self.limits.memory != "namespace":
            return own + guest  # only for the split: the machine counts its tasks itself
        if self.limits.cpu_procs_dir:
            return _processes_of(self.limits.cpu_procs_dir)
        try:
            return procfs.pids()
        except OSError:  # no descriptor is left
            return list(self._meter.readings)

    def units(self, root: int) -> tuple[Unit, ...]:
        """Return the processes of a job that are busy in parallel."""
        return units(self._meter.readings, root)

    def runnable_below(self, pid: int) -> float:
        """Return the average of runnable tasks of one process of a job, with all below it."""
        return self._meter.runnable(tree(pid))

    def runnable(self, root: int) -> float:
        """Return the average of runnable tasks of a job at the last sample: the CPU it wants, not what it gets.

        The shim above the job is included, because it moves with the job.
        """
        return self._meter.runnable(self.trees.pids(root))

    def _runnable(self, busy: float) -> float:
        """Return the average of runnable tasks since the last sample.

        A whole machine is never idle while a task waits.  So the figure is the busy cores, known exactly, plus the
        tasks beyond the number of cores, counted now and then.  In a container others compete for the cores; there the
        run time and wait time of each process are added up.
        """
        if self.limits.cpu != "machine":
            ourselves = self._meter.runnable((os.getpid(),))
            return max(0.0, max(self._meter.runnable(), busy) - ourselves)
        waiting = sum(self._waiting) / len(self._waiting)
        self._waiting.clear()
        return busy + waiting

    def _smoothed(self, x: float) -> float:
        """Smooth the load: it falls at once and rises slowly, so that a short peak sends no job away."""
        m = self._smooth
        self._smooth = x if m is None or x <= m else (5 * m + 3 * x) / 8
        return self._smooth

    def _busy_cores(self, span: float, used_s: float) -> float:
        limits = self.limits
        if limits.cpu == "machine":
            busy, total = self._ticks()
            last, self._last_cpu = self._last_cpu, (busy, total)
            if last is None or total <= last[1]:
                return 0.0
            return max(0.0, busy - last[0]) / (total - last[1]) * limits.cores
        if limits.cpu_usage_path:
            used = self._group_cpu_s()
            last, self._last_cpu = self._last_cpu, (used, 0.0)
            used_s = used - last[0] if last is not None else 0.0
        return min(max(0.0, used_s) / span, limits.cores) if span > 0 else 0.0

    def _ticks(self) -> tuple[int, int]:
        """Return the busy and total ticks of the cores that this node may use."""
        text, names = self._read("/proc/stat"), {f"cpu{number}" for number in self.limits.cpus}
        lines = [line for line in text.splitlines() if line.partition(" ")[0] in names] if names else []
        busy, total = zip(*map(cpu_ticks, lines or [text]), strict=True)
        return sum(busy), sum(total)

    def _group_cpu_s(self) -> float:
        text = self._read(self.limits.cpu_usage_path)
        if text.startswith("usage_usec"):
            return int(text.split(None, 2)[1]) / 1e6
        return int(text) / 1e9 if text.strip().isdigit() else 0.0

    def _pressure(self, path: str) -> float | None:
        text = self._read(path)
        return float(text.split("avg10=", 1)[1].split(None, 1)[0]) if "avg10=" in text else None

    def memory_wait(self) -> float | None:
        """Return the percentage of the last 10 s in which a task waited for memory (PSI), or None if unavailable."""
        return self._pressure(self.limits.memory_pressure_path)

    def swap_free(self) -> int:
        """Return the bytes of swap that this node can still use; 0 inside a control group."""
        if self.limits.memory == "cgroup":
            return 0
        _, _, rest = self._read("/proc/meminfo").partition("SwapFree:")
        return int(rest.split(None, 1)[0]) * 1024 if rest else 0

    # -- memory and network -------------------------------------------------------------------------------

    def memory_used(self) -> int:
        """Return the bytes of memory in use on this node: in its cgroup, its host of a lab, or the whole machine."""
        if self.limits.memory == "namespace":
            return self._lab_bytes
        if self.limits.memory == "cgroup":
            return self._group_memory()
        available = available_bytes(self._read("/proc/meminfo"), self._read(ARCSTATS))
        return max(0, self.limits.mem_total_bytes - available)

    def _group_memory(self) -> int:
        """Return the memory of the control group without file pages that can be dropped, as kubelet does."""
        directory = self.limits.memory_dir
        current = self._read(os.path.join(directory, "memory.current"))
        current = current or self._read(os.path.join(directory, "memory.usage_in_bytes"))
        return max(0, int(current or 0) - self._group_figure("inactive_file"))

    def active_cache(self) -> int:
        """Return the bytes of file pages that count as used, although the kernel drops them before it kills."""
        return self._group_figure("active_file") if self.limits.memory == "cgroup" else 0

    def _group_figure(self, name: str) -> int:
        figures = dict(map(str.split, self._read(os.path.join(self.limits.memory_dir, "memory.stat")).splitlines()))
        return int(figures.get(f"total_{name}") or figures.get(name) or 0)

    def _network(self, span: float) -> tuple[float, float]:
        """Return bytes per second in and out of this network namespace, without the loopback."""
        received = sent = 0
        for line in self._read("/proc/self/net/dev").splitlines()[2:]:
            name, _, figures = line.partition(":")
            if name.strip() != "lo":
                f = figures.split()
                received += int(f[0])
                sent += int(f[8])
        last, self._last_net = self._last_net, (received, sent)
        if last is None or span <= 0:
            return 0.0, 0.0
        return max(0, received - last[0]) / span, max(0, sent - last[1]) / span


def _processes_of(directory: str) -> list[int]:
    """Return the PIDs in a control group and all groups below it."""
    found: list[int] = []
    for path, _, files in os.walk(directory):
        if "cgroup.procs" not in files:
            continue
        try:
            with open(os.path.join(path, "cgroup.procs"), "rb") as file:
                found += map(int, file.read().split())
        except OSError:
            continue  # the group was removed, or is threaded
    return found
