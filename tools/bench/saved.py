"""What `save` and `resume` cost beside bare CRIU on the same disk; a part of `make bench-checkpoint`.

Both the CPU time and the memory are those of the whole machine, so nothing else may run.
python -m tools.bench saved [256] [2048]    only these sizes, in MiB
"""

from __future__ import annotations

import shutil
import statistics
import sys
import tempfile
import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import psutil

from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PROGRAMS, PYTHON, Hosts, Part, chosen, hosts, wait_for
from tools.bench.programs.bare_hop import find

ROUNDS = 3
SIZES = 256, 2048  # MiB
Costs = dict[str, list[tuple[float, float]]]


def _busy_s() -> float:
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system + times.irq + times.softirq)


def _held_mib() -> float:
    """The memory that the kernel cannot drop."""
    rows = dict(line.split()[:2] for line in Path("/proc/meminfo").read_text().splitlines())
    return sum(int(rows[name]) for name in ("AnonPages:", "Shmem:", "SUnreclaim:")) / 1024


def cost(made: Hosts, *command: str) -> tuple[float, float]:
    """Return the CPU seconds of a command, and the MiB by which the peak lay above both its start and its end."""
    seen, done = [_held_mib()], threading.Event()

    def watch() -> None:
        while not done.wait(0.05):
            seen.append(_held_mib())

    (watcher := threading.Thread(target=watch)).start()
    before = _busy_s()
    try:
        made.on("node1", *command)
    finally:
        done.set()
        watcher.join()
    return _busy_s() - before, max(0.0, max(seen) - max(seen[0], _held_mib()))


def _bare(made: Hosts, place: Path, mib: int, costs: Costs) -> None:
    pid, images = made.start_bare(place / "log", str(mib), "0.5"), place / "images"
    options = ("-D", str(images), "--manage-cgroups=ignore")
    for _ in range(ROUNDS):
        images.mkdir()
        synced = ("sh", "-ec", f'"$@"; sync {images}/*', "-")
        costs["bare dump"].append(cost(made, *synced, *find(), "dump", "-t", pid, *options))
        made.on("node1", "sh", "-c", f"while [ -e /proc/{pid} ]; do sleep 0.1; done")
        costs["bare restore"].append(cost(made, *find(), "restore", "-d", *options))
        shutil.rmtree(images)
    made.on("node1", "kill", pid)


def _ours(made: Hosts, file: Path, mib: int, costs: Costs) -> None:
    name = f"saved-{mib}"
    made.on("node1", OMVIEW, "run", "-d", "--name", name, PYTHON, str(PROGRAMS / "ticker.py"), str(mib), "0.5")
    wait_for(lambda: "READY" in made.on("node1", OMVIEW, "logs", name), 300)
    for _ in range(ROUNDS):
        costs["save --keep-running"].append(cost(made, OMVIEW, "save", "--keep-running", name, str(file)))
        file.unlink()
        costs["save"].append(cost(made, OMVIEW, "save", name, str(file)))
        costs["resume"].append(cost(made, OMVIEW, "resume", "-d", str(file)))
        file.unlink()
    made.on("node1", OMVIEW, "kill", name)


def numbers(made: Hosts, sizes: Sequence[int] = SIZES) -> Iterator[Number]:
    """Measure each size."""
    entering_s = min(cost(made, "true")[0] for _ in range(ROUNDS))
    for mib in sizes:
        costs: Costs = defaultdict(list)
        with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place:
            _bare(made, Path(place), mib, costs)
            _ours(made, Path(place, "job"), mib, costs)
        cpu_s = {what: statistics.median(one for one, _ in rows) - entering_s for what, rows in costs.items()}
        for what, bare in (("save --keep-running", "dump"), ("save", "dump"), ("resume", "restore")):
            bare_s, extra = cpu_s[f"bare {bare}"], max(peak for _, peak in costs[what])
            why = f"bare CRIU needs {bare_s:.2f} s; {extra:.0f} MiB of extra memory"
            yield Number(f"{mib} MiB, {what}", cpu_s[what], None, "s of CPU", why)


def _in_lab(mib: int) -> Iterator[Number]:
    with hosts("bench-saved", 2) as lab:
        yield from numbers(lab, [mib])


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    return chosen({str(mib): partial(_in_lab, mib) for mib in SIZES}, sys.argv[1:])
