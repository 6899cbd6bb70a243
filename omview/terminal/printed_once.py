"""Drops the lines that an interrupted task prints again when it runs from its start.  Pure."""

from __future__ import annotations

from omview.terminal.repeats import Repeats


class PrintedOnce:
    """Filters the standard output of all runs of one task."""

    def __init__(self) -> None:
        self._repeats = Repeats()
        self._offset = 0

    @property
    def differs(self) -> bool:
        """Whether the reader has lines of an earlier run that the last one has not written.  Valid after `finish`."""
        return self._repeats.differs

    def begin_run(self) -> None:
        """Expect the output from its start."""
        self._repeats.rewind(0)
        self._offset = 0

    def take(self, lines: bytes) -> bytes:
        """Take whole lines of the present run, and return those to print."""
        offset, self._offset = self._offset, self._offset + len(lines)
        return self._repeats.take(offset, lines)

    def finish(self) -> bytes:
        """Return the lines that were held back for a comparison."""
        return self._repeats.finish()
