"""Puts the caller's terminal into raw mode while keystrokes are forwarded to a job."""

from __future__ import annotations

import os
import termios
from typing import Any


def foreground(fd: int) -> bool:
    """Test if our process group owns the terminal at `fd`."""
    try:
        return os.tcgetpgrp(fd) == os.getpgrp()
    except OSError:
        return False


class RawTerminal:
    """Puts the terminal at descriptor 0 into raw mode and back.

    `keep_output`: leave the processing of output on, because other programs of a pipeline write to the terminal, too.
    """

    def __init__(self, *, keep_output: bool) -> None:
        self._keep_output = keep_output
        self._saved: list[Any] | None = None

    @property
    def raw(self) -> bool:
        """True while keys reach the job unprocessed."""
        return self._saved is not None

    def enter(self) -> bool:
        """Switch to raw mode; False in the background, where the terminal belongs to somebody else."""
        if self._saved is not None:
            return True
        if not foreground(0):
            return False
        try:
            saved = termios.tcgetattr(0)
            raw: list[Any] = [*saved[:6], list(saved[6])]
            raw[0] &= ~(termios.IGNBRK | termios.BRKINT | termios.PARMRK | termios.ISTRIP)
            raw[0] &= ~(termios.INLCR | termios.IGNCR | termios.ICRNL | termios.IXON)
            if not self._keep_output:
                raw[1] &= ~termios.OPOST
            raw[3] &= ~(termios.ECHO | termios.ECHONL | termios.ICANON | termios.ISIG | termios.IEXTEN)
            raw[6][termios.VMIN], raw[6][termios.VTIME] = 1, 0
            termios.tcsetattr(0, termios.TCSADRAIN, raw)
        except termios.error:
            return False
        self._saved = saved
        return True

    def leave(self) -> None:
        """Restore the settings that `enter` found."""
        saved, self._saved = self._saved, None
        if saved is not None:
            try:
                termios.tcsetattr(0, termios.TCSADRAIN, saved)
            except termios.error:
                return  # the terminal hung up
