"""The parts `drain` and `crowded` of `make bench-spread`.

In `drain`, the same busy jobs leave a host, by a drain and with bare CRIU.
Bare CRIU stops them all at once, while those of a drain keep computing until their turn.  So the two are compared by
their bytes and their CPU time, and not by the time until the last has left.
"""

from __future__ import annotations

import json
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psutil

from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PROGRAMS, PYTHON, Hosts, hosts, wait_for

LAB, JOBS, JOB_MIB = "bench-drain", 10, 64
TICKER = (str(JOB_MIB), "0.005")  # each rewrites up to 12 MiB a second, and all ten leave most of a core free
CALM_S = 5.0  # twice between two plans of one host, so that it has forgotten its survey
CROWD, CROWD_GOAL, SLEEPERS, CROWD_ROUNDS = 40_000, 1.5, 25, 5
# Half are in /tmp itself, and half in directories of a hundred.
MAKES_CROWD = f"""
import os
for number in range({CROWD}):
    os.makedirs(directory := f"/tmp/crowd{{number // 200}}" if number % 2 else "/tmp", exist_ok=True)
    os.mknod(f"{{directory}}/file{{number}}")
"""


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


def crowded() -> list[Number]:
    """Measure a drain's plan and a freeze on a host with many old files in /tmp, and in turn on one without."""
    clock = CpuClock()
    with hosts(LAB, 3) as made:
        made.on("node2", PYTHON, "-c", MAKES_CROWD)
        plans: dict[str, list[float]] = {"node1": [], "node2": []}
        freezes: dict[str, list[float]] = {"node1": [], "node2": []}
        for node in plans:
            starts = f"for n in $(seq {SLEEPERS}); do {OMVIEW} run --detach --name {node}-$n -- sleep 3600; done"
            made.on(node, "sh", "-ec", starts)
        for _ in range(CROWD_ROUNDS):
            for node, costs in plans.items():
                plan = partial(made.on, node, OMVIEW, "drain", node, "--dry-run")
                costs.append(clock.added_by(plan, calm_s=CALM_S))
        for number in range(1, 2 * CROWD_ROUNDS + 1):
            for node, times in freezes.items():
                said = made.on(node, OMVIEW, "migrate", "--json", f"{node}-{number}", "node3")
                times.append(json.loads(said)["freeze_s"])

    def ratio(what: str, found: dict[str, list[float]], unit: str) -> Number:
        empty, full = map(statistics.median, found.values())
        return Number(f"{what} with {CROWD} files in /tmp", full / empty, CROWD_GOAL, unit, f"{empty:.3f} s without")

    return [ratio(f"plan for {SLEEPERS} jobs", plans, "x CPU"), ratio("freeze", freezes, "x time")]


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
