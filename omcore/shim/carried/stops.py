"""What a stopped copy would notice of having been stopped, taken away while all of it still stands still.

A dump and a restore both end with SIGSTOP to each process, and that leaves two traces.  The kernel tells each parent
that a child was stopped, and there are parents that stop themselves then (script), or end.  And a call that CRIU
interrupted at the source has lost its way back: poll() would return EINTR without a signal, which others take for an
error.  So a move that came to nothing would end the job.
"""

from __future__ import annotations

import os
import struct
import time

from omcore.linux import ptrace
from omcore.shim import images as podimages
from omcore.shim import processes
from omcore.shim.carried import interrupted_calls

_CHLD, _STOPPED = 17, 5  # SIGCHLD, and its code for a child that was stopped
_STANDS_S = 5.0
_EINTR, _RESTARTS = 2**64 - 4, 2**64 - 514  # ERESTARTNOHAND: made again, unless a handler runs before that
_ARGUMENTS = "first", "second", "third", "fourth"
_CORE_SIGNALS = ((3, 10), (5, 9))  # in CRIU's core_entry: those of the process, of the thread
_CONT = struct.pack("<i", processes.SIGCONT)  # how its description begins
_CODE_AND_PID = struct.Struct("8xi4xi")


def drop_continue(images: int) -> None:
    """Take a SIGCONT that waits, as a program blocks it, out of an image: CRIU would stumble over it.

    The copy gets another one when it goes on.
    """
    for name in os.listdir(images):
        if name.startswith("core-") and _CONT in podimages.read(images, name):
            podimages.rewrite(images, name, _without_continue)


def _without_continue(field: int, value: int | bytes) -> int | bytes:
    for part, queue in _CORE_SIGNALS:
        if field == part:
            found = podimages.fields(value)
            return podimages.message((one, _quiet(data) if one == queue else data) for one, data in found)
    return value


def _quiet(signals: int | bytes) -> bytes:
    found = podimages.fields(signals)
    return podimages.message(
        (field, one)
        for field, one in found
        if not dict(podimages.fields(one))[1].startswith(_CONT)  # type: ignore[union-attr]
    )


def stand_still() -> None:
    """Stop all of the job before CRIU does, parents before their children: so none sees that a child was stopped.

    What was stopped CRIU leaves stopped, also where it fails: then its traces can still be taken away.
    """
    until = time.monotonic() + _STANDS_S
    told: set[int] = set()
    while time.monotonic() < until:
        fresh = {task.pid: task.ppid for task in processes.tasks() if task.state not in "ZXTt" and task.pid not in told}
        if not fresh:
            return
        first = [pid for pid, parent in fresh.items() if parent not in fresh]
        processes.stop(first)
        told.update(first)
        for pid in first:
            _stands(pid, until)


def forget(
    found: list[processes.Task], asleep: list[int], waits: interrupted_calls.Waits, frozen: bool = False
) -> None:
    """Take the traces away.

    `asleep`: whom the user had stopped; `waits`: in what the threads waited that CRIU interrupted; `frozen`: no signal
    stops it, but a cgroup.
    """
    until = time.monotonic() + _STANDS_S
    standing = [task.pid for task in found if frozen or task.state == "T" or _stands(task.pid, until)]
    for pid in standing:  # now that all stand, no parent can still be told
        told = processes.pending(pid, _CHLD)
        for thread in {*waits.of(pid), *([pid] if told else [])}:
            try:
                ptrace.hold(thread)
                try:
                    arrive(thread, until)
                    wait_on(thread, waits)
                    if told and thread == pid:
                        _unsay(thread, asleep)
                finally:
                    ptrace.let_go(thread)
            except (ptrace.SeizeError, OSError):
                continue  # it has ended


def forget_held(thread: int, pid: int, asleep: list[int], waits: interrupted_calls.Waits) -> None:
    """Take the traces away from a thread of a process, held by the caller; raises SeizeError where it has ended."""
    wait_on(thread, waits)
    if thread == pid and processes.pending(pid, _CHLD):
        _unsay(thread, asleep)


def _stands(pid: int, until: float) -> bool:
    """Whether it has come to its stop, with all its threads: it was told to a moment ago.

    The first one may stand while others still compute, and CRIU saves no process that is stopped in part.
    """
    for thread in (pid, *processes.threads(pid)):
        while (state := processes.state(thread)) != "T":
            if state in "ZX" and thread != pid:
                break  # just this thread has ended
            if state in "ZX" or time.monotonic() > until:
                return False
            time.sleep(0.0002)
    return True


def arrive(thread: int, until: float = 0.0) -> None:
    """Wait until a thread that was taken hold of stands; raises SeizeError."""
    until = until or time.monotonic() + _STANDS_S
    while ptrace.stop_of(thread, wait=False) is None:
        if time.monotonic() > until:
            raise ptrace.SeizeError(f"thread {thread} does not stop")
        time.sleep(0.0002)


def wait_on(thread: int, waits: interrupted_calls.Waits) -> None:
    """Have a held thread make its call again, where nothing shows of that; x86-64 only, see `interrupted_calls.py`."""
    machine = ptrace.MACHINES.get(os.uname().machine)
    if machine is None or "asked" not in machine.places:
        return
    now = ptrace.registers(thread, machine)
    if machine.get(now, "result") != _EINTR:
        return
    call = waits.again(thread, machine.get(now, "asked"), [machine.get(now, name) for name in _ARGUMENTS])
    if call is not None:
        changed = bytearray(now)
        for name, value in (("asked", call[0]), ("result", _RESTARTS), *zip(_ARGUMENTS, call[1], strict=True)):
            struct.pack_into("<Q", changed, machine.places[name], value)
        ptrace.set_registers(thread, bytes(changed))


def _unsay(thread: int, asleep: list[int]) -> None:
    """Drop the signal that says that a child was stopped, unless it was the user who stopped that.

    It is let out of its stop with all other signals blocked, so the next thing that it does is to take this one: it
    stops for that, without having executed anything, and goes back to its stop without the signal.
    """
    code, child = next((_CODE_AND_PID.unpack_from(one) for one in ptrace.waiting(thread) if one[0] == _CHLD), (0, 0))
    if code != _STOPPED or child in asleep:
        return
    blocked = ptrace.mask(thread)
    ptrace.mask(thread, ptrace.ALL_SIGNALS & ~(1 << _CHLD - 1))
    try:
        status = None
        while status is None or not ptrace.signalled(status) or os.WSTOPSIG(status) != _CHLD:
            ptrace.ptrace(ptrace.CONT, thread)
            status = ptrace.stop_of(thread)
    finally:
        ptrace.mask(thread, blocked)
