"""Workers of a pool, for `make bench-spread`: one `Pool.map` over four hosts, and what forwarding costs a task."""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tools.bench.judge import Number
from tools.bench.lab import HAS_OWN_DISKS, OMVIEW, PYTHON, Hosts, hosts, wait_for
from tools.bench.parts import BALANCE, HOSTS, moves, timed

LAB, WORKERS, TASK_S = "bench-pools", 8, 0.1
ROUND = 20  # tasks
DEBIANS = "/usr/bin/python3"
TASK = """
import sys, time
def task(left):
    last = time.thread_time()
    while left > 0:
        sum(range(2000))
        before, last = last, time.thread_time()
        left -= max(0, last - before)
workers, count, seconds = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
"""
POOL = f"""{TASK}
import multiprocessing
with multiprocessing.get_context("fork").Pool(workers) as pool:
    pool.map(task, [seconds] * count, 1)
"""
DASK = f"""{TASK}
import distributed
with distributed.Client(sys.argv[4]) as client:
    client.wait_for_workers(workers)
    began = time.monotonic()
    client.gather(client.map(task, [seconds] * count, pure=False))
    print("TOOK", time.monotonic() - began)
"""
COUNTING = f"""{TASK}
import multiprocessing, os
with multiprocessing.get_context("fork").Pool(1) as pool:
    print("WORKER", pool.apply(os.getpid), flush=True)
    while True:
        pool.map(task, [seconds] * count, 1)
        print("DONE", flush=True)
"""


def _pool(workers: int, count: int, seconds: float) -> tuple[str, ...]:
    return OMVIEW, "run", "--no-tty", "--", PYTHON, "-c", POOL, str(workers), str(count), str(seconds)


def _dask(made: Hosts, count: int) -> float:
    """The same tasks on Dask's workers, which are started beforehand.  All are jobs, for the limit on CPU."""
    address = f"tcp://{made.status.hosts[0].address}:8786"
    start = OMVIEW, "run", "--detach", "--", DEBIANS, "-m"
    made.on("node1", *start, "distributed.cli.dask_scheduler", "--host", address, "--no-dashboard")
    for host in made.status.hosts * (WORKERS // HOSTS):
        options = "--nthreads", "1", "--no-nanny", "--no-dashboard", "--local-directory", "/tmp"
        made.on(host.name, *start, "distributed.cli.dask_worker", address, *options)
    run = OMVIEW, "run", "--no-tty", "--", DEBIANS, "-c", DASK, str(WORKERS), str(count), str(TASK_S), address
    return float(made.on("node1", *run).partition("TOOK")[2])


def pool(cpu: float, seconds: float) -> list[Number]:
    """Tasks of 100 ms that take so many seconds if all hosts share them from the start."""
    count = round(seconds * cpu / TASK_S) * HOSTS
    with hosts(LAB, HOSTS, cpu) as made:
        ideal = timed(
            *(made.words(one.name, *_pool(WORKERS // HOSTS, count // HOSTS, TASK_S)) for one in made.status.hosts)
        )
        alone = 8 * timed(made.words("node1", *_pool(WORKERS, count // 8, TASK_S)))
        dask = _dask(made, count)
    with hosts(LAB, HOSTS, cpu, BALANCE) as made:
        ours, moved = timed(made.words("node1", *_pool(WORKERS, count, TASK_S))), moves(made)
    why = (
        f"{ours:.1f} s, {moved} moves; ideal {ideal:.1f} s, Dask {dask:.1f} s, one host {alone:.0f} s (from an eighth)"
    )
    return [Number(f"Pool({WORKERS}).map, {count} tasks", ours / dask, 1.05, "x Dask", why)]


def _cpu_s(made: Hosts) -> float:
    """The CPU time of all that runs on the hosts now."""
    script = "cat /proc/[0-9]*/task/*/schedstat 2>/dev/null; true"
    lines = (line for host in made.status.hosts for line in made.on(host.name, "sh", "-c", script).splitlines())
    return sum(int(line.split()[0]) for line in lines) / 1e9


def _of_one_task(made: Hosts) -> float:
    def now() -> tuple[float, int]:
        return _cpu_s(made), ROUND * made.on("node1", OMVIEW, "logs", "pool").count("DONE")

    before = now()
    time.sleep(20)
    after = now()
    return (after[0] - before[0]) / (after[1] - before[1])


def task_cost() -> Iterator[Number]:
    """CPU time for each task, of all processes together, with the worker beside its parent and on another host."""
    yield _task_cost("CPU added to each task")
    if HAS_OWN_DISKS:
        with tempfile.TemporaryDirectory(dir=Path.home()) as top:
            yield _task_cost("  on home's files", top)


def _task_cost(name: str, *own: str) -> Number:
    with hosts(LAB, 2, own=own) as made:
        command = OMVIEW, "run", "--name", "pool", "--detach", "--", PYTHON, "-c", COUNTING, "1", str(ROUND), "0.005"
        made.on("node1", "env", *(f"--chdir={top}" for top in own), *command)
        wait_for(lambda: "DONE" in made.on("node1", OMVIEW, "logs", "pool"))
        pid, costs = made.on("node1", OMVIEW, "logs", "pool").split()[1], [_of_one_task(made)]
        made.on("node1", OMVIEW, "migrate", f"pool/{pid}", "node2")
        costs.append(_of_one_task(made))
    why = f"{costs[0] * 1e3:.2f} ms beside its parent, {costs[1] * 1e3:.2f} ms on another host"
    return Number(name, (costs[1] - costs[0]) * 1e3, None, "ms", why, noise=1.0)


def short_tasks() -> list[Number]:
    """Tasks of 1 ms, with balancing and without."""
    times: dict[str, list[float]] = {"on": [], "off": []}
    with hosts(LAB, 2, 1.0) as made:
        for word in ("off", "on", "on", "off", "off", "on"):
            made.on("node1", OMVIEW, "node", "all", "balance", word)
            times[word].append(timed(made.words("node1", *_pool(4, 10_000, 0.001))))
        count = moves(made)
    on, off = (statistics.median(times[word]) for word in ("on", "off"))
    return [
        Number("tasks of 1 ms, with balancing", on / off, 1.05, "x without", f"{on:.1f} s; without {off:.1f} s"),
        Number("  moves for that", count, 0, "moves", "none would gain"),
    ]
