"""Reads the state of an idle io_uring, and gives a new ring that state.

The kernel does not tell how a ring was set up, or all that was registered with it.  So only the rings of programs that
are known to use a plain one can be recreated: libuv (Node.js, uvloop, Neovim, CMake) and MariaDB.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import struct

from omcore.common.libc import libc
from omcore.host.linux import kernel, procfs
from omcore.host.linux.call_numbers import NATIVE

LINK = "anon_inode:[io_uring]"
PARAMS = struct.Struct("10I8IQ8IQ")  # struct io_uring_params
_WORD = struct.Struct("I")
_REQUEST, _RESULT = 64, 16  # bytes of a submission and of a completion
_REQUESTS_AT = 0x10000000  # IORING_OFF_SQES
_NOP, _READV, _WRITEV, _EPOLL_CTL = 0, 1, 2, 29
_LIBUV_ENTRIES = 256
_MOST_REQUESTS = 50_000_000  # a new ring counts up to the old one while the job is frozen
HAS_OWN_INODE = kernel.VERSION >= (5, 12)
_WORKERS_END = kernel.VERSION >= (7, 0)  # earlier, workers outlive their thread's last ring
_PLAIN = {"SqThread": "-1", "UserFiles": "0", "UserBufs": "0"}


class Shape:
    """The field offsets that this kernel uses for a plain io_uring of the given size.  Raises OSError."""

    def __init__(self, entries: int) -> None:
        params = ctypes.create_string_buffer(PARAMS.size)
        os.close(_call(NATIVE["io_uring_setup"], entries, ctypes.addressof(params)))
        fields = PARAMS.unpack(params.raw)
        self.entries: int = fields[0]
        self.taken, self.asked, self.array = fields[10], fields[11], fields[16]
        self.seen, self.done = fields[19], fields[20]
        self.results_end = fields[24] + fields[1] * _RESULT
        self.layout = [*fields[:2], *fields[10:17], *fields[19:26]]


def _call(*numbers: int) -> int:
    result: int = libc.syscall(*map(ctypes.c_long, numbers))
    if result < 0:
        raise OSError(ctypes.get_errno(), f"io_uring: {os.strerror(ctypes.get_errno())}")
    return result


def layout() -> tuple[int, ...]:
    """Return this kernel's io_uring field offsets, which programs cache; () if no ring can be created."""
    try:
        return tuple(Shape(1).layout)
    except OSError:
        return ()


def obstacle(pid: int, number: int, borrowed: int) -> str:
    """Return why a process's io_uring cannot be recreated, or "" if it can be once idle.  Raises OSError."""
    about = _about(borrowed)
    if "SqMask" not in about:
        return "on a kernel that does not show its state"
    entries = int(about["SqMask"], 16) + 1
    plain = _PLAIN.items() <= about.items() and int(about["CqMask"], 16) + 1 == 2 * entries
    if not plain or not _known(pid, number, _read(borrowed, entries * _REQUEST, _REQUESTS_AT)):
        return "in a way of its own"
    if not _WORKERS_END and workers(pid):
        return "with kernel worker threads"
    with open(f"/proc/{pid}/limits", encoding="ascii") as file:
        if any(line.startswith("Max address space") and line.split()[3] != "unlimited" for line in file):
            return "under ulimit -v"
    return "with too many completed requests" if int(about["SqHead"]) > _MOST_REQUESTS else ""


def workers(pid: int) -> list[int]:
    """Return the IDs of a process's io_uring kernel worker threads.  Raises OSError."""
    return [int(one) for one in os.listdir(f"/proc/{pid}/task") if _name(f"{pid}/task/{one}").startswith(b"iou-")]


def _known(pid: int, number: int, requests: bytes) -> bool:
    operations, flags = set(requests[::_REQUEST]), requests[1::_REQUEST]
    if any(flags):
        return False
    if _name(str(pid)) == b"mariadbd":
        return operations <= {_NOP, _READV, _WRITEV}
    if len(flags) != _LIBUV_ENTRIES:
        return False
    if any(requests):
        return operations - {_NOP} == {_EPOLL_CTL}
    before = f"/proc/{pid}/fd/{number - 1}"  # libuv makes its ring right after its epoll
    return os.path.lexists(before) and os.readlink(before) == "anon_inode:[eventpoll]"


def idle(fd: int) -> bool:
    """Return whether every request submitted to an io_uring has completed."""
    about = _about(fd)
    return about["SqHead"] == about["CqTail"]


class State:
    """The saved state of an idle io_uring: the ring with its completions (`counters`), and its SQEs (`requests`)."""

    def __init__(self, shape: Shape, counters: bytes, requests: bytes) -> None:
        self.shape, self.counters, self.requests = shape, counters, requests
        self._count: int = _WORD.unpack_from(counters, shape.taken)[0]
        if self._count > _MOST_REQUESTS:
            raise ValueError("an io_uring has completed too many requests to be restored")

    @classmethod
    def of(cls, fd: int) -> State:
        """Read the state of an io_uring whose process is stopped.  Raises OSError."""
        shape = Shape(int(_about(fd)["SqMask"], 16) + 1)
        return cls(shape, _read(fd, shape.results_end, 0), _read(fd, shape.entries * _REQUEST, _REQUESTS_AT))

    @classmethod
    def load(cls, wanted: list[int], counters: bytes, requests: bytes) -> State:
        """Validate and load an io_uring state that another node saved.  Raises OSError or ValueError."""
        shape = Shape(len(requests) // _REQUEST)
        if (shape.layout, shape.results_end, shape.entries * _REQUEST) != (wanted, len(counters), len(requests)):
            raise ValueError("this kernel has a different io_uring layout")
        return cls(shape, counters, requests)

    def give(self, fd: int) -> None:
        """Apply the saved state to a new io_uring.  Raises OSError or ValueError."""
        shape = self.shape
        with mmap.mmap(fd, shape.array + shape.entries * _WORD.size) as memory:
            struct.pack_into(f"{shape.entries}I", memory, shape.array, *range(shape.entries))
            self._count_up(fd, memory)
            memory[: len(self.counters)] = self.counters
        with mmap.mmap(fd, len(self.requests), offset=_REQUESTS_AT) as memory:
            memory[:] = self.requests

    def _count_up(self, fd: int, memory: mmap.mmap) -> None:
        """Advance a new ring's request count to the saved one with no-ops: it must match the program's own count."""
        shape = self.shape
        for start in range(0, self._count, shape.entries):
            end = min(self._count, start + shape.entries)
            _WORD.pack_into(memory, shape.asked, end)
            _call(NATIVE["io_uring_enter"], fd, end - start, 0, 0, 0, 0)
            if _WORD.unpack_from(memory, shape.done)[0] != end:
                raise ValueError("a new io_uring does not answer")
            _WORD.pack_into(memory, shape.seen, end)


def _about(fd: int) -> dict[str, str]:
    return procfs.fdinfo("self", fd)


def _read(fd: int, size: int, offset: int) -> bytes:
    with mmap.mmap(fd, size, prot=mmap.PROT_READ, offset=offset) as memory:
        return memory[:]


def _name(task: str) -> bytes:
    try:
        return procfs.read(task, "comm").rstrip(b"\n")
    except FileNotFoundError, ProcessLookupError:
        return b""
