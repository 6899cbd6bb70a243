"""`make bench-migrate`: what a move costs, beside the same move with bare CRIU, turn by turn in one run.

Moves a program that touches its memory all the time and measures its own freeze, back and forth between two hosts of a
lab: with omview (encrypted, journalled, undoable) and with nothing but CRIU (`programs/bare_hop.py`: dump, sendfile,
restore).

python -m tools.bench migrate [16] [256] [1024] [ahead] [idle] [speed] [ten] [gigabit] [shim]
    [release] [comparison] [traced] [adoption] [large] [sleeping] [threads] [checks] [--rounds N]

only plain moves of these sizes (MiB); copy ahead of a busy job, of an idle one, and its cost in speed over gigabit;
ten jobs at once, over a network that costs nothing and over gigabit Ethernet;
a shim's memory; the freeze beside that of the latest release, and beside the last commit without the comparison;
the speed of a traced job; the freeze of an adoption (run that as an ordinary user); jobs that fill their hosts;
the engine of many sleeping threads, their move, and the checks of many sockets and mappings
"""

from __future__ import annotations

import argparse
import json
import mmap
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from omcore.setup import lab
from tests.released.unpack import LATEST, unpack
from tools.bench import many
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PROGRAMS, PYTHON, Hosts, Part, Unavailable, chosen, gaps, hosts, wait_for
from tools.bench.large import large
from tools.bench.traced import TRACED_ROUNDS, traced
from tools.bench.tui_cost import pss_mib, tree

LAB = "bench-migrate"
SIZES = {16: (1.3, 12), 256: (1.15, 8), 1024: (1.15, 6)}
"""MiB: the goal, in times of bare CRIU's freeze, and how many pairs of hops show it."""
TEN = 10
TEN_MIB = 16
TEN_PAUSE = "0.05"  # s between two looks of a ticker: of twenty, ten of which wait for their turn, little is to be seen
TEN_GOAL = 1.3
TEN_ROUNDS = 6
TEN_FREEZE = 0.75  # of the freeze of each where all go at once
GIGABIT = ("tbf", "rate", "1gbit", "burst", "1mb", "latency", "50ms")
SHIM_MIB, OWN_SHIM_MIB = 12.0, 4.6
BUSY_MIB, BUSY_RATE, BUSY_FREEZE, BUSY_TOTAL, BUSY_LOSS = 1024, 20, 0.25, 1.5, 10.0
IDLE_MIB = 256
AHEAD_ROUNDS = 5
PAIRS = {16: 48, 256: 12, 1024: 8}
"""MiB: pairs of hops beside other engines.  Single freezes of a small job vary by more than 10 ms."""
UNCOMPARED = "without the comparison"
REFERENCES = {"release": LATEST, "comparison": UNCOMPARED}
TODAY_ONLY = REFERENCES.keys()
"""These parts bring their own reference, so the release does not run them."""
AHEAD_OF_CRIU_MIB = 1024
QUIET_IDLE = 1.5  # cores; two of them are needed by what is measured
QUIET_S = 10.0


def start_job(made: Hosts, name: str, megabytes: int, *more: str, program: str = "ticker.py") -> None:
    """A ticker under omview on node1."""
    ticker = (PYTHON, str(PROGRAMS / program), str(megabytes), *more)
    made.on("node1", *made.omview, "run", "--detach", "--name", name, "--", *ticker)
    wait_for(lambda: "READY" in made.on("node1", *made.omview, "logs", name), 120)


def last_gap(text: Callable[[], str], count: int) -> float:
    """The newest of `count` gaps; waits for it."""
    wait_for(lambda: len(gaps(text())) >= count)
    return gaps(text())[count - 1]


def newest_gap(made: Hosts, name: str, count: int) -> float:
    """The newest of `count` gaps of a job."""
    return last_gap(lambda: made.on("node1", *made.omview, "logs", name), count)


def quiet() -> None:
    """Wait for a moment without much other work on this machine, but not for ever."""
    end = time.monotonic() + QUIET_S
    while time.monotonic() < end:
        before = _idle_s()
        time.sleep(0.25)
        if (_idle_s() - before) / 0.25 >= min(QUIET_IDLE, (os.cpu_count() or 1) * 0.75):
            return


def _idle_s() -> float:
    with open("/proc/stat") as file:
        return int(file.readline().split()[4]) / os.sysconf("SC_CLK_TCK")


def freeze(megabytes: int, rounds: int) -> list[Number]:
    """Freeze of one job of a size, as it sees it itself, beside bare CRIU."""
    with hosts(LAB, 2) as made, tempfile.TemporaryDirectory(dir=Path.home()) as room:
        log = Path(room) / "bare.log"
        pid = made.start_bare(log, str(megabytes))
        start_job(made, "ticker", megabytes)
        ours, bare = [], []
        for count in range(rounds):
            quiet()
            made.on("node1", OMVIEW, "migrate", "--no-ahead", "ticker", "home" if count % 2 else "node2")
            ours.append(newest_gap(made, "ticker", count + 1))
            quiet()
            made.bare_hop(count % 2, [pid])
            bare.append(last_gap(log.read_text, count + 1))
    is_ahead = megabytes >= AHEAD_OF_CRIU_MIB
    return [beside(f"freeze of a job of {megabytes} MiB", ours, bare, SIZES[megabytes][0], is_rival=is_ahead)]


def _unpack_reference(name: str, room: Path) -> tuple[str, ...]:
    """The `omview` of a release, or of the last commit changed so that it takes no fingerprint and compares nothing."""
    if (command := unpack("HEAD" if name == UNCOMPARED else name, room)) is None:
        raise Unavailable("the reference is taken from the history of git, which is not here")
    if name == UNCOMPARED:
        (check,) = room.glob("lib/*/site-packages/omcore/capture/compare/check.py")
        with check.open("a") as file:
            file.write("del Original.look\nOriginal.look = lambda *_: None\nOriginal.seen = True\n")
        (relay,) = room.glob("lib/*/site-packages/omcore/migrations/relay.py")
        with relay.open("a") as file:
            file.write("upgrade = lambda old, whole=upgrade: whole(old) | {'has_fingerprint': False}\n")
    subprocess.run([PYTHON, "-m", "compileall", "-q", room], check=True)
    return command


def beside_engines(reference: str, megabytes: int, rounds: int) -> list[Number]:
    """Freeze of one job, turn by turn in a lab of today's engines and in one of the reference's."""
    numbers = []
    with (
        tempfile.TemporaryDirectory(dir=Path.home()) as room,
        hosts(LAB, 2) as today,
        hosts(f"{LAB}-release", 2) as other,
    ):
        release = Hosts(other.name, other.status, _unpack_reference(reference, Path(room)))
        for node in ("node1", "node2"):
            release.on(node, OMVIEW, "serve", "--stop")
            release.on(node, *release.omview, "serve", "--daemon")
        wait_for(lambda: release.on("node1", *release.omview, "nodes", "--json").count('"up"') == 2)
        for made in (today, release):
            start_job(made, "writer", megabytes, "0", program="page_writer.py")
        kinds = {"plain": ["--no-ahead"], **({"copied ahead": []} if megabytes >= IDLE_MIB else {})}
        for turn, (kind, options) in enumerate(kinds.items()):
            frozen: dict[str, list[float]] = {today.name: [], release.name: []}
            for count in range(turn * rounds, (turn + 1) * rounds):
                # The second of a pair finds memory that the first has just freed, which a virtual machine has at hand.
                for made in (today, release) if count // 2 % 2 else (release, today):
                    frozen[made.name].append(_hop(made, count, *options, warm_mib=4 * megabytes)[0])
            now, before = map(statistics.median, frozen.values())
            why = f"{reference} {before:.3f} s; {(now - before) * 1000:+.0f} ms, n={rounds}"
            rival = (f"release {LATEST}", before) if reference == LATEST else None
            numbers.append(Number(f"freeze, {megabytes} MiB {kind}", now, None, "s", why, rival=rival))
    return numbers


def _hop(made: Hosts, count: int, *options: str, warm_mib: int = 0) -> tuple[float, float]:
    """Make the writer's next move; returns its freeze as it sees that itself, and the total time.

    `warm_mib` are used and freed first.  A virtual machine gives idle memory to its host, and getting that back varies
    by far more than two releases differ.
    """
    time.sleep(0.5 if 0 < warm_mib < IDLE_MIB else 2.0)  # the images of the last move are deleted meanwhile
    if warm_mib:
        mmap.mmap(-1, warm_mib << 20, mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()
    said = made.on("node1", *made.omview, "migrate", "--json", *options, "writer", "home" if count % 2 else "node2")
    return newest_gap(made, "writer", count + 1), json.loads(said)["total_s"]


def _ahead_and_plain(megabytes: int, rate: int, rounds: int) -> tuple[list[float], list[float]]:
    """Freezes and total times of moves that are in turn copied ahead and plain."""
    with hosts(LAB, 2) as made:
        start_job(made, "writer", megabytes, str(rate), program="page_writer.py")
        hops = [_hop(made, count, *["--no-ahead"] * (count % 2)) for count in range(2 * rounds)]
    return [hop[0] for hop in hops], [hop[1] for hop in hops]


def ahead(rounds: int) -> list[Number]:
    """A large job that keeps writing, copied ahead beside the plain move."""
    frozen, total = _ahead_and_plain(BUSY_MIB, BUSY_RATE, rounds)
    what = f"{BUSY_MIB} MiB copied ahead, {BUSY_RATE} MiB/s change"
    return [
        beside(f"freeze, {what}", frozen[::2], frozen[1::2], BUSY_FREEZE, "plain", is_rival=True),
        beside(f"total, {what}", total[::2], total[1::2], BUSY_TOTAL, "plain"),
    ]


def idle(rounds: int) -> list[Number]:
    """A job that sleeps, copied ahead."""
    frozen, _ = _ahead_and_plain(IDLE_MIB, 0, rounds)
    why = f"plain {statistics.median(frozen[1::2]):.3f} s, n={rounds}, best {min(frozen[::2]):.3f}"
    return [Number(f"freeze, {IDLE_MIB} MiB copied ahead, idle", statistics.median(frozen[::2]), None, "s", why)]


def speed(rounds: int) -> list[Number]:
    """What a job loses while it is copied ahead over gigabit: with a core of its own, and sharing all of them.

    It is judged by the time in which it computes, so holds and page faults count, and a slower core does not.  The
    cores of a virtual machine change their speed by more than the goal.
    """
    cores = os.sched_getaffinity(0)
    shared, _, freezes = _losses(rounds, None)
    os.sched_setaffinity(0, cores - {max(cores)} or cores)  # for both hosts, and both ends of the stream
    try:
        alone, steps, _ = _losses(rounds, max(cores))
    finally:
        os.sched_setaffinity(0, cores)
    why = f"promised; n={rounds}, worst {max(alone):.1f}; by steps {min(steps):.0f} to {max(steps):.0f} %; "
    why += f"{statistics.median(shared):.1f} % where it shares {len(cores)} cores with both hosts, "
    why += f"frozen {statistics.median(freezes):.3f} s"
    return [Number("time lost on its core while copied ahead", statistics.median(alone), BUSY_LOSS, "%", why)]


def _losses(rounds: int, core: int | None) -> tuple[list[float], list[float], list[float]]:
    """Of each move: lost computing time and lost steps in percent, and the freeze."""
    computing: list[float] = []
    steps: list[float] = []
    freezes = []
    with hosts(LAB, 2) as made:
        for host in ("node1", "node2"):
            made.on(host, "tc", "qdisc", "add", "dev", "eth0", "root", *GIGABIT)
        start_job(made, "writer", BUSY_MIB, str(BUSY_RATE), program="page_writer.py")
        for count in range(rounds):
            if core is not None:
                (job,) = json.loads(made.on("node1", OMVIEW, "jobs", "--json"))
                made.on(job["node"], "taskset", "-pc", str(core), str(job["pid"]))
            time.sleep(1.0)
            began = time.time()
            frozen_s, total_s = _hop(made, count)
            log = made.on("node1", OMVIEW, "logs", "writer").rpartition("GAP")[0].splitlines()[:-1]
            work = [list(map(float, row[1:])) for row in map(str.split, log) if row[0] == "WORK"]
            before = [row for row in work if began <= row[0] <= began + 2.0]
            during = [row for row in work if row[0] >= work[-1][0] - (total_s - frozen_s)]
            for losses, column in ((steps, 1), (computing, 2)):
                losses.append(100 * (1 - _per_s(during, column) / _per_s(before, column)))
            freezes.append(frozen_s)
    return computing, steps, freezes


def _per_s(work: list[list[float]], column: int) -> float:
    return (work[-1][column] - work[0][column]) / (work[-1][0] - work[0][0])


def adoption(rounds: int) -> list[Number]:
    """Both freezes of a program that is adopted and moved, beside the next move of that job."""
    first, second = list[float](), list[float]()
    ticker = f"{PYTHON} {PROGRAMS}/ticker.py {IDLE_MIB} 2>&1 | cat >/tmp/ticker"
    with hosts(LAB, 2) as made:
        for _ in range(rounds):
            made.on("node1", "sh", "-c", ': >/tmp/ticker; setsid sh -c "$0" >/dev/null 2>&1 &', ticker)
            wait_for(lambda: "READY" in made.on("node1", "cat", "/tmp/ticker"), 120)
            pid = made.on("node1", "cat", "/tmp/ticker").split()[1]
            for times, node in ((first, "node2"), (second, "home")):
                time.sleep(2.0)  # the images of the last move are deleted meanwhile
                times.append(json.loads(made.on("node1", OMVIEW, "migrate", "--json", pid, node))["freeze_s"])
            made.on("node1", "kill", pid)
    return [beside(f"adoption and move, {IDLE_MIB} MiB", first, second, 2.5, "a move")]


def ten(rounds: int, network: Sequence[str] = ()) -> list[Number]:
    """Ten jobs at once, beside the same ten with bare CRIU: until the last has come, and how long each is frozen.

    `network`: what `tc` makes of both hosts' link; nothing: it is as fast as the processor.
    """
    with hosts(LAB, 2) as made, tempfile.TemporaryDirectory(dir=Path.home()) as room:
        for host in ("node1", "node2") if network else ():
            made.on(host, "tc", "qdisc", "add", "dev", "eth0", "root", *network)
        names = [f"ticker{number}" for number in range(TEN)]
        logs = [Path(room) / f"bare{number}.log" for number in range(TEN)]
        pids = [made.start_bare(log, str(TEN_MIB), TEN_PAUSE) for log in logs]
        for name in names:
            start_job(made, name, TEN_MIB, TEN_PAUSE)
        ours, bare, our_gaps, bare_gaps = [], [], [], []
        for count in range(rounds):
            quiet()
            there = "home" if count % 2 else "node2"
            said = made.on("node1", PYTHON, "-m", "tools.bench.programs.move_all", there, *names).split()
            ours.append(float(said[3]) - float(said[1]))
            our_gaps += [newest_gap(made, name, count + 1) for name in names]
            quiet()
            bare.append(made.bare_hop(count % 2, pids))
            bare_gaps += [last_gap(log.read_text, count + 1) for log in logs]
            print(
                f"  {TEN} jobs, hop {count + 1}: {ours[-1]:.3f} s, bare {bare[-1]:.3f} s", file=sys.stderr, flush=True
            )
    where = " over gigabit" if network else ""
    total = beside(f"{TEN} jobs of {TEN_MIB} MiB at once{where}, until the last", ours, bare, TEN_GOAL)
    return [
        total,
        beside(f"each of them is frozen{where}", our_gaps, bare_gaps, TEN_FREEZE, is_rival=bool(network)),
    ]


def beside(
    what: str,
    ours: Sequence[float],
    bare: Sequence[float],
    times: float,
    other: str = "bare CRIU",
    *,
    is_rival: bool = False,
) -> Number:
    """Our median beside the reference's, with the best of both in the words.  `times` that is the goal."""
    mine, reference = statistics.median(ours), statistics.median(bare)
    best = f"best {min(ours):.3f}/{min(bare):.3f}"
    why = f"{times:g} x {other} ({reference:.3f} s); it is {mine / reference:.2f} x, n={len(ours)}, {best}"
    return Number(what, mine, times * reference, "s", why, rival=(other, reference) if is_rival else None)


def shim() -> list[Number]:
    """Memory of the shims of some jobs."""
    with hosts(LAB, 1) as made:
        for number in range(3):
            start_job(made, f"ticker{number}", TEN_MIB)
        engine = lab.status(LAB).hosts[0].engine_pid
        assert engine is not None
        shims = [pid for pid in tree(_parent(engine)) if _is_shim(pid)]
        pss, own = max(pss_mib([pid]) for pid in shims), max(map(_own_mib, shims))
    return [
        Number("a shim, PSS", pss, SHIM_MIB, "MiB", f"promised; {len(shims)} shims"),
        Number("  its own memory", own, OWN_SHIM_MIB, "MiB", "what each further job costs", noise=0.5),
    ]


def _own_mib(pid: int) -> float:
    rows = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(row.split()[1]) for row in rows if row.startswith("Private_Dirty:")) / 1024


def _parent(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[1])


def _is_shim(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/comm").read_text() == "omview-pod\n"
    except OSError:
        return False


def each_size(reference: str, rounds: int) -> Iterator[Number]:
    """Freezes of all sizes beside those of other engines."""
    for size, pairs in PAIRS.items():
        yield from beside_engines(reference, size, rounds or pairs)


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", nargs="*", metavar="WHAT")
    parser.add_argument("--rounds", type=int, default=0, help="pairs of hops (at least 5 to mean anything)")
    asked = parser.parse_args()
    rounds = asked.rounds
    known: dict[str, Part] = {
        **{str(size): partial(freeze, size, rounds or pairs) for size, (_, pairs) in SIZES.items()},
        "ahead": partial(ahead, rounds or AHEAD_ROUNDS),
        "idle": partial(idle, rounds or AHEAD_ROUNDS),
        "speed": partial(speed, rounds or AHEAD_ROUNDS),
        "ten": partial(ten, rounds or TEN_ROUNDS),
        "gigabit": partial(ten, rounds or TEN_ROUNDS, GIGABIT),
        "shim": shim,
        "traced": partial(traced, rounds or TRACED_ROUNDS),
        "adoption": partial(adoption, rounds or AHEAD_ROUNDS),
        "large": large,
        "sleeping": many.sleeping,
        "threads": many.threads,
        "checks": many.checks,
        **{name: partial(each_size, reference, rounds) for name, reference in REFERENCES.items()},
    }
    return chosen(known, asked.what)
