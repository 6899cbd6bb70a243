"""Stores a home's queue in one SQLite file.  Each method syncs its change to disk before it returns."""

from __future__ import annotations

import asyncio
import functools
import os
import sqlite3
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Concatenate

import msgspec

from omcore.common import file_server, stored
from omcore.errors import HOME_DISK, OmError, Refused
from omcore.language.ends import task_reason
from omcore.language.failures import TAIL_BYTES, last_error
from omcore.language.job_variables import with_threads
from omcore.language.task_lines import POSIX_SHELL
from omcore.migrations.queue import upgrade
from omcore.protocol.codec import CHUNK, pack, unpack
from omcore.scheduling.submitters import Submitter
from omcore.types import (
    Actor,
    JobId,
    JobWishes,
    OutputFiles,
    Resources,
    RunSpec,
    TaskState,
    TaskView,
    TimeLimit,
    replace,
)
from omcore.types.queue import UNUSABLE
from omcore.types.use import Needs
from omcore.users.confinement import Confinement

FILE = "queue.db"
ROW_BYTES = 300  # estimated size of a task's row, without command and output
PAGE_BYTES = 100_000
_TABLES = """
create table if not exists entries (key integer primary key, id text unique, settings blob, start blob);
create table if not exists tasks (
    key integer, number integer, command text, state text default 'waiting', runs integer default 0,
    job text default '', status integer, node text default '', started real default 0, took_s real default 0,
    note text default '', failures integer default 0, primary key (key, number));
create index if not exists by_state on tasks (key, state, number);
create table if not exists output (
    key integer, number integer, stream integer, offset integer, data blob, primary key (key, number, stream, offset));
"""
_NOT_RETIRED = "select key, id, settings from entries where start is not null"
_KEY = "(select key from entries where id = ?)"
_TASK = f"key = {_KEY} and number = ?"


class Reader(msgspec.Struct, frozen=True):
    """The `omview run --each` that waits for a list in the foreground."""

    pid: int  # 0: this engine cannot see it
    start: int  # of that process, in clock ticks since boot
    most: int  # tasks whose output it can print at a time


class Settings(msgspec.Struct, frozen=True):
    """The settings of a task list or of a single queued job; stored, and also kept in memory."""

    id: JobId
    name: str
    command: tuple[str, ...]  # as it is shown
    actor: Actor
    request: Resources
    wishes: JobWishes
    submitted: float  # seconds since 1970
    on: int = 0  # the number of the one node where it starts; 0: any
    is_list: bool = False
    retries: int = 0
    at_once: int = 0
    cancelled: int = 0  # the signal that cancelled the entry, or 0
    ended: float = 0.0
    shell_command: tuple[str, ...] = POSIX_SHELL
    source: str = ""  # the file from which the commands were read
    held: bool = False  # no further task starts
    max_fails: int = 0
    earlier_fails: int = 0  # failed tasks that a retry has left alone; they do not count for `max_fails`
    failing: str = ""  # what the user should know about nodes
    killed: str = ""  # and about processes that a task has left behind
    after: tuple[JobId, ...] = ()  # it still waits for these to succeed
    after_any: tuple[JobId, ...] = ()  # and for these to end
    failed_before: str = ""  # the name of the awaited job whose failure has cancelled it
    number: int = 0  # of a batch job; the fields below are for those, too
    label: str = ""
    is_array: bool = False  # the command of each task is its index
    rerun: bool = True  # after the loss of a node
    limit_s: float = 0.0  # of any entry
    late_writes: str = ""  # the warning about the old copy of a task
    reader: Reader | None = None
    replaced: dict[JobId, int] = {}  # lost jobs whose copies may still exist, and the numbers of their tasks
    spoiled: str = ""  # why the results of the first such task cannot be trusted
    numbers: int = 1  # how many a batch job has taken for its tasks
    whole_node: bool = False
    gpu_type: str = ""
    comment: str = ""
    mails_success: bool = False
    submitter: Submitter | None = None
    output: str = ""  # the name of its tasks' files as it is shown, with placeholders
    cwd: str = ""  # as it is shown

    @property
    def awaited(self) -> tuple[JobId, ...]:
        """The jobs that must end before this one starts."""
        return self.after + self.after_any

    def number_of(self, task: int) -> int:
        """Return the number that a task of a batch job has among all batch jobs."""
        return self.number + task if task < self.numbers else self.number


class Start(msgspec.Struct, frozen=True):
    """The parameters for starting a queue entry's jobs."""

    spec: RunSpec
    gid: int
    caller: Confinement
    variables: tuple[str, ...] = ()  # as in `SubmitBatch`
    cores_per_task: int = 1


class Summary(msgspec.Struct):
    """The summary of an entry's tasks that the engine loads at startup."""

    counts: dict[TaskState, int]
    size_bytes: int
    running: list[TaskView] = []
    first: TaskView | None = None
    needs: Needs | None = None


class Written(msgspec.Struct, frozen=True):
    """The files that a task's latest run has written its output to.  It is stored as the stream `WRITTEN`."""

    files: OutputFiles
    error: str  # their last line of error when the run failed; the files may be gone by now


WRITTEN = 3
Chunk = tuple[int, int, bytes]
"""A piece of a task's output: stream, offset and bytes."""


def transaction[**P, T](
    work: Callable[Concatenate[QueueStore, sqlite3.Connection, P], T],
) -> Callable[Concatenate[QueueStore, P], Coroutine[Any, Any, T]]:
    """Make a function run in the database's thread, as one transaction."""

    @functools.wraps(work)
    async def call(store: QueueStore, /, *args: P.args, **kwargs: P.kwargs) -> T:
        def run() -> T:
            with store.connection() as db:
                return work(store, db, *args, **kwargs)

        try:
            return await asyncio.get_running_loop().run_in_executor(store.thread, run)
        except (sqlite3.Error, OSError, OmError) as error:
            if await asyncio.to_thread(file_server.lacks_ticket, str(store.path.parent)):  # SQLite does not tell
                text = f"{UNUSABLE} {store.path} cannot be used: {file_server.EXPIRED}."
                raise Refused(text, file_server.RENEW, code=HOME_DISK) from error
            damaged = type(error) is sqlite3.DatabaseError or isinstance(error, OmError)
            hint = "To begin a new queue, move that file away, then: omview serve --restart"
            text = f"{UNUSABLE} {store.path} cannot be used: {error}."
            raise Refused(text, hint if damaged else "Is the disk full?", code=HOME_DISK) from error

    return call


class QueueStore:
    """The queue's database.  One thread runs the calls in order; failures raise `Refused`."""

    def __init__(self, state: Path) -> None:
        self.path = state / FILE
        self.thread = ThreadPoolExecutor(1, "queue")
        self._db: sqlite3.Connection | None = None
        self._is_upgraded = False
        self.exists = False  # whether there is a file, even if it cannot be read

    @property
    def is_open(self) -> bool:
        """Whether this home has a queue, and could read it."""
        return self._db is not None

    def connection(self) -> sqlite3.Connection:
        """Return the connection.  For NFS it avoids SQLite's locks and shared memory; the state directory is locked."""
        if self._db is None:
            os.close(os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600))
            self.exists = True
            db = sqlite3.connect(f"{self.path.absolute().as_uri()}?vfs=unix-none", uri=True, check_same_thread=False)
            db.execute("pragma locking_mode = exclusive")
            if (version := db.execute("pragma user_version").fetchone()[0]) > stored.FORMAT:
                db.close()
                raise stored.Unreadable(f"it {stored.REASONS[stored.NEWER]}")
            if not version:
                db.executescript(f"pragma auto_vacuum = full; pragma journal_mode = wal; {_TABLES}")
                db.execute(f"pragma user_version = {stored.FORMAT}")
            db.executescript(f"pragma synchronous = full; pragma journal_size_limit = {8 << 20}")
            self._db = db
        self._is_upgraded = self._is_upgraded or upgrade(self._db)  # on a full disk, an older file must still open
        return self._db

    def close(self) -> None:
        """Finish pending calls and close the database; blocking."""
        self.thread.shutdown()
        if self._db is not None:
            self._db.close()

    @transaction
    def load(self, db: sqlite3.Connection) -> list[tuple[Settings, Summary]]:
        """Return the entries that are not shelved.  Those without settings were never submitted, and are deleted."""
        found, loaded = [], _NOT_RETIRED + " and id not in (select id from shelved)" * has_shelf(db)
        for key, entry, settings in db.execute(f"{loaded} order by key").fetchall():
            if settings is None:
                delete_entry(db, entry)
                continue
            found.append((unpack(settings, Settings), summary_of(db, key, entry)))
        return found

    @transaction
    def create(self, db: sqlite3.Connection, entry: JobId, start: Start) -> None:
        """Create a queue entry, which becomes valid with its first `save`."""
        db.execute("insert into entries (id, start) values (?, ?)", (entry, pack(start)))

    @transaction
    def ask_for(self, db: sqlite3.Connection, settings: Settings, limit_s: float) -> None:
        """Write an entry's settings, and let its jobs start with their request, and with this time limit unless 0."""
        start = _start_of(db, settings.id)
        spec, request = start.spec, settings.request
        spec = replace(spec, queue=request, env=with_threads(spec.env, request.cores))
        spec = replace(spec, mem_bytes=request.mem_bytes if spec.mem_bytes else 0)
        if limit_s:
            spec = replace(spec, time=replace(spec.time, seconds=limit_s) if spec.time else TimeLimit(limit_s))
        db.execute("update entries set start = ? where id = ?", (pack(replace(start, spec=spec)), settings.id))
        _write(db, settings)

    @transaction
    def add(self, db: sqlite3.Connection, entry: JobId, first: int, commands: Sequence[str]) -> None:
        """Add tasks to an entry, numbered from `first`."""
        rows = ((entry, *row) for row in enumerate(commands, first))
        db.executemany(f"insert into tasks (key, number, command) values ({_KEY}, ?, ?)", rows)

    @transaction
    def save(
        self, db: sqlite3.Connection, settings: Settings, states: Sequence[TaskState] = (), become: str = ""
    ) -> None:
        """Write an entry's settings, and set all its tasks in `states` to `become`."""
        _write(db, settings)
        change = f"update tasks set state = ?, {_afresh(settings)} where key = {_KEY} and state = ?"
        db.executemany(change, ((become, settings.id, state) for state in states))

    @transaction
    def delete(self, db: sqlite3.Connection, entry: JobId) -> None:
        """Delete an entry with its tasks and their output."""
        delete_entry(db, entry)

    @transaction
    def turn(
        self, db: sqlite3.Connection, settings: Settings, number: int, states: Sequence[TaskState], become: TaskState
    ) -> TaskState:
        """Like `save`, for one task.  Return its former state; if that is not among `states`, nothing is written."""
        if (state := _task(db, settings.id, number).state) in states:
            _write(db, settings)
            change = f"update tasks set state = ?, {_afresh(settings)} where {_TASK}"
            db.execute(change, (become, settings.id, number))
        return state

    @transaction
    def correct(self, db: sqlite3.Connection, entry: JobId, commands: Mapping[int, str]) -> None:
        """Replace the commands of these tasks, unless they run or are done.  Their nodes are not to blame any more."""
        change = f"update tasks set command = ?, node = '' where {_TASK} and state not in ('running', 'done')"
        db.executemany(change, ((command, entry, number) for number, command in commands.items()))

    @transaction
    def begin(
        self, db: sqlite3.Connection, entry: JobId, number: int, job: JobId, node: str, now: float
    ) -> tuple[Start, TaskView]:
        """Mark a task (0: the first that waits) as running as `job`, and return its start parameters and the task."""
        return _start_of(db, entry), _begin(db, entry, number, job, node, now)

    @transaction
    def start_of(self, db: sqlite3.Connection, entry: JobId) -> Start:
        """Return the parameters with which an entry's jobs start."""
        return _start_of(db, entry)

    @transaction
    def failures(self, db: sqlite3.Connection, entry: JobId, number: int) -> int:
        """Return how many runs of a task have failed, not counting interruptions."""
        return int(db.execute(f"select failures from tasks where {_TASK}", (entry, number)).fetchone()[0])

    @transaction
    def needs(self, db: sqlite3.Connection, entry: JobId) -> Needs | None:
        """Return what the ended tasks of an entry have needed."""
        return _needs(db, entry)

    @transaction
    def finish(
        self, db: sqlite3.Connection, entry: JobId, task: TaskView, failed: bool, output: Sequence[Chunk]
    ) -> None:
        """Store the result and output of a task's run, replacing those of any earlier run."""
        _finish(db, entry, task, failed, output)

    @transaction
    def spoil(self, db: sqlite3.Connection, entry: JobId, task: TaskView, note: str) -> bool:
        """Let a task that has ended count as failed, with its output; return False if it has changed meanwhile."""
        change = f"update tasks set state = 'failed', status = ?, note = ? where {_TASK} and state = ? and runs = ?"
        _unshelve(db, entry)
        status = 1 if task.state == "done" else task.status
        return bool(db.execute(change, (status, note, entry, task.number, task.state, task.runs)).rowcount)

    @transaction
    def follow(
        self, db: sqlite3.Connection, entry: JobId, done: TaskView, output: Sequence[Chunk], number: int, now: float
    ) -> TaskView | None:
        """Store the result of a task, and pass its job on to another one as `begin` does.

        Nothing is stored if that one has run before, since a second run needs a job of its own.
        """
        query = f"select number, runs from tasks where key = {_KEY} and state = 'waiting' and number >= ?"
        number, runs = db.execute(f"{query} order by number limit 1", (entry, number)).fetchone()
        if runs:
            return None
        _finish(db, entry, replace(done, job=JobId("")), bool(done.status), output)
        return _begin(db, entry, number, done.job, done.node, now)

    @transaction
    def tasks(
        self, db: sqlite3.Connection, entry: JobId, after: int, state: TaskState | None, most: int = -1
    ) -> list[TaskView]:
        """Return the tasks after number `after`, as many as fit in one message."""
        where = f"key = {_KEY} and number > ? {'and state = ?' if state else ''}"
        found, room = [], PAGE_BYTES
        for one in _tasks(db, f"{where} order by number limit ?", entry, after, *filter(None, [state]), most):
            found.append(task := _with_error(db, entry, replace(one, reason=task_reason(one))))
            if (room := room - ROW_BYTES - len((task.command + task.note + task.error + task.reason).encode())) < 0:
                break
        return found

    @transaction
    def output(
        self, db: sqlite3.Connection, entry: JobId, number: int, offsets: Sequence[int]
    ) -> tuple[TaskView, list[tuple[int, bytes]]]:
        """Return a task, and the next chunk of each of its output streams with its offset."""
        query = f"select offset, data from output where {_TASK} and stream = ? and offset > ? order by offset limit 1"
        found = []
        for stream, at in enumerate(offsets):
            begins, data = db.execute(query, (entry, number, stream, at - CHUNK)).fetchone() or (at, b"")
            found.append((max(at, begins), data[max(0, at - begins) :]))
        return _task(db, entry, number), found

    @transaction
    def written(self, db: sqlite3.Connection, entry: JobId, number: int) -> Written | None:
        """Return the output files of a task that has run, if it has any."""
        return _written(db, entry, number)

    @transaction
    def output_ends(self, db: sqlite3.Connection, entry: JobId, number: int) -> dict[int, int]:
        """Return the offset at which each of a task's output streams ends."""
        query = f"select stream, max(offset + length(data)) from output where {_TASK} group by stream"
        return dict(db.execute(query, (entry, number)))


def summary_of(db: sqlite3.Connection, key: int, entry: JobId) -> Summary:
    """Count the tasks of an entry, within a transaction."""
    counts = dict(db.execute("select state, count(*) from tasks where key = ? group by state", (key,)))
    sizes = f"total(length(command) + {ROW_BYTES}) from tasks", "total(length(data)) from output"
    size = sum(int(db.execute(f"select {one} where key = ?", (key,)).fetchone()[0]) for one in sizes)
    running = list(_tasks(db, "key = ? and state = 'running'", key))
    return Summary(counts, size, running, _with_error(db, entry, _task(db, entry, 1)), _needs(db, entry))


def has_use(db: sqlite3.Connection) -> bool:
    """Return whether tasks have columns for their use.  An older file lacks them while its disk is full."""
    return any(name == "cpu_s" for _, name, *_ in db.execute("pragma table_info(tasks)").fetchall())


def _needs(db: sqlite3.Connection, entry: JobId) -> Needs | None:
    sums = "max(peak_bytes), max(cpu_s / max(took_s, 0.001)), max(took_s), total(cpu_s)"
    where = f"key = {_KEY} and state not in ('waiting', 'running') and cpu_s is not null"
    found = db.execute(f"select {sums} from tasks where {where}", (entry,)).fetchone() if has_use(db) else None
    return Needs(found[0] or 0, *found[1:]) if found and found[1] is not None else None


def has_shelf(db: sqlite3.Connection) -> bool:
    """Return whether the table of shelved lists exists.  An older file lacks it while its disk is full."""
    return bool(db.execute("pragma table_info(shelved)").fetchall())


def _unshelve(db: sqlite3.Connection, entry: JobId) -> None:
    if has_shelf(db):
        db.execute("delete from shelved where id = ?", (entry,))


def _afresh(settings: Settings) -> str:
    """Return the assignments that give a task all its tries back.  A batch job still counts its runs, as in Slurm."""
    return "failures = runs" if settings.number else "runs = 0, failures = 0, cpu_s = null, peak_bytes = null"


def _start_of(db: sqlite3.Connection, entry: JobId) -> Start:
    return unpack(db.execute("select start from entries where id = ?", (entry,)).fetchone()[0], Start)


def _written(db: sqlite3.Connection, entry: JobId, number: int) -> Written | None:
    row = db.execute(f"select data from output where {_TASK} and stream = {WRITTEN}", (entry, number)).fetchone()
    return unpack(row[0], Written) if row else None


def _with_error(db: sqlite3.Connection, entry: JobId, task: TaskView) -> TaskView:
    if task.state != "failed":
        return task
    if (written := _written(db, entry, task.number)) and written.error:
        return replace(task, error=written.error)
    query = f"select substr(data, -{TAIL_BYTES}) from output where {_TASK} and stream = 1 order by offset desc limit 2"
    tail = b"".join(data for (data,) in reversed(db.execute(query, (entry, task.number)).fetchall()))
    return replace(task, error=last_error(tail[-TAIL_BYTES:]))


def _begin(db: sqlite3.Connection, entry: JobId, number: int, job: JobId, node: str, now: float) -> TaskView:
    first = f"select number from tasks where key = {_KEY} and state = 'waiting' order by number limit 1"
    number = number or db.execute(first, (entry,)).fetchone()[0]
    fields = "state = 'running', runs = runs + 1, job = ?, node = ?, started = ?, status = null"
    fields += ", note = case when runs > failures then note else '' end"  # it tells of an interrupted run
    fields += ", note_about = '', cpu_s = null, peak_bytes = null"
    db.execute(f"update tasks set {fields} where {_TASK}", (job, node, now, entry, number))
    return _task(db, entry, number)


def _finish(db: sqlite3.Connection, entry: JobId, task: TaskView, failed: bool, output: Sequence[Chunk]) -> None:
    fields = "state = ?, runs = ?, job = ?, status = ?, node = ?, took_s = ?, note = ?, note_about = ?"
    fields += ", failures = failures + ?, cpu_s = ?, peak_bytes = ?"
    values = task.state, task.runs, task.job, task.status, task.node, task.took_s, task.note, task.note_about, failed
    db.execute(f"update tasks set {fields} where {_TASK}", (*values, task.cpu_s, task.peak_bytes, entry, task.number))
    db.execute(f"delete from output where {_TASK}", (entry, task.number))
    db.executemany(f"insert into output values ({_KEY}, ?, ?, ?, ?)", ((entry, task.number, *one) for one in output))


def _task(db: sqlite3.Connection, entry: JobId, number: int) -> TaskView:
    (task,) = _tasks(db, _TASK, entry, number)
    return task


def _tasks(db: sqlite3.Connection, where: str, *values: str | int) -> Iterator[TaskView]:
    """Read tasks by the columns that the file has, which are fewer while a full disk prevents its upgrade."""
    rows = db.execute(f"select * from tasks where {where}", values)
    names = [column[0] for column in rows.description]
    return (msgspec.convert(dict(zip(names, row, strict=True)), TaskView) for row in rows)


def _write(db: sqlite3.Connection, settings: Settings) -> None:
    db.execute("update entries set settings = ? where id = ?", (pack(settings), settings.id))
    _unshelve(db, settings.id)
    if settings.number:
        db.execute("update batches set ended = ? where number = ?", (settings.ended, settings.number))


def delete_entry(db: sqlite3.Connection, entry: JobId) -> None:
    """Delete an entry with its tasks and their output, within a transaction."""
    _unshelve(db, entry)
    for table in ("output", "tasks", "entries"):
        db.execute(f"delete from {table} where key = {_KEY}", (entry,))
