"""Closes two gaps that CRIU leaves where the destination has another vDSO (`capture/vdso.py`).

A thread that is inside the vDSO would resume in other code, and clock_getres() would read a proxy's data: zeros.
"""

from __future__ import annotations

import os
import time

from omcore.capture import pod_processes
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.capture.tracing import holding, stops
from omcore.capture.vdso import Vdso
from omcore.errors import IN_A_MOMENT
from omcore.host.linux import procfs, ptrace
from omcore.host.processor.allowed_processors import Unfit

_CALL_GETRES = bytes.fromhex("b8e5000000 0f05 c3")  # mov $229,%eax; syscall; ret
_SIGTRAP, _STOPS_S = 5, 1.0
_STEPS_S = 0.5  # of our CPU time; each timer tick makes a reading start again, so it can take thousands of steps
_FORCED = 1 << 4 | 1 << 6 | 1 << 10  # SIGTRAP, SIGBUS, SIGSEGV: a step or a fault would remove a blocked handler


class SavedVdso(Row):
    """The vDSO of a dumped process."""

    pid: Unsigned
    sum: Unsigned
    is_inside: Unsigned  # whether a thread is
    getres: Unsigned  # this and the next are `Vdso.functions`
    getrandom: Unsigned


ENTRY = RelayEntry("vdso", list[SavedVdso])


def _inside(vdso: Vdso) -> list[int]:
    found = []
    for thread in procfs.threads(vdso.pid):
        until = time.monotonic() + _STOPS_S
        while (words := procfs.read(thread, "syscall").split()) == [b"running"] and time.monotonic() < until:
            time.sleep(0.0001)  # CRIU has just let it go, and it is on its way to the stop
        if len(words) < 3 or vdso.has(int(words[-1], 16)):
            found.append(thread)
    return found


def look(mapped: dict[int, list[procfs.Mapping]]) -> list[SavedVdso]:
    """Return a row describing the vDSO of each dumped process; raises OSError."""
    every = (Vdso(pid, mappings) for pid, mappings in mapped.items())
    return [SavedVdso(one.pid, one.sum(), int(bool(_inside(one))), *one.functions()) for one in every]


def give(rows: list[SavedVdso], last_copy: bool) -> None:
    """Check and patch the vDSO of the restored processes; raises Unfit or OSError.  `last_copy`: never refuse."""
    for before in rows:
        pid, functions = before.pid, (before.getres, before.getrandom)
        if (now := Vdso(pid, procfs.maps(pid))).sum() == before.sum:
            continue
        who, found = f"{procfs.stat(pid).name} {pid}", now.functions()
        if before.is_inside and not last_copy:
            raise Unfit(
                f"{who} is reading a clock, and the destination kernel has a different vDSO",
                IN_A_MOMENT,
                transient=True,
            )
        if any(old not in (0, new) for old, new in zip(functions, found, strict=True)) and not last_copy:
            text = f"{who} relies on vDSO functions that the destination kernel has at different addresses"
            raise Unfit(text, "Choose a node with the same kernel.")
        if now.proxy and found[0] and os.uname().machine == "x86_64":
            pod_processes.poke(pid, found[0], _CALL_GETRES)


def step_out(pids: list[int]) -> None:
    """Let the threads of stopped processes finish what they do in the vDSO, where that can be done; x86-64 only."""
    for pid in pids if os.uname().machine == "x86_64" else ():
        try:
            _step_process(Vdso(pid, procfs.maps(pid)))
        except ptrace.SeizeError, OSError:
            continue  # it has ended
        finally:
            stops.wait_until_stopped(pid)


def _step_process(vdso: Vdso) -> None:
    trapped = os.path.exists(pod_processes.TRAP_NOTE)  # without its tracer a call would fail
    for thread in filter(may_step, _inside(vdso)):
        holding.while_held(thread, lambda held: step(vdso, held, to_call=trapped))


def may_step(thread: int) -> bool:
    """Return whether single steps leave a thread's signals as they are; raises OSError."""
    fields = procfs.status(thread)
    return not any(int(fields[name], 16) & _FORCED for name in ("SigPnd", "ShdPnd", "SigIgn"))


def step(vdso: Vdso, thread: int, to_call: bool, most: int = 1 << 62) -> int:
    """Let a held thread run to the end of the vDSO, or `to_call` until a system call, and return 0; x86-64 only."""
    machine = ptrace.MACHINES["x86_64"]
    blocked = ptrace.mask(thread)
    ptrace.mask(thread, ptrace.ALL_SIGNALS & ~_FORCED)
    try:
        until = time.thread_time() + _STEPS_S
        for _ in range(most):
            at = ptrace.register(thread, machine, "pc") if to_call else 0
            if time.thread_time() > until or (at and ptrace.word(thread, at).startswith(machine.call)):
                break
            ptrace.step(thread)
            status = ptrace.stop_of(thread) or 0  # with a sleep in each step, no reading would fit between two ticks
            if ptrace.signalled(status) and (
                os.WSTOPSIG(status) != _SIGTRAP or not vdso.has(ptrace.register(thread, machine, "pc"))
            ):
                break
    finally:
        ptrace.mask(thread, blocked)
    return 0
