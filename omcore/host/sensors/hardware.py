"""Hardware metrics that are read on demand: per-core usage, swap, disk I/O and temperature."""

from __future__ import annotations

from glob import glob
from pathlib import Path

import psutil

from omcore.host.sensors.node_limits import Limits
from omcore.types import HardwareView

CPU_CHIPS = frozenset(("coretemp", "k10temp", "zenpower", "cpu_thermal", "soc_thermal"))
CPU_ZONES = frozenset(("x86_pkg_temp", "cpu-thermal", "cpu_thermal", "soc-thermal", "soc_thermal"))
HOTTEST_C = 150.0
"""A sensor that reports more than this, or a negative temperature, is broken."""


class CoreSensor:
    """How busy each core was since the last reading."""

    def __init__(self) -> None:
        self._seconds: list[tuple[float, float]] = []  # of each core: idle, and in all

    def read(self) -> tuple[float, ...]:
        """Return percent per core; nothing the first time, and when a core came or went."""
        last = self._seconds
        self._seconds = [
            (core.idle + core.iowait, sum(core) - core.guest - core.guest_nice)  # user time includes the guests'
            for core in psutil.cpu_times(percpu=True)
        ]
        if len(last) != len(self._seconds):
            return ()
        spans = (
            (idle - was_idle, total - was) for (idle, total), (was_idle, was) in zip(self._seconds, last, strict=True)
        )
        return tuple(
            round(min(100.0, max(0.0, 100 - 100 * idle / total)), 2) if total > 0 else 0.0 for idle, total in spans
        )


class DiskSensor:
    """Measures the combined read and write rates of all disks."""

    def __init__(self, root: str = "/") -> None:
        """`root` is the directory that contains `sys`."""
        self._disks = {Path(path).parent.name for path in glob(f"{root}/sys/block/*/device")}  # no loops, no volumes
        self._moved: tuple[int, int] | None = None
        self._read_at = 0.0

    def read(self, now: float) -> tuple[float | None, float | None]:
        """Return bytes per second read and written; None the first time, and without disks.

        `now` is monotonic seconds.
        """
        if not self._disks:
            return None, None
        span, self._read_at = now - self._read_at, now
        disks = [
            one for name, one in psutil.disk_io_counters(perdisk=True, nowrap=False).items() if name in self._disks
        ]
        read, written = sum(one.read_bytes for one in disks), sum(one.write_bytes for one in disks)
        last, self._moved = self._moved, (read, written)
        if last is None or span <= 0:
            return None, None
        return max(0, read - last[0]) / span, max(0, written - last[1]) / span


class HardwareSensor:
    """Reads core usage, disk I/O, swap and temperature.  Blocking: some thermometers take milliseconds."""

    def __init__(self, limits: Limits, root: str = "/") -> None:
        """`root` contains `sys`.  Host-wide metrics are omitted if the node is only part of the host."""
        self._root = Path(root)
        self._own_cpu, self._own_memory = limits.cpu == "machine", limits.memory == "machine"
        self._disks = DiskSensor(root)
        self._heat = _thermometers(root)
        self._cores = CoreSensor()

    def read(self, now: float) -> HardwareView:
        """Return the hardware metrics at `now` (monotonic seconds).  The first reading has no rates yet."""
        cores = self._cores.read() if self._own_cpu else ()
        read, written = self._disks.read(now) if self._own_cpu else (None, None)
        used, total = self.swap()
        loads = psutil.getloadavg() if self._own_cpu else ()
        return HardwareView(cores, used, total, read, written, self.temperature(), load_averages=loads)

    def swap(self) -> tuple[int | None, int | None]:
        """Return the bytes of swap in use, and in all."""
        if not self._own_memory:
            return None, None
        swap = psutil.swap_memory()
        return swap.used, swap.total

    def temperature(self) -> float | None:
        """Return the temperature of the hottest CPU sensor, in degrees Celsius."""
        texts = (_text(self._root / path).strip() for path in self._heat)
        found = [int(text) / 1000 for text in texts if text.isdigit()]
        return max((value for value in found if 0 < value < HOTTEST_C), default=None)


def _text(path: Path) -> str:
    try:
        return path.read_text("ascii", "replace")
    except OSError:  # missing in this kernel, or not readable
        return ""


def _thermometers(root: str) -> tuple[str, ...]:
    """Return the files with CPU temperatures.

    psutil would ask all chips.  Some answer slowly, and asking a disk can keep it from spinning down.
    """

    def of(kinds: frozenset[str], names: str, values: str) -> list[str]:
        found: list[str] = []
        for name in sorted(glob(f"{root}/{names}")):
            if Path(name).read_text("ascii", "replace").strip() in kinds:
                found += glob(f"{Path(name).parent}/{values}")
        return [str(Path(path).relative_to(root)) for path in found]

    chips = of(CPU_CHIPS, "sys/class/hwmon/*/name", "temp*_input")
    return tuple(chips or of(CPU_ZONES, "sys/class/thermal/thermal_zone*/type", "temp"))
