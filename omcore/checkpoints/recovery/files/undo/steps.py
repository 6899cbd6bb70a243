"""Turns the records of an undo log into the changes that undo them.  Blocking; all raise OSError.

To undo one record twice does no harm, unless an earlier record about the same name was undone in between.  So before
each such record, and around each rename, the progress is stored: after a crash, the next restart begins there.
"""

from __future__ import annotations

import filecmp
import os
import stat

from omcore.checkpoints.recovery.files.executor import Executor, Name
from omcore.checkpoints.recovery.files.saved_files import Stamp
from omcore.checkpoints.recovery.files.undo.plan import UndoPlan, has_copy, look
from omcore.common import faults
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record


def carry_out(plan: UndoPlan, executor: Executor, skips_errors: bool) -> list[str]:
    """Undo a plan's records, and return the paths of those that were skipped."""
    failed = []
    seen: set[str] | None = None  # the names since the last progress; None: it is due
    for (segment, index), record in plan.entries:
        renames = len(record.paths) > 1
        if seen is None or renames or record.path in seen:
            executor.note_progress(plan.directory, (segment, index + 1))
            seen = set()
        seen = None if renames else seen
        if seen is not None:
            seen.add(record.path)
        try:
            _undo(record, executor)
        except OSError as error:
            if not skips_errors:
                raise OSError(error.errno, error.strerror, record.path) from error
            failed.append(record.path)
        faults.point("restart.undone")
    if plan.entries:
        executor.note_progress(plan.directory, plan.entries[-1].position)
    return failed


def _undo(record: Record, executor: Executor) -> None:
    there = look(record.path)
    name = Name.of(record.path, {record.path: there.st_uid} if there else None)  # root's job may have given it away
    if record.kind == records.MADE and there:
        executor.clear([name], record.store)
    elif record.kind == records.REMOVED or (record.kind == records.WRITTEN and there is None):
        _put_back(record, there, name, executor)
    elif record.kind in (records.GROWN, records.WRITTEN) and there and _needs_rewriting(record, there):
        name = Name.of(record.path)  # but nothing is written into a file that another user has put there
        if record.kind == records.GROWN:
            executor.rewrite(name, record.size)
        else:
            executor.rewrite(name, 0, record.other)
        executor.stamp(name, Stamp(there.st_mode, record.mtime))
    elif record.kind == records.RENAMED and there is None and look(record.other):
        executor.rename(record.other, name)
    elif record.kind == records.SWAPPED and there and there.st_ino != record.size:
        executor.swap(name, record.other)
    elif record.kind == records.MODE and there and there.st_mode != record.mode:
        executor.set_mode(Name.of(record.path), record.mode)


def _put_back(record: Record, there: os.stat_result | None, name: Name, executor: Executor) -> None:
    if has_copy(record) and not os.path.lexists(record.other):
        return  # the user has been told
    if there and _is_as_it_was(record, there):
        return
    if there:
        executor.clear([name], record.store)
    if has_copy(record):
        name = Name.of(record.path, {record.path: os.lstat(record.other).st_uid})
        executor.link(name, record.other)
        executor.stamp(name, Stamp(record.mode, record.mtime))
    else:
        executor.make(name, record.mode, record.other)


def _is_as_it_was(record: Record, there: os.stat_result) -> bool:
    """The job may have died before its call."""
    if stat.S_IFMT(there.st_mode) != stat.S_IFMT(record.mode):
        return False
    if has_copy(record):
        return os.path.samestat(there, os.lstat(record.other))
    return not stat.S_ISLNK(record.mode) or os.readlink(record.path) == record.other


def _needs_rewriting(record: Record, there: os.stat_result) -> bool:
    if not stat.S_ISREG(there.st_mode):
        return False
    if record.kind == records.GROWN:
        return there.st_size > record.size
    filecmp.clear_cache()  # it trusts sizes and times, which we set back
    return os.path.lexists(record.other) and not (
        there.st_mtime_ns == record.mtime and filecmp.cmp(record.other, record.path, shallow=False)
    )
