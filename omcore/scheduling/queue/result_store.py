"""The tables of the queue's database that hold the status and output of ended single jobs."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Iterable, Sequence

from omcore.protocol.codec import pack, unpack
from omcore.scheduling.queue import large_output
from omcore.scheduling.queue.store import PAGE_BYTES, Chunk, QueueStore, transaction
from omcore.types import JobId, JobView

LEAST_BYTES = 16 << 10
"""What a result counts as at least, so that the limit on bytes also limits their number."""


@transaction
def keep(
    _: QueueStore, db: sqlite3.Connection, uid: int, view: JobView, output: Sequence[Chunk], most: int | None
) -> None:
    """Store a result.  Beyond `most` bytes, delete the user's oldest ones: first those of jobs that have succeeded."""
    _delete(db, view.id)
    size = max(LEAST_BYTES, sum(len(data) for _, _, data in output))
    row = view.id, view.name, uid, view.status != 0, view.ended_at, size, pack(view)
    db.execute("insert into results values (?, ?, ?, ?, ?, ?, ?)", row)
    db.executemany("insert into result_output values (?, ?, ?, ?)", ((view.id, *one) for one in output))
    if most is None:
        return
    (total,) = db.execute("select total(size) from results where uid = ?", (uid,)).fetchone()
    while total > most:
        query = "select id, size from results where uid = ? order by id = ?, failed, ended limit 1"
        oldest, size = db.execute(query, (uid, view.id)).fetchone()
        _delete(db, oldest)
        total -= size


@transaction
def expire(_: QueueStore, db: sqlite3.Connection, before: float) -> None:
    """Delete the results of the jobs that ended before this time."""
    for (job,) in db.execute("select id from results where ended < ?", (before,)).fetchall():
        _delete(db, job)


@transaction
def sweep_files(store: QueueStore, db: sqlite3.Connection) -> None:
    """Delete the large output of the lists and results that are gone."""
    if (store.path.parent / large_output.FOLDER).exists():
        query = "select id from entries where start is not null union select id from results"
        known = {job for (job,) in db.execute(query)}
        large_output.sweep(store.path.parent, known)


@transaction
def named(_: QueueStore, db: sqlite3.Connection, words: Sequence[str]) -> list[JobView]:
    """Return each user's newest job of these names, and the jobs whose ids begin with one of the words."""
    by_name = "select view, max(ended) from results where name = ? group by uid"
    by_id = "select view from results where id between ?1 and ?1 || 'g' limit 2"
    rows = (row for word in words if word.isprintable() for one in (by_name, by_id) for row in db.execute(one, (word,)))
    return _page(rows)


@transaction
def listed(_: QueueStore, db: sqlite3.Connection, after: JobId) -> list[JobView]:
    """Return the jobs with the next higher ids, as many as fit in one message."""
    return _page(db.execute("select view from results where id > ? order by id", (after,)))


@transaction
def owner(_: QueueStore, db: sqlite3.Connection, job: JobId) -> int | None:
    """Return the uid of a job's user, or None if its result is not kept."""
    return next((int(uid) for (uid,) in db.execute("select uid from results where id = ?", (job,))), None)


@transaction
def output_after(_: QueueStore, db: sqlite3.Connection, job: JobId, stream: int, offset: int) -> Chunk | None:
    """Return the next piece of a job's output, or None after the last."""
    query = "select stream, offset, data from result_output where id = ? and (stream, offset) > (?, ?)"
    found: Chunk | None = db.execute(f"{query} order by stream, offset limit 1", (job, stream, offset)).fetchone()
    return found


@transaction
def output_from(
    _: QueueStore, db: sqlite3.Connection, job: JobId, offsets: Sequence[int], last_bytes: int
) -> tuple[list[tuple[int, bytes]], bool]:
    """Return the next piece of each stream, at most `last_bytes` before its end, and whether more follows."""
    rows, found, more = "from result_output where id = ? and stream = ?", [], False
    for stream, offset in enumerate(offsets):
        end = db.execute(f"select max(offset + length(data)) {rows}", (job, stream)).fetchone()[0] or 0
        at = min(max(0, offset, end - last_bytes), sys.maxsize)
        query = f"select offset, data {rows} and offset + length(data) > ? order by offset limit 1"
        begins, data = db.execute(query, (job, stream, at)).fetchone() or (at, b"")
        found.append((max(at, begins), data[max(0, at - begins) :]))
        more |= begins + len(data) < end
    return found, more


def _page(rows: Iterable[tuple[bytes, ...]]) -> list[JobView]:
    found, room = [], PAGE_BYTES
    for data, *_ in rows:
        found.append(unpack(data, JobView))
        if (room := room - len(data)) < 0:
            break
    return found


def _delete(db: sqlite3.Connection, job: JobId) -> None:
    db.execute("delete from result_output where id = ?", (job,))
    db.execute("delete from results where id = ?", (job,))
