"""What the queue costs and gains, beside its rivals.  `python -m tools.bench queue [PART...]`."""

from __future__ import annotations

import json
import math
import subprocess
import sys
import time

import psutil

from tools.bench import commands
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, Hosts, Part, chosen, hosts, wait_for
from tools.bench.lists import long, trivial, wide
from tools.bench.slurm import single
from tools.bench.streams import streams

LAB, MIB = "bench-queue", 1 << 20
WAITING = 100_000
MIXED, MIXED_S = (20, 100, 250), 15
SPIN = "while :; do :; done"
SHELLS = ("sh", "bash", "zsh")
FROM_BASH = ("bash", "-c", '"$@"; exit', "-")  # a list runs with the shell that has started it


def _submit(made: Hosts, name: str, line: str, count: int, *options: str) -> None:
    words = made.words("node1", *FROM_BASH, OMVIEW, "run", "-d", "--name", name, "--each", "-", *options)
    lines = "".join(f"{line} {number}\n" for number in range(count))
    subprocess.run(words, input=lines, text=True, stdout=subprocess.DEVNULL, check=True)


def waiting() -> list[Number]:
    """A long list behind jobs that hold all cores."""

    def idle_percent() -> float:
        time.sleep(3)
        before = sum(engine.cpu_times()[:2])
        time.sleep(20)
        return float(sum(engine.cpu_times()[:2]) - before) / 20 * 100

    with hosts(LAB, 3, 1.0) as made:
        engine = psutil.Process(made.status.hosts[0].engine_pid)
        _submit(made, "full", "sleep 600", 3)
        idle, size, began = idle_percent(), engine.memory_info().rss, time.monotonic()
        _submit(made, "list", "/bin/true", WAITING)
        took_s, busy = time.monotonic() - began, idle_percent()
        return [
            Number(f"accepting {WAITING:,} tasks", took_s, None, "s", "with the start of the command"),
            Number("  more memory in the engine", (engine.memory_info().rss - size) / MIB, 50.0, "MiB", ""),
            Number("  its CPU while they wait", busy, idle + 0.2, "% of a core", f"{idle:.2f} % before"),
        ]


def mixed() -> list[Number]:
    """Eight tasks each of three sizes, on three hosts with two cores and 600 MiB."""
    with hosts(LAB, 3, 2.0, memory_bytes=600 * MIB) as made:
        for size in MIXED:
            program = f"import signal; signal.signal(14, lambda *_: 0); signal.alarm({MIXED_S})"
            program += f"; held = bytes([1]) * ({size - 8} << 20); signal.pause()"
            _submit(made, f"m{size}", f"{PYTHON} -Sc '{program}'", 8, "--mem", f"{size}M")
        subprocess.run(made.words("node1", OMVIEW, "wait", *(f"m{size}" for size in MIXED)), check=False)
        tasks = [one for size in MIXED for one in json.loads(made.on("node1", OMVIEW, "tasks", "--json", f"m{size}"))]
    took_s = max(one["started"] + one["took_s"] for one in tasks) - min(one["started"] for one in tasks)
    best_s = math.ceil(len(tasks) / 6) * MIXED_S
    return [
        Number("24 mixed tasks", took_s / best_s, 1.15, "x the best", f"{took_s:.1f} s; the best packing {best_s} s"),
        Number("  killed", sum(one["status"] != 0 or one["runs"] > 1 for one in tasks), 0, "tasks", ""),
    ]


def owner() -> list[Number]:
    """Two busy guests, when a program of the machine's owner begins to compute."""
    with hosts(LAB, 2, 2.0) as made:
        made.on("node1", OMVIEW, "node", "node2", "lend", "idle")
        _submit(made, "guest", f"{SPIN} #", 2, "--on", "node2")
        wait_for(lambda: "2 running" in made.on("node1", OMVIEW, "jobs"))
        words = made.words("node2", "sh", "-c", f"read x; timeout 6 sh -c '{SPIN}'")
        with subprocess.Popen(words, stdin=subprocess.PIPE) as program:
            time.sleep(4)
            on_host = psutil.Process(made.status.hosts[1].pid).children(recursive=True)
            guests = [one for one in on_host if one.name() in SHELLS and one.status() == psutil.STATUS_RUNNING]
            if len(guests) != 2 or program.stdin is None:
                raise SystemExit("the guests do not compute")
            program.stdin.close()
            began = time.monotonic()
            wait_for(lambda: all(one.status() == psutil.STATUS_STOPPED for one in guests))
            took_s, before = time.monotonic() - began, sum(sum(one.cpu_times()[:2]) for one in guests)
            time.sleep(4)
            used = (sum(sum(one.cpu_times()[:2]) for one in guests) - before) / 4 * 100
    return [
        Number("guests yield to the owner after", took_s, None, "s", "by load, the slowest sign"),
        Number("  their CPU then", used, 5.0, "% of a core", ""),
    ]


PARTS: dict[str, Part] = {
    "single": single,
    "streams": streams,
    "ends": commands.ends,
    "logs": commands.logs,
    "array": commands.array,
    "waiting": waiting,
    "mixed": mixed,
    "owner": owner,
    "trivial": trivial,
    "long": long,
    "wide": wide,
}


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    return chosen(PARTS, sys.argv[1:])
