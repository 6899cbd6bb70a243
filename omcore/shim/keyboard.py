"""Joins an adopted job's terminal with the one that its deputy has; `host/injected/keyboard.c` is the other side.

That terminal edits lines, echoes and sends signals.  So the deputy is told the mode of the job's terminal, and whether
the job waits for input.  It answers with what was typed, which must not be edited or echoed a second time.
"""

from __future__ import annotations

import os
import struct
import termios
import time
from collections.abc import Callable
from typing import Protocol

from omcore.capture.pod_terminal import Pty, pack_terminal, retype
from omcore.capture.saved_streams import SavedKeyboard
from omcore.protocol import pieces


class Screen(Protocol):
    """The output of the job's terminal: a `job_output.Stream`."""

    fd: int

    def omit(self, echo: bytes) -> None:
        """Leave out the next `echo`."""


POLLS, READS = 1, 2
"""How a job waits for input.  Only a read stops a program that is in the background."""

_MODE = struct.Struct("<4Ix19s")  # the kernel's struct termios
_PACKED = struct.Struct("4I19s")  # the beginning of what `pack_terminal` returns
_STATE = struct.Struct(f"<IB{_MODE.size}s{_MODE.size}s")  # serial, the job waits, first mode, mode
_SERIAL = struct.Struct("<I")
_REPEAT_S, _REPEAT_MOST_S = 0.05, 2.0
_LAST_S = 2.0  # for the deputy to restore the terminal; then the job ends without that


class Keyboard:
    """`typed` counts what has come from the deputy.  `first`: the mode at the adoption, as `pack_terminal` gives it."""

    def __init__(self, pty: Pty, screen: Screen, typed: int, first: bytes) -> None:
        self.typed = typed
        self.waits = 0  # or POLLS or READS: see `input_demand.py`
        self._pty, self._screen, self._first = pty, screen, first
        self._mode = first
        self._sent: tuple[int, int, bytes] | None = None
        self._confirmed = b""  # the mode that the deputy has
        self._serial, self._answered = 0, False
        self._due, self._pause = 0.0, _REPEAT_S
        self._give_up = float("inf")
        self.has_deputy = True

    def save(self) -> SavedKeyboard:
        """Return the state for relay.img."""
        return SavedKeyboard(self.typed, self._first)

    def look(self, ended: bool, send: Callable[[bytes], None] | None) -> int | None:
        """Send the state if that is due; return the milliseconds until the next call, or None."""
        now = time.monotonic()
        if ended:
            self._give_up = min(self._give_up, now + _LAST_S)
            self.has_deputy &= now < self._give_up
        if self._screen.fd >= 0:
            self._mode = pack_terminal(self._screen.fd)
        if (state := (self.typed, 0 if ended else self.waits, self._mode)) != self._sent:
            self._sent, self._serial, self._answered = state, (self._serial + 1) % (1 << 32), False
            self._hurry()
        # A move drops what the deputy sends meanwhile, and it sends that again only in answer to us.
        if not self.has_deputy or (self._answered and not self._takes_input()):
            return None
        if now >= self._due:
            self._due, self._pause = now + self._pause, min(2 * self._pause, _REPEAT_MOST_S)
            if send:
                data = _STATE.pack(self._serial, state[1], _as_it_is(self._first), _for_deputy(self._mode))
                send(pieces.pack(pieces.KEYS, self.typed, pieces.MORE, data))
        return int((min(self._due, self._give_up) - now) * 1000) + 1

    def settled(self) -> bool:
        """Return whether the deputy has the last mode of the ended job's terminal."""
        return not self.has_deputy or self._confirmed == self._mode

    def answered(self, piece: bytes, ended: bool) -> None:
        """Handle a piece from the job's home."""
        fd, offset, flag, data = pieces.unpack(piece) or (-1, 0, 0, b"")
        if fd == pieces.ALL or (fd == pieces.KEYS and flag == pieces.END):
            self.has_deputy, self._answered = flag == pieces.MORE, False
            self._hurry()
        if fd != pieces.KEYS or len(data) < _SERIAL.size:
            return
        if _SERIAL.unpack_from(data)[0] == self._serial:
            self._answered, self._confirmed = True, self._mode
        if offset == self.typed and not ended and (keys := data[_SERIAL.size :]):
            try:
                self.typed += self._type(keys)
            except OSError, termios.error:
                return  # the terminal is full, and the keys will come again
            self.waits = 0

    def _hurry(self) -> None:
        self._due, self._pause = 0.0, _REPEAT_S

    def _takes_input(self) -> bool:
        return bool(self.waits) or not _PACKED.unpack_from(self._mode)[3] & termios.ICANON

    def _type(self, keys: bytes) -> int:
        """Give the job what was typed; return how much it has taken."""
        master = self._pty.master
        _, output, _, local, codes = _PACKED.unpack_from(pack_terminal(master))
        if not local & termios.ICANON:
            return os.write(master, keys)
        end = bytes((codes[termios.VEOF],))
        last = b"\n" if keys.endswith(b"\n") else end
        retype(master, self._pty.slave, keys.removesuffix(last))
        # The job wakes at the line's end, and must find its own mode then.  So that one character is echoed.
        if last == b"\n" and local & (termios.ECHO | termios.ECHONL):
            self._screen.omit(b"\r\n" if output & termios.OPOST and output & termios.ONLCR else b"\n")
        os.write(master, last)
        return len(keys)


def _as_it_is(packed: bytes) -> bytes:
    return _MODE.pack(*_PACKED.unpack_from(packed))


def _for_deputy(packed: bytes) -> bytes:
    """Return the mode for the deputy's terminal.  Single keys are echoed by ours."""
    given, output, control, local, codes = _PACKED.unpack_from(packed)
    return _MODE.pack(given, output, control, local if local & termios.ICANON else local & ~termios.ECHO, codes)
