"""The table of the queue's database for ended lists that are not kept in memory.

A *shelved* list keeps all its rows, and is loaded again for a request.  Its row here has what a search needs.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from omcore.protocol.codec import pack, unpack
from omcore.scheduling.queue.store import (
    PAGE_BYTES,
    QueueStore,
    Settings,
    Summary,
    delete_entry,
    has_shelf,
    summary_of,
    transaction,
)
from omcore.types import JobId, JobView

_MOST_EXPIRED = 1000  # in one transaction


@transaction
def put(_: QueueStore, db: sqlite3.Connection, lists: Sequence[tuple[int, int, JobView]]) -> None:
    """Shelve lists, each given by its user's uid, its size in bytes and its view."""
    rows = ((view.id, view.name, uid, view.ended_at, size, pack(view)) for uid, size, view in lists)
    db.executemany("insert or replace into shelved values (?, ?, ?, ?, ?, ?)", rows)


@transaction
def load(_: QueueStore, db: sqlite3.Connection, job: JobId) -> tuple[Settings, Summary] | None:
    """Return a shelved list, or None."""
    query = "select key, settings from entries join shelved using (id) where id = ?"
    found = db.execute(query, (job,)).fetchone() if has_shelf(db) else None
    return (unpack(found[1], Settings), summary_of(db, found[0], job)) if found else None


@transaction
def named(_: QueueStore, db: sqlite3.Connection, words: Sequence[str]) -> list[JobView]:
    """Return each user's newest list of these names, and the lists whose ids begin with one of the words."""
    by_name = "select view, max(ended) from shelved where name = ? group by uid"
    by_id = "select view from shelved where id between ?1 and ?1 || 'g' limit 2"
    queries = (by_name, by_id) if has_shelf(db) else ()
    rows = (row for word in words if word and word.isprintable() for one in queries for row in db.execute(one, (word,)))
    return [unpack(row[0], JobView) for row in rows]


@transaction
def listed(_: QueueStore, db: sqlite3.Connection, after: JobId) -> list[JobView]:
    """Return the lists with the next higher ids, as many as fit in one message."""
    found, room = [], PAGE_BYTES
    for (data,) in db.execute("select view from shelved where id > ? order by id", (after,)) if has_shelf(db) else ():
        found.append(unpack(data, JobView))
        if (room := room - len(data)) < 0:
            break
    return found


@transaction
def sizes(_: QueueStore, db: sqlite3.Connection) -> dict[int, int]:
    """Return the bytes of each user's shelved lists."""
    return dict(db.execute("select uid, sum(size) from shelved group by uid")) if has_shelf(db) else {}


@transaction
def oldest(_: QueueStore, db: sqlite3.Connection, uid: int) -> JobId | None:
    """Return the list of a user that has ended first."""
    query = "select id from shelved where uid = ? order by ended limit 1"
    return next((JobId(job) for (job,) in db.execute(query, (uid,))), None)


@transaction
def expire(_: QueueStore, db: sqlite3.Connection, before: float, but: frozenset[JobId]) -> None:
    """Delete the lists that ended before this time, except some."""
    for (job,) in db.execute("select id from shelved where ended < ? limit ?", (before, _MOST_EXPIRED)).fetchall():
        if job not in but:
            delete_entry(db, job)
