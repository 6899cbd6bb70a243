"""The rule for closed files that no undo log answers for: name those nearby that have changed, and ask.  Blocking.

Nothing tells who has changed them.  So they are put back only with --put-back, and only from a whole copy.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Literal, NamedTuple

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.temp_files.home_search import place_of
from omcore.checkpoints.recovery.files.file_places import Places
from omcore.checkpoints.recovery.files.inodes import born_ns, entries, is_same_inode, stamp_of, untouched
from omcore.checkpoints.recovery.files.nearby import MOST_ENTRIES, MOST_NAMES, in_and_below, is_listed
from omcore.checkpoints.recovery.files.open_files import writers
from omcore.checkpoints.recovery.files.plan_types import Action, Restart, Step
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, above, digest_of, listed, open_unnoticed
from omcore.checkpoints.recovery.files.undo.plan import covers
from omcore.errors import Refused
from omcore.types import replace

How = Literal["been deleted", "been renamed", "grown", "been written", "been made"]
_HOWS: tuple[How, ...] = ("been deleted", "been renamed", "grown", "been written", "been made")
_SLACK_NS = 10**9  # the times of files come from a coarse clock
_PASSING = re.compile(
    r"/__pycache__(/|$)|/\.omview-(images-|undo)|/(link_remap\.\d+(\.[0-9a-f]{12})*|\.nfs[0-9a-f]{24})$"
)
"""Python's cache, omview's own files, and the names that CRIU and NFS give to a deleted file while it is open."""


class Change(NamedTuple):
    """What has happened to a closed file, and the steps that undo it; none if it cannot be undone."""

    path: str
    how: How
    steps: tuple[Step, ...] = ()


class NearbyFiles:
    """Plans for the closed files of one restart; methods raise OSError or `Refused`."""

    def __init__(self, restart: Restart, saved: SavedFiles, places: Places, planned: Sequence[Step]) -> None:
        self._restart = restart
        self._saved = saved
        self._places = places
        self._is_here = places.is_on_its_disk
        self._planned = {step.file.path for step in planned}
        stamps = {path: None for path, size in saved.sizes.items() if size != -1} | saved.names
        self._before = {
            path: Saved(path, "reads", saved.sizes.get(path) or 0, stamp=stamp) for path, stamp in stamps.items()
        }
        self._before |= {file.path: file for file in (*saved.closed, *saved.siblings, *saved.logs)}
        self.changed = ""  # after `plan`: says which files are in the way
        self.note = ""  # and what else is missing

    def plan(self, grown: Sequence[Saved]) -> list[Step]:
        """Return the steps.  `grown` are open inputs to which the job itself may have appended."""
        restart = self._restart
        gone = self._gone()
        # A reboot deletes these, and nothing is in their way.
        emptied = list(self._missing([file for file in gone if self._is_temporary(file.path)]))
        changes = [change for change in emptied if not change.steps]
        if not restart.recorded:
            self._check_other_disk()
            deleted = [file for file in gone if self._is_here(file.path) and not self._is_temporary(file.path)]
            changes += self._missing(deleted)
        if not (restart.recorded or restart.rested):
            changes += [_change(file, "grown", "replace", possible=file.copied) for file in grown]
            changes += self._written()
            changes += self._made({change.path for change in changes})
        changes = self._without_busy(changes)
        if not restart.rested:
            self._ask(changes)
        elif left := [change.path for change in changes if not (restart.put_back and change.steps)]:
            self.note = f"Deleted or renamed since it was saved: {listed(left)}."
        undone = changes if restart.put_back and not restart.running else ()
        return [step for change in (*emptied, *undone) for step in change.steps]

    def _ask(self, changes: Sequence[Change]) -> None:
        restart = self._restart
        self.changed = _describe(changes, restart.image)
        if restart.running or restart.as_is or not changes:
            return
        keep = restart.with_option("--as-is")
        text = f"{self.changed}, and omview has no record of who did that{restart.gap and f': {restart.gap}'}."
        if lacking := [change.path for change in changes if not change.steps]:
            both = replace(restart, put_back=True).with_option("--as-is")
            then = f"undo the rest: {both}" if len(lacking) < len(changes) else f"resume: {keep}"
            names = listed(lacking, os.path.dirname(lacking[0]))
            raise Refused(text, f"omview cannot undo that for {names}; do so if it matters, then {then}")
        if not restart.put_back:
            raise Refused(
                text, f"If the job did all that, undo it: {restart.with_option('--put-back')}; or keep it: {keep}"
            )

    def _gone(self) -> list[Saved]:
        """Return what is missing, parents first."""
        paths = filter(self._is_temporary, self._before) if self._restart.recorded else self._before
        missing = (path for path in sorted(paths) if not os.path.lexists(self._places.now(path)))
        return [self._before[path] for path in missing if self._counts(path) and path not in self._places.in_scratch]

    def _is_temporary(self, path: str) -> bool:
        """Return whether a path is the job's own in /tmp or the like."""
        if not place_of(path):
            return False
        if (own := self._saved.temporary) is None:  # an older file lists only what it took for the job's
            return self._before[path].copied or is_directory(self._before[path])
        return not own.isdisjoint((path, *above(path)))

    def _check_other_disk(self) -> None:
        """Refuse a directory that has the name of the job's, but lacks its files or has other versions of them."""
        if self._restart.as_is or self._restart.running:
            return
        foreign = (file for file in self._saved.logs if self._counts(file.path) and not self._is_here(file.path))
        if paths := [file.path for file in foreign if not (place_of(file.path) or _is_a_copy(file))]:
            text = f"The job ran on another disk, and this one lacks its {listed(paths)}."
            raise Refused(
                text, f"Copy that here; or, if the job does not need it: {self._restart.with_option('--as-is')}"
            )

    def _missing(self, gone: list[Saved]) -> Iterator[Change]:
        for file in gone:
            if os.path.lexists(self._places.now(file.path)):
                continue  # its directory is renamed back
            if source := self._places.find(file, self._can_rename):
                yield Change(file.path, "been renamed", (Step("rename", file, source, closed=True),))
            elif is_directory(file):
                yield _change(file, "been deleted", "make", possible=self._was_listed(file.path))
            else:
                yield _change(file, "been deleted", "create", possible=file.copied)

    def _was_listed(self, directory: str) -> bool:
        """Return whether the image has the names of all that was in a directory."""
        searched = self._saved.searched
        entered = not os.path.basename(directory).startswith(".") and not set(above(directory)).isdisjoint(searched)
        return (entered or directory in searched) and len(self._saved.names) < MOST_NAMES

    def _can_rename(self, file: Saved, found: str) -> bool:
        if found in self._before or file.stamp is None:
            return False
        return is_directory(file) or untouched(os.lstat(found), file.stamp, renamed=True)

    def _written(self) -> Iterator[Change]:
        for path, file in self._before.items():
            with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                info = os.lstat(now := self._places.now(path))
                if not self._differs(file, now, info) or path in self._places.in_scratch:
                    continue
                if self._is_here(path) and self._counts(path) and not self._was_open(now):
                    is_plain = stat.S_ISREG(info.st_mode)
                    grown = is_plain and info.st_size > file.size and is_same_inode(file, now)
                    yield _change(file, "grown" if grown else "been written", "replace", file.copied and is_plain)

    def _differs(self, file: Saved, now: str, info: os.stat_result) -> bool:
        if file.stamp is None:
            return not stat.S_ISDIR(info.st_mode) and info.st_mtime_ns >= self._restart.at_ns
        if (kind := stat.S_IFMT(info.st_mode)) != stat.S_IFMT(file.stamp.mode):
            return True
        if kind != stat.S_IFREG:
            return kind == stat.S_IFLNK and not is_same_inode(file, now)
        has_size = file.use == "writes" or file.size or self._saved.sizes.get(file.path) == 0
        if has_size and info.st_size != file.size:
            return True
        return not untouched(info, file.stamp, renamed=True) and not (file.digest and _has_digest(file, now))

    def _made(self, known: set[str]) -> Iterator[Change]:
        saved, restart, mounts = self._saved, self._restart, NetworkMounts()
        old = {*self._before, *saved.nodes, *saved.sockets, *(file.path for file in saved.opened)}
        for path in sorted({*islice(in_and_below("", saved.searched), 2 * MOST_NAMES), *saved.sizes} - old):
            with contextlib.suppress(OSError):
                info, born = os.lstat(path), born_ns(path)
                if restart.is_after_loss(born, bool(mounts.kind_at(path))):
                    continue
                is_new = saved.all_names or born >= restart.at_ns - _SLACK_NS
                is_written = not stat.S_ISDIR(info.st_mode) and info.st_mtime_ns >= restart.at_ns
                if (
                    not (is_new or is_written)
                    or not is_listed(path, info)
                    or not known.isdisjoint((path, *above(path)))
                ):
                    continue
                if self._is_here(path) and self._counts(path) and not self._was_open(path):
                    known.add(path)
                    file = Saved(path, "absent", stamp=stamp_of(path, info, True))
                    yield Change(path, "been made", self._removal(file)) if is_new else Change(path, "been written")

    def _removal(self, top: Saved) -> tuple[Step, ...]:
        """Return the steps that remove a new file or directory; none if something there cannot be set aside."""
        below = [entry.path for entry in entries([top.path], MOST_ENTRIES + 1)] if is_directory(top) else []
        if len(below) > MOST_ENTRIES:
            return ()
        steps = []
        for path in reversed((top.path, *below)):
            if self._places.is_renamed_back(path):
                continue
            info = os.lstat(path)
            is_plain = stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode)
            if not (is_plain and self._counts(path) and os.geteuid() in (0, info.st_uid)):
                return ()
            file = Saved(path, "absent", stamp=stamp_of(path, info, True))
            steps.append(Step("rmdir" if is_directory(file) else "remove", file, closed=True))
        return tuple(steps)

    def _without_busy(self, changes: list[Change]) -> list[Change]:
        """Leave out what another program has open, such as the file that `omview run` cuts back itself."""
        now = self._places.now
        paths = [{now(one.path), *(now(step.file.path) for step in one.steps)} for one in changes]
        busy = {} if self._restart.running else writers(path for its in paths for path in its)
        return [change for change, its in zip(changes, paths, strict=True) if its.isdisjoint(busy)]

    def _was_open(self, path: str) -> bool:
        """Return whether this is an output that the job has finished and renamed, as it will do again."""
        numbers = os.lstat(path).st_ino, born_ns(path)
        return any(file.stamp and (file.stamp.inode, file.stamp.born_ns) == numbers for file in self._saved.files)

    def _counts(self, path: str) -> bool:
        if _PASSING.search(path) or covers(self._restart.undone, path):
            return False
        return not (path in self._planned or self._places.is_renamed_back(path) or self._places.is_out_of_reach(path))


def is_directory(file: Saved) -> bool:
    """Return whether a recorded name was that of a directory."""
    return file.stamp is not None and stat.S_ISDIR(file.stamp.mode)


def _is_a_copy(file: Saved) -> bool:
    """Return whether a file's namesake on another disk has its size and, if that is known, its content."""
    is_alike = os.path.isfile(file.path) and os.path.getsize(file.path) == file.size
    return is_alike and (not file.digest or _has_digest(file, file.path))


def _has_digest(file: Saved, path: str) -> bool:
    with open_unnoticed(path) as found:
        return digest_of(found.fileno(), file.size) == file.digest


def _change(file: Saved, how: How, action: Action, possible: bool = True) -> Change:
    return Change(file.path, how, (Step(action, file, closed=True),) if possible else ())


def _describe(changes: Sequence[Change], image: str) -> str:
    """Say which closed files have changed and how, briefly enough to leave room for a hint."""
    clauses, directory = [], ""
    for how in _HOWS:
        if paths := [change.path for change in changes if change.how == how]:
            clauses.append(f"{listed(paths, directory)} {'have' if paths[1:] else 'has'} {how}")
            directory = directory or os.path.dirname(paths[0])
    return f"{' and '.join(clauses)} since {image}" if clauses else ""
