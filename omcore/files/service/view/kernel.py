"""The view's side of FUSE: its mounts, the requests that wait, and the notices that make the kernel forget."""

from __future__ import annotations

import contextlib
import os
import queue
import struct
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from omcore.files.service.process import in_thread
from omcore.files.service.view.loop import Future, Loop
from omcore.files.service.wire import BLOCK
from omcore.forwarding import fuse

_CHANGED, _NAME_GONE, _STORE = 2, 3, 4
_ASYNC_READ, _POSIX_LOCKS, _TRUNCATING_OPEN, _BIG_WRITES, _DONT_MASK = 1, 2, 8, 32, 64
_FLOCK, _CHECK_CACHE, _PARALLEL, _MAX_PAGES, _CACHE_LINKS, _MORE = (1 << n for n in (10, 12, 18, 22, 23, 30))
_WANTED = _ASYNC_READ | _POSIX_LOCKS | _TRUNCATING_OPEN | _BIG_WRITES | _DONT_MASK
_WANTED |= _FLOCK | _CHECK_CACHE | _PARALLEL | _MAX_PAGES | _CACHE_LINKS | _MORE
_MAP_DIRECT = 1 << 4  # since Linux 6.6; before, a file that is open for appending cannot be mapped as shared
_HAS_EXPIRY, _ONLY_EXPIRE = 1 << 3, 1  # since Linux 6.5
_buffer = memoryview(bytearray(BLOCK + 8192))


class Mount(fuse.Device):
    """The FUSE mount for one of home's mounts.  `top` is the number of its root among the view's nodes."""

    def __init__(self, fd: int, volume: int, top: int, path: bytes, device: str) -> None:
        super().__init__(fd, _buffer)
        self.volume, self.top, self.path = volume, top, path
        self.device = device  # as mount tables show it
        self.can_expire = False

    def welcome(self, request: fuse.Request) -> None:
        """Answer FUSE_INIT."""
        offered, more = struct.unpack_from("<12xII", request.body + bytes(4))
        self.can_expire = bool(offered & _MORE and more & _HAS_EXPIRY)
        more = more & _MAP_DIRECT if offered & _MORE else 0
        limits = 1024, 768, BLOCK, 1, BLOCK // 4096
        self.reply(request.unique, struct.pack("<4I2H2IH2xI28x", 7, 31, BLOCK, offered & _WANTED, *limits, more))

    def number(self, node: int) -> int:
        """Return the kernel's number for a node."""
        return fuse.ROOT if node == self.top else node

    def notify(self, code: int, body: bytes) -> None:
        """Send a notice.  It does not matter if the kernel has forgotten the file, or the mount is gone."""
        with contextlib.suppress(OSError):
            self.reply(0, body, -code)

    def drop_pages(self, node: int) -> None:
        """Write a file's mapped changes back and drop its pages.  It waits for the view, so use a `Notifier`."""
        self.notify(_CHANGED, struct.pack("<Qqq", self.number(node), 0, 0))

    def drop_attributes(self, node: int) -> None:
        """Make the kernel ask for a file's attributes again."""
        self.notify(_CHANGED, struct.pack("<Qqq", self.number(node), -1, 0))

    def store(self, node: int, offset: int, data: bytes) -> None:
        """Put bytes into a file's pages, and raise its size to their end.  It may wait, so use a `Notifier`."""
        self.notify(_STORE, struct.pack("<QQI4x", self.number(node), offset, len(data)) + data)

    def drop_name(self, directory: int, name: bytes, only_expire: bool = False) -> None:
        """Make the kernel forget a name, or only ask about it again.  It waits for the view, so use a `Notifier`."""
        head = struct.pack("<QII", self.number(directory), len(name), _ONLY_EXPIRE if only_expire else 0)
        self.notify(_NAME_GONE, head + name + b"\0")


class KernelRequest:
    """A request of the kernel.  `undo` takes back what its answer would have handed over, if that never arrives."""

    __slots__ = ("abandoned", "body", "interrupted", "mount", "request", "since", "thread", "undo")

    def __init__(self, mount: Mount, request: fuse.Request) -> None:
        self.mount, self.request, self.body, self.thread = mount, request, request.body, request.thread
        self.abandoned = self.interrupted = False
        self.since = time.monotonic()
        self.undo: list[Callable[[], object]] = []


Handler = Callable[[KernelRequest], Coroutine[Any, Any, bytes]]


class Notifier:
    """Sends notices that may block, from a thread for each volume: they wait for its requests, which may hang."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._queues: dict[int, queue.SimpleQueue[tuple[int, Callable[[], object]]]] = {}
        self._last: dict[int, int] = {}  # by volume
        self.latest = 0
        self.due: set[int] = set()  # the numbers of the notices that the kernel has not had yet

    def _run(self, volume: int) -> None:
        while True:
            number, notice = self._queues[volume].get()
            notice()
            self.due.discard(number)

    def post(self, volume: int, notice: Callable[[], object]) -> int:
        """Queue a notice, and return its number."""
        if volume not in self._queues:
            self._queues[volume] = queue.SimpleQueue()
            in_thread(self._run, volume)
        self._last[volume] = self.latest = number = self.latest + 1
        self.due.add(number)
        self._queues[volume].put((number, notice))
        return number

    def settled(self, volume: int) -> Future[None]:
        """Return what is done when the kernel has had all notices so far about a volume."""
        future: Future[None] = Future()
        if self._last.get(volume) in self.due:
            self._queues[volume].put((0, partial(self._loop.post, lambda: future.give(None))))
        else:
            future.give(None)
        return future

    def unsettled(self) -> list[int]:
        """Return the volumes with notices that are due."""
        return [volume for volume, last in self._last.items() if last in self.due]


def close(mount: Mount) -> None:
    """Close the device of a mount that is gone.  Notices that are still queued then fail."""
    fd, mount.fd = mount.fd, -1
    os.close(fd)
