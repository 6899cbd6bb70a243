"""Reads CPU affinity, priorities and similar settings of a thread."""

from __future__ import annotations

import os
from collections.abc import Callable

from omcore.host.linux import procfs, syscalls

Settings = dict[str, str]
"""A thread's settings by name, formatted as in /proc."""

CPUS, IO, SCHEDULER, OOM = "cpus", "io", "scheduler", "oom"
PERSONALITY, SLACK, DUMP = "personality", "slack", "core"
FILES = {PERSONALITY: "personality", SLACK: "timerslack_ns", DUMP: "coredump_filter", OOM: "oom_score_adj"}


def look(thread: int, names: tuple[str, ...] = ()) -> Settings:
    """Read these settings of a thread (0: our own), by default all; unreadable ones are left out."""
    found: Settings = {}
    for name in names or _READ:
        try:
            found[name] = _READ[name](thread)
        except OSError:
            continue
    return found


def _file(name: str) -> Callable[[int], str]:
    return lambda thread: procfs.read(thread or "self", name).decode().strip()


def _cpus(thread: int) -> str:
    return ",".join(map(str, sorted(os.sched_getaffinity(thread))))


def scheduler(thread: int) -> str:
    """Return a thread's scheduling policy, real-time priority and nice value."""
    nice = os.getpriority(os.PRIO_PROCESS, thread)
    return f"{os.sched_getscheduler(thread)} {os.sched_getparam(thread).sched_priority} {nice}"


_READ: dict[str, Callable[[int], str]] = {
    CPUS: _cpus,
    IO: lambda thread: str(syscalls.io_priority(thread)),
    SCHEDULER: scheduler,
    **{name: _file(path) for name, path in FILES.items()},
}


def usual() -> Settings:
    """Return this thread's settings, which in a shim are the node's defaults.

    The personality comes from the system call, because a shim cannot read it in /proc.
    """
    return look(0) | {PERSONALITY: f"{syscalls.personality():08x}"}
