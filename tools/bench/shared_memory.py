"""For `make bench-spread`: a matrix product whose three matrices are in shared memory, on one host and on two."""

from __future__ import annotations

from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, hosts, wait_for
from tools.bench.parts import BALANCE, moves, timed
from tools.bench.pools import DEBIANS

LAB = "bench-memory"
SIDES = 2600, 3200
"""Moving a worker takes about as long for both, so the two show how the gain grows with the work."""
PRODUCT = """
import multiprocessing, numpy, sys
side = int(sys.argv[1])
a, b, c = numpy.frombuffer(multiprocessing.RawArray("q", 3 * side * side), "q").reshape(3, side, side)
a[:], b[:] = numpy.random.default_rng(1).integers(-99, 99, (2, side, side))
def multiply(rows):
    c[rows] = a[rows] @ b.copy("F")  # two nodes cannot read a block at the same time
halves = slice(side // 2), slice(side // 2, side)
workers = [multiprocessing.get_context("fork").Process(target=multiply, args=(rows,)) for rows in halves]
for step in "start", "join":
    for worker in workers:
        getattr(worker, step)()
probe = numpy.arange(1, side + 1)
assert (c @ probe == a @ (b @ probe)).all()
"""
SWEEP = """
import mmap, os, time
BLOCKS = 500
memory, data = mmap.mmap(-1, BLOCKS << 16), os.urandom(BLOCKS << 16)
memory[:] = data
if os.fork():
    os.wait()
else:
    print("WORKER", os.getpid(), flush=True)
    while os.getppid() != 1:
        time.sleep(0.1)
    time.sleep(1)
    began = time.monotonic()
    assert memory[:] == data
    print("EACH", (time.monotonic() - began) / BLOCKS, flush=True)
"""


def block_ms() -> float:
    """How long a worker takes to read one block from its job, without a limit on CPU."""
    with hosts(LAB, 2) as made:

        def said(word: str) -> str:
            wait_for(lambda: word in made.on("node1", OMVIEW, "logs", "sweep"))
            return made.on("node1", OMVIEW, "logs", "sweep").partition(word)[2].split()[0]

        made.on("node1", OMVIEW, "run", "--name", "sweep", "--detach", "--share-memory", "--", DEBIANS, "-c", SWEEP)
        made.on("node1", OMVIEW, "migrate", f"sweep/{said('WORKER')}", "node2")
        return float(said("EACH")) * 1e3


def product(cpu: float, side: int) -> Number:
    """Integers, so that the result is exact.  The balancer must find and move a worker within that time."""
    command = OMVIEW, "run", "--no-tty", "--share-memory", "--", DEBIANS, "-c", PRODUCT, str(side)
    with hosts(LAB, 2, cpu) as made:
        one = timed(made.words("node1", *command))
    with hosts(LAB, 2, cpu, BALANCE) as made:
        two, moved = timed(made.words("node1", *command)), moves(made)
    why = f"{two:.1f} s on two hosts, {moved} moves; {one:.1f} s on one; {block_ms():.1f} ms for a block"
    gain = 1.3 if side == SIDES[0] else 1.5
    what = f"product of shared matrices of {side} x {side}"
    return Number(what, two / one, 1 / gain, "x one host", why, rival=("one host", 1.0))
