"""Graphics cards: NVIDIA's by its management library, AMD's and Intel's by sysfs.  Blocking."""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Literal

from omcore.common.text import PROGRAM_LIMIT, clean
from omcore.host.linux.proc import read_bytes
from omcore.types import GpuView
from omcore.types.nodes import MOST_GPU_KINDS

MOST = 32
_VENDORS = {"0x1002": "AMD", "0x8086": "Intel"}
_IDLE_FILES = ("gt/gt0/rc6_residency_ms", "power/rc6_residency_ms", "device/tile0/gt0/gtidle/idle_residency_ms")
_NVIDIA_SIGNS = ("proc/driver/nvidia", "dev/dxg")  # the second is WSL's
_LOST = 1 << 30  # the users of a card that does not answer, which makes it the last choice
_SAMPLES_US = 4_000_000  # how far back NVIDIA's samples of processes count


def cuda_devices(chosen: tuple[int, ...] | Literal["auto"], users: Sequence[int] = ()) -> tuple[str, ...]:
    """Return the GPUs that jobs can reserve, numbered as by nvidia-smi: the chosen ones, or all NVIDIA cards.

    `users` is `GpuSensor.nvidia_users`.  Unused cards come first, and among equals those that the engine was given.
    """
    found = range(len(users or _listed_by_driver())) if chosen == "auto" else sorted(set(chosen))
    given, busy = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(","), dict(enumerate(users))
    return tuple(map(str, sorted(found, key=lambda card: (busy.get(card, 0), str(card) not in given))))


def name_of(device: str, names: Sequence[str]) -> str:
    """Return the name of one of the `cuda_devices`, or "".  `names` is `GpuSensor.nvidia_names`."""
    return dict(enumerate(names or _listed_by_driver())).get(int(device), "")


def kinds_of(devices: Sequence[str], names: Sequence[str]) -> tuple[tuple[str, int], ...]:
    """Return `NodeInfo.gpu_kinds` for these `cuda_devices`."""
    known = filter(None, (name_of(device, names) for device in devices))
    return tuple(sorted(Counter(known).items()))[:MOST_GPU_KINDS]


@cache
def _listed_by_driver() -> tuple[str, ...]:
    """Name the cards without NVML, which has not answered yet or is switched off."""
    texts = (_text(card / "information") for card in sorted(Path("/proc/driver/nvidia/gpus").glob("*")))
    return tuple(clean(text.partition("\n")[0].removeprefix("Model:").strip(), PROGRAM_LIMIT) for text in texts)


class GpuSensor:
    """Reads all cards.  Figures that come from counters are unknown at the first reading."""

    def __init__(self, root: str = "/") -> None:
        """`root` is the directory that contains `proc` and `sys`."""
        self._root = Path(root)
        self._nvidia: _Nvidia | None = None
        self.nvidia_processes: dict[int, tuple[int, int]] = {}
        """Percent of one GPU and bytes by PID, as of the last reading.  Other drivers tell that in /proc."""
        self.nvidia_users: tuple[int, ...] = ()
        """How many processes compute on each NVIDIA card, as of the last reading."""
        self.nvidia_names: tuple[str, ...] = ()
        self._counters: dict[Path, tuple[float, int]] = {}

    def read(self, now: float) -> tuple[GpuView, ...]:
        """Return all cards; `now` is monotonic seconds."""
        if not (self._nvidia and self._nvidia.ready) and any((self._root / sign).exists() for sign in _NVIDIA_SIGNS):
            self._nvidia = _Nvidia()
        found = self._nvidia.cards() if self._nvidia else []
        self.nvidia_processes = self._nvidia.processes() if self._nvidia else {}
        self.nvidia_users = self._nvidia.users() if self._nvidia else ()
        self.nvidia_names = self._nvidia.names() if self._nvidia else ()
        for card in sorted(self._root.glob("sys/class/drm/card*")):
            if re.fullmatch(r"card\d+", card.name) and (vendor := _VENDORS.get(_text(card / "device/vendor"))):
                found.append(self._card(card, vendor, now))
        return tuple(found[:MOST])

    def _card(self, card: Path, vendor: str, now: float) -> GpuView:
        device = card / "device"
        name = clean(_text(device / "product_name") or f"{vendor} {card.name}", PROGRAM_LIMIT)
        if _text(device / "power/runtime_status") == "suspended":  # reading more would wake it
            return GpuView(name, 0.0)
        busy: float | None = _number(device / "gpu_busy_percent")
        idle = next((card / name for name in _IDLE_FILES if (card / name).exists()), None)
        if busy is None and idle is not None and (idle_ms := self._rate(idle, now)) is not None:
            busy = max(0.0, 100 - idle_ms / 10)
        chip = next(device.glob("hwmon/hwmon*"), device)
        millidegrees = _number(chip / "temp1_input") or _number(chip / "temp2_input")
        microwatts = _number(chip / "power1_average") or _number(chip / "power1_input")
        power = microwatts or self._rate(chip / "energy1_input", now)
        return GpuView(
            name,
            None if busy is None else min(100.0, float(busy)),
            _number(device / "mem_info_vram_used"),
            _number(device / "mem_info_vram_total"),
            millidegrees / 1000 if millidegrees else None,
            power / 1e6 if power else None,
        )

    def _rate(self, path: Path, now: float) -> float | None:
        """Return how much a counter grew per second since the last reading."""
        value, last = _number(path), self._counters.get(path)
        if value is None:
            return None
        self._counters[path] = now, value
        return (value - last[1]) / (now - last[0]) if last and now > last[0] and value >= last[1] else None


class _Nvidia:
    """Wraps NVML.  Any single call can fail: a card may lack a sensor, or have fallen off the bus."""

    def __init__(self) -> None:
        import pynvml  # imported late: most machines do not need it

        self._nvml = pynvml
        self._call(pynvml.nvmlInit)
        self.ready = self._call(pynvml.nvmlDeviceGetCount) is not None  # else the driver may still be loading

    def _call(self, function: Callable[..., Any], *arguments: object) -> Any:
        try:
            return function(*arguments)
        except self._nvml.NVMLError:
            return None

    def _handles(self) -> list[Any]:
        return [handle for handle in self._by_number() if handle is not None]

    def _by_number(self) -> list[Any]:
        count = self._call(self._nvml.nvmlDeviceGetCount) or 0
        return [self._call(self._nvml.nvmlDeviceGetHandleByIndex, index) for index in range(count)]

    def users(self) -> tuple[int, ...]:
        ask = self._nvml.nvmlDeviceGetComputeRunningProcesses_v3
        return tuple(_LOST if card is None else len(self._call(ask, card) or ()) for card in self._by_number())

    def names(self) -> tuple[str, ...]:
        ask = self._nvml.nvmlDeviceGetName
        found = (None if card is None else self._call(ask, card) for card in self._by_number())
        return tuple(clean(name or "", PROGRAM_LIMIT) for name in found)

    def cards(self) -> list[GpuView]:
        nvml, found = self._nvml, []
        for handle in self._handles():
            use = self._call(nvml.nvmlDeviceGetUtilizationRates, handle)
            memory = self._call(nvml.nvmlDeviceGetMemoryInfo, handle)
            milliwatts = self._call(nvml.nvmlDeviceGetPowerUsage, handle)
            found.append(
                GpuView(
                    clean(self._call(nvml.nvmlDeviceGetName, handle) or "NVIDIA", PROGRAM_LIMIT),
                    min(100.0, float(use.gpu)) if use else None,
                    memory.used if memory else None,
                    memory.total if memory else None,
                    self._call(nvml.nvmlDeviceGetTemperature, handle, nvml.NVML_TEMPERATURE_GPU),
                    milliwatts / 1000 if milliwatts else None,
                )
            )
        return found

    def processes(self) -> dict[int, tuple[int, int]]:
        nvml, since = self._nvml, time.time_ns() // 1000 - _SAMPLES_US
        lists = nvml.nvmlDeviceGetComputeRunningProcesses_v3, nvml.nvmlDeviceGetGraphicsRunningProcesses_v3
        found: dict[int, tuple[int, int]] = {}
        for handle in self._handles():
            sizes = {one.pid: one.usedGpuMemory or 0 for ask in lists for one in self._call(ask, handle) or ()}
            samples = self._call(nvml.nvmlDeviceGetProcessUtilization, handle, since) or ()
            shares = {one.pid: one.smUtil for one in samples}
            for pid, size in sizes.items():
                percent, before = found.get(pid, (0, 0))
                found[pid] = percent + shares.get(pid, 0), before + size
        return found


def _text(path: Path) -> str:
    return (read_bytes(os.fspath(path), 256) or b"").decode("ascii", "replace").strip()


def _number(path: Path) -> int | None:
    text = _text(path)
    return int(text) if text.isdecimal() else None
