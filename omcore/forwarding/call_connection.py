"""The server's connection to the deputy.  Each call is executed once, however often the connection breaks.

A call has a numbered *slot* until it is answered.  On a new connection all open calls are sent again, and the deputy
(`host/injected/calls.c`) repeats the answers that it has kept.

A deputy has few slots, and any number of threads may wait, perhaps for one whose call has no slot yet.  So calls that
block get only some slots, and take turns if those are too few: the deputy interrupts the one that has waited longest,
which has then done nothing, and is made again later.
"""

from __future__ import annotations

import errno
import os
import struct
import time
from collections.abc import Callable
from typing import Protocol

from omcore.host.linux.call_numbers import X86_64


class FileOrder(Protocol):
    """Adds calls of its own before each call and each answer: see `network_files.py`."""

    def asking(self, call: DeputyCall) -> None:
        """Hear of a call before it is queued."""

    def holds_back(self, call: DeputyCall, result: int, back: bytes) -> bool:
        """Return True to deliver this answer later."""


_OWN_CALLS = {
    "sem_trywait": 1000,
    "sem_post": 1001,
    "sem_getvalue": 1002,
    "sem_wait": 1003,
    "written": 1004,
    "usage": 1005,
    "outlive": 1006,
}
"""Calls that the deputy answers without the kernel; as in `host/injected/calls.c`."""
_KERNEL_NAMES = {
    "pread": "pread64",
    "pwrite": "pwrite64",
    "getdents": "getdents64",
    "fstatat": "newfstatat",
    "renameat": "renameat2",
}
_ASK, _ANSWER = struct.Struct("<QQ6qIIIiBB6x"), struct.Struct("<QqII")
_AT_ONCE, _MAY_BLOCK, _CANCEL = range(3)
_SLOTS, _BUFFER = 256, 136 << 10
_WAITING_SLOTS = 208  # the others are for calls that end without the worker's help
_TURN_S, _PER_TURN = 0.05, 32  # each change costs both nodes a call
RESULT = -1
"""A value for `DeputyCall.back`: the call's result is the number of bytes to send back."""
HERE = -100  # AT_FDCWD
OUT = b""
"""A `DeputyCall` argument that stands for the address of the output buffer."""


class DeputyCall:
    """A system call that a deputy makes for its worker.

    An argument of type bytes is passed as a pointer to a NUL-terminated copy in the deputy's buffer.  `back`: how many
    bytes from the start of that buffer the reply contains.  `blocks`: the call may block, and can be cancelled.
    `stays`: it never waits for the program, and is not interrupted to make room.
    """

    __slots__ = ("arguments", "back", "blocks", "data", "number", "pointers", "sent", "serial", "slot", "stays", "then")
    then: Callable[[int, bytes], None]

    def __init__(
        self, name: str, *arguments: int | bytes, back: int = 0, blocks: bool = False, stays: bool = False
    ) -> None:
        self.number = _OWN_CALLS.get(name) or X86_64[_KERNEL_NAMES.get(name, name)]
        self.back = back
        self.blocks = blocks
        self.stays = stays or not blocks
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

    def renew(self) -> None:
        """Bring the arguments up to date; called whenever the call gets a slot."""


class CallConnection:
    """The server's connection to the deputy, with the calls that are not answered yet."""

    def __init__(self) -> None:
        self.fd = -1
        self.paused = False  # nothing new is sent, and no connection is taken
        self.network: FileOrder | None = None
        self.made = 0
        self.open: dict[int, DeputyCall] = {}
        self.outgoing = bytearray()
        self._incoming = bytearray()
        self._waiting: list[DeputyCall] = []  # for a slot
        # Of the calls that take turns, each in the order of their coming:
        self._in_turn: dict[DeputyCall, None] = {}  # those that have a slot
        self._next: dict[DeputyCall, None] = {}  # those for which room is made
        self._resting: dict[DeputyCall, None] = {}  # those that have made room
        self._yielding: set[DeputyCall] = set()  # those of `_in_turn` that are being interrupted
        self._turn_at = 0.0
        self._server = int.from_bytes(os.urandom(8), "little")

    @property
    def idle(self) -> bool:
        """Whether no call to the deputy is queued or unanswered."""
        return not (self.open or self._waiting or self.crowded)

    @property
    def crowded(self) -> bool:
        """Whether calls take turns, so that `take_turns` must be called every few milliseconds."""
        return bool(self._next or self._resting)

    def ask(self, call: DeputyCall, then: Callable[[int, bytes], None]) -> None:
        """Queue a call for the deputy; `then` receives its result and output bytes."""
        if self.network:
            self.network.asking(call)
        call.then = then
        self._waiting.append(call)
        self.start()

    def tell(self, call: DeputyCall) -> bool:
        """Send a call that cannot block and whose answer nobody waits for; False if that is not possible now."""
        if self.fd < 0 or self.paused or self.outgoing or len(self.open) >= _SLOTS:
            return False
        self._give_slot(call)
        del self.open[call.slot]
        return True

    def repeat_interrupted(self) -> None:
        """Make each call that is waiting now again, should the deputy interrupt it."""
        self._yielding.update(self._in_turn)

    def start(self) -> None:
        """Assign free slots (the IDs of calls in flight) to queued calls, so that they are sent to the deputy."""
        while self._waiting and len(self.open) < _SLOTS and not self.paused:
            call = self._waiting.pop(0)
            if call.stays:
                self._give_slot(call)
            else:
                self._next[call] = None
        while self.crowded and len(self._in_turn) < _WAITING_SLOTS and len(self.open) < _SLOTS and not self.paused:
            queue = self._next or self._resting
            del queue[call := next(iter(queue))]
            self._in_turn[call] = None
            self._give_slot(call)
        self._make_room()

    def take_turns(self) -> None:
        """Let the calls that have rested longest take the place of those that have waited longest."""
        if time.monotonic() < self._turn_at:
            return
        self._turn_at = time.monotonic() + _TURN_S
        for call in self._yielding:  # an interruption is lost if it comes before the call has begun to wait
            self._interrupt(call)
        for call in list(self._resting)[:_PER_TURN]:
            del self._resting[call]
            self._next[call] = None
        self.start()

    def _give_slot(self, call: DeputyCall) -> None:
        self.made += 1
        call.serial, call.slot, call.sent = self.made, 0, False
        while call.slot in self.open:
            call.slot += 1
        self.open[call.slot] = call
        call.renew()
        self._send(call)

    def _make_room(self) -> None:
        for call in self._in_turn:
            if len(self._yielding) >= min(len(self._next), _PER_TURN):
                return
            if call not in self._yielding:
                self._yielding.add(call)
                self._interrupt(call)

    def cancel(self, call: DeputyCall) -> None:
        """Ask the deputy to interrupt a call with EINTR.  The call may still succeed; its reply tells which."""
        self._yielding.discard(call)
        if call in self._waiting:
            self._waiting.remove(call)
            call.then(-errno.EINTR, b"")
        elif call in self._next or call in self._resting:
            del (self._next if call in self._next else self._resting)[call]
            call.then(-errno.EINTR, b"")
        elif self.open.get(call.slot) is call and not call.sent:
            self._answered(call, -errno.EINTR, b"")
        elif self.open.get(call.slot) is call:
            self._interrupt(call)

    def _interrupt(self, call: DeputyCall) -> None:
        if self.fd >= 0:
            self.outgoing += _ASK.pack(self._server, call.serial, *call.arguments, call.slot, 0, 0, 0, 0, _CANCEL)

    def _send(self, call: DeputyCall) -> None:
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

    def _answered(self, call: DeputyCall, result: int, back: bytes) -> None:
        del self.open[call.slot]
        self._in_turn.pop(call, None)
        rests = result == -errno.EINTR and call in self._yielding
        self._yielding.discard(call)
        if rests:
            self._resting[call] = None
        if self._waiting or self.crowded:
            self.start()
        if not (rests or (self.network and self.network.holds_back(call, result, back))):
            call.then(result, back)
