"""Decides which of this node's temporary files give way to those of an image.  It changes nothing.

Linux does not record who wrote a file.  A file is the job's if it is in a directory that the job has made, if the job
knows its whole path, or if it is exactly what the job left here earlier.  Where the signs are weaker, the user decides.
"""

from __future__ import annotations

import contextlib
import functools
import os
import pwd
import re
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from omcore.capture.temp_files import image
from omcore.capture.temp_files.file_state import State, checksum, open_quietly, pieces
from omcore.capture.temp_files.home_search import PLACES, TempFile, listing, place_of, used_by
from omcore.capture.temp_files.safe_files import Spot
from omcore.checkpoints.recovery.files.inodes import born_ns
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import SavedFiles
from omcore.checkpoints.recovery.files.tmp.names import Names, occurring, sources_of, way_to
from omcore.common.text import clean
from omcore.errors import ImageRefused, Refused
from omcore.host.linux import procfs
from omcore.types import replace

Verdict = Literal["job", "doubt", "told", "others"]
"""Whose a differing file is.  "told": another program's, but the job may meet it."""
_SLACK_NS = 20_000_000  # a file's time may lag the clock by this much


class Plan(msgspec.Struct):
    """What happens to the temporary files; each list has a directory before what is in it."""

    aside: list[str] = []
    put: list[str] = []  # get their saved state
    same: list[str] = []  # have it already, or are directories that stay as they are
    left: list[str] = []  # differ and stay, although the job may meet them

    @property
    def note(self) -> str:
        """What the user should know before the job runs."""
        aside = f"Not as the job saved it, and to be set aside: {some_paths(self.aside)}." if self.aside else ""
        return f"{aside} {self.warning}".strip()

    @property
    def warning(self) -> str:
        """The part of the note that is still true afterwards."""
        return f"Changed since, and left as it is: {some_paths(self.left)}." if self.left else ""


def some_paths(paths: Sequence[str]) -> str:
    """Format the first few of these paths for a message."""
    return ", ".join(clean(path, 120) for path in paths[:3]) + (f" and {len(paths) - 3} more" if paths[3:] else "")


class TmpPlanner:
    """Plans for the scratch directories that the job will share with this node; raises OSError or `OmError`."""

    def __init__(self, restart: Restart, saved: SavedFiles) -> None:
        self.restart, self._saved = restart, saved
        self.image = Path(restart.images, image.FILE)
        unpacked = restart.images and self.image.exists()
        self.shared = [place for place in PLACES if unpacked and place not in restart.private]
        self._hidden = tuple(os.path.realpath(path) + "/" for path in restart.hidden)
        self.entries: dict[str, TempFile] = {}
        self.earlier: image.History = {}
        self._written: set[str] = set()  # in a guest's own /tmp, where nobody else writes
        self._made: dict[str, bool] = {}
        if self.shared:
            self._read()
        # Where the job ran last, open files keep their inodes, and the rules for open files apply.
        self._opened = {
            file.path
            for file in saved.opened
            if file.path not in self.entries
            or (self._ran_here(file.path) and os.path.lexists(file.path))
            or (file.use == "reads" and self._has_grown(file.path))
        }

    def _read(self) -> None:
        with open(self.image, "rb") as file:
            try:
                entries, history, earlier = image.read_with_earlier(file.fileno())
            except (ValueError, LookupError, TypeError) as error:
                raise ImageRefused("The list of its files in /tmp is damaged.", "Use another image.") from error
        found = self.entries = {entry.path: entry for entry in entries if self._may_touch(entry.path)}
        for path in earlier | history:
            self.earlier[path] = [*earlier.get(path, ()), *filter(None, history.get(path, ()))]
        self._written |= {
            path for path in found.keys() & history if not found[path].state().same_writing(history[path][0])
        }

    def _has_grown(self, path: str) -> bool:
        found = self._look(path)
        return (
            found is not None and not self._is_stale(path, found[0]) and _has_only_grown(self.entries[path], found[0])
        )

    def _is_stale(self, path: str, here: State) -> bool:
        """Return whether a local file is just as the job had it at an earlier time."""
        return any(map(here.same_writing, self.earlier.get(path, ())))

    def _ran_here(self, path: str) -> bool:
        """Return whether the image was taken in this very place.  Containers on one machine each have a /tmp."""
        restart = self.restart
        rebooted = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME) > restart.at_ns
        # A checkpoint at home has no entries, and does not identify its places.
        return restart.same_node and (place_of(path) in restart.same_places or rebooted or not self.entries)

    def _may_touch(self, path: str) -> bool:
        return place_of(path) in self.shared and not (path + "/").startswith(self._hidden)

    @functools.cached_property
    def rest(self) -> SavedFiles:
        """The job's files without those that are put back here."""
        saved, ours = self._saved, self.entries.keys() - self._opened
        searched = tuple(path for path in saved.searched if not self._covers(path))
        names = {path: stamp for path, stamp in saved.names.items() if not self._covers(path)}
        return replace(
            saved,
            names=names,
            all_names=saved.all_names and (len(names) == len(saved.names) or not any(map(place_of, searched))),
            sizes={path: size for path, size in saved.sizes.items() if not self._covers(path)},
            siblings=tuple(file for file in saved.siblings if not self._covers(file.path)),
            files=tuple(file for file in saved.files if file.path not in ours),
            inputs=saved.inputs and tuple(file for file in saved.inputs if file.path not in ours),
            closed=tuple(file for file in saved.closed if not self._covers(file.path)),
            logs=tuple(file for file in saved.logs if not self._covers(file.path)),
            searched=searched,
            sockets=tuple(path for path in saved.sockets if os.path.dirname(path) not in ours or os.path.lexists(path)),
        )

    def _covers(self, path: str) -> bool:
        """Return whether this planner answers for a closed file, so that the rules for other closed files need not."""
        if not self._may_touch(path):
            return False
        return self._in_own_directory(path) or (path in self.entries and not self._ran_here(path))

    # -- signs of whose a file is

    @functools.cached_property
    def _names(self) -> Names:
        used = [path for path, entry in self.entries.items() if entry.used]
        return Names(self._memory, (*used, *self._saved.sockets, *self._written))

    @property
    def _memory(self) -> list[Path]:
        return sources_of(Path(self.restart.images), self._saved.programs)

    @functools.cached_property
    def _busy(self) -> set[str]:
        return used_by(procfs.pids())

    @functools.cached_property
    def _leased(self) -> set[str]:
        return procfs.leased()

    @functools.cached_property
    def _passed(self) -> set[str]:
        """The directories that the job knows only as the way to one below, which may hold those of many jobs."""
        return {os.path.dirname(path) for path in self._names.paths if self._was_directory(path)}

    @functools.cached_property
    def _versions(self) -> set[tuple[str, int, int]]:
        return {(os.path.basename(path), entry.size, entry.mtime) for path, entry in self.entries.items()}

    def _was_directory(self, path: str) -> bool:
        return path in self.entries and stat.S_ISDIR(self.entries[path].mode)

    def _in_own_directory(self, path: str) -> bool:
        return any(map(self._has_made, way_to(path)))

    def _has_made(self, path: str) -> bool:
        """Return whether this is a private directory that the job knows, and is younger than the job.

        Several jobs may `mkdir -p` one name.  Mode 700, as `mktemp -d` gives it, shows that nobody else is expected.
        """
        if path not in self._made:
            private = self._was_directory(path) and not self.entries[path].mode & 0o077 and not _is_per_user(path)
            older = private and 0 < born_ns(path) < self.restart.began_ns - _SLACK_NS
            self._made[path] = private and not older and path in self._names.paths
        return self._made[path]

    def _is_near(self, path: str) -> bool:
        """Return whether the job may meet a path through a pattern, or by listing a directory that it knows."""
        known = [one for one in way_to(path)[:-1] if one in self._names.paths and self._was_directory(one)]
        return self._names.may_make(path) or any(one not in self._passed for one in known)

    def _judge(self, path: str, here: State, info: os.stat_result, named: bool) -> Verdict:
        """Decide about a local file that the image lacks, or has otherwise.  `named`: its top's name is in memory."""
        restart, entry = self.restart, self.entries.get(path)
        if entry and entry.used:
            return "job"
        if path in self._busy:
            return "others"
        if self._is_stale(path, here):
            return "job"
        # Renaming a directory does not change the ctime of what is in it.
        known = entry or (os.path.basename(path), here.size, here.mtime) in self._versions
        if not known and self._ran_here(path) and info.st_ctime_ns < restart.at_ns - _SLACK_NS:
            return "others"  # it was there at the freeze, and was left out
        own = self._in_own_directory(path)
        if not (own or named or self._is_near(path)):
            return "others"
        by_others = restart.rested and here.mtime >= restart.at_ns - _SLACK_NS
        if by_others and (not entry or (self._ran_here(path) and _has_only_grown(entry, here))):
            return "told"
        if own or path in self._written:
            return "job"
        if self._is_watched(path) and not restart.rested:
            return "doubt" if entry or here.mtime < restart.at_ns - _SLACK_NS else "others"
        if entry and entry.mtime >= restart.began_ns - _SLACK_NS and path in self._names.paths:
            return "job"
        return "told" if by_others else "doubt"

    def _is_watched(self, path: str) -> bool:
        """Return whether the rules for closed files near the job's working directory apply, and judge new files."""
        return self._ran_here(path) and not set(self._saved.searched).isdisjoint(way_to(path))

    # -- the plan

    def plan(self) -> Plan:
        """Compare the image with the files as they are now."""
        plan, missing, differing = Plan(), list[str](), dict[str, tuple[State, os.stat_result]]()
        for path in sorted({*self.entries, *self.earlier, *self._unlisted()}):
            entry = self.entries.get(path)
            if path in self._opened or not self._may_touch(path):
                continue
            if (found := self._look(path)) is None:
                missing += [path] if entry else []
            elif found[1].st_uid not in (os.geteuid(), entry.uid if entry else -1):
                self._check_foreign(path, found[0], plan)
            elif entry and found[0].same_content(was := entry.state()):
                altered = not found[0].same(was)
                (plan.put if altered and self._gets_metadata(entry, found[0]) else plan.same).append(path)
            else:
                differing[path] = found
        named = self._named([*(path for path in differing if path in self.entries), *filter(self._deleted, missing)])
        self._decide({path: self._judge(path, *found, path in named) for path, found in differing.items()}, plan)
        there = {*plan.same, *plan.put}
        for path in missing:
            wanted = not self._deleted(path) or path in named or self._is_near(path) or self._in_own_directory(path)
            if wanted and ((parent := os.path.dirname(path)) in there or parent not in self.entries):
                plan.put.append(path)
                there.add(path)
        return plan

    def _deleted(self, path: str) -> bool:
        """Return whether a missing file must have been deleted by a program, since no reboot has emptied its place."""
        return place_of(path) in self.restart.same_places

    def _named(self, paths: list[str]) -> set[str]:
        """Return the paths whose top name alone is in the job's memory, as after `$TMPDIR/state` or `shm_open`."""
        tops = {path: os.path.basename(top) for path in paths if (top := way_to(path)[0]) not in self._names.paths}
        found = occurring(sorted(set(tops.values())), self._memory) if tops else set()
        return {path for path, name in tops.items() if name in found}

    def _gets_metadata(self, entry: TempFile, here: State) -> bool:
        stale = any(map(here.same, self.earlier.get(entry.path, ())))
        return entry.used or stale or self._in_own_directory(entry.path)

    def _unlisted(self) -> Iterator[str]:
        """Yield the local names that the image lacks, beside and below those that it has."""
        waiting = [*self.shared, *filter(os.path.isdir, self.entries)]
        while waiting:
            directory = waiting.pop()
            for path, info in listing(directory):
                old = directory in PLACES and self._was_left_out(path, info)
                if path in self.entries or old or info.st_uid != os.geteuid() or not self._may_touch(path):
                    continue
                if path in self.earlier or self._in_own_directory(path) or self._is_near(path):
                    yield path
                    waiting += [path] if stat.S_ISDIR(info.st_mode) else []

    def _was_left_out(self, path: str, info: os.stat_result) -> bool:
        """Return whether a name at the top is too old to be the job's later work, or is among its other files."""
        restart = self.restart
        since = restart.at_ns if self._ran_here(path) else restart.began_ns
        older = (born_ns(path) or info.st_ctime_ns) < since - _SLACK_NS
        return path not in self.earlier and (older or path in self._other_tops)

    @functools.cached_property
    def _other_tops(self) -> set[str]:
        saved = self._saved
        files = (file.path for file in (*saved.opened, *saved.closed, *saved.logs, *saved.siblings))
        paths = (*files, *saved.names, *saved.nodes, *saved.directories, *saved.sockets)
        return {top for path in paths for top in way_to(path)[:1]}

    def _look(self, path: str) -> tuple[State, os.stat_result] | None:
        entry = self.entries.get(path)
        sizes = {one.size for one in (entry, *self.earlier.get(path, ())) if one}
        try:
            with Spot(path) as spot, spot.open() as handle:
                info = handle.info
                read = info.st_size in sizes and procfs.lock_name(info.st_dev, info.st_ino) not in self._leased
                return handle.state(read), info
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return None

    def _check_foreign(self, path: str, here: State, plan: Plan) -> None:
        """Refuse if another user has a name that the job needs: after a reboot, anybody can take it."""
        if (entry := self.entries.get(path)) is None:
            return
        if entry.uid != os.geteuid() != 0 and here.same_content(entry.state()):
            plan.same.append(path)  # it was another user's before, whose number a pod does not see
        elif path in self._names.paths:
            text = f"{clean(path, 200)} belongs to another user than at {self.restart.image}."
            raise Refused(text, self.restart.after("Have it moved away"))

    def _decide(self, verdicts: dict[str, Verdict], plan: Plan) -> None:
        restart = self.restart
        doubts = [path for path, verdict in verdicts.items() if verdict == "doubt"]
        if doubts and not (restart.put_back or restart.as_is):
            text = f"{some_paths(doubts)}: not as the job saved it, and another program may have written there."
            back = f"If nothing else did, set it aside: {restart.with_option('--put-back')}"
            raise Refused(text, f"{back}; or keep it: {restart.with_option('--as-is')}")
        for path, verdict in verdicts.items():
            if verdict == "job" or (verdict == "doubt" and restart.put_back):
                if path in self._busy:
                    text = f"Another program uses {clean(path, 200)}, which is not the file that the job had open."
                    raise Refused(text, restart.after("End that program"))
                plan.aside.append(path)
                plan.put += [path] if path in self.entries else []
            elif verdict != "others":
                plan.left.append(path)


def _is_per_user(path: str) -> bool:
    """Return whether a directory is named after the user, as those are that all of a user's programs share."""
    words = {str(os.geteuid())}
    with contextlib.suppress(KeyError):
        words.add(pwd.getpwuid(os.geteuid()).pw_name)
    return any(re.fullmatch(rf"(.*[-_.])?{re.escape(word)}", os.path.basename(path)) for word in words)


def _has_only_grown(entry: TempFile, here: State) -> bool:
    if here.kind != stat.S_IFREG or here.size <= entry.size:
        return False
    with contextlib.suppress(PermissionError), open(open_quietly(entry.path, os.O_NOFOLLOW), "rb") as file:
        return checksum(entry.size, [pieces(file.fileno(), 0, entry.size)]) == entry.checksum
    return False
