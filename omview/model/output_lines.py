"""Converts a job's output to lines of plain text.  Pure.

Colours and other control sequences are dropped. A carriage return restarts the line, as progress bars expect.
"""

from __future__ import annotations

import re

from omcore.common.text import clean
from omcore.language.signals import ending
from omcore.types import JobOutput

MOST_LINES = 20_000
LONGEST = 4096  # bytes: a longer line is broken
_CONTROL = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]?|\][^\x07\x1b]*\x07?|[ -/]*[0-~]?)|[\x00\x07\x08\x0e\x0f]")


class Printed:
    """The last lines of a job's stdout, stderr and terminal output, in the order in which they arrive."""

    def __init__(self) -> None:
        self.offsets = (0, 0, 0)
        self.dropped = 0  # number of old lines discarded
        self.heard = self.ended = False
        self.status: int | None = None
        self.unread = ""  # why an output file is missing
        self._whole: list[str] = []
        self._partial = [b"", b"", b""]

    def take(self, piece: JobOutput) -> None:
        """Append the next chunk of the job's output."""
        for stream, (offset, data) in enumerate(piece.streams):
            if offset < self.offsets[stream] and piece.file:
                self._whole.append("… the file begins again")
                self._partial[stream] = b""
            if offset > self.offsets[stream]:
                self._whole.append("… earlier output is left out")
                self._partial[stream], data = b"", data.partition(b"\n")[2] or data
            *whole, rest = (self._partial[stream] + data).split(b"\n")
            rest = rest[rest.rstrip(b"\r").rfind(b"\r") + 1 :]
            if len(rest) > LONGEST:
                whole, rest = [*whole, rest], b""
            self._partial[stream] = rest
            self._whole += (part for line in whole for part in _plain(line))
        out, err, tty = (offset + len(data) for offset, data in piece.streams)
        self.offsets, self.heard = (out, err, tty), True
        self.ended, self.status = piece.ended and not piece.more, piece.status
        self.unread = clean(piece.unread, 600)
        self.dropped += max(0, len(self._whole) - MOST_LINES)
        del self._whole[:-MOST_LINES]

    def lines(self) -> list[str]:
        """Return all lines, unfinished ones last."""
        unfinished = [part for line in self._partial if line for part in _plain(line)]
        return self._whole + unfinished + [f"omview: {self.unread}"] * bool(self.unread)

    def how_ended(self) -> str:
        """Return the job's exit status or fatal signal as text to follow "ended"; "" for status 0 or no status."""
        return f" {ending(self.status, 'with status ')}" if self.status else ""

    def last_line(self) -> str:
        """Return the last informative line of output, skipping blank lines and hints such as "Try --help"."""
        return next((line for line in reversed(self.lines()) if line.strip() and not line.startswith("Try ")), "")


def _plain(line: bytes) -> list[str]:
    text = _CONTROL.sub("", line.decode(errors="replace")).rstrip("\r").rpartition("\r")[2].expandtabs()
    return [clean(text[at : at + LONGEST], 4 * LONGEST) for at in range(0, len(text) or 1, LONGEST)]
