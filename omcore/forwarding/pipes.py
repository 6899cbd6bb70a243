"""FUSE requests on the pipes that a worker shares, without read-ahead or write-behind."""

from __future__ import annotations

import errno
import os
import select
import struct
from collections.abc import Callable

from omcore.forwarding import fuse
from omcore.forwarding.call_connection import OUT, RESULT, CallConnection, DeputyCall
from omcore.forwarding.fuse_files import follow_flags
from omcore.forwarding.fuse_nodes import FuseHandle, FuseNode, FuseNodes, Steps
from omcore.host.linux import procfs, syscalls

_POLLED = struct.Struct("<ihh")
_SIGPIPE = 13
_OVER = select.POLLHUP | select.POLLERR


class Pipes:
    """Handles reads, writes and polls on pipes.  `interrupted` tells whether a request's caller was signalled."""

    def __init__(
        self, tree: FuseNodes, line: CallConnection, device: fuse.Device, interrupted: Callable[[int], bool]
    ) -> None:
        self._tree, self._line, self._device, self._interrupted = tree, line, device, interrupted
        self.watching = True

    def handlers(self) -> dict[int, Callable[[fuse.Request, FuseNode], Steps]]:
        """Return the handlers for pipes, by FUSE opcode."""
        return {fuse.READ: self._read, fuse.WRITE: self._write, fuse.POLL: self._poll}

    def _read(self, request: fuse.Request, _: FuseNode) -> Steps:
        number, _offset, size, flags = fuse.TRANSFER.unpack_from(request.body)
        yield from follow_flags(handle := self._tree.handle(number), flags)
        size = min(size, fuse.MOST_BYTES // 2)  # after a full piece of a larger read the kernel would ask for more
        try:
            return (yield DeputyCall("read", handle.fd, OUT, size, back=RESULT, blocks=True))[1]
        finally:
            self._watch(handle, select.POLLIN)

    def _write(self, request: fuse.Request, _: FuseNode) -> Steps:
        number, _offset, size, flags = fuse.TRANSFER.unpack_from(request.body)
        yield from follow_flags(handle := self._tree.handle(number), flags)
        done = 0
        try:  # a move of the job cuts the deputy's write short, which must not show
            while done < size and not (done and (flags & os.O_NONBLOCK or self._interrupted(request.unique))):
                rest = request.body[fuse.TRANSFER.size + done :]
                done += (yield DeputyCall("write", handle.fd, rest, len(rest), blocks=True))[0]
        except OSError as error:
            if error.errno == errno.EPIPE and (pid := procfs.status_or_empty(request.thread).get("Tgid")):
                syscalls.signal_thread(int(pid), request.thread, _SIGPIPE)
            if not done:
                raise
        finally:
            self._watch(handle, select.POLLOUT)
        return struct.pack("<I4x", done)

    def _poll(self, request: fuse.Request, _: FuseNode) -> Steps:
        handle = self.note_poller(request)
        events = struct.unpack_from("<20xI", request.body)[0] & 0x7FFF
        data = (yield DeputyCall("poll", _POLLED.pack(handle.fd, events, 0), 1, 0, back=_POLLED.size))[1]
        ready = _POLLED.unpack(data)[2]
        for event in () if ready & _OVER else (select.POLLIN, select.POLLOUT):
            self._watch(handle, event & ~ready)
        return struct.pack("<I4x", ready)

    def note_poller(self, request: fuse.Request) -> FuseHandle:
        """Register the sender of a FUSE poll for wake-ups, and return the polled handle."""
        number, poller, waits, events = struct.unpack("<QQII", request.body)
        handle = self._tree.handle(number)
        if waits:
            handle.pollers.add(poller)
            handle.events |= events | select.POLLHUP
        return handle

    def _watch(self, handle: FuseHandle, event: int) -> None:
        """Wake a pipe's pollers when `event` occurs.  Also called after reads and writes, for edge-triggered epoll."""
        wanted = handle.events & event or (event and handle.events == select.POLLHUP)

        def came(*_: object) -> None:
            del handle.watched[event]
            self.wake(handle)

        if self.watching and wanted and handle.pollers and event not in handle.watched:
            polled = _POLLED.pack(handle.fd, handle.events & event, 0)
            handle.watched[event] = DeputyCall("poll", polled, 1, -1, blocks=True)
            self._line.ask(handle.watched[event], came)

    def wake(self, handle: FuseHandle) -> None:
        """Wake all threads that poll a pipe, so that the kernel sends new FUSE_POLL requests."""
        for poller in handle.pollers:
            self._device.wake(poller)
