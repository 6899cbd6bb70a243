"""What checkpoints cost, for `make bench-checkpoint`: the freeze, the CPU, and the time to resume after a reboot.

python -m tools.bench checkpoint [freeze] [cost] [trap] [trees] [saved] [reboot]    only these
"""

from __future__ import annotations

import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from omcore.setup.lab.record import HostStatus
from tools.bench import saved as bench_saved
from tools.bench import undo_log
from tools.bench.judge import Number
from tools.bench.lab import BARE_IMAGES, OMVIEW, PROGRAMS, PYTHON, Hosts, Part, Unavailable, chosen, hosts, wait_for
from tools.bench.programs.bare_hop import find

LAB, ROUNDS = "bench-checkpoint", 5
PYTHON_MIB = 8
TODAY_ONLY = ("trap",)
FILES = 2000  # as many as a checkpoint looks at


@contextmanager
def directory(files: int = 0) -> Iterator[Path]:
    """Make a working directory that all hosts share.  A checkpoint looks at its files during the freeze."""
    with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place:
        for number in range(files):
            Path(place, str(number)).touch()
        yield Path(place)


@contextmanager
def ticking(made: Hosts, mib: int, on: str = "node1", files: int = 0) -> Iterator[str]:
    """Run a job of this size, all of it random bytes, with a first checkpoint; yield its name."""
    name, ticker = f"{on}-{mib}-{files}", (PYTHON, str(PROGRAMS / "ticker.py"), str(mib - PYTHON_MIB), "0.1")
    options = ("-d", "--name", name, "--on", on, "--checkpoint", "1h", "--keep", "1")
    with directory(files) as place:
        made.on("node1", "env", "-C", str(place), OMVIEW, "run", *options, *ticker)
        wait_for(lambda: "READY" in made.on("node1", OMVIEW, "logs", name), 120)
        made.on("node1", OMVIEW, "checkpoint", name)
        yield name
        made.on("node1", OMVIEW, "kill", name)
        wait_for(lambda: made.on("node1", OMVIEW, "checkpoints", "--json").strip() == "[]")


def freeze_s(made: Hosts, mib: int, files: int = 0) -> float:
    """Return the median time from the order to dump until the job runs again."""
    times: list[float] = []
    with ticking(made, mib, files=files) as name:
        for _ in range(ROUNDS):
            made.on("node1", OMVIEW, "checkpoint", name)
            times.append(json.loads(made.on("node1", OMVIEW, "checkpoints", name, "--json"))[0]["freeze_s"])
    return statistics.median(times)


def bare_freeze_s(made: Hosts, mib: int) -> float:
    """Return the median time that `criu dump --leave-running` takes to write such a job into /dev/shm."""
    script = f'mkdir {BARE_IMAGES}; a=$(date +%s%N); "$@"; echo $(($(date +%s%N) - a)); rm -r {BARE_IMAGES}'
    with directory() as place:
        pid = made.start_bare(place / "log", str(mib - PYTHON_MIB), "0.1")
        dump = (*find(), "dump", "-t", pid, "-D", BARE_IMAGES, "--manage-cgroups=ignore", "--leave-running")
        times = [int(made.on("node1", "sh", "-ec", script, "-", *dump)) / 1e9 for _ in range(ROUNDS)]
        made.on("node1", "kill", pid)
    return statistics.median(times)


def freezes(made: Hosts) -> Iterator[Number]:
    """Measure three sizes in an empty directory, and the smallest among as many files as a checkpoint looks at."""
    took = {}
    for mib in (16, 256, 1024):
        took[mib], bare_s = freeze_s(made, mib), bare_freeze_s(made, mib)
        rival = ("bare CRIU", bare_s) if mib > 16 else None
        yield Number(f"freeze at {mib} MiB", took[mib], None, "s", f"bare CRIU {bare_s:.3f} s", rival=rival)
    crowded_s, why = freeze_s(made, 16, FILES), f"{took[16]:.3f} s in an empty directory"
    yield Number(f"freeze among {FILES:,} files", crowded_s, None, "s", why)


def busy_s(host: HostStatus) -> float:
    """Return the CPU time of a host's engine and jobs so far."""
    for group in host.cgroup:
        if found := re.search(r"usage_usec (\d+)", Path(group, "cpu.stat").read_text()):
            return int(found[1]) / 1e6
    raise Unavailable("the hosts have no control groups of version 2: run this as root")


def costs(made: Hosts) -> Iterator[Number]:
    """What one checkpoint costs the job's node, and each of the two other keepers."""
    used: dict[str, list[list[float]]] = {"whole": [], "changes": []}
    with ticking(made, 400) as name:
        while len(used["whole"]) < 2:
            before = list(map(busy_s, made.status.hosts))
            said = made.on("node1", OMVIEW, "checkpoint", name)
            each = [busy_s(host) - then for host, then in zip(made.status.hosts, before, strict=True)]
            used["changes" if "of changes" in said else "whole"].append(each)
    for kind, rows in used.items():
        runner, *keepers = map(statistics.median, zip(*rows, strict=True))
        why = f"{runner:.2f} s on its node, {max(keepers):.2f} s on each other keeper"
        yield Number(f"400 MiB each 10 minutes, {kind}", runner / 6, None, "% of a core", why, noise=0.02)


def comeback(made: Hosts, node: str, what: str) -> Number:
    """From the rebooted node's engine answering until the job runs."""

    def restored() -> int:
        return made.on("node1", OMVIEW, "audit", "--json").count('"restored"')

    with ticking(made, 16, node):
        before = restored()
        subprocess.run([OMVIEW, "lab", "off", "--name", LAB, node], check=True)
        wait_for(lambda: '"lost"' in made.on("node3", OMVIEW, "nodes", "--json"))
        made.on(node, OMVIEW, "serve", "--daemon")
        began = time.monotonic()
        wait_for(lambda: restored() > before, 60)
        return Number(f"resumes after a reboot of {what}", time.monotonic() - began, None, "s", "16 MiB")


def reboots(made: Hosts) -> Iterator[Number]:
    """Reboot the job's runner, and then its home."""
    yield comeback(made, "node2", "runner")
    yield comeback(made, "node1", "home")


def in_lab(measure: Callable[[Hosts], Iterator[Number]]) -> Iterator[Number]:
    """Measure in a new lab."""
    with hosts(LAB, 3) as made:
        yield from measure(made)


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    known = {
        "freeze": freezes,
        "cost": costs,
        "trap": undo_log.numbers,
        "saved": bench_saved.numbers,
        "reboot": reboots,
    }
    in_labs: dict[str, Part] = {name: partial(in_lab, measure) for name, measure in known.items()}
    return chosen(in_labs | {"trees": undo_log.trees}, sys.argv[1:])
