"""What a long stream through a job costs, beside ssh.  A part of `python -m tools.bench queue`.

The CPU time is that of all processes that take part, less that of the same command with an empty stream.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, Hosts, compile_all, hosts
from tools.bench.parts import ssh_everywhere

BLOCK_BYTES, BLOCKS, ROUNDS = 10_000_000, 40, 3
SCRIPTS = {"output": "{way} cat {files} </dev/null | wc -c", "input": "cat {files} | {way} wc -c"}
GOALS = {"at home": 1.5, "on another node": 2.5}


def _cost(made: Hosts, clock: CpuClock, script: str, way: str, block: Path) -> tuple[float, float]:
    """Return the CPU seconds for each GB, and MB/s."""

    def measure(blocks: int) -> tuple[float, float]:
        line, said = script.format(way=way, files=" ".join(["/dev/null", *[str(block)] * blocks])), list[str]()
        began = time.monotonic()
        cpu_s = clock.during(lambda: said.append(made.on("node1", "sh", "-c", line)))
        if int(said[0]) != blocks * BLOCK_BYTES:
            raise SystemExit(f"{said[0].strip()} bytes came through: {way}")
        return cpu_s, time.monotonic() - began

    empty, full = (min(measure(blocks) for _ in range(ROUNDS)) for blocks in (0, BLOCKS))
    size = BLOCKS * BLOCK_BYTES
    return (full[0] - empty[0]) / size * 1e9, size / max(1e-3, full[1] - empty[1]) / 1e6


def streams() -> Iterator[Number]:
    """Random bytes through a pipe out of a job, and into one."""
    compile_all()
    clock = CpuClock()
    with (
        tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place,
        hosts(f"bench-streams-{os.getpid()}", 2) as made,
        ssh_everywhere(made) as ssh,
    ):
        (block := Path(place, "block")).write_bytes(os.urandom(BLOCK_BYTES))
        ways = dict(zip(GOALS, (f"{OMVIEW} run --", f"{OMVIEW} run --on node2 --"), strict=True))
        for name, script in SCRIPTS.items():
            ssh_s, ssh_speed = _cost(made, clock, script, f"{ssh} {made.status.hosts[1].address}", block)
            for where, way in ways.items():
                cpu_s, speed = _cost(made, clock, script, way, block)
                why = f"{cpu_s:.1f} s for each GB, {speed:.0f} MB/s; ssh {ssh_s:.1f} s, {ssh_speed:.0f} MB/s"
                yield Number(f"CPU for a job's {name} {where}", cpu_s / ssh_s, GOALS[where], "x ssh", why)
