"""The part `drain` of `make bench-spread`: the same busy jobs leave a host, by a drain and with bare CRIU.

Bare CRIU stops them all at once, while those of a drain keep computing until their turn.  So the two are compared by
their bytes and their CPU time, and not by the time until the last has left.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import psutil

from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PROGRAMS, PYTHON, Hosts, hosts, wait_for

LAB, JOBS, JOB_MIB = "bench-drain", 10, 64
TICKER = (str(JOB_MIB), "0.005")  # each rewrites up to 12 MiB a second, and all ten leave most of a core free


@dataclass(frozen=True, slots=True)
class _Cost:
    took_s: float
    cpu_s: float
    sent: float  # in times of the jobs' memory


def drain() -> list[Number]:
    """Measure both."""
    clock = CpuClock()
    with hosts(LAB, 2) as made:
        for number in range(JOBS):
            ticker = PYTHON, str(PROGRAMS / "ticker.py"), *TICKER
            made.on("node1", OMVIEW, "run", "--detach", "--name", f"t{number}", "--", *ticker)
        for number in range(JOBS):
            wait_for(lambda n=number: "READY" in made.on("node1", OMVIEW, "logs", f"t{n}"), 120)  # type: ignore[misc]
        ours = _cost(made, clock, lambda: _drain(made))
    with hosts(LAB, 2) as made, tempfile.TemporaryDirectory(dir=Path.home()) as room:
        pids = [made.start_bare(Path(room, f"bare{number}.log"), *TICKER) for number in range(JOBS)]
        bare = _cost(made, clock, lambda: made.bare_hop(0, pids))
    return [
        Number(f"drain of {JOBS} jobs of {JOB_MIB} MiB", ours.took_s, None, "s", "they compute meanwhile"),
        Number("  bytes that it sends", ours.sent, 1.1, "x memory", f"bare CRIU {bare.sent:.2f} x"),
        Number("  CPU for each job", ours.cpu_s / JOBS, None, "s of CPU", f"bare CRIU {bare.cpu_s / JOBS:.2f} s"),
    ]


def _drain(made: Hosts) -> None:
    found = json.loads(made.on("node1", OMVIEW, "drain", "node1", "--json"))
    if not found["empty"] or sum(job["state"] == "left" for job in found["jobs"]) != JOBS:
        raise SystemExit(f"not drained: {found}")


def _cost(made: Hosts, clock: CpuClock, empty: Callable[[], object]) -> _Cost:
    """Return what it costs to `empty` node1, with the start of the commands that do it."""
    times = []

    def timed() -> None:
        times.append(time.monotonic())
        empty()
        times.append(time.monotonic())

    host = psutil.Process(made.status.hosts[0].pid)
    jobs = [one for one in host.children(recursive=True) if str(PROGRAMS / "ticker.py") in one.cmdline()]
    private_bytes = sum(one.memory_info().rss - one.memory_info().shared for one in jobs)
    before = _sent_bytes(made)
    cpu_s = clock.added_by(timed)
    return _Cost(times[1] - times[0], cpu_s, (_sent_bytes(made) - before) / private_bytes)


def _sent_bytes(made: Hosts) -> int:
    rows = Path(f"/proc/{made.status.hosts[0].engine_pid}/net/dev").read_text().splitlines()
    return next(int(row.split()[9]) for row in rows if row.split()[0] == "eth0:")
