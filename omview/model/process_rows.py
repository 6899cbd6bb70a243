"""Known processes, and how they are filtered, sorted, grouped and shown as rows.  Pure."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from omcore.errors import UsageError
from omcore.language.fields import Seen
from omcore.language.query import Vocabulary, parse
from omcore.types import ClusterView, JobId, JobState, JobView, ProcDelta, ProcKey, ProcView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import doubt_word, job_label, job_sign, live_jobs, movable, restorable_jobs
from omview.model.parts import added_up, is_deputy
from omview.model.recent_usage import Trails

ORDERS = ("cpu", "mem", "time", "pid", "user", "node", "threads", "command")
EVERY_ORDER = (*ORDERS, "disk", "net", "gpu")  # the key `o` cycles through `ORDERS` only
EXAMPLES = ("ffmpeg", "!kernel", "cpu>50", "mem>2G", "user=ana", "node=gpu[1-4]", "movable")

Test = Callable[[Seen], bool]


class ProcBook:
    """All known processes by key, kept up to date with the engine's changes."""

    def __init__(self) -> None:
        self.procs: dict[ProcKey, ProcView] = {}
        self.missing: tuple[int, ...] = ()
        self.asked = False  # whether any answer has come yet
        self.trails = Trails()
        self._touched: set[ProcKey] | None = None  # since the last call of `touched`; None: everything

    def apply(self, delta: ProcDelta, now: float = 0.0) -> None:
        """Apply an update of the process list, received at `now` (Unix seconds)."""
        self.asked = True
        self.trails.take(delta, self.procs, now)
        self.missing = tuple(sorted(set(self.missing) - set(delta.nodes) | set(delta.missing)))
        if delta.full:
            covered = set(delta.nodes)
            self.procs = {key: proc for key, proc in self.procs.items() if key.node not in covered}
            self._touched = None
        for key in delta.gone:
            self.procs.pop(key, None)
        for proc in delta.changed:
            self.procs[proc.key] = proc
        if self._touched is not None:
            self._touched.update(delta.gone, (proc.key for proc in delta.changed))

    def clear(self) -> None:
        """Discard all processes. Called when the set of watched nodes changes."""
        self.procs, self.missing, self.asked, self._touched = {}, (), False, None
        self.trails.pause()

    def touched(self) -> set[ProcKey] | None:
        """Return the processes that came, went or changed since the last call; None if all must be looked at."""
        touched, self._touched = self._touched, set()
        return touched


def without_process(view: ClusterView, only: int | None) -> list[ProcView]:
    """Return rows for jobs without a process in any list: in doubt, suspended, restorable, or away from `only`."""
    return doubtful(view, only) + (away_from(view, only) if only is not None else [])


def _placeholder(job: JobView, node: int, state: str, remark: str) -> ProcView:
    """Return a table row for a job that has no process on `node`. `remark` follows its name as the command."""
    return ProcView(
        key=ProcKey(node, 0, int(job.id[:12], 16)),
        ppid=0,
        user=job.user,
        state=state,
        cpu_percent=0.0,
        rss_bytes=0,
        cpu_time_s=0.0,
        threads=0,
        name=job_label(job),
        command=f"{job_label(job)} {remark}",
        job=job.id,
        root=True,
    )


def away_from(view: ClusterView, node: int) -> list[ProcView]:
    """Return rows for the jobs of one node that run elsewhere."""
    names = {each.number: each.name for each in view.nodes}
    return [
        _placeholder(job, node, "S", f"→ {names.get(job.node, job.node)}")
        for job in live_jobs(view)
        if job.home == node != job.node and job.state is not JobState.DOUBT
    ]


def doubtful(view: ClusterView, only: int | None) -> list[ProcView]:
    """Return rows for jobs in doubt, suspended, or lost with a checkpoint.  They are listed where they last ran."""
    saved = restorable_jobs(view)
    decides, restores = f"{key_for('job.decide')} decides", f"{key_for('job.restore')} restores it"
    suspended = f"is suspended: {key_for('job.suspend')} resumes it"
    return [
        _placeholder(job, node, "T", suspended if job.suspended else trouble)
        for job in live_jobs(view)
        if job in saved or job.suspended or (job.state is JobState.DOUBT and job.doubt is not None)
        for node, word in [(job.doubt.holder, doubt_word(job.doubt)) if job.doubt else (job.node, "is lost")]
        for trouble in [f"{word}: {restores if job in saved else decides}"]
        if only in (None, node, job.home)
    ]


# ---- filter


class Filter[Item](msgspec.Struct):
    """A filter that the user types. It either hides non-matching rows or, in find mode, jumps to matches."""

    words: Vocabulary[Item]
    examples: tuple[str, ...]  # shown where nothing is typed
    text: str = ""
    error: str = ""
    test: Callable[[Item], bool] | None = None
    finding: bool = False

    def type(self, text: str) -> None:
        """Set and parse the filter's text. If it is invalid, set `error` and keep the last valid predicate."""
        self.text = text
        try:
            self.test, self.error = parse(text, self.words), ""
        except UsageError as error:
            self.error = error.text.rstrip(".")

    @property
    def hides(self) -> Callable[[Item], bool] | None:
        """The predicate that a row must satisfy to be shown; None in find mode, or without a filter."""
        return None if self.finding else self.test

    @property
    def finds(self) -> Callable[[Item], bool] | None:
        """In find mode, the predicate for the rows that the cursor jumps to; otherwise None."""
        return self.test if self.finding else None


def next_hit[Item](rows: Sequence[Item], test: Callable[[Item], bool], start: int, step: int = 1) -> int | None:
    """Return the first matching row from `start` on, wrapping around; None if there is none."""
    count = len(rows)
    places = ((start + step * offset) % count for offset in range(count))
    return next((place for place in places if test(rows[place])), None)


# ---- order


_KEYS: dict[str, Callable[[Seen], float | str]] = {
    "cpu": lambda seen: -round(seen.proc.cpu_percent) - seen.proc.root / 2,  # idle jobs sort above other idle processes
    "mem": lambda seen: -seen.proc.rss_bytes,
    "time": lambda seen: -cpu_time_s(seen),
    "pid": lambda seen: seen.proc.key.pid,
    "threads": lambda seen: -seen.proc.threads,
    "disk": lambda seen: -(seen.proc.disk_bps or 0),
    "net": lambda seen: -(seen.proc.net_bps or 0),
    "gpu": lambda seen: -(seen.proc.gpu_percent << 44) - seen.proc.gpu_bytes,
    "user": lambda seen: seen.proc.user,
    "node": lambda seen: seen.node,
    "command": lambda seen: seen.proc.command.lower(),
}


def sort(seen: Iterable[Seen], order: str, reverse: bool) -> list[Seen]:
    """Sort by one column, then by node and PID, so that the order never varies."""
    ranked = sorted(seen, key=lambda each: (each.proc.key.node << 32) + each.proc.key.pid)
    return sorted(ranked, key=_KEYS[order], reverse=reverse)


def keep_order(seen: list[Seen], before: list[ProcKey]) -> list[Seen]:
    """Return the processes in their old order, new ones last."""
    place = {key: index for index, key in enumerate(before)}
    return sorted(seen, key=lambda each: place.get(each.proc.key, len(place)))


GROUP = -1
"""The PID of a row that stands for all processes of one program."""


def grouped(seen: Iterable[Seen], by_user: bool = False) -> dict[ProcKey, tuple[Seen, tuple[Seen, ...]]]:
    """Return one row for each program, or user, with the sums of its processes, and these processes."""
    programs: dict[str, list[Seen]] = {}
    for each in seen:
        programs.setdefault(each.proc.user if by_user else each.proc.name, []).append(each)
    found = {}
    for name, some in programs.items():
        key = ProcKey(0, GROUP, zlib.crc32(name.encode(errors="replace")))
        users, nodes = {each.proc.user for each in some}, {each.node for each in some}
        user = users.pop() if len(users) == 1 else f"{len(users)} users"
        empty = ProcView(
            key=key,
            ppid=0,
            user=user,
            state="",
            cpu_percent=0.0,
            rss_bytes=0,
            cpu_time_s=0.0,
            threads=0,
            name=name,
            command=_busiest_names(some) if by_user else name,
        )
        whole = added_up(empty, [each.proc for each in some])
        found[key] = (Seen(whole, None, nodes.pop() if len(nodes) == 1 else f"{len(nodes)} nodes"), tuple(some))
    return found


def _busiest_names(some: Iterable[Seen]) -> str:
    return fmt.some(list(dict.fromkeys(each.proc.name for each in sort(some, "cpu", False))))


def tree(seen: list[Seen], of_parts: Mapping[JobId, tuple[int, int]] | None = None) -> list[tuple[Seen, str]]:
    """Return each process below its parent, with the branch to draw before it; siblings keep the given order.

    `of_parts`: node and PID of the parent of each part.
    """
    places = {(each.proc.key.node, each.proc.key.pid): place for place, each in enumerate(seen)}
    children: dict[int, list[int]] = {}
    roots: list[int] = []
    for place, each in enumerate(seen):
        parent = places.get((each.proc.key.node, each.proc.ppid), place) if each.proc.ppid else place
        if of_parts and each.proc.root and each.proc.job and each.proc.job in of_parts:
            parent = places.get(of_parts[each.proc.job], parent)
        if parent == place:
            roots.append(place)
        else:
            children.setdefault(parent, []).append(place)
    rows: list[tuple[Seen, str]] = []
    done = bytearray(len(seen))
    for start in (*roots, *range(len(seen))):  # the second pass catches parent cycles caused by PID reuse
        waiting = [(start, "", "")]  # iterative, because process trees can be a thousand levels deep
        while waiting:
            place, lead, branch = waiting.pop()
            if done[place]:
                continue
            done[place] = True
            rows.append((seen[place], lead + branch))
            if below := children.get(place):
                inner = (lead + _UNDER[branch])[:16]  # deeper levels share a column; the command must stay readable
                waiting.append((below[-1], inner, "└ "))
                waiting += [(child, inner, "├ ") for child in reversed(below[:-1])]
    return rows


_UNDER = {"": "", "├ ": "│ ", "└ ": "  "}
"""The indentation that each kind of tree branch adds for its children."""


# ---- rows


class ProcessCells(msgspec.Struct, frozen=True):
    """The formatted cells of a row in the process table. Pairs are (text, style)."""

    key: ProcKey
    job: JobId | None
    sign: tuple[str, str]
    pid: str
    user: str
    node: tuple[str, str]
    home: str
    cpu: tuple[str, str]
    mem: tuple[str, str]
    time: str
    moves: str
    move: tuple[str, str]
    why_not: str
    branch: str
    program: tuple[str, str]
    arguments: str
    state: str = ""
    threads: str = ""
    nice: str = ""
    tty: str = ""
    disk: str = ""
    net: str = ""
    gpu: str = ""
    label: str = ""  # before the command: the job's own name, or the container


def see(procs: Iterable[ProcView], view: ClusterView, test: Test | None, jobs_only: bool = False) -> list[Seen]:
    """Join processes with their jobs and nodes, and keep those that match the filter."""
    names = {node.number: node.name for node in view.nodes}
    jobs = {job.id: job for job in view.jobs}
    found = []
    for proc in procs:
        job = jobs.get(proc.job) if proc.job else None
        if proc.key.pid > 0 and job is not None and job.doubt is not None and job.doubt.unheard_s is not None:
            continue  # the job has one row of its own while nobody knows whether these still run
        if is_deputy(proc) or (jobs_only and (job is None or not proc.root)):
            continue
        home = names.get(job.home, "") if job else ""
        seen = Seen(proc, job, names.get(proc.key.node, str(proc.key.node)), home)
        if test is None or test(seen):
            found.append(seen)
    return found


def row(seen: Seen, branch: str, names: Mapping[int, str], here: int | None, stale: bool = False) -> ProcessCells:
    """Format a process as a table row. `here` is the node being listed, or None for all nodes."""
    proc, job = seen.proc, seen.job
    elsewhere = proc.key.pid == 0
    nowhere = job is not None and (job.state is JobState.DOUBT or bool(job.suspended))
    idle = proc.cpu_percent < 1 and job is None
    quiet = "faint" if elsewhere else "muted" if idle else "text"
    program, _, arguments = proc.command.partition(" ")
    away = job is not None and job.home != proc.key.node
    busy = "text b" if proc.cpu_percent >= 10 else quiet if proc.cpu_percent >= 1 else "faint"
    figures = "?" if stale else ""
    return ProcessCells(
        key=proc.key,
        job=job.id if job else None,
        sign=("~", "busy") if stale else job_sign(job, here),
        pid="" if proc.key.pid <= 0 else f"{proc.key.pid}+{seen.more}" if seen.more else str(proc.key.pid),
        user=proc.user,
        node=(seen.node, "guest" if away else quiet),
        home=names.get(job.home, str(job.home)) if job and proc.root else "",
        cpu=("", quiet) if elsewhere else (figures or fmt.cpu(proc.cpu_percent), "muted i" if stale else busy),
        mem=("", quiet) if elsewhere else (figures or fmt.mem(proc.rss_bytes), quiet),
        time="" if elsewhere else fmt.cpu_time(cpu_time_s(seen)),
        moves=str(job.moves) if job and job.moves and proc.root else fmt.ZERO,
        move=("away", "own") if elsewhere and not nowhere else ("", "text") if proc.key.pid == GROUP else movable(job),
        why_not=job.why_not if job and proc.root and not elsewhere and not job.locked else "",
        branch=branch,
        program=(program, "muted" if idle or elsewhere else "text b"),
        arguments=arguments,
        state="" if elsewhere else proc.state,
        threads="" if elsewhere else str(proc.threads),
        nice="" if elsewhere else str(proc.nice),
        tty=proc.tty,
        disk="" if elsewhere else figures or traffic(proc.disk_bps),
        net="" if elsewhere else figures or traffic(proc.net_bps),
        gpu=f"{proc.gpu_percent}% {fmt.mem(proc.gpu_bytes):>4}" if proc.gpu_percent or proc.gpu_bytes else fmt.ZERO,
        label=_label(seen, program),
    )


def traffic(bytes_per_second: int | None) -> str:
    """Format a process's I/O rate for the process table; zero becomes a dot."""
    return fmt.ZERO if bytes_per_second == 0 else fmt.short_rate(bytes_per_second)


def _label(seen: Seen, program: str) -> str:
    if seen.job is not None and job_label(seen.job) != program.rpartition("/")[2]:
        return f"{fmt.cut_middle(job_label(seen.job), 16)}: "
    return f"[{fmt.cut(seen.proc.container, 20)}] " if seen.proc.container else ""


def cpu_time_s(seen: Seen) -> float:
    """Return a process's CPU time.  A move resets the kernel's count, so the root of a moved job gets the job's."""
    moved = seen.job.cpu_s if seen.job and seen.job.moves and seen.proc.root else None
    return max(seen.proc.cpu_time_s, moved or 0.0)
