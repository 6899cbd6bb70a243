"""What `omview logs` does for work whose output goes to files."""

from __future__ import annotations

import click

from omcore.common.text import clean
from omcore.errors import Refused
from omcore.types import JobOutput


class Files:
    """The output files that were printed, and those that could not be read."""

    def __init__(self) -> None:
        self._first: dict[str, int] = {}  # the task with which each was printed
        self._unread: dict[str, None] = {}

    def note(self, piece: JobOutput) -> None:
        """Remember it if a piece's file could not be read."""
        if piece.unread:
            self._unread[clean(piece.unread, 600)] = None

    def is_repeated(self, piece: JobOutput, task: int) -> bool:
        """Return whether a piece's file was printed with another task."""
        return bool(piece.file) and self._first.setdefault(piece.file, task) != task

    def check(self) -> None:
        """Raise `Refused` if a file could not be read."""
        if self._unread:
            *others, last = self._unread
            for text in others:
                click.echo(f"omview: {text}", err=True)
            raise Refused(last, "If the file was not deleted, look on the node where the job ran: omview jobs -a")
