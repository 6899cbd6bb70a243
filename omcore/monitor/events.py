"""The cluster's log on disk: events, ended moves and decisions of this node, and copies of those of all others.

Each node numbers its own lines.  Another node asks for those after the last number that it has (`news.py`), so it
catches up after any time away.  Times in the file are by this machine's clock; nodes exchange ages instead.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Sequence
from enum import IntEnum
from pathlib import Path
from typing import Any

import msgspec

from omcore.errors import RemoteProtocolError
from omcore.migrations.events import upgrade
from omcore.monitor.database import Database
from omcore.monitor.history import KEEP_S, TOLD_EVENTS
from omcore.protocol.codec import pack, unpack
from omcore.types import DecisionView, EventView, MoveView, PastEvent

FILE = "events.sqlite"
OWN = 0  # in place of this node's number, which may change
LEAST_ID = 8  # letters; a shorter word would fit some job of 30 days by chance


class LineKind(IntEnum):
    """The kind of a log line, as stored in the column `move`."""

    EVENT = 0
    MOVE = 1
    SENT = 2  # a balancer chose another node for a job
    LEFT = 3  # it left a job, or all, where they were


MOST_LINES = {LineKind.EVENT: 10_000, LineKind.MOVE: 5_000, LineKind.SENT: 5_000, LineKind.LEFT: 2_000}
"""Lines kept per node and kind, so that none can push out the others."""

Noted = EventView | MoveView | DecisionView
_TYPES: dict[int, type[Noted]] = {LineKind.EVENT: EventView, LineKind.MOVE: MoveView}

_TABLES = """
create table if not exists line (node integer, serial integer, at real, move integer, what blob, unique (node, serial));
create index if not exists line_at on line (move, at);
create index if not exists line_kind on line (node, move, serial);
"""


class LogLine(msgspec.Struct, frozen=True):
    """A logged event, finished move or balancer decision.  Its time is `at`; ignore the age inside `what`."""

    node: int
    serial: int
    at: float  # Unix seconds; of a move its start
    what: Noted

    @property
    def kind(self) -> LineKind:
        if isinstance(self.what, DecisionView):
            return LineKind.LEFT if self.what.dest is None else LineKind.SENT
        return LineKind.MOVE if isinstance(self.what, MoveView) else LineKind.EVENT


class EventFile(Database):
    """The SQLite file that holds the cluster's log.  Blocking; errors are logged."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE, _TABLES)

    def add(self, lines: Sequence[LogLine], now: float) -> None:
        """Store lines of one node, and drop its oldest ones."""
        rows = [(one.node, one.serial, one.at, one.kind, pack(one.what)) for one in lines]
        with self._trying(), self._lock, self._open() as db:
            db.executemany("insert or ignore into line (node, serial, at, move, what) values (?, ?, ?, ?, ?)", rows)
            db.execute("delete from line where move in (0, 1, 2, 3) and at < ?", (now - KEEP_S,))
            db.executemany(
                "delete from line where node = :node and move = :kind and serial <= (select serial from line "
                "where node = :node and move = :kind order by serial desc limit 1 offset :most)",
                [
                    {"node": lines[0].node, "kind": kind, "most": MOST_LINES[kind]}
                    for kind in {one.kind for one in lines}
                ],
            )

    def serials(self) -> dict[int, int]:
        """Return the number of the last line of each node."""
        with self._trying(), self._lock:
            return dict(self._open().execute("select node, max(serial) from line group by node"))
        return {}

    def own_after(self, serial: int, count: int) -> list[LogLine]:
        """Return this node's log lines after a given serial number, oldest first."""
        return self._lines("node = ? and serial > ? order by serial limit ?", OWN, serial, count)

    def latest(self, count: int, kind: LineKind, until: float = math.inf, job: str = "") -> list[LogLine]:
        """Return the newest log lines of all nodes up to a time; with `job`, only those about that job."""
        where = "move = ? and at <= ? and instr(what, ?) order by at desc limit ?"  # spares decoding most others
        lines = self._lines(where, kind, until, job.encode(errors="replace"), MOST_LINES[kind] if job else count)
        return [line for line in lines if is_about(line.what, job)][:count]

    def between(self, start: float, until: float) -> list[PastEvent]:
        """Return the events between two Unix times, newest first."""
        lines = self._lines("move = 0 and at between ? and ? order by at desc limit ?", start, until, TOLD_EVENTS)
        return [
            PastEvent(one.at, one.what.kind, one.what.subject, one.what.text, one.node, one.what.private)
            for one in lines
            if isinstance(one.what, EventView)
        ]

    def _lines(self, where: str, *values: float | bytes) -> list[LogLine]:
        found = []
        with self._trying(), self._lock:
            for node, serial, at, kind, what in self._open().execute(f"select * from line where {where}", values):
                with contextlib.suppress(RemoteProtocolError):  # written by another release
                    found.append(LogLine(node, serial, at, _noted(kind, what)))
        return found


def _noted(kind: int, data: bytes) -> Noted:
    if kind == LineKind.EVENT:
        data = pack(upgrade(unpack(data, dict[str, Any])))
    return unpack(data, _TYPES.get(kind, DecisionView))


def is_about(what: Noted, job: str) -> bool:
    """Test if a move or decision concerns the job with this name, id or short id; "" stands for any."""
    if not job or isinstance(what, EventView):
        return not job
    return what.name == job or (len(job) >= LEAST_ID and (what.job or "").startswith(job))
