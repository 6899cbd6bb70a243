"""Relays the pieces about a job's redirected streams between its runner and the commands that are attached to it.

They travel with the output, so each reaches `omview run` before the bytes that depend on it.
"""

from __future__ import annotations

from collections.abc import Callable

from omcore.jobs.home.home_streams import Viewer
from omcore.protocol import pieces, requests


class RedirectionRelay:
    """The relay of one job.  It may drop pieces, because the shim resends them."""

    def __init__(self, to_runner: Callable[[bytes], None], absent_s: float) -> None:
        """A question without a server for `absent_s` is refused, unless the job may wait for `omview attach`."""
        self._to_runner, self._absent_s = to_runner, absent_s
        self._servers: list[Viewer] = []  # they have the job's files; the first is asked
        self._reports: dict[int, bytes] = {}  # the latest of each subject
        self._missed_since: float | None = None

    def from_runner(self, piece: bytes, now: float) -> bool:
        """Handle a piece; False if it is about something else."""
        subject, offset, flag, _ = pieces.unpack(piece) or (pieces.ALL, 0, 0, b"")
        if subject not in pieces.OF_REDIRECTIONS:
            return False
        if self._servers:
            self._servers[0].write(requests.Piece(piece))
        if subject in pieces.REPORTS:
            self._reports[subject] = piece
            self._to_runner(piece)
        elif not self._servers and not (subject == pieces.INPUT_FROM and flag == pieces.MORE):
            self._missed_since = now if self._missed_since is None else self._missed_since
            if now - self._missed_since > self._absent_s:
                self._to_runner(pieces.pack(subject, offset, pieces.END))
        return True

    def from_viewer(self, viewer: Viewer, piece: bytes) -> None:
        """Handle an answer, or the offer to answer."""
        subject, *_ = pieces.unpack(piece) or (-1,)
        if subject == pieces.ALL:
            self.attach(viewer)
        elif subject in pieces.OF_REDIRECTIONS and viewer in self._servers:
            self._to_runner(piece)

    def attach(self, viewer: Viewer) -> None:
        """Take on a command that has the job's files, and tell it the positions so far."""
        if viewer not in self._servers:
            self._servers.append(viewer)
            self._missed_since = None
            for report in self._reports.values():
                viewer.write(requests.Piece(report))

    def detach(self, viewer: Viewer) -> None:
        """Forget a command that has left."""
        if viewer in self._servers:
            self._servers.remove(viewer)
