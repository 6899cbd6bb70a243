"""Undoes the records of an undo log, and can take that back.  Blocking; all raise OSError.

What a record's undoing would destroy is set aside first.  To undo one record twice does no harm, unless an earlier
record about the same name was undone in between.  So before each such record, and around each rename, the files are
synced and the progress is stored: after a crash, the next restart begins there.
"""

from __future__ import annotations

import contextlib
import errno
import filecmp
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import msgspec

from omcore.capture.temp_files.home_search import place_of
from omcore.capture.temp_files.safe_files import Spot
from omcore.checkpoints.recovery.files.file_steps import make_aside, unused
from omcore.checkpoints.recovery.files.saved_files import copy
from omcore.checkpoints.recovery.files.undo import log
from omcore.checkpoints.recovery.files.undo.log import Position
from omcore.checkpoints.recovery.files.undo.plan import UndoPlan, has_copy, look
from omcore.common import faults
from omcore.common.libc import checked, libc
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record

KEEPING = ("set aside", "copied", "rewritten")
"""The actions that leave something in the directory for what is set aside."""
_HERE, _RENAME_EXCHANGE = -100, 2


class Done(msgspec.Struct, frozen=True):
    """One change that undoing a record has made, with what it takes to reverse it.  A path need not be UTF-8."""

    action: Literal["set aside", "copied", "parked", "deleted", "put", "rewritten", "renamed", "swapped", "mode"]
    path: bytes
    progress: Position | None  # as it was stored at that time
    other: bytes = b""
    number: int = 0  # a mode, or the offset from which the file was rewritten


class Undone(msgspec.Struct):
    """All that one restart has changed by a log."""

    directory: bytes = b""
    progress: Position | None = None  # before it
    done: list[Done] = []
    failed: list[bytes] = []  # with --as-is


class Undoer:
    """Carries out a plan.  `undone` is up to date even if that fails."""

    def __init__(self, plan: UndoPlan, aside: str, skips_errors: bool) -> None:
        self.undone = Undone(os.fsencode(plan.directory) if plan.entries else b"", plan.progress)
        self._plan, self._aside, self._skips_errors = plan, Path(aside), skips_errors
        self._progress = plan.progress
        self._unsynced: set[str] = set()

    def carry_out(self) -> None:
        """Undo the plan's records."""
        seen: set[str] | None = None  # the names since the last progress; None: it is due
        for (segment, index), record in self._plan.entries:
            renames = len(record.paths) > 1
            if seen is None or renames or record.path in seen:
                self._note_progress((segment, index + 1))
                seen = set()
            seen = None if renames else seen
            if seen is not None:
                seen.add(record.path)
            try:
                self._undo(record)
            except OSError as error:
                if not self._skips_errors:
                    raise OSError(error.errno, error.strerror, record.path) from error
                self.undone.failed.append(os.fsencode(record.path))
            faults.point("restart.undone")
        if self._plan.entries:
            self._note_progress(self._plan.entries[-1].position)

    def _note_progress(self, position: Position) -> None:
        _sync(self._unsynced)
        log.note_progress(self._plan.directory, position)
        self._progress = position

    def _did(self, done: Done) -> None:
        self.undone.done.append(done)
        self._unsynced.update(_directories(done))

    def _undo(self, record: Record) -> None:
        path, there = os.fsencode(record.path), look(record.path)
        if record.kind == records.MADE and there:
            self._clear(record, there)
        elif record.kind == records.REMOVED or (record.kind == records.WRITTEN and there is None):
            self._put_back(record, there)
        elif record.kind in (records.GROWN, records.WRITTEN) and there:
            self._rewrite(record, there)
        elif record.kind == records.RENAMED and there is None and look(record.other):
            _rename(record.other, record.path)
            self._did(Done("renamed", path, self._progress, os.fsencode(record.other)))
        elif record.kind == records.SWAPPED and there and there.st_ino != record.size:
            _swap(record.path, record.other)
            self._did(Done("swapped", path, self._progress, os.fsencode(record.other)))
        elif record.kind == records.MODE and there and there.st_mode != record.mode:
            _set_mode(record.path, record.mode)
            self._did(Done("mode", path, self._progress, number=there.st_mode))

    def _kept(self, path: str) -> Path:
        kept = unused(self._aside, path)
        make_aside(self._aside)
        kept.parent.mkdir(parents=True, exist_ok=True)
        return kept

    def _set_aside(self, record: Record, there: os.stat_result) -> None:
        """A file with further names is copied, since one of those may get its old content back."""
        path, kept = os.fsencode(record.path), self._kept(record.path)
        with _at(record.path) as name:
            if stat.S_ISLNK(there.st_mode) or there.st_nlink == 1:
                _move(name, str(kept))
                self._did(Done("set aside", path, self._progress, bytes(kept)))
                return
            _copy(name, str(kept))
            self._did(Done("copied", path, self._progress, bytes(kept)))
            _move(name, parked := f"{record.store}/{os.urandom(8).hex()}")  # until the job runs
            self._did(Done("parked", path, self._progress, os.fsencode(parked)))

    def _clear(self, record: Record, there: os.stat_result) -> None:
        """Free a name.  A directory stays if other programs have files in it."""
        path = record.path
        if stat.S_ISREG(there.st_mode) or stat.S_ISLNK(there.st_mode):
            self._set_aside(record, there)
            return
        try:
            with _spot(path) as spot:
                spot.remove()
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
        else:
            self._did(Done("deleted", os.fsencode(path), self._progress, number=there.st_mode))

    def _put_back(self, record: Record, there: os.stat_result | None) -> None:
        if has_copy(record) and not os.path.lexists(record.other):
            return  # the user has been told
        if there and _is_as_it_was(record, there):
            return
        if there:
            self._clear(record, there)
        with _at(record.path) as name:
            if has_copy(record):
                _link(record, name)
            elif stat.S_ISLNK(record.mode):
                os.symlink(record.other, name)
            else:
                _make(name, record.mode)
        self._did(Done("put", os.fsencode(record.path), self._progress))

    def _rewrite(self, record: Record, there: os.stat_result) -> None:
        grown = record.kind == records.GROWN
        if not stat.S_ISREG(there.st_mode) or not (grown or os.path.lexists(record.other)):
            return
        filecmp.clear_cache()  # it trusts sizes and times, which we set back
        if grown and there.st_size <= record.size:
            return
        if not grown and there.st_mtime_ns == record.mtime and filecmp.cmp(record.other, record.path, shallow=False):
            return
        start, kept = record.size if grown else 0, self._kept(record.path)
        with _at(record.path) as name:
            _copy(name, str(kept), start)
        self._did(Done("rewritten", os.fsencode(record.path), self._progress, bytes(kept), start))
        _write(record.path, start, "" if grown else record.other, record.mtime)


def take_back(undone: Undone) -> None:
    """Give the files the state that a restart has found, so that the whole log counts again."""
    directory, unsynced, progress = os.fsdecode(undone.directory), set[str](), None
    for done in reversed(undone.done):
        if done.progress != progress:
            _sync(unsynced)
            log.note_progress(directory, progress := done.progress)
        _reverse(done)
        unsynced.update(_directories(done))
    _sync(unsynced)
    if directory:
        log.note_progress(directory, undone.progress)


def _reverse(done: Done) -> None:
    path, other = os.fsdecode(done.path), os.fsdecode(done.other)
    if done.action == "renamed":
        _rename(path, other)
    elif done.action == "swapped":
        _swap(path, other)
    elif done.action == "mode":
        _set_mode(path, done.number)
    elif done.action == "rewritten":
        _write(path, done.number, other, os.stat(other).st_mtime_ns)
        os.unlink(other)
    elif done.action == "copied":
        os.unlink(other)
    elif done.action == "put":
        with contextlib.suppress(OSError), _spot(path) as spot:  # somebody may have put something into it
            spot.remove()
    else:
        with _at(path) as name:
            _make(name, done.number) if done.action == "deleted" else _move(other, name)
    if done.action in KEEPING:
        with contextlib.suppress(OSError):  # the directory is not empty
            os.removedirs(os.path.dirname(other))


def _directories(done: Done) -> Iterator[str]:
    yield from (os.path.dirname(os.fsdecode(path)) for path in (done.path, done.other) if path)
    if done.action == "mode":
        yield os.fsdecode(done.path)


def _sync(paths: set[str]) -> None:
    while paths:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):  # a later step was at it
            if os.path.isdir(path := paths.pop()) or os.path.isfile(path):
                records.sync(path)


def _spot(path: str) -> Spot:
    """Reach a name without following links, and in /tmp and the like without passing another user's directory."""
    return Spot(path, write=True, top="/", trusts=lambda way, _: place_of(way) in ("", way))


@contextlib.contextmanager
def _at(path: str) -> Iterator[str]:
    with _spot(path) as spot:
        yield f"/proc/self/fd/{spot.directory}/{spot.name}"


def _is_as_it_was(record: Record, there: os.stat_result) -> bool:
    """The job may have died before its call."""
    if stat.S_IFMT(there.st_mode) != stat.S_IFMT(record.mode):
        return False
    if has_copy(record):
        return os.path.samestat(there, os.lstat(record.other))
    return not stat.S_ISLNK(record.mode) or os.readlink(record.path) == record.other


def _rename(old: str, new: str) -> None:
    with _at(old) as source, _at(new) as target:
        os.rename(source, target)


def _swap(first: str, second: str) -> None:
    with _at(first) as one, _at(second) as other:
        checked(libc.renameat2(_HERE, os.fsencode(one), _HERE, os.fsencode(other), _RENAME_EXCHANGE), first)


def _set_mode(path: str, mode: int) -> None:
    with _spot(path) as spot, spot.trusted() as handle:
        handle.insist(stat.S_IFMT(mode))
        os.chmod(handle.path, stat.S_IMODE(mode))


def _make(name: str, mode: int) -> None:
    os.mkdir(name, 0o700) if stat.S_ISDIR(mode) else os.mknod(name, stat.S_IFMT(mode) | 0o600)
    os.chmod(name, stat.S_IMODE(mode))


def _link(record: Record, name: str) -> None:
    try:
        os.link(record.other, name)
    except OSError:
        _copy(record.other, name)
    if (info := os.lstat(name)).st_mode != record.mode:
        os.chmod(name, stat.S_IMODE(record.mode))
    if info.st_mtime_ns != record.mtime:
        os.utime(name, ns=(record.mtime, record.mtime))


def _move(old: str, new: str) -> None:
    try:
        os.rename(old, new)
    except OSError:  # it is another file system
        if os.path.islink(old):
            os.symlink(os.readlink(old), new)
        else:
            _copy(old, new)
        os.unlink(old)


def _copy(old: str, new: str, start: int = 0) -> None:
    """Copy a file from this offset on, so that the copy survives a power failure."""
    with open(os.open(old, os.O_RDONLY | os.O_NOFOLLOW), "rb") as source, open(new, "xb") as to:
        shutil.copymode(old, new)
        info = os.fstat(source.fileno())
        copy(source.fileno(), to.fileno(), start, info.st_size)
        os.utime(to.fileno(), ns=(info.st_atime_ns, info.st_mtime_ns))
        os.fsync(to.fileno())
    _sync({os.path.dirname(new)})


def _write(path: str, start: int, content: str, mtime_ns: int) -> None:
    """Replace a file's data from `start` on with that of the file `content`, if any.  It keeps its inode."""
    with _spot(path) as spot, spot.trusted() as handle:
        handle.insist(stat.S_IFREG)
        handle.unlock(stat.S_IWUSR)
        with open(os.open(handle.path, os.O_WRONLY), "wb", buffering=0) as file:
            file.truncate(file.seek(start))
            if content:
                with open(content, "rb") as source:
                    copy(source.fileno(), file.fileno(), 0, os.fstat(source.fileno()).st_size)
            with contextlib.suppress(PermissionError):  # it is another user's
                os.utime(file.fileno(), ns=(mtime_ns, mtime_ns))
            os.fsync(file.fileno())
