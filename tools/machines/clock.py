"""The clocks of the machines run slower than ours.

An emulated processor is twenty to a hundred times slower than a real one.  In real time it would spend much of its
power on what happens every second, and timeouts would depend on how busy this host is.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

SLOWER = float(os.environ.get("SLOWER") or 4)


def environment() -> dict[str, str]:
    """That of QEMU.  libfaketime slows all its timers, and the kernel measures its processor against those."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    slowed = {"LD_PRELOAD": str(library), "FAKETIME": f"+0 x{1 / SLOWER}", "FAKETIME_DONT_FAKE_MONOTONIC": "0"}
    return os.environ | slowed


def date(since: float) -> str:
    """What a clock shows now that was right at this time, as QEMU's option -rtc takes it."""
    return time.strftime("%FT%T", time.gmtime(since + (time.time() - since) / SLOWER))


def monotonic() -> float:
    """Seconds as the machines count them."""
    return time.monotonic() / SLOWER
