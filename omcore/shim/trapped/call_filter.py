"""Builds the seccomp filter that traps the calls of a table, and puts it into a process."""

from __future__ import annotations

import struct

from omcore.capture import pod_processes
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent
from omcore.host.linux import kernel, procfs
from omcore.host.linux.call_numbers import X86_64, X86_64_RANGES
from omcore.shim.trapped import table

TRACE, NOTIFY, _ALLOW = 0x7FF00000, 0x7FC00000, 0x7FFF0000
_LOAD, _AND, _IF_EQUAL, _IF_ABOVE, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x15, 0x25, 0x35, 0x06
_NUMBER_AT, _MACHINE_AT, _ARGUMENTS_AT = 0, 4, 16
_AUDIT_ARCH_X86_64, _NO_CALL = 0xC000003E, 0xFFFFFFFF
OF_I386 = 1
"""What the tracer finds as the message of a stop, if the call has the numbers of 32-bit programs."""
_SET_FILTER, _ALL_THREADS, _KEEP_SPECULATION, _LISTENER = 1, 1 | 16, 4, 8
_KILLABLE_WAIT = 32 if kernel.VERSION >= (5, 19) else 0
LISTENING = _ALL_THREADS | _KEEP_SPECULATION | _LISTENER | _KILLABLE_WAIT
"""A signal interrupts a call that waits for its listener; from Linux 5.19 on, only until the listener has read it."""
_CAP_SYS_ADMIN = 21
_MOST_DESCRIPTORS = 16  # a jump reaches 255 instructions
_STEP, _PROGRAM = struct.Struct("HBBI"), struct.Struct("HP")

Step = tuple[int, int, int, int]


def build(action: int, outputs: list[int], paths: bool) -> bytes:
    """Return the instructions of a worker's filter.

    `outputs` are the descriptors for the rows of `table.ON_OUTPUT`.  `paths`: trap `table.ON_PATHS` too.
    """
    on_outputs = on_descriptors(outputs)
    rows = {name: on_outputs if kind == table.ON_OUTPUT else when for name, (kind, when) in table.TRAPPED.items()}
    if outputs:
        rows["lseek"] = on_outputs + table.TO_AN_END
    if paths:
        rows |= {name: when for name, (_, _, when) in table.ON_PATHS.items()}
    return for_calls(action, rows)


def on_descriptors(fds: list[int]) -> table.Condition:
    """Return the condition that a call's first argument is one of these descriptors, or lies between many."""
    ranges = [(fd, fd) for fd in fds] if len(fds) <= _MOST_DESCRIPTORS else [(min(fds), max(fds))]
    return [[table.within(0, *one)] for one in ranges]


def for_calls(
    action: int, rows: dict[str, table.Condition], of_i386: dict[int, table.Condition] | None = None
) -> bytes:
    """Return the instructions of a filter that traps these calls, and those that are newer than our list."""
    allow = (_RETURN, 0, 0, _ALLOW)
    foreign = [*_rules(of_i386 or {}, action | OF_I386), allow]
    steps = [(_LOAD, 0, 0, _MACHINE_AT), (_IF_EQUAL, len(foreign), 0, _AUDIT_ARCH_X86_64), *foreign]
    steps += _rules({X86_64[name]: cases for name, cases in rows.items()}, action)
    for known in X86_64_RANGES:
        steps += [(_IF_AT_LEAST, 0, 2, known.start), (_IF_AT_LEAST, 1, 0, known.stop), allow]
    steps += [(_IF_EQUAL, 0, 1, _NO_CALL), allow, (_RETURN, 0, 0, action)]
    return b"".join(_STEP.pack(*step) for step in steps)


def for_only(action: int, rows: dict[str, table.Condition]) -> bytes:
    """Return the instructions of a filter that traps these calls, and no others."""
    allow = (_RETURN, 0, 0, _ALLOW)
    rules = _rules({X86_64[name]: cases for name, cases in rows.items()}, action)
    steps = [(_LOAD, 0, 0, _MACHINE_AT), (_IF_EQUAL, 1, 0, _AUDIT_ARCH_X86_64), allow, *rules, allow]
    return b"".join(_STEP.pack(*step) for step in steps)


def _rules(rows: dict[int, table.Condition], action: int) -> list[Step]:
    """Return instructions that decide about these calls, and go on with the number of any other."""
    steps = [(_LOAD, 0, 0, _NUMBER_AT)]
    for number, cases in rows.items():
        rule = [*(step for tests in cases for step in _if_all(tests, action)), (_RETURN, 0, 0, _ALLOW)]
        steps += [(_IF_EQUAL, 0, len(rule), number), *rule]
    return steps


def _if_all(tests: list[table.Test], action: int) -> list[Step]:
    """Return instructions that end with `action` if all tests hold, and otherwise go on behind themselves."""
    steps = [(_RETURN, 0, 0, action)]
    for argument, mask, lowest, highest in reversed(tests):
        load = [(_LOAD, 0, 0, _ARGUMENTS_AT + 8 * argument), (_AND, 0, 0, mask)]
        steps = [*load, (_IF_AT_LEAST, 0, len(steps) + 1, lowest), (_IF_ABOVE, len(steps), 0, highest), *steps]
    return steps


def fits(pid: int) -> bool:
    """Return whether a process can be given the filter, and has none that ours could be mistaken for."""
    own = procfs.status(pid)
    allowed = own["NoNewPrivs"] == "1" or bool(int(own["CapEff"], 16) >> _CAP_SYS_ADMIN & 1)
    return allowed and not any(map(pod_processes.filters_calls, procfs.threads(pid)))


def install(agent: Agent, code: bytes, listens: bool = False) -> int:
    """Give all threads of the agent's process a filter; raises SeizeError or OSError.

    With `listens`, returns the process's descriptor for its notifications, which the agent closes as it leaves.
    """
    start = agent.map(0, _PROGRAM.size + len(code), 3, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
    pod_processes.poke(agent.pid, start, _PROGRAM.pack(len(code) // _STEP.size, start + _PROGRAM.size) + code)
    if listens:
        return agent.open("seccomp", _SET_FILTER, LISTENING, start)
    return agent.call("seccomp", _SET_FILTER, _ALL_THREADS | _KEEP_SPECULATION, start)
