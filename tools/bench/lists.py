"""What a trivial task costs in each kind of list, and how many cores a list fills.  Parts of `tools.bench queue`.

A task's CPU time is that of all processes that take part, with the start of the commands.  All run it with bash.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import HAS_OWN_DISKS, OMVIEW, PROGRAMS, PYTHON, ROOT, Hosts, compile_all, hosts

LAB = f"bench-lists-{os.getpid()}"
TASKS, MANY = 2000, 20_000
BASH = shutil.which("bash") or "bash"
HYPERQUEUE = ROOT / "build/hyperqueue"
WIDE_CORES, WIDE_S, WIDE_ROUNDS = (64, 128), 2, 4

_EACH = f"{OMVIEW} run --on $node --each lines"
_DETACHED = f"{_EACH} -d --name list"
_WAIT = f"&& {OMVIEW} wait list"
_TRUE = "/bin/true {}"
KINDS = {
    "with -d": (_TRUE, f"{_DETACHED} {_WAIT}"),
    "in the foreground": (_TRUE, _EACH),
    "with --time": (_TRUE, f"{_DETACHED} --time 1h {_WAIT}"),
    "with --output": (_TRUE, f"{_DETACHED} --output out.%a {_WAIT}"),
    "as an array": (_TRUE, "bin/sbatch -Q -W -w $node -a 1-$count -o out.%a script"),
    "that print 40 kB": ("head -c 40000 /dev/zero # {}", f"{_DETACHED} {_WAIT}"),
    "of which every tenth fails": ("/bin/test {0} = {1}", f"{_DETACHED} && ! {OMVIEW} wait list"),
}
"""For each kind of list, its line and the script that runs it."""
PLACES = {"at home": "node1", "on a node with the same disk": "node2", "on home's files": "node2"}

_SEES_CORES = """import os, sys
if "serve" in sys.orig_argv:
    os.sched_getaffinity, os.cpu_count = lambda _: set(range({0})), lambda: {0}
"""


@contextmanager
def _lab(shares_disk: bool = True) -> Iterator[tuple[Hosts, str]]:
    """Two hosts, and a directory to work in."""
    from tests.support.slurmkit import path_without_slurm  # the last release, which also runs this, lacks it

    compile_all()
    with (
        tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place,
        tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as links,
        hosts(LAB, 2, own=() if shares_disk else (place,)) as lab,
    ):
        _shell(lab, place, f"mkdir bin; PATH={path_without_slurm(links)} {OMVIEW} slurm install $PWD/bin")
        _shell(lab, place, f"for node in node1 node2; do {OMVIEW} run --on $node -- true; done")  # they start helpers
        yield lab, place


def _shell(lab: Hosts, place: str, script: str) -> str:
    # A list runs with the shell that has started it, so that must not replace itself.
    return lab.on("node1", "env", "-C", place, BASH, "-c", f"set -e; {script}\nexit")


def _write_lines(lab: Hosts, place: str, lines: Sequence[str]) -> None:
    words = lab.words("node1", "sh", "-c", 'cd "$0"; rm -f out.*; cat >lines', place)
    subprocess.run(words, input="".join(f"{line}\n" for line in lines), text=True, check=True)


def _lines(pattern: str, count: int) -> list[str]:
    return [pattern.format(number, number if number % 10 else 0) for number in range(1, count + 1)]


def _ours(clock: CpuClock, lab: Hosts, place: str, kind: str, node: str, count: int) -> float:
    pattern, script = KINDS[kind]
    _write_lines(lab, place, _lines(pattern, count))
    _shell(lab, place, f"printf '#!{BASH}\\n/bin/true\\n' >script")
    return clock.during(partial(_shell, lab, place, f"node={node} count={count}; {script}")) / count * 1e3


def _theirs(clock: CpuClock, words: Sequence[str], lines: Sequence[str]) -> float:
    environment = {**os.environ, "PARALLEL_SHELL": BASH, "PYTHONPATH": str(HYPERQUEUE)}
    quiet = subprocess.DEVNULL
    given = "\n".join(lines).encode()

    def work() -> None:
        status = subprocess.run(words, input=given, env=environment, stdout=quiet, stderr=quiet, check=False).returncode
        if status and not any("/bin/test" in line for line in lines):
            raise SystemExit(f"{' '.join(words)}: status {status}")

    return clock.during(work) / len(lines) * 1e3


def trivial(count: int = TASKS, kinds: Sequence[str] = (*KINDS,), places: Sequence[str] = (*PLACES,)) -> list[Number]:
    """CPU time for each task that does nothing.  GNU parallel runs the same lines just before, and locally."""
    clock = CpuClock()
    found: list[Number] = []
    for where in places:
        shares_disk = where != "on home's files"
        if not (shares_disk or HAS_OWN_DISKS):
            continue
        with _lab(shares_disk) as (lab, place):
            for kind in kinds:
                parallel = _theirs(clock, ["parallel", "-j6"], _lines(KINDS[kind][0], count))
                ours = _ours(clock, lab, place, kind, PLACES[where], count)
                why = f"{ours:.1f} ms; GNU parallel {parallel:.1f} ms"
                if not found:
                    why += f", HyperQueue {_hyperqueue(clock, count)}"
                found.append(Number(f"CPU for tasks {kind}, {where}", ours / parallel, 1.0, "x parallel", why))
    return found


def _hyperqueue(clock: CpuClock, count: int) -> str:
    if not HYPERQUEUE.exists():
        return "is missing: make bench-queue"
    words = [PYTHON, str(PROGRAMS / "hyperqueue_tasks.py"), BASH, str(count)]
    return f"{_theirs(clock, words, [''] * count):.1f} ms"


def long() -> list[Number]:
    """Whether a task costs more in a list that is ten times as long."""
    clock = CpuClock()
    with _lab() as (lab, place):
        few, many = (_ours(clock, lab, place, "with -d", "node1", count) for count in (TASKS, MANY))
    return [Number(f"CPU for each of {MANY:,} tasks", many / few, 1.1, f"x that of {TASKS:,}", f"{many:.1f} ms")]


def _busy_cores(lab: Hosts, place: str, kind: str, node: str, count: int) -> float:
    """Return how many tasks sleep at a time on average, from the end of the first until the start of the last."""
    line = f"echo $EPOCHREALTIME >out.$OMVIEW_TASK; exec sleep {WIDE_S}"
    _write_lines(lab, place, [line] * count)
    _shell(lab, place, f"(echo '#!{BASH}'; head -1 lines) >script")
    script = KINDS[kind][1].replace("out.%a", "/dev/null")
    _shell(lab, place, f"node={node} count={count}; {script}")
    starts = sorted(map(float, _shell(lab, place, "cat out.*").split()))
    begin, end = starts[0] + WIDE_S, starts[-1]
    return sum(max(0.0, min(end, at + WIDE_S) - max(begin, at)) for at in starts) / (end - begin)


def wide(sizes: Sequence[int] = WIDE_CORES) -> list[Number]:
    """How many cores tasks of two seconds keep busy.  The engines are made to see that many, and the tasks sleep."""
    found = []
    for cores in sizes:
        with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as site:
            Path(site, "sitecustomize.py").write_text(_SEES_CORES.format(cores))
            with _python_path(site), _lab() as (lab, place):
                for kind in ("with -d", "in the foreground", "as an array"):
                    home, away = (
                        _busy_cores(lab, place, kind, node, WIDE_ROUNDS * cores) for node in ("node1", "node2")
                    )
                    what, why = f"another node of {cores} cores, tasks {kind}", f"{away:.0f} busy; at home {home:.0f}"
                    found.append(Number(what, away / home, None, "x at home", why, least=0.9, more_is_better=True))
    return found


@contextmanager
def _python_path(directory: str) -> Iterator[None]:
    before = os.environ.get("PYTHONPATH", "")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (directory, before)))
    try:
        yield
    finally:
        os.environ["PYTHONPATH"] = before
