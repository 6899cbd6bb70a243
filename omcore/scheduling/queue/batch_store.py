"""The tables of the queue's database that give lists a number and a label.

An old batch job is *retired*: it keeps its rows, loses its environment and output, and is no longer loaded.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter
from collections.abc import Sequence

from omcore.protocol.codec import pack, unpack
from omcore.protocol.requests import AskBatches
from omcore.scheduling.queue.store import QueueStore, Settings, Start, delete_entry, has_use, transaction
from omcore.types import JobId, TaskState, replace
from omcore.types.batches import BatchRow, Reason

PAGE_ROWS = 500
_RETIRED = ("steps", "done", "failed", "cancelled")
_IS_INDEX = "length(command) <= 6"  # SQLite uses `by_array_index` only if the query has its condition
_TASKS = """
select tasks.number, command, state, coalesce(reason, ''), status, node, tasks.job, runs, started, took_s, {}
from tasks left join batch_reasons on batch_reasons.job = tasks.job and state = 'failed'
where key = ?"""


@transaction
def create(
    _: QueueStore, db: sqlite3.Connection, settings: Settings, start: Start, tasks: Sequence[str], details: bytes
) -> Settings:
    """Store a new batch job.  Return its settings with its number, which also ends its name."""
    row = settings.id, settings.actor.uid, settings.label
    number = db.execute("insert into batches (entry, uid, label) values (?, ?, ?)", row).lastrowid or 0
    settings = replace(settings, number=number, numbers=len(tasks), name=f"{settings.name}-{number}")
    db.execute("update sqlite_sequence set seq = ? where name = 'batches'", (number + len(tasks) - 1,))
    db.execute("insert into batch_details values (?, ?)", (number, details))
    entry = settings.id, pack(settings), pack(start)
    key = db.execute("insert into entries (id, settings, start) values (?, ?, ?)", entry).lastrowid
    rows = ((key, *task) for task in enumerate(tasks, 1))
    db.executemany("insert into tasks (key, number, command) values (?, ?, ?)", rows)
    return settings


@transaction
def entries_of(_: QueueStore, db: sqlite3.Connection, uid: int, numbers: Sequence[int]) -> dict[int, JobId]:
    """Return the ids of those of a user's numbers that are known."""
    query = "select number, entry from batches where number = ? and uid = ?"
    return dict(row for number in numbers for row in db.execute(query, (number, uid)))


@transaction
def indexes_of(_: QueueStore, db: sqlite3.Connection, uid: int, numbers: Sequence[int]) -> dict[int, tuple[int, int]]:
    """Return the array's number and the index for those of a user's numbers that only a task has."""
    found = {}
    before = "select number, entry, uid from batches where number <= ? order by number desc limit 1"
    of_task = "select settings, command from entries join tasks using (key) where id = ? and number = ?"
    for number in numbers:
        array, entry, owner = db.execute(before, (number,)).fetchone() or (0, "", -1)
        row = db.execute(of_task, (entry, number - array)).fetchone() if owner == uid else None
        if row and unpack(row[0], Settings).number_of(number - array) == number:
            found[number] = array, int(row[1])
    return found


@transaction
def details_of(_: QueueStore, db: sqlite3.Connection, numbers: Sequence[int]) -> dict[int, dict[str, str]]:
    """Return `SubmitBatch.details` of these batch jobs."""
    query = "select number, details from batch_details where number in (select value from json_each(?))"
    return {number: unpack(data, dict[str, str]) for number, data in db.execute(query, (json.dumps(numbers),))}


@transaction
def tasks_of(
    _: QueueStore, db: sqlite3.Connection, entry: JobId, index: int | None
) -> list[tuple[int, TaskState, JobId]]:
    """Return number, state and job of the task with this index, or with None of all."""
    query = "select number, state, job from tasks join entries using (key) where id = ?"
    if index is None:
        return db.execute(query, (entry,)).fetchall()
    return db.execute(f"{query} and {_IS_INDEX} and command = ?", (entry, str(index))).fetchall()


@transaction
def note_reason(_: QueueStore, db: sqlite3.Connection, number: int, job: JobId, reason: Reason) -> None:
    """Store why a run of a batch job has failed."""
    db.execute("insert or replace into batch_reasons values (?, ?, ?)", (job, number, reason))


@transaction
def matching(_: QueueStore, db: sqlite3.Connection, uid: int, asked: AskBatches) -> list[int]:
    """Return the numbers of a user's batch jobs that meet the conditions, in order."""
    # With given numbers or labels, the unary plus keeps SQLite from going through all of the user's jobs.
    conditions = ["+uid = :uid" if asked.numbers or asked.labels else "uid = :uid"]
    conditions += ["number in (select value from json_each(:numbers))"] * bool(asked.numbers)
    conditions += ["label in (select value from json_each(:labels))"] * bool(asked.labels)
    conditions += ["ended = 0" if asked.unended else "(ended = 0 or ended > :since)"]
    values = {"uid": uid, "numbers": json.dumps(asked.numbers), "labels": json.dumps(asked.labels)}
    query = f"select number from batches where {' and '.join(conditions)}"
    return sorted(number for (number,) in db.execute(query, {**values, "since": asked.since}))


@transaction
def rows(
    _: QueueStore, db: sqlite3.Connection, numbers: Sequence[int], after: int, asked: AskBatches
) -> list[BatchRow]:
    """Return up to `PAGE_ROWS` tasks of these batch jobs.  Of the first job, only those beyond the task `after`."""
    found: list[BatchRow] = []
    of_entry = "select key, settings from batches join entries on id = entry where number = ?"
    of_tasks = _TASKS.format("cpu_s, peak_bytes" if has_use(db) else "null, null")
    of_tasks, order = of_tasks + " and +state in ('waiting', 'running')" * asked.unended, "tasks.number"
    indexes = [json.dumps(list(map(str, asked.indexes)))] if asked.indexes else []
    if indexes:  # the unary plus keeps SQLite from going through the array in its order
        of_tasks, order = f"{of_tasks} and {_IS_INDEX} and command in (select value from json_each(?))", f"+{order}"
    of_tasks += f" and {order} > ? order by {order} limit ?"
    for number in numbers:
        for key, data in db.execute(of_entry, (number,)).fetchall():
            settings = unpack(data, Settings)
            folded = asked.folded if settings.is_array and not indexes else ()
            while len(found) < PAGE_ROWS:
                for task in db.execute(of_tasks, (key, *indexes, after, PAGE_ROWS - len(found))):
                    found.append(row := _row(settings, *task))
                    if row.state in folded:
                        found[-1] = row = _with_successors(db, key, settings, row)
                        after = row.task + row.more
                        break
                else:
                    break
        if len(found) == PAGE_ROWS:
            break
        after = 0
    return found


def _with_successors(db: sqlite3.Connection, key: int, settings: Settings, row: BatchRow) -> BatchRow:
    """Let a row stand for the tasks after it, for as long as they have its state, and evenly rising indexes."""
    following = "select command from tasks where key = ? and number = ? and state = ?"
    second = db.execute(following, (key, row.task + 1, row.state)).fetchone()
    if second is None or (step := int(second[0]) - row.index) <= 0:
        return row
    other = """select coalesce(
        (select number from tasks where key = :key and number > :task
            and (+state != :state or command + 0 != :index + (number - :task) * :step) order by number limit 1),
        (select max(number) + 1 from tasks where key = :key))"""
    values = {"key": key, "task": row.task, "state": row.state, "index": row.index, "step": step}
    (end,) = db.execute(other, values).fetchone()
    return replace(row, more=end - 1 - row.task, step=step, ended=row.ended and (settings.ended or row.ended))


def _row(
    settings: Settings,
    task: int,
    command: str,
    state: TaskState,
    reason: Reason,
    status: int | None,
    node: str,
    job: JobId,
    runs: int,
    started: float,
    took_s: float,
    cpu_s: float | None,
    peak_bytes: int | None,
) -> BatchRow:
    if (state == "waiting" and settings.awaited) or (state == "cancelled" and settings.failed_before):
        reason = "dependency"
    has_run = state != "waiting" and started > 0
    has_ended = state not in ("waiting", "running")
    return BatchRow(
        number=settings.number,
        index=int(command) if settings.is_array else -1,
        label=settings.label,
        state=state,
        reason=reason,
        status=status if has_ended else None,
        node=node if has_run else "",
        entry=settings.id,
        task=task,
        job=job,
        runs=runs,
        submitted=settings.submitted,
        started=started * has_run,
        ended=(started + took_s if has_run else settings.ended or settings.submitted) * has_ended,
        ran_s=took_s * has_run * has_ended,
        limit_s=settings.limit_s,
        cores=settings.request.cores,
        mem_bytes=settings.request.mem_bytes,
        own_number=settings.number_of(task),
        cpu_s=cpu_s if has_run else None,
        peak_bytes=peak_bytes if has_run else None,
    )


@transaction
def retire(_: QueueStore, db: sqlite3.Connection, settings: Settings, counts: Counter[str]) -> None:
    """Keep of an ended batch job only what `rows` needs, and its `counts` in those of its workflow."""
    entry = settings.id
    if settings.submitter:
        sums = ", ".join(f"{name} = {name} + excluded.{name}" for name in _RETIRED)
        row = settings.submitter.workflow, *(counts[name] for name in _RETIRED), settings.ended
        change = f"do update set {sums}, ended = max(ended, excluded.ended)"
        db.execute(f"insert into retired_steps values (?, ?, ?, ?, ?, ?) on conflict (workflow) {change}", row)
    db.execute("update entries set start = null where id = ?", (entry,))
    db.execute("delete from output where key = (select key from entries where id = ?)", (entry,))


@transaction
def retired_steps(_: QueueStore, db: sqlite3.Connection) -> dict[str, Counter[str]]:
    """Return the counts of each workflow's retired steps."""
    found = db.execute(f"select workflow, {', '.join(_RETIRED)} from retired_steps")
    return {workflow: Counter(dict(zip(_RETIRED, counts, strict=True))) for workflow, *counts in found}


@transaction
def expire(_: QueueStore, db: sqlite3.Connection, before: float) -> None:
    """Delete the retired batch jobs that ended before this time."""
    db.execute("delete from retired_steps where ended < ?", (before,))
    query = "select number, entry from batches join entries on id = entry where ended between 1 and ? and start is null"
    for number, entry in db.execute(query, (before,)).fetchall():
        delete_entry(db, entry)
        for table in ("batches", "batch_reasons", "batch_details"):
            db.execute(f"delete from {table} where number = ?", (number,))
