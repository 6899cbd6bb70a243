"""Lists the files near a frozen job, so that a restart without an undo log can name what has changed.  Blocking."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain

from omcore.capture.temp_files.home_search import PLACES, place_of
from omcore.checkpoints.recovery.files.inodes import stamp_of
from omcore.checkpoints.recovery.files.saved_files import Saved, Stamp
from omcore.checkpoints.recovery.files.spares import SYSTEM
from omcore.host.linux import procfs
from omcore.host.linux.removable import is_on_disks
from omcore.shim.undo_log.records import PREFIX

MOST_ENTRIES, MOST_RECENT = 2000, 200
MOST_NAMES = 20_000  # listed after the freeze, where `MOST_ENTRIES` were not all
MOST_IN_TMP = 500
LOOK_S = 0.25
"""The time limit for one list; over a network the count limits alone would allow seconds."""
_LEAST_LOOKED_AT = 300  # whatever the clock says, or a busy machine would miss a file by chance
_VOLATILE = ("/dev/", "/proc/", "/sys/", "/run/")


class Nearby:
    """The names near one frozen job."""

    def __init__(self, root: str, since_ns: int, local: bool, skip: Callable[[str], bool] = lambda _: False) -> None:
        """`root` is the path of the job's root directory.  `local` is False if its files are served by its home."""
        self._root, self._since_ns, self._local, self._skip = root, since_ns, local, skip
        self.names: dict[str, Stamp | None] = {}  # these three: see `SavedFiles`
        self.sizes: dict[str, int | None] = {}
        self.all_names = True

    def record(self, directories: Sequence[str]) -> list[Saved]:
        """List what is in and below these directories, and return the user's files that are newer than the job."""
        found = self._list(in_and_below(self._root, directories), MOST_ENTRIES)
        recent = (one for one in found if one.stamp and one.stamp.mtime_ns >= self._since_ns)
        own = (one for one in recent if one.stamp and one.stamp.uid in (-1, os.geteuid()))
        shown = (one for one in own if not os.path.basename(one.path).startswith("."))
        return sorted(shown, key=lambda one: -one.stamp.mtime_ns if one.stamp else 0)[:MOST_RECENT]

    def record_trees(self, tops: Sequence[str]) -> list[Saved]:
        """List these paths and all below them, and return the files among them."""
        below = in_and_below(self._root, [top for top in tops if not os.path.islink(self._root + top)])
        return self._list(chain(tops, below), MOST_IN_TMP)

    def _list(self, paths: Iterable[str], most: int) -> list[Saved]:
        found, until = [], time.monotonic() + LOOK_S
        for count, path in enumerate(paths):
            if count >= most or (count >= _LEAST_LOOKED_AT and time.monotonic() > until):
                self.all_names = False
                break
            with contextlib.suppress(OSError):  # it has gone
                if not self._skip(path) and is_listed(path, info := os.lstat(self._root + path)):
                    stamp = self.names[path] = stamp_of(self._root + path, info, self._local)
                    if stat.S_ISREG(info.st_mode):
                        self.sizes[path] = info.st_size
                        found.append(Saved(path, "writes", info.st_size, info.st_mode & 0o777, stamp=stamp))
        return found


def is_listed(path: str, info: os.stat_result) -> bool:
    """Return False for sockets, and for the files of the system."""
    if stat.S_ISSOCK(info.st_mode) or path in PLACES or os.path.dirname(path) == "/":
        return False
    return bool(place_of(path)) or is_on_disks(path) or not path.startswith((*SYSTEM, *_VOLATILE))


def in_and_below(root: str, directories: Sequence[str]) -> Iterator[str]:
    """Yield the paths level by level.  Hidden directories and mounts are not entered, nor those of the system."""
    waiting, left_out = deque(directories), {*directories, *(mount.point for mount in procfs.mounts())}
    while waiting:
        with contextlib.suppress(OSError), os.scandir(root + (directory := waiting.popleft())) as listing:
            for entry in listing:
                if entry.name.startswith(PREFIX):
                    continue
                yield (path := os.path.join(directory, entry.name))
                wanted = directory != "/" and entry.name[0] != "." and path not in left_out
                if wanted and entry.is_dir(follow_symlinks=False):
                    waiting.append(path)
