"""Finds the forwarded reads whose bytes are to land in shared memory.

For such a read the kernel holds on to the pages while it waits.  If their block left meanwhile, the bytes would be
lost.  The server asks a process of its own, because reading a memory map can wait for the server.
"""

from __future__ import annotations

import os
import struct
import time

from omcore.capture import pod_processes
from omcore.forwarding import fuse, holdings
from omcore.forwarding.memory import regions
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.call_numbers import x86_64_calls

WHY = "shared memory into which it reads from a pipe or from /tmp"
_THREAD, _PIECE = struct.Struct("<I"), struct.Struct("<QQ")
_INTO_ONE = x86_64_calls("read", "pread64")
_INTO_SEVERAL = x86_64_calls("readv", "preadv", "preadv2")


def start() -> int:
    """Start, from the shim, the process that inspects read buffers, and return the socket for `DirectReads`."""
    ours, theirs = syscalls.socketpair()
    pod_processes.start_own(holdings.SERVER, [theirs], lambda: _serve(theirs))
    return ours


def _serve(questions: int) -> None:
    while question := os.read(questions, _THREAD.size):
        try:
            shared = _reads_into_shared(*_THREAD.unpack(question))
        except OSError:
            shared = True  # it has ended, or hides its memory
        os.write(questions, bytes([shared]))


def _reads_into_shared(thread: int) -> bool:
    while (words := procfs.read(thread, "syscall").split()) == [b"running"]:
        time.sleep(0.0001)
    if (call := int(words[0])) not in _INTO_ONE + _INTO_SEVERAL:
        return False
    pieces = [(address := int(words[2], 16), count := int(words[3], 16))]
    if call in _INTO_SEVERAL:
        pieces = list(_PIECE.iter_unpack(pod_processes.peek(thread, address, (count & 0xFFFF) * _PIECE.size)))
    return any(at < one.end and one.start < at + size for one in regions.paged_mappings(thread) for at, size in pieces)


class DirectReads:
    """A queue of FUSE reads that wait to learn whether their buffer is in shared memory."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._asked: list[fuse.Request] = []
        self._interrupted: set[int] = set()

    def ask(self, request: fuse.Request) -> None:
        """Queue a FUSE read for the check whether its buffer is in shared memory; `answer` returns the result."""
        self._asked.append(request)
        if len(self._asked) == 1:
            os.write(self.fd, _THREAD.pack(request.thread))

    def interrupt(self, unique: int) -> None:
        """Remember that a queued read was interrupted, because the kernel reports that only once."""
        self._interrupted.update(one.unique for one in self._asked if one.unique == unique)

    def answer(self) -> tuple[fuse.Request, bool, bool]:
        """Return the next read, whether it targets shared memory, and whether it was interrupted; raises ValueError."""
        (shared,), request = os.read(self.fd, 1), self._asked.pop(0)
        if self._asked:
            os.write(self.fd, _THREAD.pack(self._asked[0].thread))
        interrupted = request.unique in self._interrupted
        self._interrupted.discard(request.unique)
        return request, bool(shared), interrupted
