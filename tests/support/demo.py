"""A client with invented, fixed data: four nodes, 400 processes, jobs, moves and events, and a clock that stands still."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from random import Random

from omcore.client import Client
from omcore.errors import EngineUnreachable, Refused, UsageError
from omcore.protocol.requests import Attached, Decisions, SessionsSeen, ThenSeen
from omcore.types import (
    NO_CHOICE,
    PACE,
    BoardRow,
    BoardView,
    Check,
    ClusterView,
    Connection,
    Considered,
    DecisionView,
    DiskView,
    DrainView,
    EventView,
    Files,
    Forecast,
    Gauges,
    GpuView,
    HardwareView,
    JobId,
    JobOutput,
    JobState,
    JobView,
    Life,
    LoadSample,
    MatrixView,
    Movable,
    MoveChoice,
    MovePlan,
    MoveResult,
    MoveView,
    NetView,
    NodeId,
    NodeInfo,
    NodeState,
    NodeThen,
    NodeView,
    Pace,
    PastEvent,
    PastFigures,
    PastProgram,
    PastSeries,
    PastView,
    Place,
    ProcDelta,
    ProcKey,
    ProcSection,
    ProcView,
    QueueView,
    RebalanceView,
    Resources,
    Rule,
    RuleView,
    RunSpec,
    Series,
    SessionEvent,
    SessionProc,
    SessionView,
    Step,
    StoppedView,
    TaskState,
    TaskView,
    Thought,
    Weighed,
    replace,
)  # fmt: skip

NOW = 1_795_340_467.0  # a Sunday in November 2026
GIB = 1024**3
MIB = 1024**2
NAMES = ("atlas", "birch", "cedar", "delta")


def clock() -> float:
    """The fixed time of all pictures."""
    return NOW


def job_id(number: int) -> JobId:
    """A job id that is easy to tell apart."""
    return JobId(f"{number:032x}")


def _job(
    number: int, name: str, command: str, user: str, home: int, node: int, cpu: float, rss: float, **more: object
) -> JobView:
    return JobView(
        id=job_id(number), name=name, command=tuple(command.split()), user=user, home=home, node=node, pid=number,
        state=JobState.RUNNING, cpu_percent=cpu, rss_bytes=int(rss * GIB), tasks=4, age_s=2580.0, stdio="pty",
        attached=True, movable=Movable.YES,
    ) if not more else replace(_job(number, name, command, user, home, node, cpu, rss), **more)  # type: ignore[arg-type]  # fmt: skip


JOBS = (
    _job(31207, "ffmpeg", "ffmpeg -i /srv/video/talk-2026-11-20.mkv -c:v libx265 -preset slow /srv/video/talk.mp4", "ana", 1, 1, 398, 1.2, moves=1),
    _job(31177, "povray", "povray +Iscene.pov +W3840 +H2160 +Oout.png", "ana", 1, 2, 392, 0.9, moves=2),
    _job(31290, "blender", "blender -b ring.blend -f 1..120", "ana", 1, 1, 188, 3.1, movable=Movable.FIX, why_not="it holds /dev/dri/card0 (GPU): it can move when it runs without the GPU"),
    _job(28340, "python", "python train.py --epochs 90 --out run-14", "ben", 1, 1, 201, 9.8),
    _job(48211, "blastp", "blastp -query q.fa -db nr -num_threads 2 -out hits.tsv", "ben", 1, 3, 196, 2.2, state=JobState.MOVING, movable=Movable.MOVING, moves=1),
    _job(28399, "python", "python train.py --epochs 90 --polish --out run-15", "ben", 1, 1, 97, 0.4),
    _job(9188, "make", "make -j6 all", "chen", 2, 2, 301, 1.1),
    _job(9260, "octave", "octave --eval sweep(40)", "chen", 2, 2, 98, 0.4),
    _job(9263, "gnuplot", "gnuplot render.plt", "chen", 2, 4, 97, 0.2, moves=3),
    _job(1410, "mysqld", "mysqld --datadir=/srv/db --socket=/run/mysqld/mysqld.sock", "mysql", 1, 1, 12, 2.4, locked=True, movable=Movable.LOCKED),
    _job(2204, "xz", "xz -9 -T1 dump.sql", "root", 1, 2, 99, 0.7, moves=1),
    _job(77120, "python", "python -m http.server 8000", "ana", 4, 4, 1, 0.018, movable=Movable.FIX, why_not="it listens on port 8000"),
    _job(3302, "gzip", "gzip -9 access.log", "root", 3, 3, 11, 0.008),
)  # fmt: skip


def sample(number: int) -> LoadSample:
    """The figures of one node, as in the pictures."""
    load, own, guest, cpu, wait, used, total, cores, speed, up, inn, out, counts = {
        1: (2.31, 1.6, 0.0, 99, 38, 41.2, 64, 8, 1.0, 41 * 86400, 12e6, 88e6, (6, 0, 3)),
        2: (0.94, 0.42, 0.37, 88, 6, 22.7, 32, 8, 0.81, 41 * 86400, 88e6, 12e6, (2, 2, 1)),
        3: (0.55, 0.15, 0.25, 52, 1, 5.9, 16, 4, 1.22, 9 * 86400, 0.4e6, 0.2e6, (1, 1, 0)),
        4: (0.12, 0.0, 0.06, 11, 0, 12.0, 112, 16, 1.0, 2 * 3600, 1.1e6, 0.3e6, (1, 1, 0)),
    }[number]  # fmt: skip
    return LoadSample(
        load=load, load_own=own, load_guest=guest, cpu_percent=cpu, wait_percent=wait,
        mem_used_bytes=int(used * GIB), mem_total_bytes=total * GIB, cores=cores, speed=speed, uptime_s=up,
        net_in_bps=inn, net_out_bps=out, jobs_here=counts[0], jobs_guest=counts[1], jobs_away=counts[2],
    )  # fmt: skip


def gauges(number: int) -> Gauges:
    """atlas has a GPU, a disk that fills, and a busy program that is no job."""
    root = DiskView("/", 70 * GIB, 252 * GIB)
    if number != 1:
        return Gauges((), (root,), 2, ())
    gpu = GpuView("NVIDIA A100-40GB", 71.0, 31 * GIB, 40 * GIB, 64.0, 212.0)
    return Gauges(
        (gpu,),
        (root, DiskView("/srv", 96 * GIB, 1800 * GIB, 7200.0)),
        2,
        (PastProgram("rsync", "ben", 120.0, 31 * MIB),),
    )


def node(number: int, **more: object) -> NodeView:
    """One of the four nodes."""
    name = NAMES[number - 1]
    ident = NodeId(f"{number:064x}")
    info = NodeInfo(ident, number, name, (f"10.0.0.{number}:7431",), "0.1.0", 1, (4, 2, 1), "6.12.48", "x86_64")
    view = NodeView(
        ident,
        number,
        name,
        NodeState.UP,
        number == 1,
        (0.2, 0.4, 0.3, 0.9)[number - 1],
        sample(number),
        info,
        gauges=gauges(number),
    )
    return replace(view, **more)  # type: ignore[arg-type]


MOVES = (
    MoveView("m5", job_id(48211), "blastp", "ben", 3, 4, Step.SHIP, 12.0, int(1.4 * GIB), int(2.2 * GIB), frozen_for_s=0.4, by="balancer"),
    MoveView("m4", job_id(31177), "povray", "ana", 1, 2, Step.DONE, 15.0, int(0.9 * GIB), int(0.9 * GIB), 0.42, None, 8.1, "balancer", forecast_freeze_s=0.5, forecast_total_s=7.6),
    MoveView("m3", job_id(9263), "gnuplot", "chen", 2, 4, Step.DONE, 665.0, int(0.2 * GIB), int(0.2 * GIB), 0.18, None, 2.0, "balancer"),
    MoveView("m2", job_id(31290), "blender", "ana", 1, 4, Step.REFUSED, 1860.0, total_s=0.1, by="ana", error="holds /dev/dri/card0"),
    MoveView("m1", job_id(9188), "make", "chen", 2, 3, Step.BACK, 2296.0, int(1.1 * GIB), int(1.1 * GIB), 1.91, None, 14.0, "chen", "cedar ran out of memory"),
    MoveView("m0", job_id(31207), "ffmpeg", "ana", 2, 1, Step.DONE, 1707.0, int(1.2 * GIB), int(1.2 * GIB), 0.58, None, 11.0, "ana"),
)  # fmt: skip

EVENTS = (
    EventView(9, 15.0, "moved", "povray 31177  atlas → birch", "frozen 0.42 s, load 2.9 against 0.7"),
    EventView(8, 36.0, "left", "ffmpeg 31207 on atlas", "moved 40 s ago, rests 60 s"),
    EventView(7, 69.0, "joined", "delta", "16 cores, speed 1.00"),
    EventView(6, 175.0, "refused", "blender 31290", "holds /dev/dri/card0: it can move when it runs without the GPU"),
    EventView(5, 665.0, "moved", "gnuplot 9263  birch → delta", "frozen 0.18 s"),
    EventView(4, 2580.0, "started", "ffmpeg 31207", "by ana on atlas"),
)  # fmt: skip


def view(**more: object) -> ClusterView:
    """The whole cluster; any field can be replaced."""
    made = ClusterView(
        me=NodeId(f"{1:064x}"), number=1, cluster="lab", engine="user", nodes=tuple(node(n) for n in (1, 2, 3, 4)),
        jobs=JOBS, moves=MOVES, events=EVENTS, serial=1,
    )  # fmt: skip
    return replace(made, **more)  # type: ignore[arg-type]


def _queued(number: int, name: str, command: str, queue: QueueView, **more: object) -> JobView:
    made = JobView(job_id(number), name, tuple(command.split()), "ana", 1, 1, 0, JobState.STARTING, age_s=300.0)
    return replace(made, queue=queue, movable=Movable.NO, request=Resources(2, 4 * GIB), **more)


WAITS = "it waits for 2 cores. atlas lacks 1 core"
SWEEP = _queued(1, "sweep", "sweep.txt", QueueView(True, 283, 2, 212, 3, left_s=1500.0), note=WAITS)
WAITING = _queued(2, "assemble", "spades.py -o out", QueueView(False, 1), note=WAITS)


def with_queue() -> ClusterView:
    """A cluster with jobs in all states of a queue."""
    jobs = (
        _job(7, "tests", "make check", "chen", 2, 2, 0, 0, state=JobState.ENDED, status=2),
        _queued(3, "resize", "photos.txt", QueueView(True, done=80), state=JobState.ENDED, status=0),
        WAITING,
        *(_job(n, f"sweep.{n}", f"./fit --seed {n}", "ana", 1, n % 4 + 1, 198, 3.1, task_of=SWEEP.id) for n in (217, 99)),
        _job(5, "nap", "./anneal", "ben", 1, 1, 0, 0, state=JobState.STOPPED, suspended="until there is room"),
        _job(6, "render", "povray hall.pov", "ben", 1, 3, 0, 0.5, frozen=True),
        *JOBS[:2],
        SWEEP,
    )  # fmt: skip
    return view(jobs=jobs, moves=MOVES[1:])


def history() -> tuple[Series, ...]:
    """Ten minutes of load, ending in the figures of now."""
    rng = Random(7)
    made = []
    for number, (start, end, bump) in {1: (0.7, 2.31, 0.35), 2: (0.5, 0.94, 0.15), 3: (1.0, 0.55, 0.1), 4: (0.5, 0.12, 0.1)}.items():  # fmt: skip
        values: list[float | None] = []
        for index in range(120):
            share = max(0.0, (index - 60) / 60) if number == 1 else index / 120
            wave = bump * math.sin(index / 9 + number) * (1 - share)
            values.append(round(max(0.03, start + (end - start) * share + wave + rng.uniform(-0.04, 0.04)), 2))
        made.append(Series(number, 5.0, tuple(values)))
    return tuple(made)


def processes() -> tuple[ProcView, ...]:
    """About 400 processes: the jobs, their children, and what else runs on such machines."""
    rng = Random(11)
    made = [
        ProcView(ProcKey(job.node, job.pid, 1000 + job.pid), 31201 if job.user == "ana" else 1, job.user, "R", job.cpu_percent or 0.0,
                 job.rss_bytes or 0, 60.0 * (job.cpu_percent or 0.0), 4, job.name, " ".join(job.command), "pts/2", 0, job.id, True)
        for job in JOBS
    ]  # fmt: skip
    for number, source in ((9201, "src/render/bvh.cpp"), (9204, "src/render/film.cpp"), (9210, "src/io/exr.cpp")):
        made.append(ProcView(ProcKey(2, number, number), 9188, "chen", "R", 99.0, 198 * MIB, 12.0, 1, "cc1plus", f"cc1plus -O2 -std=c++20 {source}", "pts/0", 0, job_id(9188)))  # fmt: skip
    made.append(ProcView(ProcKey(1, 31190, 31190), 1, "ana", "S", 0.3, 9 * MIB, 1.0, 1, "sshd", "sshd: ana@pts/2"))
    made.append(ProcView(ProcKey(1, 31201, 31201), 31190, "ana", "S", 0.0, 6 * MIB, 1.0, 1, "bash", "-bash", "pts/2"))
    kinds = ("/sbin/init", "systemd-journald", "/usr/sbin/sshd -D [listener]", "cron -f", "omview serve", "[kworker/0:1]",
             "[rcu_sched]", "/usr/lib/systemd/systemd-udevd --daemon", "agetty -o -p -- \\u --noclear tty1 linux", "tmux: server")  # fmt: skip
    for number in (1, 2, 3, 4):
        for index in range(96):
            command = kinds[index % len(kinds)]
            pid = 1 if index == 0 else 300 + index * 7
            user = "root" if index % 10 < 8 else ("ana", "ben", "chen")[index % 3]
            size = 0 if command.startswith("[") else rng.randrange(4, 60) * MIB
            made.append(ProcView(ProcKey(number, pid, pid), 0 if index == 0 else 1, user, "S", 0.0, size, rng.random() * 90, 1, command.split()[0].strip("[]").rsplit("/", 1)[-1], command))  # fmt: skip
    return tuple(replace(proc, disk_bps=12_000_000 * (proc.name == "ffmpeg"), net_bps=0) for proc in made)


def plan_for(job: JobView) -> MovePlan:
    """Where a job could go."""
    now = {1: 2.31, 2: 0.94, 3: 0.55, 4: 0.12}
    cores = {1: 8.0, 2: 8.0, 3: 4.0, 4: 16.0}
    free = {1: 23, 2: 9, 3: 10, 4: 100}
    verdicts = {
        1: "gets more crowded",
        2: "slower: birch gets crowded",
        3: "slower: 4 cores only",
        4: "best: gains 18% speed",
    }
    extra = (job.cpu_percent or 0.0) / 100
    targets = [
        Forecast(n, True, now[n], now[n] + extra / cores[n], 0.6 + 0.1 * (n == 3), free[n] * GIB, cores[n], verdicts[n])
        for n in (4, 2, 3, 1) if n != job.node
    ]  # fmt: skip
    targets.append(Forecast(job.node, False, now[job.node], now[job.node], 0.0, free[job.node] * GIB, cores[job.node], "it is here"))  # fmt: skip
    checks = (
        Check(True, False, "files", "All 3 files are on /srv, which the others have too."),
        Check(True, False, "cpu", "Same CPU features, CRIU 4.2.1 on both."),
        Check(False, False, "clock", "A timer or clock inside will see a jump of about 0.6 s."),
        Check(True, False, "safe", "If anything fails before the end, it goes on here as if nothing had happened."),
    )
    return MovePlan(job.id, job.node, job.rss_bytes or 0, tuple(targets), checks, auto_files=True)


def decided() -> Decisions:
    """What two balancers did: a move with its grounds, one that failed, and jobs that were left alone."""
    povray = next(job for job in JOBS if job.name == "povray")
    seen = (
        Considered(2, 0.70, 0.4, Thought.ACCEPTED, load_with=1.19),
        Considered(4, 0.12, 22.0, Thought.BUSY, "its news is too old", 0.37),
        Considered(3, 0.55, 0.3, Thought.CLOSED, "stay is on there", 1.52),
    )
    weighed = (
        Weighed(povray.id, 3.92, 84 << 20, 9.0, "it would gain most", "povray"),
        Weighed(JOBS[0].id, 3.98, 210 << 20, 6.4, "it would gain less", "ffmpeg"),
        Weighed(JOBS[2].id, 1.88, 1200 << 20, None, "holds /dev/dri/card0", "blender"),
        Weighed(JOBS[10].id, 0.12, 9 << 20, None, "it seldom runs: nobody is relieved", "xz"),
    )
    rows = (
        DecisionView(1, 15.0, Rule.BALANCE, 2.9, "birch had room", povray.id, "povray", 2, 9.0, seen, "done", weighed),
        DecisionView(1, 36.0, Rule.BALANCE, 2.6, "it rests after its move", JOBS[0].id, "ffmpeg", None, None, seen[:2]),
        DecisionView(3, 175.0, Rule.BALANCE, 1.9, "no job may leave: they are locked"),
        DecisionView(
            1, 230.0, Rule.BALANCE, 2.7, "it had room", JOBS[3].id, "blender", 4, 3.0, seen[1:], "holds card0"
        ),
        DecisionView(2, 700.0, Rule.USHER, 1.4, "memory was short", JOBS[4].id, "xz", 3, None, seen[2:], "done"),
    )
    return Decisions(rows)


def busy(cores: int, steps: int = 60) -> tuple[bytes, ...]:
    """Ten minutes of so many cores: waves that rise, one core later than the other."""
    return tuple(
        bytes(int(50 + 30 * math.sin(step / 6 + core) + 20 * step / steps) for core in range(cores))
        for step in range(steps)
    )


def remembered(cpu_percent: float, used_bytes: float, disks: bool = True) -> tuple[PastFigures, ...]:
    """Ten minutes of a node: waves, and memory that grows to what is used now."""
    waves = [0.8 + 0.2 * math.sin(step / 4) for step in range(60)]
    return tuple(
        PastFigures(
            cpu_percent * wave,
            int(used_bytes * (0.6 + step / 150)),
            int(12e6 * wave),
            int(30e6 * (1.6 - wave)),
            int(22e6 * wave) if disks else None,
            int(140e6 * (1.4 - wave)) if disks else None,
            cpu_percent * (1 - wave),
        )
        for step, wave in enumerate(waves)
    )


def recorded(span_s: float, columns: int) -> PastView:
    """Waves of load that end with those of now; cedar was lost for a while."""
    step = max(60.0, span_s / columns)
    start = NOW - columns * step
    loads = {1: 2.31, 2: 0.94, 3: 0.55, 4: 0.12}
    nodes = []
    for number, load in loads.items():
        values: list[float | None] = [
            round(abs(math.sin(column / (9.0 + number)) * 0.5 + load * column / columns), 2)
            for column in range(columns)
        ]
        if number == 3:
            values[columns // 3 : columns // 2] = [None] * (columns // 2 - columns // 3)
        nodes.append(PastSeries(number, tuple(values)))
    waves = [round(20 + 15 * math.sin(column / 15), 1) for column in range(columns)]
    events = (
        PastEvent(NOW - 200, "moved", "povray", "atlas to birch, frozen 0.42 s"),
        PastEvent(NOW - 9000, "back", "cedar", "after 28 min"),
        PastEvent(NOW - 10700, "lost", "cedar", "no word for 20 s"),
    )
    jobs = tuple(round(value / 4) * 1.0 for value in waves)
    guests = tuple(round(value / 12) * 1.0 for value in waves)
    return PastView(start, step, tuple(nodes), tuple(waves), jobs, guests, events, NOW - 2 * 86400)


def then_of(number: int) -> NodeThen:
    """What a node kept of itself: the jobs that run there now, one that has ended, and a compiler."""
    used = {31207: 301.0, 31177: 98.0, 28340: 602.0}
    programs = [
        PastProgram(job.name, job.user, used.get(job.pid, 12.0), 2**30, job.id) for job in JOBS if job.node == number
    ]
    if number == 1:
        programs += [PastProgram("cc1plus", "chen", 410.0, 2**28), PastProgram("mafft", "eli", 97.0, 2**28, job_id(7))]
    programs.sort(key=lambda one: -one.cpu_percent)
    return NodeThen(number, tuple(programs))


def _with_figures(one: PastSeries) -> PastSeries:
    """All that is kept of a node: CPU after its load, memory 37 percent, two jobs of its own and a guest."""

    def where(value: float) -> tuple[float | None, ...]:
        return tuple(None if load is None else value for load in one.loads)

    cpu = tuple(None if load is None else min(100.0, load * 80) for load in one.loads)
    return PastSeries(one.node, one.loads, cpu, where(37.0), where(2.0), where(1.0))


def people() -> SessionsSeen:
    """Nine sessions of five people; ana and ben went on from one node to the next."""
    rows = (
        (1, "ana", "pts/2", "192.168.1.23", "laptop", 2640, 0, 586, 4.3, 2, 0, "ffmpeg -i /srv/video/talk-2026.mkv out.mp4"),
        (4, "ana", "pts/0", "10.0.0.1", "", 2340, 41, 1, 0.02, 1, 1, "python -m http.server 8000"),
        (2, "ana", "pts/3", "10.7.0.4", "phone", 7260, 6600, 0, 0.007, 0, 0, "-bash"),
        (1, "ben", "pts/5", "198.51.100.7", "", 12540, 720, 298, 10.2, 2, 0, "python train.py"),
        (3, "ben", "pts/1", "10.0.0.1", "", 12000, 130, 0, 0.006, 0, 4, "ssh delta"),
        (4, "ben", "pts/4", "10.0.0.3", "", 1260, 125, 0, 0.006, 0, 5, "less hits.tsv"),
        (2, "chen", "tty1", "", "console", 41 * 86400, 0, 597, 2.1, 5, 0, "make -j6 all"),
        (3, "eli", "pts/2", "10.7.0.31", "desk-31", 480, 3, 194, 1.6, 3, 0, "Rscript fit.R --seed 7"),
        (2, "root", "pts/7", "10.0.0.1", "", 16860, 10800, 99, 0.7, 1, 0, "xz -9 -T1 dump.sql"),
    )  # fmt: skip
    views: list[SessionView] = []
    for number, row in enumerate(rows, 1):
        node, user, tty, far, origin, age, idle, cpu, gib, movable, before, front = row
        line = Connection(f"10.0.0.{node}", 22, far, 50000 + number) if far else None
        if before and line is not None:
            views[before - 1] = replace(views[before - 1], out=(line.turned(),))
        shell = ProcKey(node, 2000 + number * 10, 900)
        procs = [SessionProc(shell, 0, "-bash", front == "-bash")]
        if front != "-bash":
            procs.append(
                SessionProc(ProcKey(node, 2001 + number * 10, 950), 1, front, True, True, movable=bool(movable))
            )
        holder = ProcKey(node, 1999 + number * 10, 890)
        size = round(gib * GIB)
        views.append(
            SessionView(
                shell, holder, user, tty, bool(far), line, origin, float(age), float(idle), front, float(cpu), size,
                len(procs), movable, tuple(procs), inside="tmux" * front.endswith("train.py"),
            )
        )  # fmt: skip
    events = (
        SessionEvent(3, 480.0, "eli", "pts/2", "desk-31", True),
        SessionEvent(4, 1260.0, "ben", "pts/4", "10.0.0.3", True),
        SessionEvent(2, 2116.0, "ana", "pts/9", "phone", False, 240.0),
        SessionEvent(4, 2340.0, "ana", "pts/0", "10.0.0.1", True),
        SessionEvent(1, 2640.0, "ana", "pts/2", "laptop", True),
        SessionEvent(2, 7260.0, "ana", "pts/3", "phone", True),
        SessionEvent(3, 8914.0, "dora", "pts/6", "desk-12", False, 7800.0),
        SessionEvent(1, 12540.0, "ben", "pts/5", "198.51.100.7", True),
    )
    return SessionsSeen(tuple(views), events)


class DemoClient(Client):
    """Fulfils `omcore.client.Client`; remembers what was asked of it in `calls`."""

    def __init__(self, first: ClusterView | None = None, procs: tuple[ProcView, ...] | None = None) -> None:
        self.calls: list[tuple[object, ...]] = []
        self.signal_waits = ""
        self.lives: dict[JobId, Life] = {}
        self.printed = b"".join(b"frame %d of 9000\r\n" % frame for frame in range(1, 201))
        self.status: int | None = None  # set: the job whose output is asked for has ended
        self.specs: list[RunSpec] = []
        self.rebalanced = RebalanceView((), (), None, None)
        self.ruled: tuple[RuleView, ...] = ()
        self.drained: dict[str, tuple[DrainView, ...]] = {}
        self.shown = first or view()
        self.procs = processes() if procs is None else procs
        self.gone: str | None = None  # set before `push`: the stream ends with this error
        self.refuse: Refused | None = None
        self.result: MoveResult | None = None
        self.people = people()
        self.process_checks: tuple[Check, ...] = (
            Check(False, True, "traced", "It is traced by gdb 9.", "End the debugger first."),
        )
        self.decided = decided()
        self.hardware_of = {
            1: HardwareView(
                (100, 100, 100, 98, 100, 99, 97, 100),
                int(0.2 * GIB),
                8 * GIB,
                22e6,
                140e6,
                81.0,
                busy(8),
                load_averages=(18.5, 14.2, 9.61),
            ),
            2: HardwareView((88, 91, 90, 86, 88, 84, 92, 85), 0, 8 * GIB, 0.0, 1e6, 64.0, busy(8)),
            3: HardwareView((60, 44, 52, 52)),
            4: HardwareView(tuple(float(core * 7 % 23) for core in range(128)), 0, 0, 0.0, 0.0, past=busy(128)),
        }
        for number, (cpu_percent, used) in {1: (99, 41 * GIB), 2: (88, 22 * GIB), 4: (12, 12 * GIB)}.items():
            told = self.hardware_of[number]
            self.hardware_of[number] = replace(told, past_figures=remembered(cpu_percent, used))
        self.recorded = recorded
        self._changed = asyncio.Event()
        self.move_gate: asyncio.Event | None = None  # when set, a move ends only after it
        self.deltas: asyncio.Queue[ProcDelta | None] = asyncio.Queue()  # None: the stream breaks

    def push(self, new: ClusterView | None = None) -> None:
        """Make the stream of snapshots yield this, or end if `gone` is set."""
        self.shown = new or self.shown
        self._changed.set()

    async def snapshots(self) -> AsyncIterator[ClusterView]:
        while True:
            if self.gone is not None:
                raise EngineUnreachable(self.gone)
            self._changed.clear()
            yield self.shown
            await self._changed.wait()

    async def processes(self, nodes: tuple[int, ...] = (), once: bool = False) -> AsyncIterator[ProcDelta]:
        self.calls.append(("processes", nodes))
        asked = nodes or tuple(each.number for each in self.shown.nodes)
        yield ProcDelta(asked, tuple(proc for proc in self.procs if proc.key.node in asked), full=True)
        while not once:
            delta = await self.deltas.get()
            if delta is None:
                raise EngineUnreachable("the list broke")
            yield delta

    async def past(self, span_s: float, columns: int, age_s: float = 0.0, figures: bool = False) -> PastView:
        self.calls.append(("past", span_s, age_s, figures))
        made = self.recorded(span_s, columns)
        if figures:
            made = replace(made, nodes=tuple(map(_with_figures, made.nodes)))
        return replace(made, start=made.start - age_s)

    async def history(self) -> tuple[Series, ...]:
        return history()

    async def boards(self, everybody: bool = False) -> AsyncIterator[BoardView]:
        rows = tuple(BoardRow(one.number, one.state, one.age_s, one.sample.load) for one in self.shown.nodes)
        yield BoardView(1, self.shown.nodes[0].name, rows, len(rows), 3.0)

    async def decisions(self, everybody: bool = True, *, job: str = "", age_s: float = 0.0) -> Decisions:
        return self.decided

    async def sessions(self, node: int = 0) -> SessionsSeen:
        here = tuple(one for one in self.people.sessions if node in {0, one.key.node})
        return SessionsSeen(here, self.people.events, self.people.silent)

    async def hardware(self, node: int) -> HardwareView:
        self.calls.append(("hardware", node))
        if node not in self.hardware_of:
            raise UsageError(f"There is no node {node}.")
        return self.hardware_of[node]

    async def then(self, nodes: tuple[int, ...], age_s: float, span_s: float) -> ThenSeen:
        self.calls.append(("then", nodes, span_s))
        return ThenSeen(tuple(then_of(number) for number in nodes if number != 3), tuple({3} & set(nodes)))

    async def tell(self, key: ProcKey, text: str) -> str:
        self.calls.append(("tell", key, text))
        return "ana was told."

    async def net(self) -> NetView:
        return NetView(1, self.shown.nodes[0].name, (), "off", 1.0, (), 0, 64, 0, 256, 0)

    async def adopt_at(self, key: ProcKey, to: str, *, accept=()) -> MoveResult:
        return await self.adopt(key.pid, to)

    async def plan_process_at(self, key: ProcKey) -> MovePlan:
        return await self.plan_process(key.pid)

    async def adopt(
        self,
        pid: int,
        to: str,
        files: Files | None = None,
        container: bool = False,
        allow_unknown: bool = False,
        *,
        accept=(),
    ) -> MoveResult:
        self.calls.append(("adopt", pid, to))
        return MoveResult(JobId("ad" * 16), "node1", "node2", True, 0.3, 0.9)

    async def plan_process(self, pid: int, container: bool = False) -> MovePlan:
        self.calls.append(("plan_process", pid))
        return replace(plan_for(JOBS[0]), job=JobId(""), source=1, checks=self.process_checks, name="sshd", pid=pid)

    async def alerts(self, rule: str = "") -> tuple[RuleView, ...]:
        return self.ruled

    async def rebalance(self) -> RebalanceView:
        return self.rebalanced

    async def best(self, mem_bytes: int = 0, count: int = 1) -> tuple[Place, ...]:
        return ()

    async def start(self, spec: RunSpec) -> Attached:
        self.calls.append(("start", spec.command, spec.on, spec.detach))
        self.specs.append(spec)
        if self.refuse is not None:
            raise self.refuse
        return Attached(JobId("new"), 0, spec.tty, spec.name or spec.command[0])

    async def output(self, job: JobId, offsets: tuple[int, int, int] = (0, 0, 0), last_bytes: int = 65536) -> JobOutput:
        return JobOutput(
            ((0, b""), (0, b""), (offsets[2], self.printed[offsets[2] :])), False, self.status is not None, self.status
        )

    async def tasks(self, job: JobId, state: TaskState | None = None, after: int = 0) -> AsyncIterator[TaskView]:
        if self.refuse is not None:
            raise self.refuse
        queue = self._job(job).queue
        for number in range(after + 1, queue.total + 1):
            now = "done" if number <= queue.ended else "running" if number <= queue.total - queue.waiting else "waiting"
            now = "failed" if number % 7 == 0 and number <= 7 * queue.failed else now
            if state in (None, now):
                self.calls.append(("task", state, number))
                status, node = 2 if number % 2 else -9, "birch" if number % 3 else "cedar"
                task = TaskView(number, f"./fit --seed {number}", now, 1, status=status, node=node, took_s=41.0)
                yield replace(task, error="ValueError: matrix is singular" * (now == "failed"))

    async def task_output(self, job, number, offsets=(0, 0, 0), last_bytes=0) -> JobOutput:
        printed = b"seed %d\n" % number + self.printed
        return JobOutput(
            ((offsets[0], printed[offsets[0] :]), (0, b""), (0, b"")), False, number <= self._job(job).queue.ended, 0
        )

    async def life(self, job: JobId) -> Life:
        return self.lives.get(job, Life())

    async def retry(self, job: JobId) -> str:
        self.calls.append(("retry", job))
        return "3 tasks are queued again."

    async def adoptable(self, key: ProcKey) -> tuple[Check, ...]:
        return self.process_checks

    async def renice(self, key: ProcKey, nice: int) -> None:
        self.calls.append(("renice", key.pid, nice))

    async def matrix(self, nodes: tuple[int, ...] = ()) -> MatrixView:
        raise NotImplementedError

    def _job(self, job: JobId) -> JobView:
        found = next((each for each in self.shown.jobs if each.id == job), None)
        if found is None:  # as the engine says it
            raise UsageError("There is no such job.", "See: omview jobs")
        return found

    async def plan(self, job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        self.calls.append(("plan", job) if choice == NO_CHOICE else ("plan", job, choice))
        if self.refuse is not None:
            raise self.refuse
        return plan_for(self._job(job))

    async def migrate(
        self,
        job: JobId,
        to: str,
        tcp: str = "",
        files: Files | None = None,
        pace: Pace = PACE,
        lazy: bool | None = None,
        park: bool = False,
        allow_unknown: bool = False,
        *,
        accept=(),
    ) -> MoveResult:
        choice = MoveChoice(files, tcp, lazy)
        self.calls.append(("migrate", job, to) if choice == NO_CHOICE else ("migrate", job, to, choice))
        if self.move_gate is not None:
            await self.move_gate.wait()
        if self.refuse is not None:
            raise self.refuse
        found = self._job(job)
        source = NAMES[found.node - 1]
        dest = NAMES[int(to) - 1] if to.isdigit() else to
        return self.result or MoveResult(job, source, dest, True, 0.61, 8.4, int(1.2 * GIB))

    async def move_part(
        self, job: JobId, pid: int, to: str, files: Files | None = None, allow_unknown: bool = False, *, accept=()
    ) -> MoveResult:
        self.calls.append(("move_part", job, pid, to))
        return MoveResult(job, "atlas", to, ok=True, freeze_s=0.2)

    async def plan_part(self, job: JobId, pid: int) -> MovePlan:
        return await self.plan(job)

    async def cancel_move(self, job: JobId) -> str:
        self.calls.append(("cancel_move", job))
        return "It stays where it is."

    async def resolve(self, job: JobId, choice: str, node: str = "") -> str:
        self.calls.append(("resolve", job, choice, node))
        return "It goes on."

    async def carry(self, job: JobId, word: str, said: str = "") -> str:
        self.calls.append(("carry", job, word, said))
        return "Done."

    async def stopped(self) -> AsyncIterator[StoppedView]:
        yield StoppedView(1, "atlas")

    async def lock(self, job: JobId, locked: bool) -> None:
        self.calls.append(("lock", job, locked))

    async def set_job(self, job: JobId, words: tuple[str, ...]) -> str:
        self.calls.append(("set_job", job, words))
        return f"worker: {' '.join(words)}"

    async def set_node(self, node: str, words: tuple[str, ...]) -> str:
        self.calls.append(("set_node", node, words))
        return f"{node}: {' '.join(words)}"

    async def drain_node(self, node: str, what: str, deadline_s: float = 0.0, *, accept=()) -> AsyncIterator[DrainView]:
        self.calls.append(("drain", node, what, deadline_s))
        for drained in self.drained.get(what, (DrainView(1, "atlas", what),)):
            yield drained

    async def signal(self, job: JobId, signum: int) -> None:
        await self.send_signal(job, signum)

    async def send_signal(self, job: JobId, signum: int) -> str:
        self.calls.append(("signal", job, signum))
        return self.signal_waits

    async def inside(self, key: ProcKey) -> tuple[ProcSection, ...]:
        lines = tuple(f"  {number}  /srv/data/part-{number}" for number in range(3, 60))
        return ProcSection("Files", lines, 80), ProcSection("Environment", ("LANG=C.UTF-8",), 1)

    async def signal_process(self, key: ProcKey, signum: int) -> None:
        self.calls.append(("signal_process", key, signum))
        self.people = replace(self.people, sessions=tuple(one for one in self.people.sessions if one.holder != key))

    async def close(self) -> None:
        self.calls.append(("close",))
