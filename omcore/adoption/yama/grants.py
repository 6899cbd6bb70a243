"""In an ancestor: makes a program and its parent allow their tracing, until the asker hangs up.

Yama lets an ancestor trace, but not that ancestor's other children, such as CRIU.  So each process is made to call
prctl(PR_SET_PTRACER).  That names no tracer: the holder must be able to roll back after its engine has died, and any
program of the user could ask for the same.
"""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

from omcore.adoption.yama import YES
from omcore.capture import clocks
from omcore.capture.tracing import interrupted_calls, stops
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold

_PR_SET_PTRACER, _ANY, _NOBODY = 0x59616D61, 2**64 - 1, 0
_MOST_BYTES = 1 << 16
_ROUNDS = 20


def serve(line: int) -> None:
    """Answer one asker.  It sends the program's PID, and those that it may trace already; then a byte to renew."""
    os.set_blocking(line, True)
    os.write(line, YES)
    root, *skipped = map(int, os.read(line, _MOST_BYTES).split())
    above = [task.ppid for task in procfs.lineage(root)]
    if os.getpid() not in above:
        return
    seen, granted = {os.getpid(), *skipped}, list[procfs.Stat]()
    try:
        while True:
            for _ in range(_ROUNDS):
                if not (new := procfs.stats({above[0], *procfs.family(root)} - seen)):
                    break
                seen.update(task.pid for task in new)
                granted += [task for task in new if _name_tracer(task, _ANY)]
            os.write(line, YES)
            if not os.read(line, 1):
                return
    finally:
        for task in granted:
            _name_tracer(task, _NOBODY)


def _name_tracer(task: procfs.Stat, tracer: int) -> bool:
    """Make a process name its tracer; False if it has ended, cannot be traced, or has a seccomp filter."""
    # A process that does not stop in time, as on a stalled file server, is released only when its tracing thread ends.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(_inject, task, tracer).result()


def _inject(task: procfs.Stat, tracer: int) -> bool:
    pid = task.pid
    try:
        if procfs.stat(pid).start != task.start:
            return False
        waits = interrupted_calls.Waits([pid], clocks.Clock(clocks.offset(), pid))
        with ThreadHold() as hold:
            try:
                hold.take(lambda: [pid])
                with Agent(pid, pid) as agent:
                    agent.call("prctl", _PR_SET_PTRACER, tracer)
            finally:
                stops.all_wait_on(hold.threads, waits)
    except OSError, SeizeError:
        return False
    return True
