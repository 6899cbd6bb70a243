"""`make bench-caches`: what a network file system adds to the end of a part, beside a local directory in the same lab.

The part writes ten files in three directories.  The time runs from its last write until its parent has seen it end.
"""

from __future__ import annotations

import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from omcore.capture.nfs.watch import SKEW_S
from omcore.setup.lab.cached_view import TRUST_S
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, Hosts, Part, hosts

ROUNDS = 7
TREES = {"small": 3, "large": 200}  # directories of 50 files
JOB = """
import os, time
names = [f"{n % 3}/{time.time_ns()}.{n}" for n in range(10)]
assert not any(map(os.path.exists, names))
if not (child := os.fork()):
    while os.uname().nodename == "node1":
        time.sleep(0.05)
    time.sleep(5)  # its work, beside which the tree is listed
    for name in names:
        with open(name, "w") as file:
            file.write(str(time.time()))
    os._exit(0)
print(child, flush=True)
os.wait()
print(time.time() - max(float(open(name).read()) for name in names))
"""


def end_ms(lab: Hosts, place: Path) -> float:
    """Run the job once in this directory."""
    words = lab.words("node1", OMVIEW, "run", "--name", "parent", "--", PYTHON, "-Sc", JOB)
    with subprocess.Popen(words, cwd=place, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as job:
        assert job.stdout is not None
        lab.on("node1", OMVIEW, "migrate", f"parent/{int(job.stdout.readline())}", "node2")
        return 1000 * float(job.stdout.read())


def plant(place: Path, directories: int) -> Path:
    """Make a tree."""
    for directory in range(directories):
        (place / str(directory)).mkdir(parents=True)
        for name in range(50):
            (place / f"{directory}/{name}").touch()
    return place


def added() -> list[Number]:
    """What the caches add in each tree."""
    with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as top:
        places = [plant(Path(top, "local"), 3), *(plant(Path(top, "cached", name), n) for name, n in TREES.items())]
        time.sleep(TRUST_S + SKEW_S)  # until then all of a tree counts as changed
        with hosts("bench-caches", 2, cached=f"{top}/cached") as lab:
            rounds = [[end_ms(lab, place) for place in places] for _ in range(ROUNDS)]
    local, *cached = map(statistics.median, zip(*rounds, strict=True))
    return [
        Number(f"added with {50 * size} files around", took - local, None, "ms", f"to {local:.1f} ms on a local disk")
        for size, took in zip(TREES.values(), cached, strict=True)
    ]


def parts() -> dict[str, Part]:
    """Return its only part."""
    return {"caches": added}
