"""A worker's side of memory that is shared across nodes; runs in the worker's FUSE server.

It exchanges blocks with `keeper.py` in the job's pod through forwarded calls, so each message arrives exactly once.
"""

from __future__ import annotations

import ctypes
import errno
import os
import time

from omcore.common.libc import libc
from omcore.forwarding.call_connection import OUT, RESULT, CallConnection, DeputyCall
from omcore.forwarding.memory import directory
from omcore.forwarding.memory.blocks import Blocks
from omcore.forwarding.memory.direct_reads import DirectReads
from omcore.forwarding.memory.directory import BLOCK, GATHER, GIVE, GRANT, RECALL, RELEASE, WANT, Block
from omcore.forwarding.memory.pager import Pager, store_whole
from omcore.forwarding.restarts import Restarts
from omcore.forwarding.worker_state import (
    SharedMemory,
)

_PUNCH_HOLE = 3
_MOST_WRITES = 4  # each takes a thread of the deputy
_FULL_RELEASE_BYTES = 4000  # the deputy writes up to a page without a thread


class WorkerPager:
    """Serves a worker's page faults in shared memory with blocks that it fetches from the job's pod."""

    def __init__(
        self, line: CallConnection, restarts: Restarts, saved: SharedMemory, device: int, helper: int, reads: int
    ) -> None:
        self._line, self._socket = line, saved.socket
        self.pager = Pager(device, Blocks(helper, self._say), restarts)
        self.pager.closed = True
        self.reads = DirectReads(reads)
        self.descriptors = (*self.pager.descriptors, reads)
        self.sent_at = 0.0
        self._outgoing: list[bytes] = []
        self._reading: DeputyCall | None = None
        self._writes = 0
        self._gathering = False
        for region, size in saved.regions:
            os.ftruncate(store := os.memfd_create("blocks"), size)
            self.pager.add(region, store)

    @property
    def delivered(self) -> bool:
        """Whether the pager is closed, and has returned all blocks of shared memory to the job's pod."""
        return self.pager.closed and not len(self.pager.blocks) and not self._outgoing and not self._writes

    def advance(self) -> float | None:
        """Advance the pager and exchange messages with the keeper; return the seconds until the next step, if any."""
        pause_s = self.pager.advance()
        if self.pager.gathers and not self._gathering:
            self._gathering = True
            self._outgoing.append(directory.pack(GATHER, data=self.pager.gathers.encode()))
        # The deputy makes open calls in any order, and a WANT must not overtake the return of its block.
        while self._outgoing and self._writes < (1 if self._outgoing[0][0] == WANT else _MOST_WRITES):
            self._write(self._outgoing.pop(0))
        if not self._reading and not self.delivered:
            self._reading = DeputyCall(
                "read", self._socket, OUT, directory.MOST_BYTES, back=RESULT, blocks=True, stays=True
            )
            self._line.ask(self._reading, self._read)
        return pause_s

    def unwanted(self) -> list[DeputyCall]:
        """Return the calls to cancel: the pending read of messages from the job's pod, once all blocks are back."""
        return [self._reading] if self._reading and self.delivered else []

    def close(self) -> None:
        """Close the pager's descriptors, which ends its mount and its helper processes."""
        for fd in (*self.descriptors, *self.pager.stores.values()):
            os.close(fd)

    def _say(self, kind: int, block: Block, changed: bool) -> None:
        if kind == WANT:
            self._outgoing.append(directory.pack(WANT, block, bytes([self.pager.blocks.look_ahead(block)])))
            return
        store, offset = self.pager.stores[block[0]], block[1]
        if changed:
            self._outgoing.append(directory.pack(GIVE, block, os.pread(store, BLOCK, offset)))
        elif self._outgoing and self._outgoing[-1][0] == RELEASE and len(self._outgoing[-1]) < _FULL_RELEASE_BYTES:
            self._outgoing[-1] += directory.RELEASED.pack(*block)
        else:
            self._outgoing.append(directory.pack(RELEASE, data=directory.RELEASED.pack(*block)))
        # A block comes without the zeros at its end, so it must find a hole.
        if libc.fallocate(store, _PUNCH_HOLE, ctypes.c_long(offset), ctypes.c_long(BLOCK)):
            raise OSError(ctypes.get_errno(), "fallocate")

    def _write(self, message: bytes) -> None:
        def written(result: int, _: bytes) -> None:
            if result != len(message):
                raise ValueError("the keeper of its shared memory has ended")
            self._writes, self.sent_at = self._writes - 1, time.monotonic()

        self._writes += 1
        self._line.ask(DeputyCall("write", self._socket, message, len(message), blocks=True, stays=True), written)

    def _read(self, result: int, message: bytes) -> None:
        self._reading = None
        if result == -errno.EINTR:
            return
        if result <= 0:
            raise ValueError("the keeper of its shared memory has ended")
        kind, block, data = directory.unpack(message)
        if kind == GATHER:
            self.pager.gathers, self._gathering = data[:100].decode(errors="replace"), True
        elif kind == RECALL:
            self.pager.blocks.recall(block)
        elif kind == GRANT:
            granted, zeros = directory.GRANTED.unpack_from(data)
            self._take(block, data[directory.GRANTED.size :], granted)
            for at, one in enumerate(directory.following(block, granted)):
                if zeros >> at & 1:
                    self._take(one, b"")
        else:
            self._take(block, data)

    def _take(self, block: Block, data: bytes, granted: int = 0) -> None:
        if not self.pager.blocks.awaits(block):
            raise ValueError("a block arrived that was not requested")
        store_whole(self.pager.stores[block[0]], data[:BLOCK], block[1])
        self.pager.blocks.came(block, granted)
