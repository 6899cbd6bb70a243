"""The fields and flags that filters and alert rules know of processes, jobs and nodes.  Pure."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from omcore.language.query import Number, Vocabulary
from omcore.types import Gauges, JobState, JobView, LoadSample, Movable, NodeState, NodeView, ProcKey, ProcView

UNKNOWN = -1
"""Stands for an unknown non-negative integer in `root_of`."""


class Seen(msgspec.Struct, frozen=True):
    """A process with its surroundings: job, node and home.  `node` and `home` are names."""

    proc: ProcView
    job: JobView | None
    node: str
    home: str = ""
    more: int = 0  # processes that are counted into the figures of `proc`


def _node(seen: Seen) -> tuple[str, ...]:
    return seen.node, str(seen.proc.key.node)


def _home(seen: Seen) -> tuple[str, ...]:
    return (seen.home, str(seen.job.home)) if seen.job else ()


def _known(figure: int) -> int | None:
    return None if figure == UNKNOWN else figure


def _movable(seen: Seen) -> bool:
    job = seen.job
    if job is None or job.locked or job.state in {JobState.MOVING, JobState.DOUBT}:
        return False
    return job.movable in {Movable.YES, Movable.LOSS}


def _found(seen: Seen, needle: str) -> bool:
    texts = (seen.proc.command, seen.proc.user, seen.node, seen.job.name if seen.job else "", seen.proc.container)
    return needle == str(seen.proc.key.pid) or any(needle in text.lower() for text in texts)


PROCESSES: Vocabulary[Seen] = Vocabulary(
    numbers={
        "cpu": Number(lambda seen: seen.proc.cpu_percent, "%"),
        "mem": Number(lambda seen: _known(seen.proc.rss_bytes), "bytes"),
        "time": Number(lambda seen: seen.proc.cpu_time_s, "seconds"),
        "threads": Number(lambda seen: _known(seen.proc.threads)),
        "nice": Number(lambda seen: seen.proc.nice),
        "pid": Number(lambda seen: seen.proc.key.pid),
        "moves": Number(lambda seen: seen.job.moves if seen.job else 0),
        "disk": Number(lambda seen: seen.proc.disk_bps, "bytes"),
        "net": Number(lambda seen: seen.proc.net_bps, "bytes"),
        "gpu": Number(lambda seen: seen.proc.gpu_percent, "%"),
        "gpumem": Number(lambda seen: seen.proc.gpu_bytes, "bytes"),
    },
    texts={
        "user": lambda seen: seen.proc.user,
        "node": _node,
        "home": _home,
        "name": lambda seen: seen.proc.name,
        "command": lambda seen: seen.proc.command,
        "state": lambda seen: seen.proc.state,
        "tty": lambda seen: seen.proc.tty,
        "container": lambda seen: (seen.proc.container, *seen.proc.container.split(":")) if seen.proc.container else (),
    },
    flags={
        "job": lambda seen: seen.job is not None,
        "movable": _movable,
        "locked": lambda seen: seen.job is not None and seen.job.locked,
        "guest": lambda seen: seen.job is not None and seen.job.node != seen.job.home,
        "moving": lambda seen: seen.job is not None and seen.job.state is JobState.MOVING,
        "doubt": lambda seen: seen.job is not None and seen.job.state is JobState.DOUBT,
        "kernel": lambda seen: seen.proc.command.startswith("["),
    },
    search=_found,
)
"""The filter vocabulary for processes, and for jobs through `root_of`."""


def root_of(job: JobView) -> ProcView:
    """Represent a job as one process with the totals of all its processes; unknown values are NaN or `UNKNOWN`."""
    unknown = float("nan")
    return ProcView(
        key=ProcKey(job.node, job.pid, 0),
        ppid=0,
        user=job.user,
        state="T" if job.state in {JobState.STOPPED, JobState.DOUBT} else "S",
        cpu_percent=unknown if job.cpu_percent is None else job.cpu_percent,
        rss_bytes=UNKNOWN if job.rss_bytes is None else job.rss_bytes,
        cpu_time_s=unknown if job.cpu_s is None else job.cpu_s,
        threads=UNKNOWN if job.tasks is None else job.tasks,
        name=job.name,
        command=" ".join(job.command),
        job=job.id,
        root=True,
    )


def _told(get: Callable[[LoadSample], float | None], unit: str = "") -> Number[NodeView]:
    """Make a filter field from a node's load sample; unknown if the node never reported or is lost."""
    return Number(
        lambda node: None if node.age_s is None or node.state is NodeState.LOST else get(node.sample),
        unit,
    )


def _gauged(get: Callable[[Gauges], float | None], unit: str = "") -> Number[NodeView]:
    """Make a filter field from one of a node's `Gauges`, the metrics that are polled instead of gossiped."""
    return Number(lambda node: get(node.gauges) if node.gauges else None, unit)


def _mem_percent(sample: LoadSample) -> float | None:
    return 100 * sample.mem_used_bytes / sample.mem_total_bytes if sample.mem_total_bytes else None


def _free_bytes(sample: LoadSample) -> float | None:
    return max(0, sample.mem_total_bytes - sample.mem_used_bytes) if sample.mem_total_bytes else None


NODES: Vocabulary[NodeView] = Vocabulary(
    numbers={
        "load": _told(lambda sample: sample.load),
        "cpu": _told(lambda sample: sample.cpu_percent, "%"),
        "wait": _told(lambda sample: sample.wait_percent, "%"),
        "mem": _told(_mem_percent, "%"),
        "free": _told(_free_bytes, "bytes"),
        "cores": _told(lambda sample: sample.cores),
        "jobs": _told(lambda sample: sample.jobs_here + sample.jobs_guest),
        "guests": _told(lambda sample: sample.jobs_guest),
        "uptime": _told(lambda sample: sample.uptime_s, "seconds"),
        "age": Number(lambda node: node.age_s, "seconds"),
        "gpu": Number(lambda node: node.gpu.busy_percent if node.gpu else None, "%"),
        "gpus": Number(lambda node: node.gpu.cards if node.gpu else 0 if node.gauges else None),
        "diskfree": _gauged(lambda gauges: gauges.fullest.free_bytes if gauges.fullest else None, "bytes"),
        "users": _gauged(lambda gauges: gauges.users),
    },
    texts={
        "node": lambda node: (node.name, str(node.number)),
        "name": lambda node: (node.name, str(node.number)),
        "state": lambda node: node.state.value,
        "arch": lambda node: node.info.arch,
        "version": lambda node: node.info.version,
    },
    flags={
        "up": lambda node: node.state is NodeState.UP,
        "stale": lambda node: node.state is NodeState.STALE,
        "lost": lambda node: node.state is NodeState.LOST,
        "me": lambda node: node.me,
        "stay": lambda node: node.info.settings.stay,
        "block": lambda node: node.info.settings.block,
        "drain": lambda node: node.info.settings.drain,
    },
    search=lambda node, needle: needle in node.name.lower(),
)
