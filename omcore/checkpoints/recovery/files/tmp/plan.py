"""Decides which of this node's temporary files give way to those of an image.  It changes nothing.

Linux does not record who wrote a file.  A file is the job's if the job had it open, has written it in a /tmp of its own
or under the trap, has made its private directory, or left it here just so.  A change is another program's if the job
has not run since, or if its undo log lacks it.  About other files that differ, the user decides.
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

from omcore.capture import criu_images
from omcore.capture.temp_files import image
from omcore.capture.temp_files.file_state import FileState, checksum, open_quietly, pieces
from omcore.capture.temp_files.home_search import PLACES, TempFile, listing, place_of, used_by
from omcore.capture.temp_files.safe_files import Spot
from omcore.checkpoints.recovery.files.inodes import born_ns
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import SavedFiles
from omcore.common.text import clean
from omcore.errors import ImageRefused, Refused
from omcore.host.linux import procfs
from omcore.shim.lifecycle.recording import ENTRY
from omcore.types import replace

Verdict = Literal["job", "doubt", "told", "others"]
"""Whose a differing file is.  "told": another program's, but the job may meet it."""
_SLACK_NS = 20_000_000  # a file's time may lag the clock by this much
_CLEANED_NS = 7 * 86_400 * 10**9  # from this age on, the system may have deleted a file because the job took so long


class Plan(msgspec.Struct):
    """What happens to the temporary files; each list has a directory before what is in it."""

    aside: list[str] = []
    put: list[str] = []  # get their saved state
    same: list[str] = []  # have it already, or are directories that stay as they are
    left: list[str] = []  # differ and stay, although the job may meet them
    revived: list[str] = []  # among `put`: somebody has deleted them since, and they may be another program's

    @property
    def note(self) -> str:
        """What the user should know before the job runs."""
        aside = f"Not as the job saved it, and to be set aside: {some_paths(self.aside)}." if self.aside else ""
        return f"{aside} {self.warning}".strip()

    @property
    def warning(self) -> str:
        """The part of the note that is still true afterwards."""
        lists = {"Deleted since, and put back": self.revived, "Changed since, and left as it is": self.left}
        return " ".join(f"{what}: {some_paths(paths)}." for what, paths in lists.items() if paths)


def some_paths(paths: Sequence[str]) -> str:
    """Format the first few of these paths for a message."""
    return ", ".join(clean(path, 120) for path in paths[:3]) + (f" and {len(paths) - 3} more" if paths[3:] else "")


def way_to(path: str) -> list[str]:
    """Return a scratch path and the directories above it, from the top down, without /tmp itself."""
    place = place_of(path)
    names = path[len(place) + 1 :].split("/") if place not in ("", path) else []
    return ["/".join((place, *names[:count])) for count in range(1, len(names) + 1)]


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

    def _is_stale(self, path: str, here: FileState) -> bool:
        """Return whether a local file is just as the job had it at an earlier time."""
        return any(map(here.same_writing, self.earlier.get(path, ())))

    def _ran_here(self, path: str) -> bool:
        """Return whether the image was taken in this very place.  Containers on one machine each have a /tmp."""
        restart = self.restart
        rebooted = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME) > restart.at_ns
        # A checkpoint at home has no entries, and does not identify its places.
        return restart.same_node and (place_of(path) in restart.same_places or rebooted or not self.entries)

    def _is_in_same_place(self, path: str) -> bool:
        return place_of(path) in self.restart.same_places

    def may_be_theirs(self, path: str) -> bool:
        """Return whether a path is in the very /tmp of the save, and the job is not on record for it."""
        return self._is_in_same_place(path) and path not in self._known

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
    def _known(self) -> set[str]:
        """The paths that the job is on record for, and the directories above them."""
        images = os.open(self.restart.images, os.O_RDONLY | os.O_DIRECTORY)
        try:
            recorded = ENTRY.read(criu_images.read_relay(images))
        finally:
            os.close(images)
        trapped = recorded.temporary if recorded else []
        used = (path for path, entry in self.entries.items() if entry.used)
        return {way for path in (*used, *trapped, *self._saved.sockets, *self._written) for way in way_to(path)}

    @functools.cached_property
    def _busy(self) -> set[str]:
        return used_by(procfs.pids())

    @functools.cached_property
    def _leased(self) -> set[str]:
        return procfs.leased()

    @functools.cached_property
    def _passed(self) -> set[str]:
        """The directories that the image has only as the way to one below, which may hold those of many jobs."""
        with_files = {os.path.dirname(path) for path in self.entries if not self._was_directory(path)}
        return {os.path.dirname(path) for path in self.entries} - with_files

    @functools.cached_property
    def _versions(self) -> set[tuple[str, int, int]]:
        return {(os.path.basename(path), entry.size, entry.mtime) for path, entry in self.entries.items()}

    def _was_directory(self, path: str) -> bool:
        return path in self.entries and stat.S_ISDIR(self.entries[path].mode)

    def _in_own_directory(self, path: str) -> bool:
        return any(map(self._has_made, way_to(path)))

    def _has_made(self, path: str) -> bool:
        """Return whether this is a private directory that the job is on record for, and is younger than the job.

        Several jobs may `mkdir -p` one name.  Mode 700, as `mktemp -d` gives it, shows that nobody else is expected.
        """
        if path not in self._made:
            private = self._was_directory(path) and not self.entries[path].mode & 0o077 and not _is_per_user(path)
            older = private and 0 < born_ns(path) < self.restart.began_ns - _SLACK_NS
            self._made[path] = private and not older and path in self._known
        return self._made[path]

    def _is_near(self, path: str) -> bool:
        """Return whether the job may meet a path by listing a directory of the image."""
        return any(self._was_directory(one) and one not in self._passed for one in way_to(path)[:-1])

    def _is_in_their_tree(self, path: str) -> bool:
        """Return whether a path is in a tree in which another program works, and for which the job has no record."""
        return (top := way_to(path)[0]) in self._busy_tops and top not in self._known

    @functools.cached_property
    def _busy_tops(self) -> set[str]:
        return {top for path in self._busy for top in way_to(path)[:1]}

    def _is_recorded(self, path: str) -> bool:
        """Return whether the job's undo log has answered for a path, so that what still differs is others' work."""
        return self.restart.recorded and (self._ran_here(path) or not self.restart.from_save)

    def _judge(self, path: str, here: FileState, info: os.stat_result) -> Verdict:
        """Decide about a local file that the image lacks, or has otherwise."""
        restart, entry = self.restart, self.entries.get(path)
        if entry and entry.used:
            return "job"
        if path in self._busy:
            return "others"
        # Renaming a directory does not change the ctime of what is in it.
        known = entry or (os.path.basename(path), here.size, here.mtime) in self._versions
        left_out = not known and self._ran_here(path) and info.st_ctime_ns < restart.at_ns - _SLACK_NS
        # An earlier save has other programs' files too, so an old state is no proof where the job cannot have left it.
        is_cleared = self._is_in_same_place(path) and (left_out or restart.rested or restart.recorded)
        if self._is_stale(path, here) and not is_cleared:
            return "job"
        if left_out:
            return "others"  # it was there at the freeze
        own = self._in_own_directory(path)
        if not (own or entry or self._is_near(path)):
            return "others"
        by_others = restart.rested and here.mtime >= restart.at_ns - _SLACK_NS
        if by_others and (not entry or (self._ran_here(path) and _has_only_grown(entry, here))):
            return "told"
        if own or path in self._written:
            return "job"
        if self._is_recorded(path) or self._is_in_their_tree(path) or (restart.rested and self.may_be_theirs(path)):
            return "told"
        if self._is_watched(path) and not (restart.rested or entry) and here.mtime >= restart.at_ns - _SLACK_NS:
            return "others"
        return "doubt"

    def _is_watched(self, path: str) -> bool:
        """Return whether the rules for closed files near the job's working directory apply, and judge new files."""
        return self._ran_here(path) and not set(self._saved.searched).isdisjoint(way_to(path))

    # -- the plan

    def plan(self) -> Plan:
        """Compare the image with the files as they are now."""
        plan, missing, differing = Plan(), list[str](), dict[str, tuple[FileState, os.stat_result]]()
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
        self._decide({path: self._judge(path, *found) for path, found in differing.items()}, plan)
        there = {*plan.same, *plan.put}
        for path in missing:
            if self._stays_deleted(path):
                plan.left.append(path)
            elif (parent := os.path.dirname(path)) in there or parent not in self.entries:
                plan.put.append(path)
                there.add(path)
                if self.may_be_theirs(path):
                    plan.revived.append(path)
        return plan

    def _stays_deleted(self, path: str) -> bool:
        """Return whether a missing file of the image is left so: it may be another program's lock or finished work."""
        restart = self.restart
        if not self._is_in_same_place(path):
            return False
        # A stopped program would not get it back either.
        has_paused = restart.suspended and restart.rested and not restart.put_back
        is_young = time.time_ns() - self.entries[path].mtime < _CLEANED_NS
        was_chosen = is_young and place_of(path) in self._unemptied
        return self._is_in_their_tree(path) or (has_paused and was_chosen and way_to(path)[0] not in self._known)

    @functools.cached_property
    def _unemptied(self) -> set[str]:
        """The places that still have one of the user's files from before the image, which `rm -r *` would not leave."""
        before_ns = self.restart.at_ns
        own = (path for place in self.shared for path, info in listing(place) if info.st_uid == os.geteuid())
        visible = (path for path in own if not os.path.basename(path).startswith((".", "omview-")))
        return {place_of(path) for path in visible if 0 < born_ns(path) < before_ns}

    def _gets_metadata(self, entry: TempFile, here: FileState) -> bool:
        stale = any(map(here.same, self.earlier.get(entry.path, ())))
        return entry.used or stale or self._in_own_directory(entry.path)

    def _unlisted(self) -> Iterator[str]:
        """Yield the local names that the image lacks, below the directories that it has."""
        waiting = list(filter(os.path.isdir, self.entries.keys() | self.earlier))
        while waiting:
            for path, info in listing(waiting.pop()):
                if (
                    path in self.entries
                    or path in self.earlier
                    or info.st_uid != os.geteuid()
                    or not self._may_touch(path)
                ):
                    continue
                if self._in_own_directory(path) or self._is_near(path):
                    yield path
                    waiting += [path] if stat.S_ISDIR(info.st_mode) else []

    def _look(self, path: str) -> tuple[FileState, os.stat_result] | None:
        entry = self.entries.get(path)
        sizes = {one.size for one in (entry, *self.earlier.get(path, ())) if one}
        try:
            with Spot(path) as spot, spot.open() as handle:
                info = handle.info
                read = info.st_size in sizes and procfs.lock_name(info.st_dev, info.st_ino) not in self._leased
                return handle.state(read), info
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return None

    def _check_foreign(self, path: str, here: FileState, plan: Plan) -> None:
        """Refuse if another user has a name that the job may need: after a reboot, anybody can take it."""
        if (entry := self.entries.get(path)) is None:
            return
        if entry.uid != os.geteuid() != 0 and here.same_content(entry.state()):
            plan.same.append(path)  # it was another user's before, whose number a pod does not see
        elif path in self._known or not self.restart.as_is:
            text = f"{clean(path, 200)} belongs to another user than at {self.restart.image}."
            accept = f"; or, if the job does not use it: {self.restart.with_option('--as-is')}"
            raise Refused(text, self.restart.after("Have it moved away") + ("" if path in self._known else accept))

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


def _has_only_grown(entry: TempFile, here: FileState) -> bool:
    if here.kind != stat.S_IFREG or here.size <= entry.size:
        return False
    with contextlib.suppress(OSError), open(open_quietly(entry.path, os.O_NOFOLLOW), "rb") as file:
        return checksum(entry.size, [pieces(file.fileno(), 0, entry.size)]) == entry.checksum
    return False
