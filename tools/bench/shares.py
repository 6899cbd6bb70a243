"""`make bench-shares`: what one user can do to another on an engine for all users, and what jobs leave in it.

python -m tools.bench shares [abuse] [short] [sleeping]
"""

from __future__ import annotations

import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from omcore.pods.control import guest_limits
from tests.support.lab.all_users import shared_lab
from tools.bench.judge import Number
from tools.bench.lab import Part, chosen, wait_for

ROUNDS = 7
SHORT, SLEEPING = 10_000, 500
SETTLE_S, IDLE_S = 15.0, 60.0  # some work is done once a minute
METRICS = 'metrics = "127.0.0.1:9633"'
_SCRAPE = "import urllib.request as r\nwhile 1: r.urlopen('http://127.0.0.1:9633/metrics/cluster').read()"
ABUSES = {
    "rules": f"while :; do omview alerts 'jobs name=n[1-4000]{'*a' * 150} -> notify'; done",
    "lists": "while :; do omview ps --json; done",
    "output": "omview run --on node2 -- yes",
    "short jobs": "yes true | head -100000 | omview run --each - -j 20",
    "moves": "omview run -d --name m$$ -- sleep 9999; while :; do omview migrate m$$ 2; omview migrate m$$ 1; done",
    "checkpoints": "omview run -d --name c$$ --checkpoint 1h -- sleep 9999; while :; do omview checkpoint c$$; done",
    "scrapes": f'python -c "{_SCRAPE}"',
}
"""bob runs four of each at a time."""
_TIMED = "a=$(date +%s%N); omview jobs >/dev/null; echo $(($(date +%s%N) - a))"


def abuse(lab: Any) -> Iterator[Number]:
    """ana lists and moves, beside each of bob's loops."""
    lab.type("ana", "omview run -d --name hers -- sleep 9999")
    called_lost: set[str] = set()

    def judged(what: str, alone: tuple[float, float]) -> Iterator[Number]:
        listing, freeze = _ana(lab)
        called_lost.update(by for by in ("node1", "node2") if "lost" in dict(lab.events("root", by)))
        yield Number(f"{what}: jobs", listing, None, "s", f"the slowest answer; {alone[0]:.2f} just before bob began")
        yield Number(f"{what}: freeze", freeze, 2 * alone[1], "s", "twice the median just before bob began")

    with _own_slice() as group:
        for what, script in ABUSES.items():
            alone = _ana(lab)  # each time, because a machine's speed drifts
            words = lab.words("bob", f"set +e; {script}", first=f"echo 0 >{group}/cgroup.procs")
            null = subprocess.DEVNULL
            loops = [subprocess.Popen(words, stdin=null, stdout=null, stderr=null) for _ in range(4)]
            try:
                time.sleep(3)
                yield from judged(what, alone)
                if any(loop.poll() is not None for loop in loops):
                    raise SystemExit(f"bob's loop of {what} has ended")
            finally:
                for node in ("node1", "node2"):  # each host has its own processes
                    lab.type("root", "while pkill -KILL -u bob -r R,S,D,T,t; do sleep 1; done", node)
                for loop in loops:
                    loop.wait()
    alone = _ana(lab)
    lab.type("bob", "mkdir /tmp/his; cd /tmp/his; seq 100000 | xargs touch")
    yield from judged("files in /tmp", alone)
    lost = len(called_lost)
    yield Number("nodes called lost", lost, 0, "", "")


def _ana(lab: Any) -> tuple[float, float]:
    listings, freezes = [], []
    for _ in range(ROUNDS):
        listings.append(int(lab.type("ana", _TIMED)) / 1e9)
        freezes.append(lab.json("ana", "omview migrate hers node2")["freeze_s"])
        lab.type("ana", "omview migrate hers home")
    return max(listings), statistics.median(freezes)


@contextlib.contextmanager
def _own_slice() -> Iterator[Path]:
    """A control group without a limit, as systemd gives each user: else the kernel shares cores by processes."""
    group = guest_limits._own("cpu")[0] / f"omview-bench-{os.getpid()}"
    group.mkdir()
    try:
        yield group
    finally:
        wait_for(lambda: not (group / "cgroup.procs").read_text())
        group.rmdir()


def short(lab: Any) -> Iterator[Number]:
    """What many short jobs leave behind."""
    # The helper that looks at jobs starts when first needed, and a hundred short jobs may all be over too soon.
    lab.type("bob", "omview run -d --name first -- sleep 9999; omview can-move first; omview kill first")
    found = []
    for count in (100, SHORT - 100):
        lab.type("bob", f"yes true | head -{count} | omview run --on node1 --each - -j 4")
        found.append((_idle(lab), *_kept(lab.engine())))
    (cpu, descriptors, threads), after = found
    yield Number(f"{SHORT} jobs: idle", after[0], cpu + 0.2, "% of a core", "after 100, and 0.2 for noise")
    yield Number(f"{SHORT} jobs: descriptors", after[1], descriptors, "", "after 100")
    yield Number(f"{SHORT} jobs: threads", after[2], threads, "", "after 100")


def _kept(engine: Any) -> tuple[int, int]:
    """The fewest descriptors and threads in some seconds: periodic work has a few more for a moment."""
    seen = []
    for _ in range(100):
        seen.append((engine.num_fds(), engine.num_threads()))
        time.sleep(0.11)
    descriptors, threads = map(min, zip(*seen, strict=True))
    return descriptors, threads


def sleeping(lab: Any) -> Iterator[Number]:
    """What jobs cost that do nothing."""
    empty = _idle(lab)
    lab.type("bob", f"seq {SLEEPING} | xargs -P2 -I@ omview run -d --name s@ -- sleep 9999")
    yield Number(f"{SLEEPING} sleeping jobs: idle", _idle(lab), 3.0, "% of a core", f"{empty:.2f} without jobs")


def _idle(lab: Any) -> float:
    time.sleep(SETTLE_S)
    return float(lab.engine().cpu_percent(IDLE_S))


def in_lab(measure: Callable[[Any], Iterator[Number]]) -> Iterator[Number]:
    """Measure in a new lab."""
    psutil.cpu_times_percent()
    with shared_lab(f"shares{os.getpid()}", METRICS) as lab:
        yield from measure(lab)
    if (stolen := psutil.cpu_times_percent().steal) >= 1:
        print(f"This virtual machine's host kept {stolen:.0f} % of its time meanwhile.", flush=True)


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    known = {part.__name__: partial(in_lab, part) for part in (abuse, short, sleeping)}
    if os.geteuid():
        raise SystemExit(f'As root: make bench-shares PARTS="{" ".join(known)}"')
    return chosen(known, sys.argv[1:])
