"""Finds the names near a job that have gone, come or changed their file since its image was taken.  Blocking.

Linux does not record who did that.  A false match costs the user a question, and a missed one may cost a result.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import stat
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from pathlib import Path

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.temp_files.files import PLACES
from omcore.checkpoints.recovery.files.closed_changes import is_another, is_another_kind
from omcore.checkpoints.recovery.files.closed_logs import MOST_NAMES, in_and_below, is_listed, on_known_ways
from omcore.checkpoints.recovery.files.inodes import born_ns, stamp_of
from omcore.checkpoints.recovery.files.names_in_memory import mentioned, occurring
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, above

_SLACK_NS = 10**9  # the times of files come from a coarse clock
_SERVER_AHEAD_NS = 900 * 10**9  # a file server stamps files by its own clock
_CACHE = "__pycache__"  # Python makes it again, and checks what it finds there
_OF_A_DELETED_FILE = re.compile(r"/(link_remap\.\d+(\.[0-9a-f]{12})?|\.nfs[0-9a-f]{24})$")
"""CRIU and NFS give such a name to a deleted file while it is open.  An image holds those that its job needs."""


class Names:
    """Compares the names that an image lists with those on the disk."""

    def __init__(self, saved: SavedFiles, images: str, counts: Callable[[str], bool]) -> None:
        """Without `images`, only the job's logs are known.  `counts` leaves out paths that are not ours to judge."""
        self._saved = saved
        self._counts = counts
        self._sources = [*sorted(Path(images).rglob("pages-*.img")), *map(Path, saved.programs)] if images else []
        self._logs = {file.path for file in saved.logs}
        # An older image has only the sizes.
        stamps = {path: None for path, size in saved.sizes.items() if size != -1} | saved.names
        self.before = {
            path: Saved(path, "reads", saved.sizes.get(path) or 0, stamp=stamp) for path, stamp in stamps.items()
        }
        self.before |= {file.path: file for file in (*saved.closed, *saved.siblings, *saved.logs)}

    def gone(self, now: Callable[[str], str]) -> list[Saved]:
        """Return what is missing, parents first.  Its name need not be known, since a job can list a directory."""
        missing = self._near([file for path, file in sorted(self.before.items()) if not os.path.lexists(now(path))])
        unlisted = {file for file in missing if _is_private(file.path)}
        unlisted.difference_update(self.named(list(unlisted)))
        return [file for file in missing if file not in unlisted]

    def named(self, files: Sequence[Saved]) -> list[Saved]:
        """Return those of these files whose names, or patterns for them, the job knew."""
        known = mentioned([os.path.basename(file.path) for file in files], self._sources)
        return [file for file in files if file.path in self._logs or os.path.basename(file.path) in known]

    def exchanged(self) -> list[Saved]:
        """Return the files that the job knew by name, other than its logs, whose names now lead to other files."""
        others = [file for path, file in self.before.items() if path not in self._logs and is_another(file, path)]
        return self.named(self._near(others))

    def of_another_kind(self) -> list[Saved]:
        """Return the names that the job knew and that no copy can restore, such as a link that leads elsewhere now."""
        return self.named(self._near([file for path, file in self.before.items() if is_another_kind(file, path)]))

    def made(self, at_ns: int, lost_ns: int) -> list[Saved]:
        """Return what was made between these times and may be the job's work, with its present stamp."""
        new = self._near(list(self._new(at_ns, lost_ns))) if self._sources else []
        named = set(self.named(new))
        older = (Path(path) for path, file in self.before.items() if new and not is_directory(file))
        stems = {stem for path in older for stem in (path.name, path.stem)}
        guessed = (file for file in new if file not in named and self._writes_near(file.path))
        signs = {file: list(_signs(Path(file.path), stems)) for file in guessed}
        found = occurring([piece for every in signs.values() for sign in every for piece in sign], self._sources)
        return [
            file
            for file in new
            if file in named or self._is_in_its_directory(file.path) or any(map(found.issuperset, signs.get(file, ())))
        ]

    def _new(self, at_ns: int, lost_ns: int) -> Iterator[Saved]:
        saved, mounts = self._saved, NetworkMounts()
        known = {*self.before, *saved.nodes, *saved.sockets, *(file.path for file in saved.opened)}
        for path in sorted({*islice(in_and_below("", saved.searched), 2 * MOST_NAMES), *saved.sizes} - known):
            with contextlib.suppress(OSError):
                info = os.lstat(path)
                if born_ns(path) > lost_ns + (_SERVER_AHEAD_NS if mounts.kind_at(path) else 0):
                    continue
                recent = saved.all_names or (born_ns(path) or info.st_mtime_ns) >= at_ns - _SLACK_NS
                # An older image lists no names, and its release let users signal a job by an empty file.
                recent = recent and bool(info.st_size or saved.names or saved.all_names)
                if recent and info.st_uid == os.geteuid() and is_listed(path, info):
                    yield Saved(path, "absent", stamp=stamp_of(path, info, True))

    def _near(self, files: list[Saved]) -> list[Saved]:
        files = [file for file in files if _CACHE not in file.path.split("/") and self._counts(file.path)]
        files = [file for file in files if not _OF_A_DELETED_FILE.search(file.path)]
        known = set(on_known_ways(self._sources, files, self._saved.searched, ())) if self._sources else set()
        return [file for file in files if file in known or file.path in self._logs]

    @functools.cached_property
    def _workplaces(self) -> set[str]:
        held = {path for path, node in self._saved.nodes.items() if node.held}
        return held | {os.path.dirname(file.path) for file in self._saved.files}

    def _writes_near(self, path: str) -> bool:
        """Return False for a directory from which the job only reads, such as that of its script."""
        return not self._workplaces.isdisjoint(above(path))

    def _is_in_its_directory(self, path: str) -> bool:
        directory = self.before.get(os.path.dirname(path))
        return bool(directory and directory.stamp and directory.stamp.born_ns >= self._saved.began_ns)


def is_directory(file: Saved) -> bool:
    """Return whether a recorded name was that of a directory."""
    return file.stamp is not None and stat.S_ISDIR(file.stamp.mode)


def _is_private(path: str) -> bool:
    """Return whether other programs make and delete such names all the time: hidden ones, and those right in /tmp."""
    directory, name = os.path.split(path)
    return name.startswith(".") or directory in PLACES


def _signs(path: Path, stems: Collection[str]) -> Iterator[list[str]]:
    """Yield sets of strings.  A job that has all of one set in its memory may make this name, or search for it."""
    if _is_private(str(path)):
        return
    if len(pieces := re.split(r"\d+", path.name)) > 1:  # f"frame{n}.dat"
        yield list(filter(None, pieces))
    if path.suffix:
        yield [path.suffix if path.stem in stems else f"*{path.suffix}"]  # name + ".done"
    if prefix := re.match(r"([A-Za-z]{3,})[._-]", path.name):  # mktemp part.XXXX
        yield from ([f"{start}*"] for start in prefix.group(0, 1))
