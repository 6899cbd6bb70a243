"""Keeps the engine connected to a shim: dials, reconnects, matches replies to calls, and sees the shim die."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from omcore.common import bulk
from omcore.errors import PodError
from omcore.pods.control.spawn import LOCK, SOCKET, short_name, with_last_words
from omcore.protocol import frames, records
from omcore.runtime.cpu_shares import CpuShare
from omcore.shim.protocol import Call

log = logging.getLogger(__name__)

_AGAIN_S, _AGAIN_MOST_S = 0.1, 5.0  # pauses between attempts to reach a pod that lives but hung up
FIND_S = 600.0  # criu may be at work in the pod and must not be disturbed


class _ShimProtocol(asyncio.Protocol):
    """The socket to a shim: splits the stream into frames and detects disconnection."""

    def __init__(self, link: ShimLink) -> None:
        self._link = link
        self._splitter = frames.Splitter()
        self.transport: asyncio.Transport | None = None
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        share = self._link.cpu_share
        with share.timed() if share else contextlib.nullcontext():
            self._take(data)
        if share and share.over and self.transport:
            self.transport.pause_reading()
            share.do(self.transport.resume_reading)

    def _take(self, data: bytes) -> None:
        try:
            for kind, payload in self._splitter.feed(data):
                self._link._on_frame(kind, payload)
        except ValueError, KeyError, struct.error:
            if self.transport:
                self.transport.abort()  # not our shim

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()
        self._link._lost()


class ShimLink:
    """The socket to one shim and its pidfd.  `on_frame` interprets the frames, and calls `greeted` and `replied`."""

    def __init__(
        self,
        directory: Path,
        on_frame: Callable[[int, bytes], None],
        on_back: Callable[[], None],
        on_gone: Callable[[], None],
    ) -> None:
        self.directory = directory
        self.shim_pid = 0
        self._on_frame = on_frame
        self._on_back = on_back
        self._on_gone = on_gone
        self._socket = _ShimProtocol(self)
        self._greeted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._calls: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._next_call = int.from_bytes(os.urandom(4), "little")
        self.pidfd = -1
        self.on_forbidden: Callable[[int], None] = lambda pidfd: None  # kills the pod if we lack permission
        self._kill_requested = False
        self.cpu_share: CpuShare | None = None  # its owner's, in an engine for all users
        self._dead = asyncio.Event()
        self._leaving = False
        self._up = asyncio.Event()  # the shim has greeted us, or will never do so again
        self._again: asyncio.Task[None] | None = None

    async def connect(self, timeout: float) -> None:
        """Connect and wait for the shim's greeting; raises PodError."""
        try:
            await self._dial(timeout)
        except (OSError, TimeoutError) as error:
            self.close()
            raise with_last_words("the pod does not answer", self.directory) from error
        except PodError:  # the shim hung up before it sent its state
            self.close()
            raise

    async def _dial(self, timeout: float) -> None:
        with short_name(self.directory) as place:
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                sock.setblocking(False)
                bulk.make_room(sock.fileno(), frames.BULK)
                sock.connect(f"{place}/{SOCKET}")
                pid = struct.unpack("iII", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
                if self.pidfd < 0:
                    self.shim_pid = pid
                    self.pidfd = os.pidfd_open(pid)
                elif pid != self.shim_pid:
                    raise ConnectionRefusedError("another pod answers there")
            except OSError:
                sock.close()
                raise
        await asyncio.get_running_loop().create_connection(lambda: self._socket, sock=sock)
        async with asyncio.timeout(timeout):
            await self._greeted

    async def _dial_again(self) -> None:
        """Reconnect to a live pod after the connection broke.  Only the pod's death ends the job."""
        pause = _AGAIN_S
        while not self._leaving:
            await asyncio.sleep(pause)
            pause = min(2 * pause, _AGAIN_MOST_S)
            if self._leaving:
                return
            self._socket, self._greeted = _ShimProtocol(self), asyncio.get_running_loop().create_future()
            try:
                await self._dial(FIND_S)
            except OSError, TimeoutError, PodError:
                if self._socket.transport:
                    self._socket.transport.abort()
                continue
            asyncio.get_running_loop().remove_reader(self.pidfd)
            self._on_back()
            return

    def greeted(self) -> bool:
        """Note that the shim has sent its state.  Return whether that is the first on this connection."""
        if self._greeted.done():
            return False
        self._greeted.set_result(None)
        self._up.set()
        return True

    async def back(self) -> bool:
        """Wait for a broken connection to be restored.  Return False if it was not broken or the pod is dead."""
        if self._up.is_set():
            return False
        await self._up.wait()
        return not self._leaving

    def _lost(self) -> None:
        waiting: list[asyncio.Future[Any]] = [self._greeted, *self._calls.values()]
        for future in waiting:
            if not future.done():
                future.set_exception(with_last_words("the pod is gone", self.directory))
                future.exception()  # nobody may be waiting any more
        self._calls.clear()
        if not self._leaving and self.pidfd >= 0 and self._up.is_set():
            self._up.clear()
            # the socket closes first; PID 1 is dead only when all of its namespace is
            loop = asyncio.get_running_loop()
            loop.add_reader(self.pidfd, self._gone)
            self._again = loop.create_task(self._dial_again())

    def _gone(self) -> None:
        if not self._leaving:
            self.close()
            self._on_gone()

    def close(self) -> None:
        """Disconnect for good."""
        self._leaving = True
        self._up.set()
        if self._socket.transport:
            self._socket.transport.abort()
        if self._again:
            self._again.cancel()
        if self.pidfd >= 0:
            asyncio.get_running_loop().remove_reader(self.pidfd)
            os.close(self.pidfd)
            self.pidfd = -1

    def kill(self) -> None:
        """Kill PID 1, and with it the pod.  `retire` waits until all of it is gone."""
        self._leaving = True
        if self.pidfd >= 0:
            try:
                signal.pidfd_send_signal(self.pidfd, signal.SIGKILL)
            except PermissionError:  # root without CAP_KILL, and a shim of another user
                if not self._kill_requested:
                    self._request_kill()
            except ProcessLookupError:
                pass
            # PID 1 is reaped only after all of its namespace
            asyncio.get_running_loop().add_reader(self.pidfd, self._clean_up)

    def let_go(self) -> None:
        """Leave the pod to the processes that are in it.  For the engine it is gone then, and `kill` does nothing."""
        self._clean_up()

    def _request_kill(self) -> None:
        """Have `on_forbidden` kill another user's pod.  There is no reply, so repeat until the pod is dead."""
        self._kill_requested = True
        if self.pidfd >= 0:
            self.on_forbidden(self.pidfd)
            asyncio.get_running_loop().call_later(_AGAIN_MOST_S, self._request_kill)

    def _clean_up(self) -> None:
        for name in (SOCKET, LOCK):  # first: a shim that is let go looks for its lock when we hang up
            (self.directory / name).unlink(missing_ok=True)
        self.close()
        self._dead.set()

    async def retire(self) -> None:
        """Kill PID 1, and with it everything in the pod; returns when all of it is gone.  Any phase."""
        self.kill()
        if self.pidfd >= 0:
            await self._dead.wait()

    def write(self, data: bytes) -> None:
        """Send a frame, or drop it if the connection is broken."""
        if self._socket.transport and not self._socket.lost.is_set():
            self._socket.transport.write(data)

    async def call(self, call: Call) -> dict[str, Any]:
        """Have the shim carry out an operation and return its reply; raises PodError if the connection breaks."""
        if self._socket.lost.is_set():
            raise with_last_words("the pod is gone", self.directory)
        self._next_call = (self._next_call + 1) & 0xFFFFFFFF
        number = self._next_call
        answer: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()
        self._calls[number] = answer
        began = time.monotonic()
        self.write(frames.frame(frames.K_CALL, records.pack(replace(call, id=number))))
        try:
            return await answer
        finally:
            self._calls.pop(number, None)
            log.debug("shim call pid=%d op=%s took_s=%.3f", self.shim_pid, call.op, time.monotonic() - began)

    def replied(self, answer: dict[str, Any]) -> None:
        """Hand a reply to the call that waits for it."""
        waiting = self._calls.pop(answer["id"], None)
        if waiting and not waiting.done():
            waiting.set_result(answer)
