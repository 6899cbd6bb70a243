"""`make bench-files`: what work on home's files costs over a slow link, beside the local disk.

A shell does the work on a disk that only its home has, moves to node2, and does it there.
The CPU time is that of both hosts.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tools.bench.cpu_clock import CpuClock
from tools.bench.delay import Link, delayed
from tools.bench.judge import Number
from tools.bench.lab import HAS_OWN_DISKS, OMVIEW, Hosts, Part, Unavailable, chosen, hosts, wait_for

LAB = "bench-files"
SYSTEM_PYTHON = "/usr/bin/python3"
IMPORT = f"{SYSTEM_PYTHON} -c 'import numpy, scipy, pandas'"
SOURCE = '#include <math.h>\n#include <stdio.h>\n#include <stdlib.h>\nint f%d(int x) { return puts("a") + sqrt(x); }\n'
SHELL = 'while read -r line; do eval "$line" </dev/null; echo $?; done'
FIRST, AGAIN, NEW_MOUNT = "first", "again", "new mount"
MANY_FILES = 8000  # more than home lends at once
SETTLE_S = 61.0  # a file that has changed in the last minute is not cached
CALM_S = 2.1  # for which the idle lab's CPU time is measured
TODAY_ONLY: set[str] = set()


@dataclass(frozen=True, slots=True)
class Work:
    """A row of the table.  Its commands are for the shell, and `$out` is a new directory."""

    command: str
    goals: dict[str, float | None]  # the most round trips, for each time that it is done
    check: str = "true"  # run at home afterwards
    inputs: str = ""  # makes them
    count: int = 1  # the trips are divided by it
    wish: str = ""  # a goal that depends on the machine
    in_usr: bool = False  # the hosts share that, so only `--files home` makes its files travel


@dataclass(frozen=True, slots=True)
class Cost:
    """What a command has taken."""

    trips: int
    data_bytes: int
    cpu_s: float
    seconds: float


def works(megabytes: int, files: int) -> dict[str, Work]:
    """Return the rows, at these sizes."""
    copy, tenth = f"dd bs=125000 count={8 * megabytes} status=none", "goal at 20 ms: a tenth of sshfs's time"
    return {
        "import": Work(IMPORT, {FIRST: 550, AGAIN: 10, NEW_MOUNT: 50}, in_usr=True),
        "compile": Work(
            "gcc -O2 -shared -fPIC src/*.c -o $out/lib.so -lm",
            {FIRST: None, AGAIN: 0.02 * 5900},
            check="cmp $out/lib.so out/0/lib.so",
            inputs=f"mkdir src; for n in 1 2 3 4 5; do printf '{SOURCE}' $n >src/$n.c; done",
        ),
        "create": Work(
            f"n=0; while [ $n -lt {files} ]; do echo $n >$out/$n; n=$((n + 1)); done",
            {FIRST: 3},
            check="diff -r $out out/0",
            count=files,
        ),
        "directory": Work(
            "cat many/* >/dev/null",
            {FIRST: None},
            inputs=f"mkdir many; for n in $(seq {MANY_FILES}); do echo $n >many/$n.txt; done",
            count=MANY_FILES,
        ),
        "read": Work(f"{copy} if=big of=/dev/null", {FIRST: None}, inputs=f"{copy} if=/dev/urandom of=big", wish=tenth),
        "write": Work(f"{copy} if=/dev/zero of=$out/big", {FIRST: None}, check="cmp $out/big out/0/big", wish=tenth),
    }


class Shell:
    """A job that runs the commands that it is given."""

    def __init__(self, job: subprocess.Popen[str]) -> None:
        self._job = job

    def do(self, command: str) -> None:
        """Run a command, which must succeed and print nothing."""
        assert self._job.stdin is not None
        assert self._job.stdout is not None
        print(command, file=self._job.stdin, flush=True)
        if (said := self._job.stdout.readline()) != "0\n":
            raise SystemExit(f"{command}: {said.strip() or 'the job has ended'}")


@contextmanager
def shell(lab: Hosts, place: Path) -> Iterator[Shell]:
    """Start a shell at home, with an environment that is the same for all users."""
    command = "env", "-i", "PATH=/usr/bin:/bin", "OMP_NUM_THREADS=1", "sh", "-c", SHELL
    words = lab.words("node1", OMVIEW, "run", "--name", "shell", "--no-tty", "--", *command)
    job = subprocess.Popen(words, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        (started := Shell(job)).do("true")
        yield started
        job.communicate(timeout=60)
    finally:
        job.terminate()


def leave_home(lab: Hosts, job: Shell, work: Work) -> None:
    """Move the shell, and make sure that it uses home's files."""
    is_shared = work.in_usr or not HAS_OWN_DISKS
    lab.on("node1", OMVIEW, "migrate", *["--files", "home"] * is_shared, "shell", "node2")
    kinds = f"$(stat -fc %t . {'/usr/lib' * work.in_usr} | uniq)"
    job.do(f'[ "$(uname -n)" = node2 ] && [ "{kinds}" = 65735546 ]')  # FUSE's magic number


def at_home(lab: Hosts, place: Path, script: str) -> None:
    """Run a script on home's disk, outside of any job."""
    lab.on("node1", "sh", "-ec", f"cd {shlex.quote(str(place))}; {script}")


def reboot_guest(lab: Hosts) -> None:
    """Leave node2 nothing but what it has on its disk."""
    subprocess.run([OMVIEW, "lab", "off", "--name", lab.name, "node2"], check=True)
    lab.on("node2", OMVIEW, "serve", "--daemon")
    wait_for(lambda: all(lab.on(node, OMVIEW, "nodes", "--json").count('"up"') == 2 for node in ("node2", "node1")))


class Meter:
    """Measures one work again and again."""

    def __init__(self, work: Work, home: Callable[[str], None], link: Link, clock: CpuClock) -> None:
        self._work, self._home, self._link, self._clock = work, home, link, clock
        self._runs = 0

    def cost(self, job: Shell) -> Cost:
        """Do the work once, and check its result."""
        out, self._runs = f"out/{self._runs}", self._runs + 1
        self._home(f"mkdir -p {out}")
        usual = self._clock.during(lambda: time.sleep(CALM_S)) / CALM_S
        trips, data_bytes, began = self._link.trips, self._link.data_bytes, time.monotonic()
        cpu_s = self._clock.during(lambda: job.do(f"out={out}; {self._work.command}"))
        seconds = time.monotonic() - began
        trips, data_bytes = self._link.trips - trips, self._link.data_bytes - data_bytes
        self._home(f"out={out}; {self._work.check}")
        return Cost(trips, data_bytes, cpu_s - min(usual * seconds, cpu_s), seconds)


def figures(title: str, work: Work, state: str, cost: Cost, local: Cost) -> Iterator[Number]:
    """Yield the round trips, the CPU and the time of one run."""
    title += f", {state}" if len(work.goals) > 1 else ""
    unit, moved = "trips" if work.count == 1 else "trips each", f"{cost.data_bytes / 1e6:.1f} MB"
    yield Number(title, round(cost.trips / work.count, 2), work.goals[state], unit, moved, noise=5 / work.count)
    wish = "; goal: 1.5 times" if (work.command, state) == (IMPORT, AGAIN) else ""
    times = f", so {cost.cpu_s / local.cpu_s:.1f} times" if local.cpu_s else ""
    yield Number("  CPU", cost.cpu_s, None, "s of CPU", f"local disk {local.cpu_s:.2f}{times}{wish}")
    yield Number(
        "  time", cost.seconds, None, "s", "; ".join(filter(None, (f"local disk {local.seconds:.2f}", work.wish)))
    )


def measure(title: str, work: Work, delay_ms: float, settle_s: float) -> Iterator[Number]:
    """Measure one row in a new lab, whose caches are empty."""
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        raise Unavailable("this user may not open /dev/fuse")
    if work.command == IMPORT and subprocess.run(["sh", "-c", IMPORT], capture_output=True).returncode:
        raise Unavailable(f"{SYSTEM_PYTHON} lacks numpy, scipy or pandas")
    clock = CpuClock()
    with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as top:
        place, own = Path(top), [top] if HAS_OWN_DISKS else []
        with hosts(f"{LAB}-{os.getpid()}", 2, own=own) as lab, delayed(lab.status, delay_ms / 1e3) as link:
            at_home(lab, place, work.inputs)
            settled = time.monotonic() + (settle_s if work.inputs else 0)
            meter = Meter(work, partial(at_home, lab, place), link, clock)
            with shell(lab, place) as job:
                local = min((meter.cost(job) for _ in range(2)), key=lambda cost: cost.seconds)
                time.sleep(max(0.0, settled - time.monotonic()))
                leave_home(lab, job, work)
                for state in (FIRST, AGAIN):
                    if state in work.goals:
                        yield from figures(title, work, state, meter.cost(job), local)
            if NEW_MOUNT in work.goals:
                reboot_guest(lab)
                with shell(lab, place) as job:
                    leave_home(lab, job, work)
                    yield from figures(title, work, NEW_MOUNT, meter.cost(job), local)


def parts() -> dict[str, Part]:
    """Return a part for each row and delay that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help="import, compile, create, directory, read or write")
    parser.add_argument("--delays", nargs="+", type=float, default=[0.3, 20], metavar="MS", help="of a round trip")
    parser.add_argument("--megabytes", type=int, default=500, help="to read and to write")
    parser.add_argument("--files", type=int, default=1000, help="to create")
    parser.add_argument("--settle", type=float, default=SETTLE_S, metavar="S", help="the age of new inputs")
    parser.add_argument("--alone", action="store_true", help="do not measure the last release")
    asked = parser.parse_args()
    if min(asked.megabytes, asked.files) < 1 or min(asked.delays) < 0:
        parser.error("sizes must be positive, and delays not negative")
    found: dict[str, Part] = {}
    for delay_ms in asked.delays:
        rows = {
            name: partial(measure, f"{name} at {delay_ms:g} ms", work, delay_ms, asked.settle)
            for name, work in works(asked.megabytes, asked.files).items()
        }
        found |= {f"{name}-{delay_ms:g}ms": part for name, part in chosen(rows, asked.parts).items()}
    TODAY_ONLY.update(found if asked.alone else ())
    return found
