"""Lets a thread make another system call in place of its interrupted one, and hides that from it; x86-64 only.

Linux keeps the argument registers across a call, and compilers rely on that where the call is inline.  So the thread
makes the other call in a detour: a few instructions of ours, which then put its registers back and jump to its code.
Detours stay in a small mapping, which moves like any other.

A call of the shared C library gets none.  Its functions do not read a timeout again, and their callers expect those
registers to change.  A detour would do harm there: pthread_cancel() cannot unwind the stack through it.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator

from omcore.capture.pod_processes import peek, poke
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent
from omcore.host.linux import procfs, ptrace

CALL_BYTES = 2
ARGUMENTS = "first", "second", "third", "fourth"
RESTARTS = 2**64 - 514  # ERESTARTNOHAND: the kernel makes the call again, unless a handler runs before that

_X86 = ptrace.MACHINES["x86_64"]
_LOADS = b"\x48\xbf", b"\x48\xbe", b"\x48\xba", b"\x49\xba", b"\x48\xb9"  # rdi =, rsi =, rdx =, r10 =, rcx =
_JUMP = b"\xff\xe1"  # to rcx, which after every call holds where the program resumes
_HEAD, _MARK, _ROOM = struct.Struct("8sQ"), b"omview\0\1", 64 << 10  # the mapping begins with how much of it is used
_READ_EXECUTE = 5
_C_LIBRARIES = "libc.so", "libc-2.", "libpthread.so", "libpthread-2.", "ld-musl-"


class Detours:
    """Restarts the calls of held threads during one stop of a job."""

    def __init__(self) -> None:
        self._spared: dict[tuple[str, int], bool] = {}  # by process and address: many threads wait at the same place

    def restart(self, thread: int, registers: bytes, number: int, instead: tuple[int, list[int]]) -> None:
        """Have a thread make the call `instead` when it resumes; raises SeizeError or OSError.

        If the process cannot have a detour, the thread makes its own call `number` again, with the whole timeout.
        """
        own = [_X86.get(registers, name) for name in ARGUMENTS]
        changed = dict(zip(ARGUMENTS, instead[1], strict=True), asked=instead[0])
        back = _X86.get(registers, "pc")
        try:
            if instead[1] != own and not self._needs_none(thread, back):
                detour = _place(thread, _X86.call + way_back(own, back))
                changed["pc"] = changed["rcx"] = detour + CALL_BYTES
        except ptrace.SeizeError, OSError:
            changed = {"asked": number}
        ptrace.set_registers(thread, _X86.put(registers, result=RESTARTS, **changed))

    def _needs_none(self, thread: int, pc: int) -> bool:
        """Return whether a thread's call is made by the shared C library, or in a detour already."""
        key = procfs.status(thread)["Tgid"], pc
        if key not in self._spared:
            code = (one for one in procfs.maps(thread) if one.start < pc <= one.end)
            self._spared[key] = any(_is_c_library(one.path) or any(_rooms_in(thread, one)) for one in code)
        return self._spared[key]


def way_back(arguments: list[int], pc: int) -> bytes:
    """Return the instructions that end a detour: they set the four argument registers, and jump to `pc`."""
    values = (value.to_bytes(8, "little") for value in (*arguments, pc))
    return b"".join(load + value for load, value in zip(_LOADS, values, strict=True)) + _JUMP


def take_room(thread: int, size: int) -> int:
    """Allocate `size` bytes of code space in a process.  Space is never freed: a handler may return into old code."""
    for start, used in _rooms(thread):
        if used + size <= _ROOM:
            poke(thread, start, _HEAD.pack(_MARK, used + size))
            return start + used
    with Agent(thread, thread) as agent:
        start = agent.map(0, _ROOM, _READ_EXECUTE, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
        poke(thread, start, _HEAD.pack(_MARK, _HEAD.size + size))
        agent.keep(start, _ROOM)
    return start + _HEAD.size


def _place(thread: int, code: bytes) -> int:
    """Return the address of this code in a process.  A loop that is interrupted at each move needs it only once."""
    for start, used in _rooms(thread):
        if (at := peek(thread, start, used).find(code)) >= 0:
            return start + at
    at = take_room(thread, len(code))
    poke(thread, at, code)
    return at


def _rooms(thread: int) -> list[tuple[int, int]]:
    """Return the start of each of our mappings in a process, and how many of its bytes are used."""
    return [room for mapping in procfs.maps(thread) for room in _rooms_in(thread, mapping)]


def _rooms_in(thread: int, mapping: procfs.Mapping) -> Iterator[tuple[int, int]]:
    if mapping.permissions == "r-xp" and not mapping.path:
        for start in range(mapping.start, mapping.end, _ROOM):  # the kernel merges neighbours
            mark, used = _HEAD.unpack(peek(thread, start, _HEAD.size))
            if mark != _MARK:
                return
            yield start, min(used, _ROOM)


def _is_c_library(path: str) -> bool:
    name = f"-{os.path.basename(path)}"  # that of a shipped library follows a hyphen
    return any(f"-{library}" in name for library in _C_LIBRARIES)
