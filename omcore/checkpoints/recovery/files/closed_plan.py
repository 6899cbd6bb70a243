"""Decides what becomes of the files that a job did not have open at its image, and that have changed.  Blocking.

Another program may have made any of these changes, so they are rolled back only with --put-back.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from omcore.capture.temp_files.files import place_of
from omcore.checkpoints.recovery.files import closed_changes
from omcore.checkpoints.recovery.files.closed_logs import MOST_ENTRIES, MOST_NAMES
from omcore.checkpoints.recovery.files.closed_names import Names, is_directory
from omcore.checkpoints.recovery.files.file_places import Places
from omcore.checkpoints.recovery.files.inodes import born_ns, entries, stamp_of, untouched
from omcore.checkpoints.recovery.files.open_files import writers
from omcore.checkpoints.recovery.files.plan_types import Action, Restart, Step
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, above
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.types import replace

How = Literal["been deleted", "been renamed", "grown", "been written", "been made"]
_RISKS: dict[How, str] = {
    "been deleted": "still need what is gone",
    "been renamed": "still need the old name",
    "grown": "append the same lines again",
    "been written": "make the same change twice",
    "been made": "take that work as done, or add to it",
}


class Change(NamedTuple):
    """What has happened to a closed file, and the steps that undo it; none if it cannot be undone."""

    path: str
    how: How
    steps: tuple[Step, ...] = ()


class ClosedFiles:
    """Plans for the closed files of one restart; methods raise OSError or `Refused`."""

    def __init__(self, restart: Restart, saved: SavedFiles, places: Places, planned: Sequence[Step]) -> None:
        self._restart = restart
        self._saved = saved
        self._places = places
        self._is_here = places.is_on_its_disk
        self._planned = {step.file.path for step in planned}
        self._names = Names(saved, restart.images, self._counts)
        self.changed = ""  # after `plan`: says which files are in the way
        self.note = ""  # and what else is missing

    def plan(self, grown: Sequence[Saved]) -> list[Step]:
        """Return the steps.  `grown` are open inputs to which the job itself may have appended."""
        restart, places = self._restart, self._places
        gone = [file for file in self._names.gone(places.now) if file.path not in places.in_scratch]
        if not (restart.as_is or restart.running):
            self._check_other_disk(gone)
        changes = list(self._missing([file for file in gone if self._is_here(file.path) or place_of(file.path)]))
        if not restart.rested:
            changes += [_change(file, "grown", "cut") for file in grown]
            changes += self._written()
            changes += self._made({change.path for change in changes})
        changes = self._without_busy(changes)
        # A reboot deletes these, and nothing is in their way.
        certain = [one for one in changes if one.how == "been deleted" and one.steps and place_of(one.path)]
        settled = {change.path for change in certain}
        self._ask([change for change in changes if change.path not in settled])
        return [step for change in (changes if restart.put_back else certain) for step in change.steps]

    def _ask(self, changes: Sequence[Change]) -> None:
        restart = self._restart
        self.changed = _describe(changes, restart.image)
        if restart.running or restart.as_is or not changes:
            return
        keep = restart.with_option("--as-is")
        text = f"{self.changed}, and the job may {_risk(changes)}."
        if lacking := [change.path for change in changes if not change.steps]:
            both = replace(restart, put_back=True).with_option("--as-is")
            then = f"undo the rest: {both}" if len(lacking) < len(changes) else f"resume: {keep}"
            names = _list(lacking, os.path.dirname(lacking[0]))
            raise Refused(text, f"omview cannot undo that for {names}; do so if it matters, then {then}")
        if not restart.put_back:
            back = f"If the job did all that, undo it: {restart.with_option('--put-back')}"
            if restart.rested:
                back = f"To undo that: {restart.with_option('--put-back')}"
            raise Refused(text, f"{back}; or keep it: {keep}")

    def _check_other_disk(self, gone: Sequence[Saved]) -> None:
        """Refuse a directory that has the name of the job's, but lacks its files or has other versions of them."""
        missing = [file for file in gone if not (self._is_here(file.path) or place_of(file.path))]
        logs = (file for file in self._saved.logs if self._counts(file.path) and not self._is_here(file.path))
        stale = [file for file in logs if file.path not in self._places.in_scratch and closed_changes.differs(file)]
        if paths := [file.path for file in (*self._names.named(missing), *stale)]:
            text = f"The job ran on another disk, and this one lacks its {_list(paths)}."
            raise Refused(
                text, f"Copy that here; or, if the job does not need it: {self._restart.with_option('--as-is')}"
            )

    def _missing(self, gone: list[Saved]) -> Iterator[Change]:
        for file in self._own_work(gone) if self._restart.rested else gone:
            if os.path.lexists(self._places.now(file.path)):
                continue  # its directory is renamed back
            if source := self._places.find(file, self._can_rename):
                yield Change(file.path, "been renamed", (Step("rename", file, source, closed=True),))
            elif is_directory(file):
                yield _change(file, "been deleted", "make", possible=self._was_listed(file.path))
            else:
                yield _change(file, "been deleted", "create", possible=file.copied)

    def _own_work(self, gone: list[Saved]) -> list[Saved]:
        """Keep what the job has written or a reboot has deleted.  It would have lost the rest while running, too."""
        logs, named = set(self._saved.logs), self._names.named(gone)
        own = {file.path for file in named if file in logs or place_of(file.path)}
        own.update(*map(above, tuple(own)))
        if others := [file.path for file in named if file.path not in own]:
            self.note = f"Deleted or renamed since it was saved: {_list(others)}."
        return [file for file in gone if file.path in own]

    def _was_listed(self, directory: str) -> bool:
        """Return whether the image has the names of all that was in a directory."""
        searched = self._saved.searched
        entered = not os.path.basename(directory).startswith(".") and not set(above(directory)).isdisjoint(searched)
        return (entered or directory in searched) and len(self._saved.names) < MOST_NAMES

    def _can_rename(self, file: Saved, found: str) -> bool:
        if found in self._names.before or file.stamp is None:
            return False
        return is_directory(file) or untouched(os.lstat(found), file.stamp, renamed=True)

    def _written(self) -> Iterator[Change]:
        restart, seen = self._restart, set()
        for file in self._saved.logs:
            if not (self._is_here(file.path) and self._counts(file.path)):
                continue
            now = self._places.now(file.path)
            if closed_changes.was_appended_to(file, now):
                yield _change(file, "grown", "cut")
            elif closed_changes.was_read_and_rewritten(file, now) or closed_changes.is_another(file, now):
                yield _change(file, "been written", "replace", possible=file.copied)
        for file in self._names.of_another_kind():
            if self._is_here(file.path) and file.path not in self._places.in_scratch:
                yield Change(file.path, "been written")
        for file in self._names.exchanged():
            if self._is_here(file.path) and not self._was_open(file.path):
                seen.add(file.path)
                yield _change(file, "been written", "replace", possible=file.copied)
        for file in closed_changes.first_appended(self._saved, Path(restart.images)) if restart.images else ():
            if file.path not in seen and self._is_here(file.path) and self._counts(file.path):
                yield _change(file, "grown", "cut")

    def _made(self, known: set[str]) -> Iterator[Change]:
        for file in self._names.made(self._restart.at_ns, self._restart.lost_ns):
            covered = not known.isdisjoint((file.path, *above(file.path)))
            if self._is_here(file.path) and not covered and not self._was_open(file.path):
                known.add(file.path)
                yield Change(file.path, "been made", self._removal(file))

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
            if not (self._counts(path) and (stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode))):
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
        return not (path in self._planned or self._places.is_renamed_back(path) or self._places.is_out_of_reach(path))


def _change(file: Saved, how: How, action: Action, possible: bool = True) -> Change:
    return Change(file.path, how, (Step(action, file, closed=True),) if possible else ())


def _risk(changes: Sequence[Change]) -> str:
    return next(risk for how, risk in _RISKS.items() if any(change.how == how for change in changes))


def _describe(changes: Sequence[Change], image: str) -> str:
    """Say which closed files have changed and how, briefly enough to leave room for a hint."""
    clauses, directory = [], ""
    for how in _RISKS:
        if paths := [change.path for change in changes if change.how == how]:
            clauses.append(f"{_list(paths, directory)} {'have' if paths[1:] else 'has'} {how}")
            directory = directory or os.path.dirname(paths[0])
    return f"{' and '.join(clauses)} since {image}" if clauses else ""


def _list(paths: Sequence[str], directory: str = "") -> str:
    """Name a few paths relative to a directory.  Without one, the first is named in full and gives the directory."""
    names = [clean(os.path.relpath(path, directory or os.path.dirname(paths[0])), 100) for path in paths[:4]]
    if not directory:
        names[0] = clean(paths[0], 200)
    return ", ".join(names) + (f" and {len(paths) - 4} more" if paths[4:] else "")
