"""Redirects a worker's POSIX semaphore calls to its server, through the wrappers in `host/injected/wrappers.c`.

Only pointers change: those that the loader has bound, and the values in libc's table of symbols for later lookups.
"""

from __future__ import annotations

import errno
import os
import struct
import time

from omcore.capture import elf, pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS
from omcore.forwarding import fuse
from omcore.forwarding.call_connection import DeputyCall
from omcore.forwarding.fuse_nodes import Steps
from omcore.forwarding.holdings import MACHINE, is_semaphore
from omcore.forwarding.semaphore_files import mapped
from omcore.forwarding.worker_state import (
    FarSemaphore,
)
from omcore.host.linux import procfs, ptrace

FUNCTIONS = ("sem_trywait", "sem_post", "sem_getvalue", "sem_wait", "sem_timedwait", "sem_clockwait", "sem_close")
MOST = 250
"""The maximum number of semaphores in a process, because the wrappers' table has one page."""
_SYMBOLS = [name.encode() for name in (*FUNCTIONS, "__errno_location")]
_WAIT, _TIMED_WAIT = 3, 4
_PAGE, _ENTRY = 4096, 16
_READ_WRITE, _READ_EXECUTE = 3, 5
_NEAR_STACK = 256  # bytes in which a function that sem_wait() calls has saved its registers
_LOOK_S = 0.004
_X86 = ptrace.MACHINES[MACHINE]
_SEM_WAIT = DeputyCall("sem_wait").number


class _TimedWait(DeputyCall):
    """A wait until `deadline_ns` by this node's clock.  The deputy has another clock, and is told the time left."""

    def __init__(self, fd: int, deadline_ns: int) -> None:
        super().__init__("sem_wait", fd, 0, blocks=True)
        self._deadline_ns = deadline_ns

    def renew(self) -> None:
        self.arguments[1] = max(self._deadline_ns - time.time_ns(), 0)


def forward(request: fuse.Request) -> Steps:
    """Forward a sem_*() call to the deputy; the wrapper in the worker has encoded it as a getxattr() request."""
    (name,) = request.names(8)
    if len(name) != 53:
        raise OSError(errno.ENODATA, "no call")
    function, fd, deadline = struct.unpack(">3q", bytes.fromhex(name[5:].decode()))
    if function < _WAIT:
        value, _ = yield DeputyCall(FUNCTIONS[function], fd)
    else:
        value, _ = (
            yield _TimedWait(fd, deadline) if function == _TIMED_WAIT else DeputyCall("sem_wait", fd, -1, blocks=True)
        )
    return struct.pack("<i", value)


def is_timed(call: DeputyCall) -> bool:
    """Return whether a call is a semaphore wait with a deadline, which is not restarted after a signal handler."""
    return call.number == _SEM_WAIT and call.arguments[1] >= 0


class _Libc:
    """The addresses of glibc's sem_*() functions in a stopped process.  Raises OSError, or ValueError if unknown."""

    def __init__(self, pid: int) -> None:
        self.mappings = [one for one in procfs.maps(pid) if "/libc.so.6" in one.path]
        if not self.mappings or self.mappings[0].deleted:
            raise ValueError("it uses semaphores, and its C library is unknown or was replaced by an update")
        self.base = self.mappings[0].start
        with open(self.mappings[0].path, "rb") as file:
            self.symbols = elf.places(lambda offset, size: os.pread(file.fileno(), size, offset), _SYMBOLS)
        found = [self.symbols.get(name, [(0, 0)])[0][1] for name in _SYMBOLS]
        if not all(found):
            raise ValueError("it uses semaphores, and its C library is older than glibc 2.34")
        *self.functions, self.errno_location = (self.base + address for address in found)


def is_in_call(pid: int) -> bool:
    """Return whether a thread of a held process may be inside sem_*(), where the wrappers cannot take over."""
    mappings = procfs.maps(pid)
    if not (pages := {one.start for one in mappings if is_semaphore(one)}):
        return False
    libc = _Libc(pid)
    for thread in procfs.threads(pid):
        registers = ptrace.registers(thread, _X86)
        at, values = _X86.get(registers, "pc"), set(memoryview(registers).cast("Q"))
        path = next((one.path for one in mappings if one.start <= at < one.end), "")
        if "/ld-linux" in path or not values.isdisjoint(libc.functions):  # it may be about to jump there
            return True
        if "/libc.so.6" in path:
            stack = pod_processes.peek(pid, _X86.get(registers, "sp"), _NEAR_STACK)
            values.update(memoryview(stack[: len(stack) & ~7]).cast("Q"))
            if not pages.isdisjoint(values) and not _is_in_other_call(registers, pages):
                return True
    return False


def _is_in_other_call(registers: bytes, pages: set[int]) -> bool:
    """Return whether a thread is in a system call unrelated to semaphores; its registers may hold stale addresses."""
    return _X86.get(registers, "asked") >> 63 == 0 and _X86.get(registers, "first") not in pages


class SemaphoreWaits:
    """Watches whether running processes sleep on the semaphores that they have now.  Raises OSError."""

    def __init__(self, pids: list[int]) -> None:
        self._pages = {pid: {b"%#x" % one.start for one in its} for pid, its in mapped(pids).items() if its}

    def any(self) -> bool:
        """Return whether a thread sleeps on a semaphore."""
        return any(pages.intersection(call[1:2]) for pid, pages in self._pages.items() for call in _calls(pid))

    def await_work(self, within_s: float) -> bool:
        """Wait until no thread sleeps on a semaphore; False on timeout."""
        until = time.monotonic() + within_s
        while self.any():
            if time.monotonic() > until:
                return False
            time.sleep(_LOOK_S)
        return True


def _calls(pid: int) -> list[list[bytes]]:
    try:
        return [procfs.read(f"{pid}/task/{thread}", "syscall").split() for thread in procfs.threads(pid)]
    except FileNotFoundError, ProcessLookupError:
        return []


def pointers_to(addresses: list[int], data: bytes) -> list[tuple[int, int]]:
    """Return the offset of each aligned pointer to one of these addresses, and the index of that address."""
    wanted, found = {struct.pack("<Q", address): index for index, address in enumerate(addresses)}, []
    for middle in {word[2:5] for word in wanted}:  # neighbours share it, and it lacks the zeros that slow a search
        at = 1
        while (at := data.find(middle, at + 1)) >= 0:
            if at % 8 == 2 and (word := data[at - 2 : at + 6]) in wanted:
                found.append((at - 2, wanted[word]))
    return found


def wrap(pid: int, code: bytes, far: list[FarSemaphore]) -> None:
    """Put the semaphore wrappers into a restored, stopped process; raises OSError, ValueError or SeizeError."""
    libc = _Libc(pid)
    table = [
        *libc.functions,
        libc.errno_location,
        len(far),
        *(number for one in far for number in (one.address, one.kept)),
    ]
    if len(code) > _PAGE or len(far) > MOST:
        raise ValueError(f"it has more than {MOST} semaphores")
    loaded = [one for one in procfs.smaps(pid) if one.inode and not one.shared and one.amount("Anonymous")]
    with AgentSession(pid) as agent:
        start = agent.map(0, 2 * _PAGE, _READ_WRITE, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
        pod_processes.poke(pid, start, code.ljust(_PAGE, b"\0") + struct.pack(f"<{len(table)}Q", *table))
        agent.call("mprotect", start, _PAGE, _READ_EXECUTE)
        agent.keep(start, 2 * _PAGE)
    for mapping in (one for one in loaded if one.permissions in ("r--p", "rw-p")):
        for at, index in pointers_to(libc.functions, pod_processes.peek(pid, mapping.start, mapping.size)):
            pod_processes.poke(pid, mapping.start + at, struct.pack("<Q", start + _ENTRY * index))
    for index, name in enumerate(FUNCTIONS):
        for place, _ in libc.symbols[name.encode()]:
            pod_processes.poke(pid, libc.base + place, struct.pack("<q", start + _ENTRY * index - libc.base))
