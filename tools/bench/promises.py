"""`make bench`: the numbers the project promises, each against its reference in the same run.

Runs in a lab of its own; about four minutes, and as long again for the release.
python -m tools.bench promises [start] [hop] [idle] [plain] [tui] [costs]    only these
"""

from __future__ import annotations

import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from omcore.setup import lab
from tools.bench.costs import costs
from tools.bench.judge import Number
from tools.bench.lab import (
    OMVIEW,
    PROGRAMS,
    PYTHON,
    Hosts,
    Part,
    chosen,
    gaps,
    hosts,
    wait_for,
    wait_for_gaps,
)
from tools.bench.tui_cost import Cost, cpu_seconds, pss_mib, tree

LAB = "bench"
STARTS = 9
HOPS = 6
IDLE_SECONDS = 20.0
TUI_SECONDS = 20.0
PROCESSES = 400
NODES = 300
PLAIN_PROCESSES = 300
HTOP = ["htop", "-d", "10"]  # once a second as the app


@contextmanager
def crowd() -> Iterator[Hosts]:
    """Four hosts with many processes that sleep."""
    with hosts(LAB, 4) as made:
        each = PROCESSES // len(made.status.hosts)
        many = f"for i in $(seq {each}); do sleep 3600 & done; wait"
        sleepers = [
            subprocess.Popen(made.words(host.name, "bash", "-c", many), stdin=subprocess.DEVNULL)
            for host in made.status.hosts
        ]
        try:
            yield made
        finally:
            for sleeper in sleepers:
                sleeper.terminate()
                sleeper.wait()


def end_engine(made: Hosts) -> None:
    """End that of node1: the app finds none there, and has one inside."""
    engine = made.status.hosts[0].engine_pid
    os.kill(engine, signal.SIGTERM)
    wait_for(lambda: not cpu_seconds([engine]))


def start() -> list[Number]:
    """What starting costs whoever types on a node: from the shell to the whole answer, or to a frame with all nodes."""

    def median(*words: str) -> float:
        said = made.on("node1", PYTHON, "-m", "tools.bench.how_long", "--times", str(STARTS), *words)
        return statistics.median(map(float, said.split()))

    def beside(what: str, ours: Sequence[str], name: str, theirs: Sequence[str]) -> Number:
        took, reference = median(*ours), median(*theirs)
        why = f"{name} {reference:.3f} s; it is {took / reference:.2f} x"
        return Number(f"{what}, median", took, None, "s", why)

    empty = ("--", PYTHON, str(PROGRAMS / "empty_app.py"))
    frame = ("--until", "node4", "--", OMVIEW), "an empty Textual app", ("--until", "READY", *empty)
    key = (
        ("--keys", "?", "--until", "keys and symbols", "--", OMVIEW),
        "an empty Textual app",
        ("--keys", "?", "--until", "ANSWER", *empty),
    )
    imports = "Python with asyncio and click", ("--", PYTHON, "-c", "import asyncio, click")
    with crowd() as made:
        found = [beside(f"omview {command}", ("--", OMVIEW, command), *imports) for command in ("nodes", "ps")]
        found += beside("app, first frame", *frame), beside("app, first key", *key)
        end_engine(made)
        found += beside("engine inside, frame", *frame), beside("engine inside, key", *key)
    return found


def hop() -> list[Number]:
    """Freeze of a hop, as the job itself sees it, against the same hop with bare CRIU between the same hosts."""
    with hosts(LAB, 2) as made, tempfile.TemporaryDirectory(dir=Path.home()) as room:
        log = Path(room) / "bare.log"
        pid = made.start_bare(log)
        made.on("node1", OMVIEW, "run", "--detach", "--name", "ticker", "--", PYTHON, str(PROGRAMS / "ticker.py"))
        wait_for(lambda: "READY" in made.on("node1", OMVIEW, "logs", "ticker"))
        for count in range(HOPS):  # turn by turn, so that noise meets both
            made.on("node1", OMVIEW, "migrate", "ticker", "home" if count % 2 else "node2")
            wait_for_gaps(lambda: made.on("node1", OMVIEW, "logs", "ticker"), count + 1)
            made.bare_hop(count % 2, [pid])
            wait_for_gaps(log.read_text, count + 1)
        ours, bare = gaps(made.on("node1", OMVIEW, "logs", "ticker")), gaps(log.read_text())
    limit = 2 * statistics.median(bare)
    why = f"2 x bare CRIU ({statistics.median(bare):.3f} s)"
    return [Number("freeze of a hop, median", statistics.median(ours), limit, "s", why)]


def idle() -> list[Number]:
    """What three engines cost while nothing happens."""
    with hosts(LAB, 3):
        pids = [host.engine_pid for host in lab.status(LAB).hosts]
        before, begun = [cpu_seconds([pid]) for pid in pids], time.monotonic()
        time.sleep(IDLE_SECONDS)
        took = time.monotonic() - begun
        cpu = max(100 * (cpu_seconds([pid]) - was) / took for pid, was in zip(pids, before, strict=True))
        memory = max(pss_mib(tree(pid)) for pid in pids)
    return [
        Number("idle engine of three, CPU", cpu, 1.5, "% of a core", "promised"),
        Number("idle engine of three, PSS", memory, 45.0, "MiB", "most of it is loaded code"),
    ]


def plain() -> list[Number]:
    """The app with its engine inside on this machine itself, filled up with sleepers, and htop in the same seconds."""
    found = []
    with ExitStack() as undo, ThreadPoolExecutor() as beside:
        for _ in range(PLAIN_PROCESSES - len(all_pids())):
            undo.callback(undo.enter_context(subprocess.Popen(["sleep", "3600"])).kill)
        room = undo.enter_context(tempfile.TemporaryDirectory())
        places = [f"XDG_{name}={room}" for name in ("STATE_HOME", "CONFIG_HOME", "RUNTIME_DIR")]
        offline = ["unshare", "--net", *(["--map-current-user"] if os.geteuid() else [])]
        for screen in "13":
            htop = beside.submit(cost_of, HTOP, 8)
            ours, theirs = cost_of([*offline, "env", *places, OMVIEW], 8, screen), htop.result()
            found.append(beside_htop(f"one machine, screen {screen}", ours, theirs))
    return found


def beside_htop(what: str, ours: Cost, htop: Cost) -> Number:
    """The app's CPU, which must keep up with htop's."""
    why = f"htop at 1 Hz {htop.cpu_percent} %, {len(all_pids())} processes"
    return Number(what, ours.cpu_percent, None, "% of a core", why, rival=("htop", htop.cpu_percent))


def cost_of(command: list[str], warm_s: float, keys: str = "", within: Sequence[str] = ()) -> Cost:
    """Measure a program in a terminal, from a process of its own; `within` leads into a host of a lab."""
    how = ("--secs", str(TUI_SECONDS), "--warm", str(warm_s), "--keys", keys)
    words = [*within, PYTHON, "-m", "tools.bench.tui_cost", *how, "--", *command]
    return Cost(**json.loads(subprocess.check_output(words, stdin=subprocess.DEVNULL)))


def tui() -> list[Number]:
    """The app with its engine inside, on four nodes with many processes, beside htop at 1 Hz on the same machine."""
    with crowd() as made, ThreadPoolExecutor() as beside:
        end_engine(made)
        htop = beside.submit(cost_of, HTOP, 15)
        ours, theirs = cost_of([OMVIEW], 15, "3", made.words("node1")), htop.result()
        cpu = beside_htop(f"app with engine, {PROCESSES} processes", ours, theirs)
    written, htops = ours.bytes_per_s / 1000, theirs.bytes_per_s / 1000
    many = cost_of([PYTHON, "-m", "tools.bench.programs.many_nodes", str(NODES)], 5)
    return [
        cpu,
        Number("the same, memory", ours.pss_mib, 70.0, "MiB", "PSS"),
        Number("the same, to the terminal", written, 4.0, "kB/s", f"htop {htops}", rival=("htop", htops)),
        Number(f"app alone, {NODES} nodes that change", many.cpu_percent, 10.0, "% of a core", "promised"),
    ]


def all_pids() -> list[str]:
    """What runs on this machine, threads not counted."""
    return [entry for entry in os.listdir("/proc") if entry.isdecimal()]


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    return chosen({part.__name__: part for part in (start, hop, idle, plain, tui, costs)}, sys.argv[1:])
