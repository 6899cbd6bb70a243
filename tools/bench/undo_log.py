"""What the trap and the undo log of a job with checkpoints cost, beside runs without them in turn."""

from __future__ import annotations

import itertools
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from omcore.shim.undo_log.other_writers import BEAT_S
from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, Hosts, hosts, wait_for

ROUNDS = 9
COMPUTING_LOSS = 1.0  # percent
CALLS = {
    "opening a log again to append": (300, "os.close(os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND))"),
    "making a new file": (100, "os.close(os.open(f'{turn}.{n}', os.O_WRONLY | os.O_CREAT))"),
    "opening a file for reading": (20_000, "os.close(os.open('.', os.O_RDONLY))"),
}
"""How often each is repeated, and its code."""
TREE_FILES, TREE_DIRECTORIES, TREE_ROUNDS, TREE_GOAL = 1500, 50, 5, 10.0
TREES = {"tar x": "tar xf tree.tar --no-same-owner --no-same-permissions -C", "cp -r": "cp -r tree"}
"""Each fills the directory that follows.  These options are what tar does for an ordinary user."""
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


def trees() -> Iterator[Number]:
    """Measure the CPU time of the whole lab while a job makes a tree of small files, with checkpoints and without."""
    clock, turns = CpuClock(), itertools.count()
    with hosts("bench-trees", 1) as made, tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as top:
        for number in range(TREE_FILES):
            (directory := Path(top, f"tree/d{number % TREE_DIRECTORIES}")).mkdir(parents=True, exist_ok=True)
            (directory / f"f{number}").write_text(str(number) * 300)
        subprocess.run(["sh", "-ec", "tar cf tree.tar tree; mkfifo go done"], cwd=top, check=True)
        obeys = "while read -r order <go; do $order; echo $? >done; done"
        made.on(
            "node1", "env", "-C", top, OMVIEW, "run", "-d", "--name", "t", "--checkpoint", "1h", "--", "sh", "-c", obeys
        )
        made.on("node1", OMVIEW, "checkpoint", "t")

        def plain(command: str) -> None:
            subprocess.run(command.split(), cwd=top, check=True)

        def trapped(command: str) -> None:
            Path(top, "go").write_text(f"{command}\n")
            if Path(top, "done").read_text() != "0\n":
                raise SystemExit(f"failed in the job: {command}")
            time.sleep(BEAT_S)  # the log then has the sizes of the new files too

        def into_new(command: str) -> str:
            os.mkdir(f"{top}/{(turn := next(turns))}")
            return f"{command} {turn}"

        for name, command in TREES.items():
            without, with_trap = [], []
            for _ in range(TREE_ROUNDS):
                without.append(clock.during(partial(plain, into_new(command))))
                with_trap.append(clock.added_by(partial(trapped, into_new(command)), calm_s=1.0))
            plain_s = statistics.median(without)
            why = f"plain {plain_s:.3f} s for {TREE_FILES} files"
            yield Number(f"{name} with checkpoints", statistics.median(with_trap) / plain_s, TREE_GOAL, "x CPU", why)
        made.on("node1", OMVIEW, "kill", "t")
        wait_for(lambda: made.on("node1", OMVIEW, "checkpoints", "--json").strip() == "[]")
