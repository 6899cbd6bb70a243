"""Resumes a stopped job while hiding the SIGCONT from it.

Editors redraw on SIGCONT and drop a key, and a parent hears of it by SIGCHLD and by wait().  So the processes are held
by ptrace while they get the signal, and are released when all three traces are gone.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.kinds.signals.stop_reports import PendingStop, StopReports
from omcore.capture.pod_processes import SIGCHLD, SIGCONT
from omcore.capture.tracing import stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.common import faults
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import release_process

_CONTINUED = 6  # CLD_CONTINUED


def owed(found: list[pod_processes.Task]) -> list[int]:
    """Return the processes that have a SIGCONT pending.  Ask before they are stopped, because a stop discards it."""
    return [task.pid for task in found if pod_processes.pending(task.pid, SIGCONT)]


def owed_in_images(images: int, pids: list[int]) -> list[int]:
    """Return the processes that had a SIGCONT pending when CRIU saved them."""
    return [pid for pid in pids if SIGCONT in stops.saved_signals(images, pid)]


def go_on(
    stopped: list[pod_processes.Task],
    asleep: list[int],
    owed: list[int],
    waits: Waits,
    reports: StopReports,
    half: str = "",
    tracer: Callable[[int, list[int]], None] | None = None,
) -> None:
    """Remove the traces of a stop, and continue all processes of the pod, children before their parents.

    `stopped` were told to stop; `asleep` stay stopped; `owed` keep their SIGCONT.  `half` is the fault point before the
    last process runs.  `tracer` gets each process with its held threads, and lets it run.
    """
    standing = set(stops.forget(stopped, asleep, waits, reports.news))
    pids = [task.pid for task in pod_processes.leaves_first(pod_processes.tasks())]
    if len(pids) == 1 and not tracer and not _needs_hold(pids[0]):  # keeps the usual freeze short
        standing.clear()
    held = {pid: threads for pid in pids if pid in standing and (threads := _hold(pid))}
    told = [pid for pid in held if pod_processes.pending(pid, SIGCHLD)]
    for pid in held:
        try:
            if pid not in asleep:
                stops.continue_held(pid, reported=pid in reports.continued)
            if pid not in told and stops.origin(pid, SIGCHLD)[0] == _CONTINUED:
                stops.drop_child_signal(pid, reports.news)
        except ptrace.SeizeError, OSError:
            continue  # it was killed
    for pid in pids:
        if pid == pids[-1]:
            faults.point(half)
        if pid not in asleep and (pid in owed or pid not in held):
            _continue(pid)
        send_again([row for row in reports.pending if row.pid == pid])
        (tracer or release_process)(pid, held.get(pid, []))


def _needs_hold(pid: int) -> bool:
    return pod_processes.notices(pid, SIGCONT) or (len(procfs.threads(pid)) > 1 and pod_processes.expects_signal(pid))


def _hold(pid: int) -> list[int]:
    """Hold all threads of a stopped process and return them; hold none if one may not be traced."""
    threads = procfs.threads(pid)
    try:
        for thread in threads:
            ptrace.hold(thread)
            stops.arrive(thread)
    except ptrace.SeizeError, OSError:
        for thread in threads:
            ptrace.let_go(thread)
        return []
    return threads


def send_again(pending: list[PendingStop]) -> None:
    """Send the pending stop signals that a SIGCONT has discarded."""
    for stop in pending:
        try:
            os.kill(stop.pid, stop.signal)
        except ProcessLookupError:
            continue


def _continue(pid: int) -> None:
    try:
        os.kill(pid, SIGCONT)
    except ProcessLookupError:
        return
