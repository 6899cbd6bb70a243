"""Reads the CPU times that this node's kernel has counted for a stopped tree."""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.kinds.time.cpu.earlier_times import CHILD, OWN, REAPED, THREAD, Rows, Times, key
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError

TICK = 10**9 // os.sysconf("SC_CLK_TCK")
_USAGE = struct.Struct("5q104x")  # struct rusage: user and system time, and the peak of memory
_SELF, _CHILDREN = 0, 2**64 - 1
_FAULTS_OF_CHILDREN, _OWN_TIMES, _TIMES_OF_CHILDREN = 11, 14, 16  # fields of proc_pid_stat(5)
_EXACT = 2  # the low bits of a clock that names its process

ReadStat = Callable[[int], procfs.Stat]
"""Returns the kernel's own stat of a process, in which a pod may show other times."""


def of_tree(tasks: list[pod_processes.Task], stat: ReadStat) -> dict[int, Rows]:
    """Return the counts of each living process; raises OSError."""
    found: dict[int, Rows] = {task.pid: {} for task in tasks}
    for task in pod_processes.leaves_first(tasks):
        own, reaped = _of_process(task, stat)
        rows = found[task.pid]
        whole = Times()
        for times in (own, reaped, *rows.values()):
            whole = whole.plus(times)
        if task.ppid in found:
            found[task.ppid][key(CHILD, task.pid)] = whole
        rows |= {key(OWN): own, key(REAPED): reaped}
        for thread in () if task.ended else procfs.threads(task.pid):
            rows[key(THREAD, thread)] = _of_thread(task.pid, thread, own)
    return {task.pid: found[task.pid] for task in tasks if not task.ended}


def _of_process(task: pod_processes.Task, stat: ReadStat) -> tuple[Times, Times]:
    """Return the times of a process and of its reaped children.  Only the process itself is told them exactly."""
    if not task.ended and not pod_processes.filters_calls(task.pid):
        try:
            own, reaped = _asked(task.pid)
        except SeizeError:
            pass  # it has 32 bits, or is at its limit of memory
        else:
            return _unrounded(own, _exact(task.pid)), _unrounded(reaped, 0)
    now = stat(task.pid)
    peak = procfs.bytes_in(procfs.status(task.pid), "VmHWM") >> 10
    children = _rounded(now, _TIMES_OF_CHILDREN, None, 0) if now.field(_FAULTS_OF_CHILDREN) else Times()
    return _rounded(now, _OWN_TIMES, _exact(task.pid), peak), children


def _asked(pid: int) -> list[tuple[int, ...]]:
    answers = []
    with AgentSession(pid) as agent:
        room = agent.argument(bytes(_USAGE.size))
        for who in (_SELF, _CHILDREN):
            agent.call("getrusage", who, room)
            answers.append(_USAGE.unpack(agent.read(room, _USAGE.size)))
    return answers


def _exact(pid: int) -> int:
    return time.clock_gettime_ns(~pid << 3 | _EXACT)


def _unrounded(usage: tuple[int, ...], exact: int) -> Times:
    user, system = (usage[at] * 10**9 + usage[at + 1] * 1000 for at in (0, 2))
    return Times(user=user, system=system, exact=exact, peak=usage[4], least_user=user, least_system=system)


def _of_thread(pid: int, thread: int, process: Times) -> Times:
    place = f"{pid}/task/{thread}"
    try:
        exact = int(procfs.read(place, "schedstat").split()[0]) or None
    except FileNotFoundError:  # a kernel without scheduler statistics
        exact = None
    return _rounded(procfs.stat(place), _OWN_TIMES, exact, process.peak)


def _rounded(found: procfs.Stat, field: int, exact: int | None, peak: int) -> Times:
    """Estimate user and system time from two fields that /proc has rounded down, and from their sum if it is known."""
    user, system = found.field(field) * TICK, found.field(field + 1) * TICK
    lost = TICK if exact is None else min(2 * TICK, max(0, exact - user - system))
    return Times(
        user=user + lost // 2,
        system=system + lost - lost // 2,
        exact=user + system + lost if exact is None else exact,
        peak=peak,
        least_user=user + min(lost, TICK),
        least_system=system + min(lost, TICK),
    )
