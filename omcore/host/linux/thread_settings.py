"""Reads CPU affinity, priorities and similar settings of a thread, and shortens the time slice of omview's own."""

from __future__ import annotations

import ctypes
import os
import struct

from omcore.common.libc import libc
from omcore.host.linux import syscalls

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

Settings = dict[str, str]
"""A thread's settings by name, formatted as in /proc."""

CPUS, IO, SCHEDULER, OOM = "cpus", "io", "scheduler", "oom"
PERSONALITY, SLACK, DUMP = "personality", "slack", "core"
FILES = {PERSONALITY: "personality", SLACK: "timerslack_ns", DUMP: "coredump_filter", OOM: "oom_score_adj"}
_SCHED_ATTR = {"x86_64": (314, 315), "aarch64": (274, 275)}  # sched_setattr, sched_getattr
_SCHED_ATTR_BYTES, _SLICE_AT, _SHORT_SLICE_NS = 48, 24, 300_000


def look(thread: int) -> Settings:
    """Read the settings of a thread (0: our own); unreadable ones are left out."""
    found: Settings = {}
    for name, read in _READ.items():
        try:
            found[name] = read(thread)
        except OSError:
            continue
    return found


def _file(name: str) -> Callable[[int], str]:
    def read(thread: int) -> str:
        with open(f"/proc/{thread or 'self'}/{name}", encoding="ascii") as file:
            return file.read().strip()

    return read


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


def wake_promptly(thread: int = 0) -> None:
    """Ask for a short time slice, so that a thread which wakes need not wait for the end of a busy one's.

    It takes no privilege, gives no larger share of the CPU, and is inherited.  It has no effect before Linux 6.12,
    and a failure is ignored.
    """
    about = ctypes.create_string_buffer(_SCHED_ATTR_BYTES)
    if (calls := _SCHED_ATTR.get(os.uname().machine)) and not libc.syscall(calls[1], thread, about, len(about), 0):
        struct.pack_into("Q", about, _SLICE_AT, _SHORT_SLICE_NS)
        if struct.unpack_from("4xI", about)[0] == os.SCHED_OTHER:
            libc.syscall(calls[0], thread, about, 0)
