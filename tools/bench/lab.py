"""A lab for a measurement: hosts, and what benches do on them."""

from __future__ import annotations

import inspect
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from omcore.setup import lab
from tools.bench.judge import Number

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = Path(__file__).resolve().with_name("programs")
PYTHON = sys.executable
OMVIEW = str(Path(PYTHON).parent / "omview")
BARE_IMAGES = "/dev/shm/bare"
FIRST_PID = 20_000
"""Programs for bare CRIU get numbers above this, which are free on the other host, too."""
HAS_OWN_DISKS = "own" in inspect.signature(lab.up).parameters
"""Whether a lab can give each host a directory of its own.  The last release, which also runs this, may not."""
Part = Callable[[], Iterable[Number]]
"""What a benchmark measures in one go."""


class Unavailable(Exception):
    """This machine or this user cannot measure a part; the text says why."""


def chosen(parts: Mapping[str, Part], names: Sequence[str]) -> dict[str, Part]:
    """Return the parts with these names, or all if none is named."""
    if unknown := [name for name in names if name not in parts]:
        print(f"there is no {unknown[0]!r}; there are: {' '.join(parts)}", file=sys.stderr)
        raise SystemExit(2)
    return {name: parts[name] for name in names or parts}


def exit_on_sigterm() -> None:
    """Make SIGTERM clean up as an error does.  A second one does not interrupt that."""

    def end(*_: object) -> None:
        signal.signal(signal.SIGTERM, lambda *_: None)
        sys.exit(143)

    signal.signal(signal.SIGTERM, end)


@dataclass(frozen=True, slots=True)
class Hosts:
    """A running lab."""

    name: str
    status: lab.LabStatus
    omview: tuple[str, ...] = (OMVIEW,)  # of its engines' build: no other may begin work there

    def words(self, node: str, *command: str) -> list[str]:
        """The command that runs `command` on a host."""
        return [OMVIEW, "lab", "exec", "--name", self.name, node, "--", *command]

    def on(self, node: str, *command: str) -> str:
        """Run something on a host; its output. Raises with its last words if it fails."""
        done = subprocess.run(
            self.words(node, *command), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        if done.returncode and "--yes" in done.stdout + done.stderr and "--yes" not in command:
            return self.on(node, *command, "--yes")  # a move with a loss; the last release may lack that option
        if done.returncode:
            raise SystemExit(f"on {node}: {' '.join(command)}: {done.stderr.strip() or done.returncode}")
        return done.stdout

    def start_bare(self, log: Path, *more: str) -> str:
        """Start a ticker on node1 that no omview knows; its PID there."""
        ticker = f"setsid {PYTHON} {PROGRAMS}/ticker.py {' '.join(more)} </dev/null >{log} 2>&1 &"
        number = FIRST_PID + 10 * len(list(log.parent.iterdir()))
        self.on("node1", "sh", "-c", f"echo {number} > /proc/sys/kernel/ns_last_pid; {ticker}")
        wait_for(lambda: log.exists() and "READY" in log.read_text(), 120)
        return log.read_text().split()[1]

    def bare_hop(self, source: int, pids: list[str]) -> float:
        """Move these from one of two hosts to the other with nothing but CRIU; seconds from first dump to last end."""
        sender, target = self.status.hosts[source], self.status.hosts[1 - source]
        receive = ("receive", target.address, BARE_IMAGES, str(len(pids)))
        receiver = subprocess.Popen(
            self.words(target.name, PYTHON, str(PROGRAMS / "bare_hop.py"), *receive),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert receiver.stdout is not None
        receiver.stdout.readline()
        said = self.on(sender.name, PYTHON, str(PROGRAMS / "bare_hop.py"), "send", target.address, BARE_IMAGES, *pids)
        end = receiver.stdout.read()
        if receiver.wait(120):
            raise SystemExit("bare CRIU could not restore")
        return float(end.split()[1]) - float(said.split()[1])


@contextmanager
def hosts(
    name: str,
    count: int,
    cpu: float | None = None,
    settings: Sequence[str] = (),
    memory_bytes: int | None = None,
    cached: str = "",
    own: Sequence[str] = (),
) -> Iterator[Hosts]:
    """A lab for one measurement; the arguments are those of `lab.up`."""
    exit_on_sigterm()  # who ends a measurement that takes long ends its lab
    disks: dict[str, Any] = {"own": own} if own else {}
    made = Hosts(name, lab.up(name, count, cpu, settings=settings, memory_bytes=memory_bytes, cached=cached, **disks))
    try:
        # joining is not measured
        wait_for(lambda: made.on("node1", OMVIEW, "nodes", "--json").count('"up"') == count)
        yield made
    finally:
        lab.down(name)


def gaps(text: str) -> list[float]:
    """What a ticker has said of its freezes."""
    return [float(found) for found in re.findall(r"^GAP ([\d.]+)", text, re.MULTILINE)]


def wait_for_gaps(text: Callable[[], str], count: int) -> None:
    """Wait until a ticker has said that many."""
    wait_for(lambda: len(gaps(text())) >= count)


def wait_for(done: Callable[[], bool], seconds: float = 30.0) -> None:
    """Wait until something is so."""
    end = time.monotonic() + seconds
    while not done():
        if time.monotonic() > end:
            raise SystemExit("waited too long")
        time.sleep(0.1)


def cpu_each_ms(work: Callable[[], object], count: int) -> float:
    """The CPU time of the whole machine during `work`, for each of `count` things."""
    before = _cpu_s()
    work()
    return (_cpu_s() - before) / count * 1e3


def _cpu_s() -> float:
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system + times.irq + times.softirq)


def compile_all(root: Path = ROOT) -> None:
    """An installed program is compiled once, not at every start."""
    subprocess.run([PYTHON, "-m", "compileall", "-q", "omcore", "omview"], check=True, cwd=root)
