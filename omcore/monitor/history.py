"""History on disk: a row a minute with the figures of all nodes, and this node's busiest programs.

Of events it holds what this node noticed for itself, such as a lost node; `events.py` keeps those that all nodes share.

One SQLite file of mode 0600 in the state directory.  Rows are dropped after `KEEP_S`, and when a table exceeds
`MOST_BYTES`.  Nothing waits for the history: a damaged file is put aside and a new one begun.
"""

from __future__ import annotations

import contextlib
import sqlite3
import struct
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from omcore.errors import RemoteProtocolError
from omcore.migrations.events import is_private
from omcore.monitor.database import Database
from omcore.protocol.codec import pack, unpack
from omcore.types import JobId, PastEvent, PastProgram, PastSeries, PastView, replace

FILE = "history.sqlite"
MINUTE_S = 60
KEEP_S = 30 * 86400
MOST_BYTES = 64 << 20
MOST_EVENTS = 20_000
TOLD_EVENTS = 500
MOST_COLUMNS = 600
MOST_PROGRAMS = 10  # reported for one period
_NODE = struct.Struct("<HHBBHH")  # number, load in hundredths, CPU and memory in percent, jobs of its own, guests
_GPU = struct.Struct("<HB")  # number, use in percent
_NO_LOAD = 0xFFFF
_TABLES = """
create table if not exists minute (at integer primary key, nodes blob not null);
create table if not exists gpu (at integer primary key, nodes blob not null);
create table if not exists busiest (at integer primary key, programs blob not null);
create table if not exists event (at real not null, kind text not null, subject text not null, text text not null);
create index if not exists event_at on event (at);
create table if not exists alert (at real not null, text text not null, private integer, primary key (at, text));
"""
_EVENTS = "select at, kind, subject, text, private from event left join alert using (at, text)"


class Figures(msgspec.Struct, frozen=True):
    """The stored metrics of one node; `load` is None if the node was not responding."""

    node: int
    load: float | None
    cpu_percent: float = 0.0
    mem_percent: float = 0.0
    jobs: int = 0  # running there whose home it is
    guests: int = 0
    gpu_percent: float | None = None


class HistoryFile(Database):
    """The SQLite file that holds the per-minute history.  Blocking and thread-safe."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE, _TABLES)

    def write(
        self, at: int, nodes: Iterable[Figures], events: Iterable[PastEvent], busiest: Sequence[PastProgram] = ()
    ) -> None:
        """Store one minute (its beginning in Unix seconds) with its events and busiest programs.

        Errors are logged.
        """
        nodes, events = tuple(nodes), tuple(events)
        gpus = [_GPU.pack(one.node & 0xFFFF, round(one.gpu_percent)) for one in nodes if one.gpu_percent is not None]
        with self._trying(), self._lock:
            db = self._open()
            with db:
                if blob := b"".join(map(_packed, nodes)):
                    db.execute("insert or replace into minute (at, nodes) values (?, ?)", (at, blob))
                if gpus:
                    db.execute("insert or replace into gpu (at, nodes) values (?, ?)", (at, b"".join(gpus)))
                db.execute("insert or replace into busiest (at, programs) values (?, ?)", (at, pack(tuple(busiest))))
                db.executemany(
                    "insert into event (at, kind, subject, text) values (?, ?, ?, ?)",
                    [(e.at, e.kind, e.subject, e.text) for e in events],
                )
                db.executemany(
                    "insert or replace into alert (at, text, private) values (?, ?, ?)",
                    [(e.at, e.text, e.private) for e in events if e.kind == "alert"],
                )
                self._shorten(db, at)

    def read(
        self, until: float, span_s: float, columns: int, figures: bool = False, unwritten: Sequence[PastEvent] = ()
    ) -> PastView:
        """Return the history of `span_s` up to `until` in at most `columns` time slots: peak loads, else means.

        With `figures` return all stored figures of each node, not only loads.
        `unwritten` are events since the last whole minute, oldest first; they may have been written meanwhile.
        """
        columns = max(1, min(columns, MOST_COLUMNS))
        step = max(float(MINUTE_S), span_s / columns)
        start = until - columns * step
        with self._trying(), self._lock:
            db = self._open()
            rows = db.execute(
                "select at, nodes from minute where at >= ? and at < ? order by at", (start - MINUTE_S + 1, until)
            ).fetchall()
            told = db.execute(
                f"{_EVENTS} where at >= ? and at <= ? order by at desc limit ?",
                (start, until, TOLD_EVENTS),
            ).fetchall()
            oldest = db.execute("select min(at) from minute").fetchone()[0]
            fresh = [event for event in reversed(unwritten) if start <= event.at <= until]
            events = tuple(dict.fromkeys((*fresh, *map(_event_of, told))))[:TOLD_EVENTS]
            gpus = db.execute("select at, nodes from gpu where at >= ? and at < ?", (start, until))
            return _with_gpus(
                _in_columns(rows, events, start, step, columns=columns, oldest=oldest, figures=figures), gpus
            )
        return PastView(start=start, step_s=step, nodes=(), mem_percent=(), jobs=(), guests=(), events=(), oldest=None)

    def latest(self, count: int) -> list[PastEvent]:
        """Return the newest events."""
        with self._trying(), self._lock:
            return list(map(_event_of, self._open().execute(f"{_EVENTS} order by at desc limit ?", (count,))))
        return []

    def busiest(self, until: float, span_s: float) -> tuple[PastProgram, ...] | None:
        """Return the busiest programs of `span_s` seconds up to `until`, with their means; None without data."""
        half = MINUTE_S / 2  # select minutes by their midpoint, to tolerate clock skew
        kept: list[tuple[PastProgram, ...]] = []
        with self._trying(), self._lock:
            start = until - max(span_s, MINUTE_S)
            rows = self._open().execute(
                "select programs from busiest where at >= ? and at < ?", (start - half, until - half)
            )
            for (programs,) in rows:
                with contextlib.suppress(RemoteProtocolError):  # written by another release
                    kept.append(unpack(programs, tuple[PastProgram, ...]))
        return _busiest(kept) if kept else None

    def minutes(self, since: float, until: float) -> tuple[tuple[float, tuple[Figures, ...]], ...]:
        """Return each stored minute between two Unix times, oldest first, with the metrics of all nodes."""
        with self._trying(), self._lock:
            rows = self._open().execute(
                "select at, nodes from minute where at >= ? and at < ? order by at", (since, until)
            )
            return tuple((float(at), _unpacked(blob)) for at, blob in rows if len(blob) % _NODE.size == 0)
        return ()

    def _shorten(self, db: sqlite3.Connection, at: int) -> None:
        """Delete old rows, at most once an hour."""
        if at // MINUTE_S % 60:
            return
        db.execute("delete from alert where at < (select min(at) from event)")
        for table, column in (("minute", "nodes"), ("gpu", "nodes"), ("busiest", "programs"), ("event", "text")):
            db.execute(f"delete from {table} where at < ?", (at - KEEP_S,))
            size, count = db.execute(f"select coalesce(sum(length({column})), 0), count(*) from {table}").fetchone()
            if size > MOST_BYTES:
                spare = count * (size - MOST_BYTES) // size + 60
                db.execute(f"delete from {table} where at in (select at from {table} order by at limit ?)", (spare,))
        db.execute("delete from event where rowid <= (select max(rowid) from event) - ?", (MOST_EVENTS,))


class MinuteRecorder:
    """Aggregates metrics and events by the minute; `add` returns each completed minute."""

    def __init__(self) -> None:
        self._minute = 0
        self._loads: dict[int, list[Figures]] = {}
        self._events: list[PastEvent] = []

    def add(self, at: float, nodes: Iterable[Figures]) -> tuple[int, tuple[Figures, ...], tuple[PastEvent, ...]] | None:
        """Add one second's figures at `at` (Unix seconds).  Returns the previous minute once it is over."""
        minute = int(at) // MINUTE_S * MINUTE_S
        over = None
        if minute != self._minute and self._minute:
            over = self.rest()
        self._minute = minute
        for one in nodes:
            self._loads.setdefault(one.node, []).append(one)
        return over

    @property
    def events(self) -> tuple[PastEvent, ...]:
        """Return the events since the last whole minute, oldest first."""
        return tuple(self._events)

    def note(self, event: PastEvent) -> None:
        """Add an event."""
        if len(self._events) < TOLD_EVENTS:
            self._events.append(event)

    def rest(self) -> tuple[int, tuple[Figures, ...], tuple[PastEvent, ...]]:
        """Return and clear the metrics and events collected since the last whole minute."""
        minute, nodes, events = self._minute, tuple(map(_minute_of, self._loads.values())), tuple(self._events)
        self._loads, self._events = {}, []
        return minute, nodes, events


def _event_of(row: tuple[float, str, str, str, int | None]) -> PastEvent:
    at, kind, subject, text, private = row
    return PastEvent(at, kind, subject, text, private=is_private(kind, text, private))


def _minute_of(some: list[Figures]) -> Figures:
    """Return the highest load of a minute, and the means of the other figures."""
    loads = [one.load for one in some if one.load is not None]
    heard = [one for one in some if one.load is not None] or some
    count = len(heard)
    return Figures(
        node=some[0].node,
        load=max(loads) if loads else None,
        cpu_percent=sum(one.cpu_percent for one in heard) / count,
        mem_percent=sum(one.mem_percent for one in heard) / count,
        jobs=round(sum(one.jobs for one in heard) / count),
        guests=round(sum(one.guests for one in heard) / count),
        gpu_percent=_mean([one.gpu_percent for one in heard if one.gpu_percent is not None]),
    )


def _packed(one: Figures) -> bytes:
    load = _NO_LOAD if one.load is None else min(_NO_LOAD - 1, round(one.load * 100))
    percents = (max(0, min(100, round(value))) for value in (one.cpu_percent, one.mem_percent))
    return _NODE.pack(one.node & 0xFFFF, load, *percents, min(one.jobs, 0xFFFF), min(one.guests, 0xFFFF))


def _unpacked(blob: bytes) -> tuple[Figures, ...]:
    return tuple(
        Figures(node, None if load == _NO_LOAD else load / 100, *rest) for node, load, *rest in _NODE.iter_unpack(blob)
    )


def _in_columns(
    rows: Iterable[tuple[int, bytes]],
    events: tuple[PastEvent, ...],
    start: float,
    step: float,
    columns: int,
    oldest: float | None,
    figures: bool,
) -> PastView:
    loads: dict[int, list[float | None]] = {}
    others: dict[int, list[list[tuple[int, ...]]]] = {}
    sums: list[list[tuple[int, int, int]]] = [[] for _ in range(columns)]
    for at, blob in rows:
        place = int((at - start) // step)
        if not 0 <= place < columns or len(blob) % _NODE.size:
            continue
        mem = jobs = guests = heard = 0
        for node, load, cpu_percent, mem_percent, own, foreign in _NODE.iter_unpack(blob):
            line = loads.setdefault(node, [None] * columns)
            if load == _NO_LOAD:
                continue
            known = line[place]
            line[place] = load / 100 if known is None else max(known, load / 100)
            heard, mem, jobs, guests = heard + 1, mem + mem_percent, jobs + own, guests + foreign
            if figures:
                kept = others.setdefault(node, [[] for _ in range(columns)])
                kept[place].append((cpu_percent, mem_percent, own, foreign))
        if heard:
            sums[place].append((mem // heard, jobs + guests, guests))
    means = _means(sums, 3)
    return PastView(
        start=start,
        step_s=step,
        nodes=tuple(
            PastSeries(node, tuple(line), *_means(others.get(node, ()), 4)) for node, line in sorted(loads.items())
        ),
        mem_percent=means[0],
        jobs=means[1],
        guests=means[2],
        events=events,
        oldest=oldest,
    )


def _with_gpus(past: PastView, rows: Iterable[tuple[int, bytes]]) -> PastView:
    """Add the mean GPU use in each time slot to a history, for the nodes that have GPUs."""
    columns = len(past.mem_percent)
    found: dict[int, dict[int, list[int]]] = {}
    for at, blob in rows:
        for node, percent in _GPU.iter_unpack(blob) if len(blob) % _GPU.size == 0 else ():
            found.setdefault(node, {}).setdefault(int((at - past.start) // past.step_s), []).append(percent)
    means = {node: tuple(_mean(kept.get(place, ())) for place in range(columns)) for node, kept in found.items()}
    return replace(past, nodes=tuple(replace(one, gpu_percent=means.get(one.node, ())) for one in past.nodes))


def _means(columns: Sequence[Sequence[tuple[int, ...]]], count: int) -> tuple[tuple[float | None, ...], ...]:
    """Return a series for each of `count` metrics: its mean in each time slot; empty series if there are no slots."""
    return tuple(tuple(_mean([row[which] for row in column]) for column in columns) for which in range(count))


def _busiest(minutes: list[tuple[PastProgram, ...]]) -> tuple[PastProgram, ...]:
    """Return each program's mean usage over several minutes of the history."""
    found: dict[tuple[JobId | None, str, str], list[PastProgram]] = {}
    for programs in minutes:
        for one in programs:
            found.setdefault((one.job, one.user, one.name), []).append(one)
    means = [
        replace(
            each[-1],
            cpu_percent=sum(one.cpu_percent for one in each) / len(minutes),
            rss_bytes=sum(one.rss_bytes for one in each) // len(each),
        )
        for each in found.values()
    ]
    return tuple(sorted(means, key=lambda one: -one.cpu_percent)[:MOST_PROGRAMS])


def _mean(values: Sequence[float]) -> float | None:
    return sum(values) / len(values) if values else None
