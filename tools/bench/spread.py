"""`make bench-spread`: the balancer and the drain with real jobs and real moves, in a lab of four hosts.

Jobs that only compute are all started on node1 of a cluster that balances itself, and how long the last one takes
stands beside the same jobs started where they belong, which is the best that any balancer could do (measured in the
same minute), and beside no balancing at all (computed: all on one host).  Then a host with ten jobs of 64 MB is
drained, and one whose jobs want more memory than its control group allows must send some away before the kernel
kills one.  First of all: what balancing itself costs a node.

python -m tools.bench spread [cost] [eight] [nine] [drain] [crowded] [usher] [twelve] [leaving] [short] [make]
    [pool] [task] [tiny] [trapped] [matrix] [--cpu CORES] [--work SECONDS]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import time

from tools.bench import parts as bench_parts
from tools.bench import pools as bench_pools
from tools.bench import shared_memory as bench_shared_memory
from tools.bench.balancer_cost import own_cost
from tools.bench.drain import crowded, drain
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, Hosts, Part, chosen, hosts, wait_for

LAB = "bench-spread"
HOSTS = 4
BURN = "import sys\nfor n in range(int(sys.argv[1])): pass"
CALIBRATE = 3_000_000
AS_GOOD = 1.15  # times the ideal spread
MIB = 1 << 20
WORTH = 1.25  # times faster than leaving all where they were started
MEMORY_MIB, FILLED, BELOW = 2048, 1.05, 90.0  # of each host; what its jobs want of that; percent used at the end
BESIDES, BESIDES_MIB = 12, 110  # jobs that hold their memory, while one more takes its own
PACE_MIB_S = 8
HOLD = """
import sys, time
held = []
for _ in range(int(sys.argv[1])):
    held.append(bytearray(b"x" * 2**20))
    time.sleep(1 / float(sys.argv[2]))
print("FULL", flush=True)
while True:
    time.sleep(1)
"""


def rounds_a_second() -> float:
    """How many rounds of `BURN` a second of CPU makes on this machine."""
    began = time.thread_time()
    for _ in range(CALIBRATE):
        pass
    return CALIBRATE / (time.thread_time() - began)


def makespan(made: Hosts, places: list[str], rounds: int) -> float:
    """Start a job at each place at once, from node1; seconds until the last has ended."""
    began = time.monotonic()
    jobs = [
        subprocess.Popen(
            made.words(
                "node1",
                OMVIEW,
                "run",
                "--no-tty",
                *(("--on", place) if place else ()),
                "--",
                PYTHON,
                "-c",
                BURN,
                str(rounds),
            ),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        )
        for place in places
    ]
    if any([job.wait() for job in jobs]):
        raise SystemExit("a job did not end well")
    return time.monotonic() - began


def spread(count: int, cpu: float, work_s: float) -> list[Number]:
    """`count` jobs on one of four hosts, and the same where they belong."""
    rounds = int(rounds_a_second() * work_s)
    with hosts(LAB, HOSTS, cpu) as made:
        even = makespan(made, [f"node{1 + n % HOSTS}" for n in range(count - count % HOSTS)], rounds)
    # A job too many is shared out when the others end: the last third of it on a host of its own.
    ideal = even * (1 if count % HOSTS == 0 else (count // HOSTS + 1 / 3) / (count // HOSTS))
    with hosts(LAB, HOSTS, cpu, ["balance = true"]) as made:
        ours = makespan(made, [""] * count, rounds)
        moves = sum(job["moves"] for job in json.loads(made.on("node1", OMVIEW, "jobs", "--all", "--json")))
    static = even * count / (count // HOSTS)
    why = f"ideal {ideal:.1f} s, all on one {static:.1f} s (computed), {moves} moves"
    return [
        Number(f"{count} jobs on one of {HOSTS} hosts", ours / ideal, AS_GOOD, "x ideal", f"{ours:.1f} s; {why}"),
        Number("  of the time without balancing", ours / static, 1 / WORTH, "x static", "promised"),
    ]


def usher() -> list[Number]:
    """A job takes more and more memory, until all of them want 105 % of what their host has."""
    with hosts(LAB, 3, None, ["balance = true"], MEMORY_MIB * MIB) as made:

        def used_mib() -> float:
            nodes = json.loads(made.on("node1", OMVIEW, "nodes", "--json"))
            return float(next(node["mem_used_bytes"] for node in nodes if node["name"] == "node1")) / MIB

        def hold(name: str, mib: int, pace: float) -> None:
            words = (OMVIEW, "run", "--detach", "--name", name, "--on", "node1", "--", PYTHON, "-c", HOLD)
            made.on("node1", *words, str(mib), str(pace))

        for number in range(BESIDES):
            hold(f"h{number}", BESIDES_MIB, 1000)
        wait_for(lambda: used_mib() > BESIDES * BESIDES_MIB, 120)
        wait_for(lambda: "FULL" in made.on("node1", OMVIEW, "logs", f"h{BESIDES - 1}"), 120)
        before, most = used_mib(), 0.0
        hold("grows", round(FILLED * MEMORY_MIB - before), PACE_MIB_S)
        while "FULL" not in made.on("node1", OMVIEW, "logs", "grows"):
            most = max(most, used_mib())
        wait_for(lambda: 100 * used_mib() / MEMORY_MIB < BELOW, 60)
        after = 100 * used_mib() / MEMORY_MIB
        jobs = json.loads(made.on("node1", OMVIEW, "jobs", "--all", "--json"))
    killed = sum(job["state"] != "running" for job in jobs)
    why = f"{sum(job['moves'] for job in jobs)} moves, {100 * most / MEMORY_MIB:.0f} % seen at most"
    return [
        Number(f"jobs want {100 * FILLED:.0f} % of memory", after, BELOW, "% used", why),
        Number("  killed meanwhile", killed, 0, "jobs", "promised"),
    ]


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", nargs="*")
    parser.add_argument("--cpu", type=float, default=0.4)
    parser.add_argument("--work", type=float, default=8.0, help="CPU seconds of one job")
    asked = parser.parse_args()
    known: dict[str, Part] = {
        "cost": lambda: [own_cost()],
        "eight": lambda: spread(8, asked.cpu, asked.work),
        "nine": lambda: spread(9, asked.cpu, asked.work),
        "drain": drain,
        "crowded": crowded,
        "usher": usher,
        "twelve": lambda: bench_parts.twelve(asked.cpu, 60.0),
        "leaving": bench_parts.leaving,
        "short": bench_parts.short,
        "trapped": bench_parts.trapped,
        "pool": lambda: bench_pools.pool(asked.cpu, 180.0),
        "task": bench_pools.task_cost,
        "tiny": bench_pools.short_tasks,
        "matrix": lambda: [bench_shared_memory.product(asked.cpu, side) for side in bench_shared_memory.SIDES],
    }
    return chosen(known, asked.what)
