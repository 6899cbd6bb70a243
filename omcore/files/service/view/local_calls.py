"""Takes the calls of shims and engines in the view's loop: a thread for each would cost more than a barrier does."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from omcore.files.service.view.loop import Future, Loop, spawn
from omcore.shim import view_calls
from omcore.shim.view_calls import Reply, ViewCall

Perform = Callable[[ViewCall, int], Awaitable[tuple[Reply, list[int]]]]
"""Is given a call and its caller's pid.  The descriptors that it returns are passed and closed."""
_SHORT, _CALLER_S = 2048, 5.0
_decode = msgspec.msgpack.Decoder(ViewCall).decode


class LocalCalls:
    """Answers our user and root.  Only a long message, which may block, goes through a thread."""

    def __init__(self, loop: Loop, listener: socket.socket, perform: Perform) -> None:
        self._loop, self._listener, self._perform = loop, listener, perform
        listener.setblocking(False)
        self._listen()

    def _listen(self) -> None:
        self._loop.watch(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        try:
            caller = self._listener.accept()[0]
        except BlockingIOError:
            return
        except OSError:  # out of descriptors
            self._loop.unwatch(self._listener.fileno())
            self._loop.later(0.2, self._listen)
        else:
            spawn(self._answer(caller))

    async def _answer(self, caller: socket.socket) -> None:
        with caller, contextlib.suppress(msgspec.DecodeError), contextlib.ExitStack() as passed:
            pid, uid, _ = struct.unpack("iII", caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
            if uid not in (0, os.geteuid()):
                return
            call = _decode(await self._receive(caller))
            try:
                reply, descriptors = await self._perform(call, pid)
            except OSError as error:
                reply, descriptors = Reply(error.errno or errno.EIO, error.strerror or str(error)), []
            for fd in descriptors:
                passed.callback(os.close, fd)
            send = partial(view_calls.send, caller.fileno(), reply, descriptors)
            if len(msgspec.msgpack.encode(reply)) > _SHORT:
                await self._loop.blocking(send)
            else:
                send()

    async def _receive(self, caller: socket.socket) -> bytes:
        try:
            came = caller.recv(_SHORT, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            readable = Future[None]()
            self._loop.watch(caller.fileno(), partial(self._is_readable, caller, readable))
            await readable
            came = caller.recv(_SHORT, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        if (body := view_calls.body_of(came)) is not None:
            caller.recv(len(came))
            return body
        return (await self._loop.blocking(partial(view_calls.receive, caller.fileno(), _CALLER_S)))[0]

    def _is_readable(self, caller: socket.socket, readable: Future[None]) -> None:
        self._loop.unwatch(caller.fileno())
        readable.give(None)
