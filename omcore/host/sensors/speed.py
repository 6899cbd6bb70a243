"""How fast one core of this machine is, measured once: 1.0 is the standard core.

The test computes with large numbers, which stay in the caches and keep a core busy.  Only the CPU time of this thread
counts, so other programs or a limited control group do not make the core look slower.  The best of several short runs
is taken.
"""

from __future__ import annotations

import logging
import time
from pathlib import Path

import msgspec

from omcore.errors import RemoteProtocolError
from omcore.protocol.codec import from_json, to_json

log = logging.getLogger(__name__)

FILE = "speed.json"
YARDSTICK = 1  # increment whenever a change makes older measurements incomparable
STANDARD = 900.0  # rounds a second on the standard core
ROUNDS, LOOKS = 20, 6  # about a tenth of a second in all
_BASE, _EXPONENT, _MODULUS = 3, (1 << 512) - 1, (1 << 1024) - 105
_LEAST, _MOST = 0.01, 100.0


class Measured(msgspec.Struct, frozen=True):
    """A measured speed and the CPU that it belongs to."""

    cpu: str
    yardstick: int
    speed: float


def measure() -> float:
    """Return the speed of one core, to two digits; takes about a tenth of a second of CPU time."""
    shortest = min(_look() for _ in range(LOOKS))
    speed = ROUNDS / shortest / STANDARD if shortest > 0 else 1.0
    return min(_MOST, max(_LEAST, float(f"{speed:.2g}")))


def known_speed(state: Path) -> float:
    """Return the speed stored for this CPU, or measure and store it."""
    path, cpu = state / FILE, _cpu()
    try:
        found = from_json(path.read_bytes(), Measured)
        if (found.cpu, found.yardstick) == (cpu, YARDSTICK) and _LEAST <= found.speed <= _MOST:
            return found.speed
    except OSError, RemoteProtocolError:
        pass  # the first time, or damaged: measured again
    speed = measure()
    try:
        path.write_bytes(to_json(Measured(cpu, YARDSTICK, speed)))
    except OSError as error:
        log.warning("speed not written down path=%s error=%s", path, error)
    return speed


def _look() -> float:
    began = time.thread_time()
    for _ in range(ROUNDS):
        pow(_BASE, _EXPONENT, _MODULUS)
    return time.thread_time() - began


def _cpu() -> str:
    try:
        with open("/proc/cpuinfo", encoding="utf-8", errors="replace") as file:
            names = (line.partition(":")[2].strip() for line in file if line.startswith(("model name", "CPU part")))
            return next(names, "")
    except OSError:
        return ""
