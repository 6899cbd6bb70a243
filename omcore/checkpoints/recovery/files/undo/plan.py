"""Chooses the records of an undo log that a restart undoes, and asks where they are not the whole truth.  Blocking."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable, Iterator

from omcore.capture.nfs.network_mounts import NetworkMounts, kind_of, refresh
from omcore.capture.temp_files.home_search import place_of
from omcore.capture.temp_files.safe_files import Spot
from omcore.checkpoints.recovery.files import undo_progress
from omcore.checkpoints.recovery.files.open_files import writers
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, above, check_not_leased, listed, tail_of
from omcore.checkpoints.recovery.files.undo import log, unrecorded
from omcore.checkpoints.recovery.files.undo.log import Entry
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.host.linux import procfs
from omcore.shim.undo_log import records
from omcore.shim.undo_log.other_writers import BEAT_S, QUICK_BEAT_S
from omcore.shim.undo_log.records import ABSENT, Record

_SILENCE_NS = int((2 * BEAT_S + 1) * 1e9)  # a job may live this long after its last beat
_QUICK_SILENCE_NS = int(4 * QUICK_BEAT_S * 1e9)
_CACHE = "/__pycache__/"  # Python checks what it finds there


class UndoPlan:
    """What one restart undoes; raises OSError or `Refused`.  It is empty if there is no log on this node's disks."""

    def __init__(self, restart: Restart, saved: SavedFiles) -> None:
        self._restart, self._saved = restart, saved
        self.contents = log.read(saved.undo_log) if saved.undo_log else None
        self.directory = os.fsdecode(saved.undo_log.directory) if saved.undo_log else ""
        self.progress = undo_progress.read(self.directory) if self.contents else None
        self.entries: list[Entry] = []  # to be undone, the last one first
        self.touched: frozenset[str] = frozenset()  # the names that the log answers for
        self.spared: frozenset[str] = frozenset()  # what the user wants to keep, since others have changed it too
        self.doubt = ""  # says what the user must decide
        self.note = ""  # and what stays as it is after that
        if self.contents:
            self._plan(self.contents.entries)

    @property
    def is_complete(self) -> bool:
        """Whether the log has all that the job has done to its files."""
        return self.contents is not None and not self.contents.gap

    def _plan(self, entries: list[Entry]) -> None:
        self._check_progress()
        changes = list(self._without_open_files(one for one in entries if one.record.kind in records.CHANGES))
        stores = {one.record.store for one in changes}
        self.touched = frozenset(path for one in changes for path in one.record.paths)
        mounts = NetworkMounts()
        refresh(path for path in (*stores, *self.touched) if mounts.kind_at(path))
        stores = {store for store in stores if os.path.isdir(store) and os.lstat(store).st_uid == os.geteuid()}
        here = [one for one in changes if one.record.store in stores and self._may_touch(one.record)]
        elsewhere = [one.record.path for one in changes if one.record.store not in stores]
        waiting = [one for one in here if self.progress is None or one.position < self.progress]
        shared = self._shared(entries, here, stores)
        lost = self._lost(waiting) | {path: "is on another disk" for path in elsewhere if not place_of(path)}
        suspects = self._unrecorded(entries, stores)
        self._ask([path for path in shared if _CACHE not in path], lost, [one.record.path for one in suspects])
        self.spared = frozenset(() if self._restart.put_back else shared)
        waiting += suspects if self._restart.put_back else []
        left = _with_other_names(set(self.spared), waiting)
        self.entries = [one for one in reversed(waiting) if left.isdisjoint(one.record.paths)]

    def _unrecorded(self, entries: list[Entry], stores: set[str]) -> list[Entry]:
        """Return records for the names that the job may have made just before a power failure."""
        found = [] if self._restart.running else unrecorded.after(entries)
        here = (one for one in found if one.record.store in stores and self._may_touch(one.record))
        return [one for one in here if self.progress is None or one.position < self.progress]

    def _check_progress(self) -> None:
        if self.progress and self._saved.undo_log and self.progress[0] < self._saved.undo_log.segment:
            number = self.progress[0][1]
            text = f"An interrupted restart has already put its files back to before {self._restart.image}."
            raise Refused(text, f"Resume it from checkpoint {number} or an older one; see: omview checkpoints")

    def _may_touch(self, record: Record) -> bool:
        hidden = tuple(f"{path}/" for path in (*self._restart.hidden, *self._restart.private))
        return not any(f"{path}/".startswith(hidden) for path in record.paths)

    def _without_open_files(self, changes: Iterable[Entry]) -> Iterator[Entry]:
        """Leave out the content of files that the job had open, which the checkpoint itself brings back."""
        copied = {file.path for file in self._saved.files if file.content is not None and file.use == "writes"}
        logs = {file.path for file in self._saved.files if file.use == "appends"}
        for entry in changes:
            record = entry.record
            if record.kind in (records.REMOVED, records.RENAMED, records.SWAPPED):
                copied, logs = _apart_from(record, copied), _apart_from(record, logs)
            is_content = record.kind in (records.GROWN, records.WRITTEN, records.UNPROTECTED)
            if not ((is_content and record.path in copied) or (record.kind == records.GROWN and record.path in logs)):
                yield entry

    def _shared(self, entries: list[Entry], changes: list[Entry], stores: set[str]) -> list[str]:
        """Return the job's files that another program has changed as well."""
        history = _History(entries, {one.position for one in changes}, self._grown_logs())
        stirred = {record.store for _, record in entries if record.kind == records.STIRS}
        stores = stores | set(filter(os.path.isdir, stirred))
        beats = _last_beats(stores | {f"{self.directory}/{records.name_of(one.position[0])}" for one in entries[-1:]})
        is_settled = self.progress is None and not self._restart.running  # else our steps or the job change the files
        busy = {} if self._restart.running else writers(history.first)
        found = []
        for path, first in history.first.items():
            info = look(path)
            if (info is None and first.kind == records.MADE) or (info and stat.S_ISDIR(info.st_mode)):
                continue
            is_noticed = path in history.shared or path in busy
            if is_noticed or (is_settled and history.has_changed_since(path, info, beats)):
                found.append(path)
        return found

    def _grown_logs(self) -> list[str]:
        """Return the files that the job had open for appending, and that `file_plan.py` would cut back."""
        if self._restart.rested:
            return []
        logs = [file for file in self._saved.files if file.use == "appends" and not file.common]
        refresh(file.path for file in logs)
        grown = [file.path for file in logs if self._has_grown(file)]
        busy = {} if self._restart.running else writers(grown)
        return [path for path in grown if path not in busy]

    def _has_grown(self, file: Saved) -> bool:
        """A log that was rotated may be longer as well, but it is not cut back."""
        if not (info := look(file.path)) or not stat.S_ISREG(info.st_mode) or info.st_size <= file.size:
            return False
        try:
            if self._restart.running:
                check_not_leased(file.path)
            with open(file.path, "rb") as opened:
                return tail_of(opened.fileno(), file.size) == file.tail
        except OSError:
            return True

    def _lost(self, waiting: list[Entry]) -> dict[str, str]:
        """Return the files whose old content the log does not have, and why."""
        found = {}
        for _, record in waiting:
            if record.kind == records.UNPROTECTED:
                info = look(record.path)
                if info is None or (info.st_size, info.st_mtime_ns) != (record.size, record.mtime):
                    found[record.path] = record.other
            elif has_copy(record) and not os.path.lexists(record.other):
                found[record.path] = "has lost its copy"
        return found

    def _ask(self, shared: list[str], lost: dict[str, str], suspects: list[str]) -> None:
        restart, clauses = self._restart, []
        if shared:
            clauses.append(f"the job and another program have both changed {listed(shared)}")
        if lost:
            first, why = next(iter(lost.items()))
            more = f" and {len(lost) - 1} more" if len(lost) > 1 else ""
            clauses.append(f"{clean(first, 200)} {clean(why, 100)}, and the job has changed it{more}")
        if suspects:
            clauses.append(f"the job was lost amid making files, and it or another program has made {listed(suspects)}")
        if not clauses:
            return
        self.doubt = f"{'; '.join(clauses)} since {restart.image}"
        if left := [*lost, *(() if restart.put_back else (*shared, *suspects))]:
            self.note = f"Not put back: {listed(left)}."
        if restart.running or restart.as_is or not left:
            return
        text, keep = f"{self.doubt[0].upper()}{self.doubt[1:]}.", restart.with_option("--as-is")
        if lost:
            raise Refused(text, f"Put that back yourself, unless the job writes it again; then: {keep}")
        back = f"To set {'the changes of both' if shared else 'these'} aside: {restart.with_option('--put-back')}"
        raise Refused(text, f"{back}; or keep them, and the job may repeat its own: {keep}")


class _History:
    """What a log says about who has written each of the files that the job has changed."""

    def __init__(self, entries: list[Entry], changes: set[undo_progress.Position], logs: list[str]) -> None:
        """`logs` were open for appending when the log began."""
        self.first = {path: Record(records.GROWN, path) for path in logs}
        self.shared = _grown_between_segments(entries)
        self._last = dict(self.first)
        newest = entries[-1].position[0] if entries else None
        self._quick = {one.path for (segment, _), one in entries if one.kind == records.QUICK and segment == newest}
        for position, record in entries:
            if position in changes and record.kind != records.MODE:
                self._note_change(record)
            elif record.kind == records.SHARED and record.path in self.first:
                self.shared.add(record.path)
            elif record.kind in (records.RESTS, records.STIRS) and record.path in self._last:
                self._last[record.path] = record

    def _note_change(self, record: Record) -> None:
        last = self._last.get(record.path)
        if last and last.kind == records.RESTS and record.kind == records.GROWN and last.size != record.size:
            self.shared.add(record.path)  # between two segments
        if _moves_a_tree(record):
            self._last = {path: self._last[path] for path in _apart_from(record, set(self._last))}
        for path in record.paths:
            self.first.setdefault(path, record)
            self._last[path] = record

    def has_changed_since(self, path: str, info: os.stat_result | None, beats: dict[int, int]) -> bool:
        """Return whether a file has changed after the job's last change."""
        if (last := self._last.get(path)) is None:
            return False
        if info is None:
            was_there = last.kind in (records.GROWN, records.WRITTEN) or (last.kind == records.RESTS and last.size >= 0)
            return was_there and not place_of(path)
        if last.kind == records.RESTS:  # a power failure can lose the job's last writes, but makes no file newer
            size = info.st_size if stat.S_ISREG(info.st_mode) else 0
            return last.size == ABSENT or (info.st_mtime_ns > last.mtime and (size > 0 or last.size > 0))
        silence_ns = _QUICK_SILENCE_NS if path in self._quick else _SILENCE_NS
        return min(info.st_mtime_ns, info.st_ctime_ns) > beats.get(info.st_dev, 1 << 62) + silence_ns


def _grown_between_segments(entries: list[Entry]) -> set[str]:
    """Return the open logs that have changed while the job was frozen, as for a move."""
    found, paused = set(), dict[str, int]()
    for _, record in entries:
        if record.kind == records.PAUSES:
            paused[record.path] = record.size
        elif record.kind == records.STAYS:
            paused.clear()
        elif record.kind == records.STIRS and record.size not in (paused.pop(record.path, record.size), ABSENT):
            found.add(record.path)
    return found


def has_copy(record: Record) -> bool:
    """Return whether a record names a file in its store."""
    return record.kind in (records.WRITTEN, records.REMOVED) and stat.S_ISREG(record.mode)


def covers(touched: frozenset[str], path: str) -> bool:
    """Return whether a path is among the `touched` ones, or below one."""
    return bool(touched) and not touched.isdisjoint((path, *above(path)))


def _moves_a_tree(record: Record) -> bool:
    return record.kind == records.SWAPPED or (record.kind == records.RENAMED and stat.S_ISDIR(record.mode))


def _apart_from(record: Record, paths: set[str]) -> set[str]:
    if not _moves_a_tree(record):
        return paths.difference(record.paths)
    tops = tuple(f"{path}/" for path in record.paths)
    return {path for path in paths if not f"{path}/".startswith(tops)}


def _with_other_names(paths: set[str], changes: list[Entry]) -> set[str]:
    """Add the names from and to which these files were renamed: either all of that is undone, or none."""
    renames = [record.paths for _, record in changes if paths and len(record.paths) > 1]
    while more := {path for pair in renames if not paths.isdisjoint(pair) for path in pair} - paths:
        paths |= more
    return paths


def _last_beats(stores: set[str]) -> dict[int, int]:
    """Return for each file system until when the job may have been alive, by its clock."""
    found: dict[int, int] = {}
    mounts, boot_ns = procfs.mounts(), time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    for info in map(os.stat, stores):
        is_local = not kind_of(info.st_dev, mounts)  # a power failure may have lost the last beats there
        found[info.st_dev] = max(found.get(info.st_dev, 0), info.st_mtime_ns, boot_ns if is_local else 0)
    return found


def look(path: str) -> os.stat_result | None:
    """Return the status of a name, or None if it is missing or a symbolic link lies on the way to it."""
    try:
        with Spot(path, top="/") as spot:
            return spot.info()
    except FileNotFoundError, NotADirectoryError:
        return None
