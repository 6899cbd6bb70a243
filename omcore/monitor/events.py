"""The cluster's log on disk: events and ended moves of this node, and copies of those of all others.

Each node numbers its own lines.  Another node asks for those after the last number that it has (`news.py`), so it
catches up after any time away.  Times in the file are by this machine's clock; between nodes ages travel.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from omcore.errors import RemoteProtocolError
from omcore.monitor.database import Database
from omcore.monitor.history import KEEP_S, TOLD_EVENTS
from omcore.protocol.codec import pack, unpack
from omcore.types import EventView, MoveView, PastEvent

FILE = "events.sqlite"
OWN = 0  # in place of this node's number, which may change
MOST_LINES = 10_000  # of each node, so that none can push out those of the others

_TABLES = """
create table if not exists line (node integer, serial integer, at real, move integer, what blob, unique (node, serial));
create index if not exists line_at on line (move, at);
"""


class LogLine(msgspec.Struct, frozen=True):
    """An event, or an ended move; the ages inside `what` mean nothing."""

    node: int
    serial: int
    at: float  # Unix seconds; of a move its start
    what: EventView | MoveView


class EventFile(Database):
    """The file.  Blocking; errors are logged."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE, _TABLES)

    def add(self, lines: Sequence[LogLine], now: float) -> None:
        """Store lines of one node, and drop its oldest ones."""
        rows = [(one.node, one.serial, one.at, isinstance(one.what, MoveView), pack(one.what)) for one in lines]
        with self._trying(), self._lock, self._open() as db:
            db.executemany("insert or ignore into line (node, serial, at, move, what) values (?, ?, ?, ?, ?)", rows)
            db.execute("delete from line where move in (0, 1) and at < ?", (now - KEEP_S,))
            db.execute(
                "delete from line where node = :node and serial <= "
                "(select serial from line where node = :node order by serial desc limit 1 offset :most)",
                {"node": lines[0].node, "most": MOST_LINES},
            )

    def serials(self) -> dict[int, int]:
        """Return the number of the last line of each node."""
        with self._trying(), self._lock:
            return dict(self._open().execute("select node, max(serial) from line group by node"))
        return {}

    def own_after(self, serial: int, count: int) -> list[LogLine]:
        """Return this node's next lines, oldest first."""
        return self._lines("node = ? and serial > ? order by serial limit ?", OWN, serial, count)

    def latest(self, count: int, *, moves: bool) -> list[LogLine]:
        """Return the newest moves or events of all nodes."""
        return self._lines("move = ? order by at desc limit ?", moves, count)

    def between(self, start: float, until: float) -> list[PastEvent]:
        """Return the events of a time, newest first."""
        lines = self._lines("move = 0 and at between ? and ? order by at desc limit ?", start, until, TOLD_EVENTS)
        return [
            PastEvent(one.at, one.what.kind, one.what.subject, one.what.text, one.node)
            for one in lines
            if isinstance(one.what, EventView)
        ]

    def _lines(self, where: str, *values: float) -> list[LogLine]:
        found = []
        with self._trying(), self._lock:
            for node, serial, at, move, what in self._open().execute(f"select * from line where {where}", values):
                with contextlib.suppress(RemoteProtocolError):  # of another release
                    found.append(LogLine(node, serial, at, unpack(what, MoveView) if move else unpack(what, EventView)))
        return found
