"""Has `omview run` make a job's flock() on a forwarded file, so that the lock is the caller's and survives any move.

The call waits here.  `omview run` never does: it tries once, when it has written the output that precedes the call.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time
from collections import deque
from collections.abc import Callable

from omcore.host.linux import procfs
from omcore.host.linux.call_trap import RESTART, OpenCall
from omcore.protocol import pieces
from omcore.shim.inherited.channels import Channel
from omcore.shim.inherited.repetition import NEVER, Repetition

_RETRY_S, _RETRY_MOST_S = 0.001, 0.1


class _Request:
    """One call that waits.  `written` is the offset that the stream of descriptor `number` had then."""

    def __init__(self, call: OpenCall, number: int, written: int, channel: Channel | None) -> None:
        self.call, self.number, self.written, self._channel = call, number, written, channel
        self.operation = call.arguments[1] & 0xFFFFFFFF
        self.since = time.monotonic()

    @property
    def is_early(self) -> bool:
        """Whether earlier output above descriptor 2 is on its way.  Of other output, only `omview run` knows that."""
        return self._channel is not None and not self._channel.over and self._channel.offset < self.written


class StreamLocks:
    """The calls that wait, of which the first is being tried."""

    def __init__(self) -> None:
        self.waiting: deque[_Request] = deque()
        self._next_try(0.0)

    def _next_try(self, at: float) -> None:
        self._serial = int.from_bytes(os.urandom(7))  # unlike any of an earlier pod
        self._not_before, self._question = at, Repetition()

    def add(self, call: OpenCall, number: int, written: int, channel: Channel | None = None) -> None:
        """Take over a call, and finish it when its result is known."""
        self.waiting.append(_Request(call, number, written, channel))

    def look(self, now: float, send: Callable[[bytes], None]) -> float:
        """Send what is due, and return when to look again."""
        if not self.waiting:
            return NEVER
        if now < self._not_before:
            return self._not_before
        if (first := self.waiting[0]).is_early:
            return NEVER  # the confirmation of that output brings the next look
        data = pieces.LOCK_CALL.pack(first.number, first.operation, first.written)
        return self._question.send_if_due(now, lambda: send(pieces.pack(pieces.LOCK, self._serial, data=data)))

    def answered(self, offset: int, flag: int, data: bytes) -> None:
        """Handle a piece about `pieces.LOCK`."""
        if offset != self._serial or not self.waiting:
            return
        first, now = self.waiting.popleft(), time.monotonic()
        error = int.from_bytes(data[:2], "little") if flag == pieces.MORE else errno.ENOLCK
        blocks = error == errno.EWOULDBLOCK and not first.operation & fcntl.LOCK_NB
        if blocks and _is_interrupted(first.call.pid):
            error = RESTART
        elif blocks or error == errno.EINPROGRESS:
            self.waiting.append(first)
            self._next_try(now + min(max(_RETRY_S, (now - first.since) / 4), _RETRY_MOST_S))
            return
        first.call.answer(-error)
        first.call.finish()
        self._next_try(now)


def _is_interrupted(thread: int) -> bool:
    """Return whether a thread has ended, or has a signal to handle; the kernel does not wake it for that."""
    status = procfs.status_or_empty(thread)
    if not status or status["State"].startswith(("Z", "X")):
        return True
    return bool((int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)) & ~int(status["SigBlk"], 16))
