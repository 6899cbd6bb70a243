"""Lets an adopted program seek in an output file that its deputy writes, as `outputs.py` does for a worker.

The calls go to the deputy as pieces (`omcore/host/injected/adopted.c`), one at a time.  Each is repeated until it is
answered, and the deputy keeps its last answer.  So a call that a move has interrupted is made only once.
"""

from __future__ import annotations

import errno
import struct
import time
from collections.abc import Callable

import msgspec

from omcore.capture import pod_processes
from omcore.capture.stored import OptionalEntry
from omcore.host.linux import procfs, ptrace, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.protocol import pieces
from omcore.shim.stdio import Relay
from omcore.shim.trapped import call_filter, file_calls, table
from omcore.shim.trapped.caller import IS_POSTPONED, RUNS, WAITS, TrappedThread

"""The entry of relay.img."""
_NAMES = {X86_64[name]: name for name, (kind, _) in table.TRAPPED.items() if kind == table.ON_OUTPUT}
_CALL = struct.Struct("<IIQqq")  # its number, the descriptor, the output that comes before it, two arguments
_RESULT = struct.Struct("<q")
_MOST_WRITTEN = 65536
_REPEAT_S, _REPEAT_MOST_S = 0.2, 2.0


class SavedCalls(msgspec.Struct, frozen=True):
    """The state in relay.img."""

    files: list[int]  # the deputy's descriptors of such files
    serial: int = 0
    last: bytes = b""


ENTRY = OptionalEntry("deputy_files", SavedCalls)


class DeputyFiles:
    """The calls of one job that its deputy makes."""

    def __init__(self, relay: Relay, saved: SavedCalls) -> None:
        self._relay = relay
        self._files: list[int] = [fd for fd in (1, 2) if fd in saved.files]
        self._links = {f"pipe:[{relay.inodes[fd]}]": fd for fd in self._files}
        self._serial = saved.serial
        self._last = saved.last  # the call with that serial, unless its caller has the result
        self._waiting: list[tuple[TrappedThread, bytes]] = []
        self._released: list[int] = []
        self._is_sent = False  # the first of those that wait
        self._due, self._pause = 0.0, _REPEAT_S

    def save(self) -> SavedCalls:
        """Return the state for relay.img."""
        return SavedCalls(self._files, self._serial, self._last)

    def conditions(self) -> dict[str, seccomp.Condition]:
        """Return the calls to trap: those on the files' descriptors, and on 1 and 2, which a child may get."""
        open_as = {fd for _, fd, link in procfs.descriptors(pod_processes.pids()) if link in self._links}
        return dict.fromkeys(_NAMES.values(), call_filter.on_descriptors(sorted({1, 2, *open_as})))

    def enters(self, thread: int, holding: bool) -> int | None:
        """Handle a thread in front of a trapped call; None if that is the undo log's business."""
        caller = TrappedThread(thread, _NAMES)
        if not caller.name:
            return None
        if (fd := self._links.get(caller.file(0))) is None:
            return None if caller.name in file_calls.TRAPPED else RUNS
        if holding:  # the engine's connection is not served meanwhile
            caller.postpone()
            return IS_POSTPONED
        stream = self._relay.streams["out" if fd == 1 else "err"]
        first, second, data = caller.signed(1, 64), caller.signed(2), b""
        if caller.name == "pwrite64":
            data = caller.memory(caller.arguments[1], min(caller.arguments[2], _MOST_WRITTEN))
            first, second = len(data), caller.signed(3, 64)
        call = _CALL.pack(caller.number, fd, stream.made + stream.unread(), first, second)
        self._waiting.append((caller, call + data))
        return WAITS

    def look(self, send: Callable[[bytes], None] | None) -> int | None:
        """Send the first waiting call if that is due; return the milliseconds until the next look, or None."""
        if not self._waiting:
            return None
        now, call = time.monotonic(), self._waiting[0][1]
        if not self._is_sent:
            self._serial += call != self._last
            self._last, self._is_sent, self._due, self._pause = call, True, 0.0, _REPEAT_S
        if now >= self._due:
            self._due, self._pause = now + self._pause, min(2 * self._pause, _REPEAT_MOST_S)
            if send:
                send(pieces.pack(pieces.FILE_CALL, self._serial, pieces.MORE, call))
        return int((self._due - now) * 1000) + 1

    def answered(self, piece: bytes) -> None:
        """Handle a piece from the job's home."""
        fd, serial, flag, data = pieces.unpack(piece) or (-1, 0, 0, b"")
        if (
            fd in (pieces.ALL, pieces.FILE_CALL) and flag == pieces.END
        ):  # without a deputy the output goes to omview's log
            self._links = {}
            while self._waiting:
                self._finish(-errno.ESPIPE)
        elif fd == pieces.ALL:
            self._due = 0.0
        elif fd == pieces.FILE_CALL and self._is_sent and serial == self._serial and len(data) == _RESULT.size:
            self._finish(*_RESULT.unpack(data))

    def _finish(self, result: int) -> None:
        caller, _ = self._waiting.pop(0)
        self._last, self._is_sent = b"", False
        self._release(caller, lambda: caller.answer(result))

    def to_resume(self, holding: bool) -> list[int]:
        """Return the threads that wait no longer.  If the tracer is `holding` the job, all make their calls again."""
        while holding and self._waiting:
            caller, _ = self._waiting.pop(0)
            self._is_sent = False
            self._release(caller, caller.postpone)
        released, self._released = self._released, []
        return released

    def _release(self, caller: TrappedThread, change: Callable[[], None]) -> None:
        try:
            change()
        except ptrace.SeizeError:
            return  # it was killed
        self._released.append(caller.thread)
