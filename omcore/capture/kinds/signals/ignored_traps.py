"""Keeps SIGTRAP ignored.  CRIU stops each process by a breakpoint, which resets the signal to its default."""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable

from omcore.capture.tracing import holding
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError

_SIGTRAP = 5
_IGNORE = struct.pack("4Q", 1, 0, 0, 0)  # the kernel's struct sigaction


def find(pids: Iterable[int]) -> list[int]:
    """Return the processes among `pids` that ignore SIGTRAP."""
    return [pid for pid in pids if _has(pid, "SigIgn")]


def ignore_again(pids: list[int], held: Container[int] = ()) -> None:
    """Make these stopped processes ignore SIGTRAP again if it was reset; we already trace those in `held`."""
    for pid in pids:
        if _has(pid, "SigIgn") or _has(pid, "SigCgt"):
            continue
        try:
            if pid in held:
                _ignore(pid)
            else:
                holding.while_held(pid, _ignore)
        except SeizeError, OSError:
            continue  # it has ended


def _has(pid: int, field: str) -> bool:
    try:
        return bool(int(procfs.status(pid)[field], 16) >> _SIGTRAP - 1 & 1)
    except FileNotFoundError, ProcessLookupError:
        return False


def _ignore(pid: int) -> int:
    with Agent(pid, pid) as agent:
        return agent.call("rt_sigaction", _SIGTRAP, agent.argument(_IGNORE), 0, 8)
