"""`make bench-keys`: how long a key takes to the screen on screen 3, with 2,000 processes and with 100,000.

The app runs in a terminal of its own, with invented processes of which a part changes each second.  For each key the
table has the median time until the last byte of the picture came, the worst, and the CPU time that went into it.
Beside 2,000 stands htop, with as many real processes that sleep.
python -m tools.bench keys [COUNT ...]      only so many processes
"""

from __future__ import annotations

import argparse
import asyncio
import fcntl
import os
import pty
import select
import shutil
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from random import Random

from omcore.types import ProcDelta, ProcKey, ProcView, replace
from tests.support import demo
from tools.bench.judge import Number
from tools.bench.lab import Part

COUNTS = 2_000, 100_000  # processes
KEYS = {
    "down": "j",
    "page": "\x1b[6~",
    "order": "o",
    "tree": "t",
    "group": "g",
    "filter": "/cpu>5\r\x1b",
    "tag": " ",
}
HTOP_KEYS = {"down": "\x1bOB", "page": "\x1b[6~", "order": "I", "tree": "t", "tag": " "}
TIMES = 8
QUIET_S = 0.06  # so long without a byte: the picture is done
SIZE = (50, 160)


def crowd(count: int) -> tuple[ProcView, ...]:
    """Processes of four nodes, in trees, most of them idle."""
    chance, some = Random(3), demo.processes()
    made = list(some)
    for number in range(len(some), count):
        proc, pid = some[number % len(some)], 40_000 + number
        cpu = chance.choice((0.0, 0.0, 0.0, 0.4, 3.0, 40.0))
        parent = pid - chance.randrange(1, 40)
        made.append(
            replace(proc, key=ProcKey(proc.key.node, pid, pid), ppid=parent, cpu_percent=cpu, job=None, root=False)
        )
    return tuple(made)


class CrowdClient(demo.DemoClient):
    """Each second a twentieth of the processes has other figures."""

    async def processes(self, nodes: tuple[int, ...] = (), once: bool = False) -> AsyncIterator[ProcDelta]:
        """All, then what changed."""
        asked, chance = nodes or (1, 2, 3, 4), Random(5)
        here = [proc for proc in self.procs if proc.key.node in asked]
        yield ProcDelta(asked, tuple(here), full=True)
        while True:
            await asyncio.sleep(1.0)
            some = chance.sample(here, max(1, len(here) // 20))
            yield ProcDelta(asked, tuple(replace(proc, cpu_percent=chance.random() * 50) for proc in some))


def show(count: int) -> None:
    """The app itself."""
    from omview.app import OmView, run_app

    run_app(OmView(CrowdClient(procs=crowd(count)), theme="om-night"))


def cpu_ns(pid: int) -> int:
    """CPU time of all threads of a process so far."""
    total = 0
    for thread in os.listdir(f"/proc/{pid}/task"):
        with suppress(OSError), open(f"/proc/{pid}/task/{thread}/schedstat") as file:
            total += int(file.read().split()[0])
    return total


def pump(fd: int, quiet_s: float, first_s: float) -> float | None:
    """Read until nothing comes for a while, or for too long; when the last byte came."""
    last, end = None, time.monotonic() + first_s
    while time.monotonic() < end and select.select([fd], [], [], first_s if last is None else quiet_s)[0]:
        os.read(fd, 1 << 16)
        last = time.monotonic()
    return last


def measure(command: list[str], keys: dict[str, str], count: int) -> dict[str, tuple[float, float, float]]:
    """For each key the median and the most seconds to the screen, and the median of CPU."""
    pid, fd = pty.fork()
    if pid == 0:
        os.environ.update(TERM="xterm-256color", COLORTERM="truecolor", LANG="C.UTF-8")
        os.execvp(command[0], command)
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("HHHH", *SIZE, 0, 0))
    found = {}
    try:
        pump(fd, 0.7, 20.0)
        os.write(fd, b"3")
        pump(fd, 0.7, 4.0 if count < 10_000 else 15.0)
        for name, key in keys.items():
            took, worked = [], []
            for _ in range(TIMES):
                pump(fd, QUIET_S, QUIET_S)
                before, begun = cpu_ns(pid), time.monotonic()
                os.write(fd, key.encode())
                last = pump(fd, QUIET_S, 10.0)
                presses = len(key) if key.startswith("/") else 1
                if last is not None:
                    took.append((last - begun) / presses)
                    worked.append((cpu_ns(pid) - before) / 1e9 / presses)
            found[name] = statistics.median(took), max(took), statistics.median(worked)
    finally:
        os.kill(pid, signal.SIGKILL)
        os.close(fd)
        os.waitpid(pid, 0)
    return found


def htop(count: int) -> dict[str, tuple[float, float, float]]:
    """Measure htop with so many processes."""
    with ExitStack() as sleepers:
        for _ in range(count):
            sleepers.callback(sleepers.enter_context(subprocess.Popen(["sleep", "600"])).kill)
        settings = sleepers.enter_context(tempfile.TemporaryDirectory())
        return measure(["env", f"HTOPRC={settings}/htoprc", "htop", "-d", "10"], HTOP_KEYS, count)


def delays(count: int) -> Iterator[Number]:
    """Time each key among so many processes."""
    theirs = htop(count) if count <= min(COUNTS) and shutil.which("htop") else {}
    ours = measure([sys.executable, "-c", f"from {__name__} import show; show({count})"], KEYS, count)
    for name, (took, worst, worked) in ours.items():
        note = f"worst {worst * 1000:.0f} ms, CPU {worked * 1000:.0f} ms"
        if name in theirs:
            note += f"; htop {theirs[name][0] * 1000:.0f} ms, worst {theirs[name][1] * 1000:.0f} ms"
        yield Number(f"{name}, {count:,} processes", took * 1000, None, "ms", note)


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("counts", nargs="*", type=int, default=COUNTS, metavar="COUNT")
    return {str(count): partial(delays, count) for count in parser.parse_args().counts}
