"""queue.db, which e597673c introduced with the tables of entries, tasks and their output.

1b011be7 added the results of ended jobs, 0.2.0 the batch jobs, and 0.3.0 their details, workflows, and what tasks have
used.  Up to 0.2.0, only the text of a task's note said what it is about.

A new file is made in the first form too, so that every file takes the same steps.
"""

from __future__ import annotations

import sqlite3

_LATER_TABLES = """
create table if not exists results (
    id text primary key, name text, uid integer, failed integer, ended real, size integer, view blob);
create index if not exists by_name on results (name);
create index if not exists by_end on results (ended);
create index if not exists by_user on results (uid, failed, ended, size, id);
create table if not exists result_output (
    id text, stream integer, offset integer, data blob, primary key (id, stream, offset));
create table if not exists batches (
    number integer primary key autoincrement, entry text, uid integer, label text, ended real default 0);
create index if not exists batches_by_label on batches (label);
create index if not exists batches_by_user on batches (uid, ended);
create index if not exists batches_by_end on batches (ended);
create table if not exists batch_reasons (job text primary key, number integer, reason text);
create table if not exists batch_details (number integer primary key, details blob);
create index if not exists reasons_by_number on batch_reasons (number);
create table if not exists shelved (id text primary key, name text, uid integer, ended real, size integer, view blob);
create index if not exists shelved_by_name on shelved (name);
create index if not exists shelved_by_end on shelved (ended);
create index if not exists shelved_by_user on shelved (uid, ended, size);
create table if not exists retired_steps (
    workflow text primary key, steps integer, done integer, failed integer, cancelled integer, ended real);
create index if not exists by_array_index on tasks (key, command) where length(command) <= 6;
"""
_SUBJECTS = """
alter table tasks add column note_about text default '';
update tasks set note_about = 'files' where instr(note, 'its files in /tmp');
"""
_USE = "alter table tasks add column cpu_s real; alter table tasks add column peak_bytes integer;"


def upgrade(db: sqlite3.Connection) -> bool:
    """Add what the file lacks, all or nothing.  Return False if it cannot be written now; it can still be read."""
    columns = {name for _, name, *_ in db.execute("pragma table_info(tasks)").fetchall()}
    later = " ".join(steps for column, steps in (("note_about", _SUBJECTS), ("cpu_s", _USE)) if column not in columns)
    try:
        db.executescript(f"begin; {_LATER_TABLES} {later} commit")
    except sqlite3.OperationalError:
        db.rollback()
        return False
    return True
