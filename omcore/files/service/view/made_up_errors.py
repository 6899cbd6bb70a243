"""Loses a job that is about to meet an error which it would not meet at home.  It could take a file for missing.

ESTALE says that a file is not where the view has seen it last.  The kernel then walks a call's path once more, so only
the second one reaches the program, unless the call has no path.
"""

from __future__ import annotations

import errno
from functools import partial

from omcore.files.service import wire
from omcore.files.service.view.guests import Guests
from omcore.files.service.view.kernel import KernelRequest
from omcore.files.service.view.known_files import Nodes
from omcore.files.service.view.loop import Loop
from omcore.forwarding import fuse
from omcore.shim.view_calls import ABOUT_KEYS, NOTICED_ERROR

SHORTAGES = {
    errno.EMFILE: "its home's file server cannot open more files; raise `ulimit -Hn` for the engine there",
    errno.ENFILE: "its home cannot open more files; raise fs.file-max there",
    errno.ENOMEM: "its home's file server has no room for more files; run fewer jobs at once",
}
_WITHOUT_PATH = (fuse.READ, fuse.READDIR, fuse.FSYNC, fuse.FSYNCDIR, fuse.FALLOCATE, fuse.LSEEK, fuse.COPY_FILE_RANGE)
_FORGET_S = 60.0
_FIRST_OF_KERNEL = 512  # it rejects an answer with such a number, which NFS can leak


class _SecondWalk:
    """If a name is missing, that ends it, unless the kernel had the name: then it asks for it once more."""

    def __init__(self) -> None:
        self.missed: KernelRequest | None = None

    def goes_on_with(self, call: KernelRequest) -> bool:
        if self.missed is None or call.request.operation == fuse.CREATE:
            return True
        return (call.request.node, call.body) == (self.missed.request.node, self.missed.body)


class MadeUpErrors:
    """Sees each answer before the kernel does."""

    def __init__(self, loop: Loop, nodes: Nodes, guests: Guests) -> None:
        self._loop, self._nodes, self._guests = loop, nodes, guests
        self._walks: dict[int, _SecondWalk] = {}  # by thread

    def is_second_try(self, call: KernelRequest) -> bool:
        """Return whether a request belongs to a call that has met ESTALE before."""
        return (walk := self._walks.get(call.thread)) is not None and walk.goes_on_with(call)

    def succeeded(self, call: KernelRequest, answer: bytes) -> None:
        """Note an answer without an error."""
        if self._walks:
            self._follow(call, is_missing=not any(answer[:8]))

    def failed(self, call: KernelRequest, number: int | None) -> int:
        """Return the error for the kernel."""
        is_last = self.is_second_try(call) or call.request.operation in _WITHOUT_PATH
        if number == errno.ENOENT:
            self._follow(call, is_missing=True)
        else:
            self._walks.pop(call.thread, None)
        if not number or number == errno.ENOSYS or number >= _FIRST_OF_KERNEL:
            return errno.EIO  # the kernel takes ENOSYS to mean that it need never ask again
        if number == wire.KEYS:
            return self._hold_for_keys(call)
        if number in SHORTAGES:
            self._lose(call, SHORTAGES[number])
        elif number == errno.ESTALE and is_last:
            if (node := self._nodes.of(call)).removed:
                return errno.ENOENT
            self._lose(call, f"it uses {node.shown()}, which its home has moved or replaced")
        elif number == errno.ESTALE and call.thread:
            self._walks[call.thread] = walk = _SecondWalk()
            self._loop.later(_FORGET_S, partial(self._forget, call.thread, walk))
        return number

    def _hold_for_keys(self, call: KernelRequest) -> int:
        if guest := self._guests.of(call.thread):
            guest.wanted_keys = self._nodes.of(call).shown()
        return NOTICED_ERROR if self._guests.stop_for_shim(call.thread, ABOUT_KEYS) else errno.EACCES

    def _follow(self, call: KernelRequest, is_missing: bool) -> None:
        if call.request.operation == fuse.LOOKUP and self.is_second_try(call):
            self._walks[call.thread].missed = call if is_missing else None
        else:
            self._walks.pop(call.thread, None)

    def _forget(self, thread: int, walk: _SecondWalk) -> None:
        if self._walks.get(thread) is walk:
            del self._walks[thread]

    def _lose(self, call: KernelRequest, reason: str) -> None:
        if guest := self._guests.of(call.thread):
            guest.lose(reason)
