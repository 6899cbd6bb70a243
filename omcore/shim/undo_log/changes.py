"""Decides what must be recorded before a call changes a file.  All methods may raise OSError.

Only the first change in a segment needs a record, since a restart goes back to before all of them.
"""

from __future__ import annotations

import errno
import os
import stat

from omcore.capture import pod_processes
from omcore.capture.temp_files.home_search import leased_by
from omcore.host.linux import procfs
from omcore.shim.trapped import file_calls
from omcore.shim.trapped.file_calls import FileCall
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record
from omcore.shim.undo_log.segment_writer import SegmentWriter, TooLarge

TOO_LARGE = "is too large to protect"


class Changes:
    """What the job has changed in one segment."""

    def __init__(self, journal: SegmentWriter) -> None:
        self._journal = journal
        self._new: dict[str, set[str]] = {}  # by directory: names that a restart clears, whatever they lead to by then
        self._kept: dict[tuple[int, int], str] = {}  # by inode: the kind of record that brings its content back

    def before(self, call: FileCall) -> list[Record]:
        """Keep what a call is about to destroy, and return the records that undo it."""
        if call.action in (file_calls.RENAMES, file_calls.SWAPS):
            return self._rename(call)
        if self._is_new(call.path) and not _outlasts_its_name(call):
            return []
        if call.action == file_calls.APPENDS and (info := _look(call.path)) and _inode(info) in self._kept:
            return []
        info = self._look_afresh(call.path)
        if info is None:
            return [self._record(records.MADE, call.path)] if call.creates else []
        if call.action == file_calls.REMOVES:
            return [self._remove(call.path, info)]
        if call.action == file_calls.SETS_MODE:
            return [self._record(records.MODE, call.path, info)]
        if call.action in (file_calls.APPENDS, file_calls.WRITES) and stat.S_ISREG(info.st_mode):
            return self._write(call, info)
        return []

    def after(self, call: FileCall, made: list[Record]) -> None:
        """Note that a call with these records has succeeded."""
        for record in made:
            if call.action == file_calls.LINKS:  # the file itself may be an old one
                self._forget(record)
            elif record.kind == records.MADE:
                directory, _, name = record.path.rpartition("/")
                self._new.setdefault(directory or "/", set()).add(name)
            elif record.kind in (records.RENAMED, records.SWAPPED) or stat.S_ISDIR(record.mode):
                self._forget(record)
            elif record.kind in (records.GROWN, records.WRITTEN, records.UNPROTECTED) and call.inode:
                self._kept[call.inode] = record.kind

    def _forget(self, record: Record) -> None:
        """Have the next change of these names recorded again."""
        for path in record.paths if record.kind != records.MODE else ():
            self._new.get(os.path.dirname(path), set()).discard(os.path.basename(path))
            if record.kind == records.REMOVED:
                self._new.pop(path, None)
            elif record.kind == records.SWAPPED or stat.S_ISDIR(record.mode):
                self._new = {one: names for one, names in self._new.items() if not f"{one}/".startswith(f"{path}/")}

    def tree_of(self, made: list[Record]) -> str:
        """Return the highest of the job's new directories above a name that it makes; "" for any other records."""
        if len(made) != 1 or made[0].kind != records.MADE:
            return ""
        tree, above = "", made[0].path.rpartition("/")[0]
        while self._is_new(above):
            tree, above = above, above.rpartition("/")[0]
        return tree

    def _look_afresh(self, path: str) -> os.stat_result | None:
        self._journal.refresh(path, with_directory=True)
        return _look(path)

    def _is_new(self, path: str) -> bool:
        directory, _, name = path.rpartition("/")
        return name in self._new.get(directory or "/", ())

    def _record(self, kind: str, path: str, info: os.stat_result | None = None, other: str = "") -> Record:
        store = self._journal.store_of(path)
        if info is None:
            return Record(kind, path, other, store)
        return Record(kind, path, other, store, size=info.st_size, mtime=info.st_mtime_ns, mode=info.st_mode)

    def _write(self, call: FileCall, info: os.stat_result) -> list[Record]:
        if self._kept.get(_inode(info)) in (records.WRITTEN, records.UNPROTECTED):
            return []
        call.inode = _inode(info)
        if call.action == file_calls.APPENDS:
            return [self._record(records.GROWN, call.path, info)]
        if not (os.geteuid() == 0 or os.access(call.path, os.W_OK) or call.by_descriptor):
            return []  # Fortran tries to open each input for writing first
        try:
            if call.by_descriptor and _is_leased(call.path):
                raise BlockingIOError(errno.EAGAIN, "the job has a lease on it")
            return [self._record(records.WRITTEN, call.path, info, self._journal.copy(call.path))]
        except OSError as error:
            return [self._unprotected(call.path, info, error)]

    def _remove(self, path: str, info: os.stat_result) -> Record:
        if not stat.S_ISREG(info.st_mode):
            return self._record(records.REMOVED, path, info, os.readlink(path) if stat.S_ISLNK(info.st_mode) else "")
        self._kept.pop(_inode(info), None)  # another file may get its number
        try:
            return self._record(records.REMOVED, path, info, self._keep(path))
        except OSError as error:
            return self._unprotected(path, info, error)

    def _keep(self, path: str) -> str:
        """A file that the job still uses is copied if it can be: with a link it would not count as deleted."""
        try:
            return self._journal.copy(path) if _is_in_use(path) and not _is_leased(path) else self._journal.link(path)
        except TooLarge:
            return self._journal.link(path)

    def _unprotected(self, path: str, info: os.stat_result, error: OSError) -> Record:
        why = TOO_LARGE if isinstance(error, TooLarge) else f"cannot be protected ({error.strerror})"
        return self._record(records.UNPROTECTED, path, info, why)

    def _rename(self, call: FileCall) -> list[Record]:
        old, new = call.path, call.other
        moved, replaced = _look(old), _look(new) if self._is_new(new) else self._look_afresh(new)
        if moved is None or (replaced and _inode(replaced) == _inode(moved)):
            return []
        if call.action == file_calls.SWAPS:
            return [Record(records.SWAPPED, old, new, self._journal.store_of(old), moved.st_ino)] if replaced else []
        if replaced and not call.replaces:
            return []
        is_disposable = self._is_new(new) and not (replaced and stat.S_ISDIR(replaced.st_mode))
        found = [self._remove(new, replaced)] if replaced and not is_disposable else []
        if stat.S_ISDIR(moved.st_mode) or not self._is_new(old):
            return [*found, self._record(records.RENAMED, old, moved, new)]
        return found if self._is_new(new) else [*found, self._record(records.MADE, new)]


def _outlasts_its_name(call: FileCall) -> bool:
    """Return whether a call needs a record even for a new name, since older files may be reached through it."""
    return call.action == file_calls.LINKS or (call.action == file_calls.REMOVES and os.path.isdir(call.path))


def _inode(info: os.stat_result) -> tuple[int, int]:
    return info.st_dev, info.st_ino


def _look(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None


def _is_leased(path: str) -> bool:
    """Return whether opening a file would send the job SIGIO, which ends most programs."""
    return _inode(os.lstat(path)) in leased_by(pod_processes.pids())


def _is_in_use(path: str) -> bool:
    pids, mapped = pod_processes.pids(), b" %b\n" % os.fsencode(path)
    if any(link == path for _, _, link in procfs.descriptors(pids)):
        return True
    for pid in pids:
        try:
            if mapped in procfs.read(pid, "maps"):
                return True
        except OSError:
            continue  # it has ended
    return False
