"""What the trap and the undo log of a job with checkpoints cost, beside runs without them in turn."""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, Hosts, wait_for

ROUNDS = 9
COMPUTING_LOSS = 1.0  # percent
CALLS = {
    "opening a log again to append": (300, "os.close(os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND))"),
    "making a new file": (100, "os.close(os.open(f'{turn}.{n}', os.O_WRONLY | os.O_CREAT))"),
    "opening a file for reading": (20_000, "os.close(os.open('.', os.O_RDONLY))"),
}
"""How often each is repeated, and its code."""
COMPUTING = (1, "sum(n * n for n in range(2_000_000))")
# It runs the code in each new file of its orders, so that both jobs can take turns.
PROGRAM = """
import os, sys, time
for turn in range(1 << 30):
    while not os.path.exists(order := f"order{turn}"):
        time.sleep(0.02)
    count, code = open(order).read().split(" ", 1)
    began = time.perf_counter(), time.process_time()
    exec(f"for n in range({count}): {code}")
    times = (time.perf_counter() - began[0]) / int(count), (time.process_time() - began[1]) / int(count)
    os.symlink("%r %r" % times, f"answer{turn}")
"""


class Timed:
    """A job that times pieces of code."""

    def __init__(self, made: Hosts, place: Path, *options: str) -> None:
        self._place, self._turn = place, 0
        place.mkdir()
        run = (OMVIEW, "run", "-d", "--name", place.name, *options, "--", PYTHON, "-S", "-c", PROGRAM)
        made.on("node1", "env", "-C", str(place), *run)

    def seconds(self, count: int, code: str) -> tuple[float, float]:
        """Return the elapsed time and the job's CPU time for one repetition."""
        (new := self._place / "new").write_text(f"{count} {code}")
        new.rename(self._place / f"order{self._turn}")
        answer, self._turn = self._place / f"answer{self._turn}", self._turn + 1
        wait_for(answer.is_symlink, 120)
        elapsed, busy = map(float, str(answer.readlink()).split())
        return elapsed, busy


def numbers(made: Hosts) -> Iterator[Number]:
    """Measure the time that is added to three calls, and the CPU time of a computation."""
    with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place:
        plain, trapped = Timed(made, Path(place, "plain")), Timed(made, Path(place, "trapped"), "--checkpoint", "1h")
        wait_for(lambda: '"trapped"' in made.on("node1", OMVIEW, "checkpoints", "--json"), 120)

        def in_turns(count: int, code: str, which: int) -> list[tuple[float, float]]:
            return [(plain.seconds(count, code)[which], trapped.seconds(count, code)[which]) for _ in range(ROUNDS)]

        for name, (count, code) in CALLS.items():
            without, with_trap = (1000 * statistics.median(one) for one in zip(*in_turns(count, code, 0), strict=True))
            yield Number(f"added to {name}", with_trap - without, None, "ms", f"{without:.4f} ms without the trap")
        pairs = in_turns(*COMPUTING, 1)
        loss = statistics.median(100 * (1 - without / with_trap) for without, with_trap in pairs)
        yield Number("computing with the trap", loss, COMPUTING_LOSS, "% of speed", f"{pairs[0][0]:.2f} s without it")
        made.on("node1", OMVIEW, "kill", "plain", "trapped")
        wait_for(lambda: made.on("node1", OMVIEW, "checkpoints", "--json").strip() == "[]")
