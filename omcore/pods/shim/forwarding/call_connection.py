"""The server's connection to the deputy.  Each call is executed once, however often the connection breaks.

A call has a numbered *slot* until it is answered.  On a new connection all open calls are sent again, and the deputy
(`moves/parts/calls.c`) repeats the answers that it has kept.
"""

from __future__ import annotations

import errno
import os
import struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_NUMBERS = {
    **{"read": 0, "write": 1, "close": 3, "poll": 7, "lseek": 8, "pread": 17, "pwrite": 18, "fcntl": 72, "flock": 73},
    **{"fsync": 74, "truncate": 76, "ftruncate": 77, "statfs": 137, "setxattr": 188, "getxattr": 191},
    **{"listxattr": 194, "removexattr": 197, "getdents": 217, "openat": 257, "mkdirat": 258, "mknodat": 259},
    **{"fchownat": 260, "fstatat": 262, "unlinkat": 263, "linkat": 265, "symlinkat": 266, "readlinkat": 267},
    **{"fchmodat": 268, "faccessat": 269, "utimensat": 280, "fallocate": 285, "renameat": 316, "shutdown": 48},
    **{"sem_trywait": 1000, "sem_post": 1001, "sem_getvalue": 1002, "sem_wait": 1003},
}
_ASK, _ANSWER = struct.Struct("<QQ6qIIIiBB6x"), struct.Struct("<QqII")
_AT_ONCE, _MAY_BLOCK, _CANCEL = range(3)
_SLOTS, _BUFFER = 256, 136 << 10
RESULT = -1
"""A value for `Call.back`: the call's result is the number of bytes to send back."""
OUT = b""
"""A `Call` argument that stands for the address of the output buffer."""


class Call:
    """A system call that a deputy makes for its worker.

    An argument of type bytes is passed as a pointer to a NUL-terminated copy in the deputy's buffer.  `back`: how many
    bytes from the start of that buffer the reply contains.  `blocks`: the call may block, and can be cancelled.
    """

    __slots__ = ("arguments", "back", "blocks", "data", "number", "pointers", "sent", "serial", "slot", "then")
    then: Callable[[int, bytes], None]

    def __init__(self, name: str, *arguments: int | bytes, back: int = 0, blocks: bool = False) -> None:
        self.number, self.back, self.blocks = _NUMBERS[name], back, blocks
        self.arguments, self.data, self.pointers = [0] * 6, b"", 0
        self.serial, self.slot, self.sent = 0, -1, False
        for index, argument in enumerate(arguments):
            if isinstance(argument, int):
                self.arguments[index] = argument
                continue
            self.pointers |= 1 << index
            if argument:
                self.arguments[index] = len(self.data)
                self.data += argument + b"\0"
        if len(self.data) > _BUFFER:
            raise OSError(errno.ENAMETOOLONG, "too long")


class CallConnection:
    """The server's connection to the deputy, with the calls that are not answered yet."""

    def __init__(self) -> None:
        self.fd = -1
        self.paused = False  # nothing new is sent, and no connection is taken
        self.made = 0
        self.open: dict[int, Call] = {}
        self.outgoing = bytearray()
        self._incoming = bytearray()
        self._waiting: list[Call] = []  # for a slot
        self._server = int.from_bytes(os.urandom(8), "little")

    @property
    def idle(self) -> bool:
        """Whether no call to the deputy is queued or unanswered."""
        return not self.open and not self._waiting

    def ask(self, call: Call, then: Callable[[int, bytes], None]) -> None:
        """Queue a call for the deputy; `then` receives its result and output bytes."""
        call.then = then
        self._waiting.append(call)
        self.start()

    def start(self) -> None:
        """Assign free slots (the IDs of calls in flight) to queued calls, so that they are sent to the deputy."""
        while self._waiting and len(self.open) < _SLOTS and not self.paused:
            call = self._waiting.pop(0)
            self.made += 1
            call.serial, call.slot = self.made, 0
            while call.slot in self.open:
                call.slot += 1
            self.open[call.slot] = call
            self._send(call)

    def cancel(self, call: Call) -> None:
        """Ask the deputy to interrupt a call with EINTR.  The call may still succeed; its reply tells which."""
        if call in self._waiting:
            self._waiting.remove(call)
            call.then(-errno.EINTR, b"")
        elif self.open.get(call.slot) is call and not call.sent:
            self._answered(call, -errno.EINTR, b"")
        elif self.open.get(call.slot) is call and self.fd >= 0:
            self.outgoing += _ASK.pack(self._server, call.serial, *call.arguments, call.slot, 0, 0, 0, 0, _CANCEL)

    def _send(self, call: Call) -> None:
        if self.fd >= 0:
            call.sent, kind = True, _MAY_BLOCK if call.blocks else _AT_ONCE
            details = call.slot, call.number, len(call.data), call.back, call.pointers, kind
            self.outgoing += _ASK.pack(self._server, call.serial, *call.arguments, *details) + call.data

    def connect(self, fd: int) -> None:
        """Switch to a new connection to the deputy, and resend the unanswered calls."""
        self.hang_up()
        self.fd = fd
        os.set_blocking(fd, False)
        for call in sorted(self.open.values(), key=lambda call: call.serial):
            self._send(call)

    def hang_up(self) -> None:
        """Close the connection to the deputy; pending calls wait for the next one."""
        if self.fd >= 0:
            os.close(self.fd)
        self.fd, self._incoming, self.outgoing = -1, bytearray(), bytearray()

    def flush(self) -> None:
        """Send as much buffered data to the deputy as possible without blocking."""
        try:
            while self.outgoing:
                del self.outgoing[: os.write(self.fd, self.outgoing)]
        except BlockingIOError:
            return
        except OSError:
            self.hang_up()

    def receive(self) -> None:
        """Read and dispatch the deputy's replies."""
        try:
            data = os.read(self.fd, 1 << 16)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.hang_up()
        self._incoming += data
        while len(self._incoming) >= _ANSWER.size:
            serial, result, slot, size = _ANSWER.unpack_from(self._incoming)
            if size > _BUFFER:
                self.hang_up()
            if len(self._incoming) < (end := _ANSWER.size + size):
                return
            back = bytes(self._incoming[_ANSWER.size : end])
            del self._incoming[:end]
            if (call := self.open.get(slot)) and call.serial == serial:
                self._answered(call, result, back)

    def _answered(self, call: Call, result: int, back: bytes) -> None:
        del self.open[call.slot]
        if self._waiting:
            self.start()
        call.then(result, back)
