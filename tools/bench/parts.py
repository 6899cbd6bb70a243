"""Parts of a job, for `make bench-spread`: a script's children over four hosts, and what leaving costs one child."""

from __future__ import annotations

import re
import shlex
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PROGRAMS, PYTHON, Hosts, gaps, hosts, wait_for, wait_for_gaps

LAB, HOSTS, CHILDREN = "bench-parts", 4, 12
BALANCE = ["balance = true"]
BURN = """import sys, time
left, last = float(sys.argv[1]), time.thread_time()
while left > 0:
    sum(range(20000))
    before, last = last, time.thread_time()
    left -= max(0, last - before)
"""
"""Uses so many seconds of CPU, however fast the machine is just now.  Its clock may begin at 0 again after a move."""


def burning(seconds: float) -> str:
    """Return the command of a busy child."""
    return shlex.join((PYTHON, "-S", "-c", f"exec({BURN!r})", f"{seconds:g}"))


def timed(*commands: list[str]) -> float:
    """Run these at once; return the seconds until the last has ended."""
    began = time.monotonic()
    if any([one.wait() for one in [subprocess.Popen(words, stdin=subprocess.DEVNULL) for words in commands]]):
        raise SystemExit(f"it did not end well: {commands[0]}")
    return time.monotonic() - began


def moves(made: Hosts) -> int:
    """Return how many moves node1 has made of its jobs and their parts."""
    return made.on("node1", "sh", "-c", f"{OMVIEW} audit --json -n 1000").count('"moved"')


@contextmanager
def ssh_everywhere(made: Hosts) -> Iterator[str]:
    """Start an sshd on each host, with a key of this run; yield the ssh command that reaches them."""
    with tempfile.TemporaryDirectory(dir=Path.home(), prefix=".omview-bench-") as place:
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", f"{place}/key"], check=True)
        Path(place, "known").write_text("* " + Path(place, "key.pub").read_text())
        options = f"-f /dev/null -h {place}/key -o AuthorizedKeysFile={place}/key.pub -o StrictModes=no -o PidFile=none"
        for host in made.status.hosts:
            serve = f"mkdir -pm755 /run/sshd; exec /usr/sbin/sshd -De {options} -o SetEnv=HOME={place}"
            made.on(host.name, OMVIEW, "run", "--detach", "--", "sh", "-c", serve)
        yield f"ssh -F /dev/null -i {place}/key -o UserKnownHostsFile={place}/known -o BatchMode=yes"


def twelve(cpu: float, seconds: float) -> list[Number]:
    """Twelve children, each of which takes `seconds` on a host of its own.

    The references run in jobs too, because a host's limit on CPU holds only for those.
    """
    burn = burning(seconds * cpu)

    def script(count: int) -> tuple[str, ...]:
        return OMVIEW, "run", "--no-tty", "--", "sh", "-c", f"{burn} & " * count + "wait"

    with hosts(LAB, HOSTS, cpu) as made, ssh_everywhere(made) as ssh:
        ideal = timed(*(made.words(host.name, *script(CHILDREN // HOSTS)) for host in made.status.hosts))
        logins = ",".join(f"1/{host.address}" for host in made.status.hosts)
        gnu = timed(
            made.words("node1", "parallel", "--will-cite", "--ssh", ssh, "-S", logins, ":::", *[burn] * CHILDREN)
        )
    with hosts(LAB, HOSTS, cpu, BALANCE) as made:
        ours, count = timed(made.words("node1", *script(CHILDREN))), moves(made)
    why = f"{ours:.1f} s; ideal {ideal:.1f} s, GNU parallel over ssh {gnu:.1f} s"
    return [
        Number(f"{CHILDREN} children of one script", ours / ideal, 1.15, "x ideal", why),
        Number("  moves for that", count, CHILDREN, "moves", "nine are needed"),
    ]


def leaving() -> list[Number]:
    """Children of 16 MiB leave one after the other; each measures its own freeze."""
    clock = CpuClock()
    with hosts(LAB, 2) as made:
        script = f"{PYTHON} {PROGRAMS / 'ticker.py'} 8 0.005 & " * CHILDREN + "wait"
        made.on("node1", OMVIEW, "run", "--detach", "--name", "many", "--", "sh", "-c", script)

        def said() -> str:
            return made.on("node1", OMVIEW, "logs", "many")

        wait_for(lambda: said().count("READY") == CHILDREN)
        each = [f"many/{pid}" for pid in re.findall(r"READY (\d+)", said())]
        moving, told = (PYTHON, "-m", "tools.bench.programs.move_all", "node2", *each), list[str]()
        cpu_s = clock.added_by(lambda: told.append(made.on("node1", *moving)))
        _, began, _, ended = told[0].split()
        took = float(ended) - float(began)
        wait_for_gaps(said, CHILDREN)
        frozen = gaps(said())
        log = made.on("node1", "sh", "-c", "cat /run/omview-lab/engine.log /run/omview-lab/state/*/*/engine.log || :")
        held = [float(ms) for ms in re.findall(r"parent_ms=([\d.]+)", log)]
        memory = made.on("node1", "sh", "-c", "for p in $(pgrep -x omview-deputy); do cat /proc/$p/smaps_rollup; done")
    return [
        Number("a child of 16 MiB is frozen", statistics.median(frozen), None, "s", f"longest {max(frozen):.3f}"),
        Number("  its parent", statistics.median(held), None, "ms", f"longest {max(held):.1f}"),
        Number("  its deputy", max(map(int, re.findall(r"Pss: +(\d+)", memory))), 64, "KiB", "PSS"),
        Number("  from one child to the next", took / CHILDREN, None, "s", "asked for one after the other"),
        Number("  CPU for each, on both hosts", cpu_s / CHILDREN * 1e3, None, "ms of CPU", ""),
    ]


def short() -> list[Number]:
    """Children that live a second, with balancing and without."""
    script = f"seq 40 | xargs -P4 -I@ {burning(0.25)}"
    times: dict[str, list[float]] = {"on": [], "off": []}
    with hosts(LAB, 2, 1.0) as made:
        for word in ("off", "on", "on", "off", "off", "on"):
            made.on("node1", OMVIEW, "node", "all", "balance", word)
            times[word].append(timed(made.words("node1", OMVIEW, "run", "--no-tty", "--", "sh", "-c", script)))
        count = moves(made)
    on, off = (statistics.median(times[word]) for word in ("on", "off"))
    why = f"{on:.1f} s, {count} moves; without {min(times['off']):.1f} to {max(times['off']):.1f} s"
    return [Number("short children, with balancing", on / off, 1.05, "x without", why)]


COMPUTES = """import os, time
print(os.getpid(), flush=True)
while os.uname().nodename == "node1":
    time.sleep(0.1)
times = []
for _ in range(40):
    began = time.perf_counter()
    sum(n * n % 7 for n in range(1_000_000))
    times.append(time.perf_counter() - began)
print(min(times))
"""


def trapped(rounds: int = 4) -> list[Number]:
    """The best time of a computing task in a part whose calls are trapped, and in one whose calls are not."""
    times: dict[str, list[float]] = {"auto": [], "home": []}  # with `--files home` a part is not trapped
    with hosts(LAB, 2) as made:
        for files in [*times] * rounds:
            script = "sh", "-c", '"$@"; :', "-", PYTHON, "-S", "-c", COMPUTES
            words = made.words("node1", OMVIEW, "run", "--no-tty", "--name", files, "--files", files, "--", *script)
            with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as job:
                assert job.stdout is not None
                made.on("node1", OMVIEW, "migrate", f"{files}/{int(job.stdout.readline())}", "node2")
                times[files].append(float(job.stdout.read()))
    slowed, free = map(min, times.values())
    return [Number("a computing task, trapped", slowed / free, 1.02, "x untrapped", f"{slowed:.4f} s and {free:.4f} s")]
