"""The FUSE server for one pod's view of the memory that a job shares across nodes.

The files can only be mapped.  Any other use of their data, size or locks needs the real file, so such a call is
restarted until the workers are gathered and its descriptor refers to the real file.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
import time

from omcore.capture import pod_processes
from omcore.capture.temp_files.home_search import PAGED
from omcore.forwarding import fuse, holdings, restarts
from omcore.forwarding.fuse_nodes import FuseNode
from omcore.forwarding.memory.blocks import Blocks
from omcore.forwarding.memory.helper import PAGE, Helper
from omcore.host.linux import syscalls

CONTENDED = "memory that it kept passing back and forth"
AS_FILE = "shared memory that is also used as a file"
_FIRST_NODE = fuse.ROOT + 1
_TRANSFER = struct.Struct("<8xQII8xI4x")  # offset, size, flags of the request, flags of the open file
_FROM_CACHE = 1
_MODE_OWNER_OR_SIZE = 15
_ON_THE_FILE = (fuse.READ, fuse.WRITE, fuse.SETATTR, fuse.FALLOCATE, fuse.GETLK, fuse.SETLK, fuse.SETLKW)
_AGAIN_S = 0.05


def mount() -> tuple[int, int]:
    """Mount the FUSE file system for shared memory, and start the process that evicts its pages; raises OSError.

    Called in the shim.  Returns the descriptor of /dev/fuse and a socket to that process.
    """
    os.makedirs(PAGED, 0o755, exist_ok=True)
    device = fuse.mount(holdings.SERVER, PAGED, PAGE)
    ours, theirs = syscalls.socketpair()
    pod_processes.start_own(holdings.SERVER, [theirs], Helper(theirs).serve)
    return device, ours


class Pager:
    """A pod's FUSE server for shared memory.  After OSError or ValueError memory may be wrong, so it must exit."""

    def __init__(self, device: int, blocks: Blocks, restarter: restarts.Restarts) -> None:
        self._device, self.blocks, self._restarts = fuse.Device(device), blocks, restarter
        self.stores: dict[int, int] = {}  # by region: a file with the bytes of the blocks that are here
        self.closed = False  # all sharers here are stopped, so only an outsider can ask for a page
        self.gathers = ""  # why the workers must be gathered
        self._nodes = {fuse.ROOT: FuseNode(fuse.ROOT, None, b"", stat.S_IFDIR | 0o500, fixed=True)}
        self._held: list[tuple[float, fuse.Device, fuse.Request]] = []

    @property
    def descriptors(self) -> tuple[int, int]:
        """The descriptors that the pager needs polled."""
        return self._device.fd, self.blocks.helper_fd

    def add(self, region: int, store: int) -> None:
        """Start serving a shared memory region, with the size of its backing file `store`."""
        node = self._nodes[_FIRST_NODE + region] = FuseNode(_FIRST_NODE + region, None, b"", stat.S_IFREG | 0o600, True)
        node.about = node.about._replace(size=os.fstat(store).st_size)
        self.stores[region] = store

    def serve(self, ready: dict[int, int]) -> None:
        """Handle one FUSE request and one reply about evicted pages, if the poll results `ready` show any."""
        if self._device.fd in ready and (request := self._device.take()):
            self._take(request)
        if self.blocks.helper_fd in ready:
            self.blocks.hear_helper()

    def hold(self, device: fuse.Device, request: fuse.Request, why: str) -> None:
        """Ask for all workers to return to the job's node, and schedule this request's system call for a restart."""
        self.gathers = self.gathers or why
        self._held.append((time.monotonic() + _AGAIN_S, device, request))

    def advance(self) -> float | None:
        """Restart held calls and give up recalled blocks; return the seconds until the next step, if any."""
        while self._held and self._held[0][0] <= time.monotonic():
            _, device, request = self._held.pop(0)
            self._restarts.begin(request.thread, restarts.ALWAYS)
            device.reply(request.unique, error=errno.EINTR)
        if self.closed:
            self.blocks.recall_all()
        self.gathers = self.gathers or CONTENDED * self.blocks.contended
        return self.blocks.advance() or (_AGAIN_S if self._held else None)

    def _take(self, request: fuse.Request) -> None:
        operation, reply = request.operation, self._device.reply
        if operation in (fuse.READ, fuse.WRITE) and self._transfers(request):
            return
        if operation == fuse.INIT:
            self._device.greet(request, caches_for_ever=True)
        elif operation == fuse.LOOKUP:
            name = request.names()[0]
            node = self._nodes.get(_FIRST_NODE + int(name)) if name.isdigit() else None
            reply(request.unique, node.entry() if node else b"", 0 if node else errno.ENOENT)
        elif operation == fuse.GETATTR or (operation == fuse.SETATTR and not request.body[0] & _MODE_OWNER_OR_SIZE):
            reply(request.unique, struct.pack("<Q8x", fuse.FOR_EVER) + self._nodes[request.node].attributes())
        elif operation == fuse.OPEN:
            reply(request.unique, struct.pack("<8xI4x", fuse.KEEP_CACHE))
        elif operation in (fuse.RELEASE, fuse.STATFS, fuse.READDIR):
            reply(request.unique, bytes(80 * (operation == fuse.STATFS)))
        elif operation in _ON_THE_FILE and (request.thread < 2 or self.closed):
            reply(request.unique, error=errno.EIO)
        elif operation in _ON_THE_FILE:
            self.hold(self._device, request, AS_FILE)
        elif operation not in (fuse.FORGET, fuse.BATCH_FORGET):
            reply(request.unique, error=errno.ENOSYS)

    def _transfers(self, request: fuse.Request) -> bool:
        """Serve a READ that fills the page cache or a WRITE that flushes it; return whether it was served."""
        offset, size, flags, opened = _TRANSFER.unpack_from(request.body)
        store, reply = self.stores[region := request.node - _FIRST_NODE], self._device.reply
        if request.operation == fuse.READ:
            if request.reads_directly or self.closed:
                return False
            if size > PAGE:
                raise ValueError("this kernel reads shared memory in pieces of more than a page")
            self.blocks.fault(region, offset, lambda: reply(request.unique, os.pread(store, size, offset)))
            return True
        if not flags & _FROM_CACHE:
            if not opened & os.O_DIRECT:
                raise ValueError("write() has changed shared memory through the kernel's cache")
            return False
        self.blocks.written(region, offset, size)
        store_whole(store, request.body[_TRANSFER.size :], offset)
        reply(request.unique, struct.pack("<I4x", size))
        return True


def store_whole(store: int, data: bytes, offset: int) -> None:
    """Write `data` to a region's backing file; raises OSError on a short write."""
    if os.pwrite(store, data, offset) != len(data):
        raise OSError(errno.ENOSPC, "no room for shared memory")
