"""Makes the seccomp filter of a table of calls, and puts it into a process."""

from __future__ import annotations

import ctypes
import functools
import os

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing.agent import OWN_CALL, PRIVATE_ANONYMOUS, Agent
from omcore.host.linux import kernel, procfs, seccomp
from omcore.host.linux.call_numbers import X86_64, X86_64_RANGES
from omcore.host.linux.syscalls import LibraryCall
from omcore.shim.trapped import access_lists, table

OF_I386 = 1
"""What the tracer finds as the message of a stop, if the call has the numbers of 32-bit programs."""
_FLAGS = seccomp.ALL_THREADS | seccomp.KEEP_SPECULATION
LISTENING = _FLAGS | seccomp.LISTENER | (seccomp.KILLABLE_WAIT if kernel.VERSION >= (5, 19) else 0)
"""A signal interrupts a call that waits for its listener; from Linux 5.19 on, only until the listener has read it."""
_CAP_SYS_ADMIN, _MARKED_ARGUMENT = 21, 4
_MOST_DESCRIPTORS = 16  # a jump reaches 255 instructions


def build(action: int, outputs: list[int], paths: bool) -> bytes:
    """Return the instructions of a worker's filter.

    `outputs` are the descriptors for the rows of `table.ON_OUTPUT`.  `paths`: trap `table.ON_PATHS` too.
    """
    on_outputs = on_descriptors(outputs)
    rows = {name: on_outputs if kind == table.ON_OUTPUT else when for name, (kind, when) in table.TRAPPED.items()}
    if outputs:
        rows["lseek"] = on_outputs + table.TO_AN_END
    if os.geteuid():
        rows |= access_lists.AWAY
    if paths:
        rows |= {name: when for name, (_, _, when) in table.ON_PATHS.items()}
    return for_calls(action, rows)


def on_descriptors(fds: list[int]) -> seccomp.Condition:
    """Return the condition that a call's first argument is one of these descriptors, or lies between many."""
    ranges = [(fd, fd) for fd in fds] if len(fds) <= _MOST_DESCRIPTORS else [(min(fds), max(fds))]
    return [[seccomp.within(0, *one)] for one in ranges]


def joined(*tables: dict[str, seccomp.Condition]) -> dict[str, seccomp.Condition]:
    """Return the rows that trap whatever one of these tables does."""
    rows: dict[str, seccomp.Condition] = {}
    for name, condition in (row for one in tables for row in one.items()):
        rows[name] = rows.get(name, []) + condition
    return rows


def for_calls(
    action: int, rows: dict[str, seccomp.Condition], of_i386: dict[int, seccomp.Condition] | None = None
) -> bytes:
    """Return the instructions of a filter that traps these calls, and those that are newer than our list."""
    return seccomp.for_x86_64_and_unknown(action, _by_number(rows), X86_64_RANGES, action | OF_I386, of_i386 or {})


def for_only(action: int, rows: dict[str, seccomp.Condition]) -> bytes:
    """Return the instructions of a filter that traps these calls, and no others."""
    return seccomp.for_x86_64(action, _by_number(rows))


def _by_number(rows: dict[str, seccomp.Condition]) -> dict[int, seccomp.Condition]:
    return {X86_64[name]: when for name, when in rows.items()}


def fits(pid: int) -> bool:
    """Return whether a process can be given the filter, and has none that ours could be mistaken for."""
    own = procfs.status(pid)
    allowed = own["NoNewPrivs"] == "1" or bool(int(own["CapEff"], 16) >> _CAP_SYS_ADMIN & 1)
    return allowed and not any(map(pod_processes.filters_calls, procfs.threads(pid)))


@functools.cache
def call_that_sets(code: bytes) -> LibraryCall:
    """Return the call by which a child of ours gives itself a filter.  The cache keeps the memory that it points to."""
    address = ctypes.cast(ctypes.c_char_p(code), ctypes.c_void_p).value
    assert address is not None
    return "syscall", X86_64["seccomp"], seccomp.SET_FILTER, _FLAGS, seccomp.program(code, address)


@functools.cache
def call_that_listens(code: bytes) -> LibraryCall:
    """Like `call_that_sets`, for a filter that notifies.  The call returns the descriptor for its notifications."""
    name, number, operation, _, program = call_that_sets(code)
    return name, number, operation, LISTENING, program


def install_in_all(pids: list[int], code: bytes) -> None:
    """Give stopped processes a filter that stops them for their tracer; raises SeizeError or OSError."""
    for pid in pids:
        with AgentSession(pid) as agent:
            install(agent, code)


def install(agent: Agent, code: bytes, listens: bool = False) -> int:
    """Give all threads of the agent's process a filter; raises SeizeError or OSError.

    With `listens`, returns the process's descriptor for its notifications, which the agent closes as it leaves.
    """
    if listens:  # the shim could not answer a call that it injects
        code = seccomp.unless_marked(_MARKED_ARGUMENT, OWN_CALL, code)
    start = agent.map(0, seccomp.PROGRAM.size + len(code), 3, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
    pod_processes.poke(agent.pid, start, seccomp.program(code, start + seccomp.PROGRAM.size) + code)
    if listens:
        return agent.open("seccomp", seccomp.SET_FILTER, LISTENING, start)
    return agent.call("seccomp", seccomp.SET_FILTER, _FLAGS, start)
