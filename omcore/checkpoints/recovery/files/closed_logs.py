"""Notices the files that a job writes and closes again, as `echo >> log` does.  Blocking.

During the freeze, `record` lists candidates.  `of_the_job` keeps those named in the job's memory or programs.
At a restart `closed_changes.py` tells which of them would affect the restarted job.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path

from omcore.capture.temp_files.files import PLACES, place_of
from omcore.checkpoints.recovery.files.inodes import born_ns, stamp_of
from omcore.checkpoints.recovery.files.names_in_memory import mentioned
from omcore.checkpoints.recovery.files.saved_files import Saved, Stamp, open_unnoticed, tail_of
from omcore.checkpoints.recovery.files.spares import SYSTEM
from omcore.host.linux import proc, procfs

MOST_WORDS, MOST_ENTRIES, MOST_LOGS = 200, 2000, 200
MOST_NAMES = 20_000  # listed after the freeze, where `MOST_ENTRIES` were not all
MOST_IN_TMP = 500
LOOK_S = 0.25
"""The time limit for scanning, and again for reading; over a network the count limits alone would allow seconds."""
_LEAST_LOOKED_AT, _LEAST_READ = 300, 20  # whatever the clock says, or a busy machine would miss a log by chance
TAIL_BYTES = 4096  # less than for an open log: most of these files are of no concern, and the job is frozen
_VOLATILE = ("/dev/", "/proc/", "/sys/", "/run/")
_WORD = re.compile(r"""[^\0\s"'<>|&;()=]+""")


class Candidates:
    """Finds, while a job is frozen, its user's closed files that have changed since the job began."""

    def __init__(self, root: str, pids: Sequence[int], since_ns: int, local: bool) -> None:
        """`root` is the path of the job's root directory.  `local` is False if its files are served by its home."""
        self._root = root
        self._pids = pids
        self._since_ns = since_ns
        self._local = local
        self.sizes: dict[str, int | None] = {}
        """Set by `record`: the size of each file older than the job, -1 for a missing file, and None for the rest."""
        self.names: dict[str, Stamp | None] = {}  # these two: see `SavedFiles`
        self.all_names = True

    def record(self, directories: Sequence[str], skip: Callable[[str], bool]) -> list[Saved]:
        """Return the changed files below these directories or named on command lines, newest first."""
        below = self._at_most(in_and_below(self._root, directories), MOST_ENTRIES)
        return self._changed(chain(islice(self._named(), MOST_WORDS), below), skip)

    def made_in(self, places: Iterable[str]) -> list[str]:
        """Return what the job's user has made right in /tmp and the like since the job began, newest first."""
        users, found = self._users(), {}
        for place in places:
            with contextlib.suppress(OSError), os.scandir(self._root + place) as listing:
                for entry in islice(listing, MOST_ENTRIES):
                    with contextlib.suppress(OSError):
                        if (info := entry.stat(follow_symlinks=False)).st_uid in users:
                            found[f"{place}/{entry.name}"] = born_ns(entry.path) or info.st_mtime_ns
        return sorted((path for path in found if found[path] >= self._since_ns), key=found.__getitem__, reverse=True)

    def record_trees(self, tops: Sequence[str], skip: Callable[[str], bool]) -> list[Saved]:
        """Like `record`, for these paths and all below them."""
        below = in_and_below(self._root, [top for top in tops if not os.path.islink(self._root + top)])
        paths = self._at_most(chain(tops, below), MOST_IN_TMP)
        return self._changed(paths, lambda path: path in self.names or skip(path))

    def _at_most(self, paths: Iterator[str], most: int) -> Iterator[str]:
        yield from islice(paths, most)
        if next(paths, None) is not None:
            self.all_names = False

    def _changed(self, paths: Iterable[str], skip: Callable[[str], bool]) -> list[Saved]:
        users, changed, until = self._users(), {}, time.monotonic() + LOOK_S
        for count, path in enumerate(paths, 1):
            if path and not skip(path) and (mtime_ns := self._look(path, users)) is not None:
                changed[path] = mtime_ns
            if count >= _LEAST_LOOKED_AT and time.monotonic() > until:
                self.all_names = False
                break
        found, until = [], time.monotonic() + LOOK_S
        for path in sorted(changed, key=changed.__getitem__, reverse=True)[:MOST_LOGS]:
            with contextlib.suppress(OSError):
                found.append(self._saved(path))
            if len(found) >= _LEAST_READ and time.monotonic() > until:
                break
        return found

    def programs(self) -> tuple[str, ...]:
        """Return the job's own executables, to be searched for file names: a compiled-in name is in no CRIU image."""
        found = set()
        for pid in self._pids:
            with contextlib.suppress(OSError):  # a zombie
                found.add(os.readlink(f"/proc/{pid}/exe"))
        return tuple(sorted(path for path in found if not path.startswith(SYSTEM)))

    def _look(self, path: str, users: set[int]) -> int | None:
        """Record a file in `sizes`; return its mtime in ns if it is the user's and has changed since the job began."""
        try:
            info = os.lstat(self._root + path)
        except OSError as error:
            if isinstance(error, FileNotFoundError):
                self.sizes[path] = -1
            return None
        ours = info.st_uid in users or not self._local  # home's files have made-up owners
        if is_listed(path, info) and (ours or not place_of(path)):
            self.names[path] = stamp_of(self._root + path, info, self._local)
        if not (stat.S_ISREG(info.st_mode) and ours):
            return None
        changed = info.st_mtime_ns >= self._since_ns
        self.sizes[path] = None if changed else info.st_size
        return info.st_mtime_ns if changed else None

    def _users(self) -> set[int]:
        users = {os.geteuid()}
        for pid in self._pids:
            with contextlib.suppress(OSError):
                users.add(os.stat(f"/proc/{pid}").st_uid)
        return users

    def _named(self) -> Iterator[str]:
        """Yield a path for each command-line word, including a script after `sh -c`; "" if it cannot be a path."""
        seen = set()
        for pid in self._pids:
            with contextlib.suppress(OSError):
                cwd, line = os.readlink(f"/proc/{pid}/cwd"), os.fsdecode(proc.read_bytes(f"/proc/{pid}/cmdline") or b"")
                for word in (*_WORD.findall(line), *line.split("\0")):
                    if (path := os.path.join(cwd, word)) not in seen:
                        seen.add(path)
                        yield self._resolved(path)

    def _resolved(self, path: str) -> str:
        """Resolve links and dots in a path's directory part; `os.path.realpath` would leave the job's root."""
        directory, name = os.path.split(path)
        try:
            fd = os.open(self._root + directory, os.O_PATH | os.O_DIRECTORY)
        except OSError:
            return ""
        try:
            return os.path.join(os.readlink(f"/proc/self/fd/{fd}"), name)
        finally:
            os.close(fd)

    def _saved(self, path: str) -> Saved:
        with open_unnoticed(self._root + path) as file:
            info = os.fstat(file.fileno())
            tail = tail_of(file.fileno(), info.st_size, TAIL_BYTES)
        stamp = stamp_of(self._root + path, info, self._local)
        return Saved(path, "writes", info.st_size, info.st_mode & 0o777, tail=tail, stamp=stamp)


def is_listed(path: str, info: os.stat_result) -> bool:
    """Return False for sockets, the files of the system, and words of a command line such as "." or "/dev/stdout"."""
    if stat.S_ISSOCK(info.st_mode) or path in PLACES or os.path.dirname(path) == "/":
        return False
    return os.path.normpath(path) == path and (bool(place_of(path)) or not path.startswith((*SYSTEM, *_VOLATILE)))


def in_and_below(root: str, directories: Sequence[str]) -> Iterator[str]:
    """Yield the paths level by level.  Hidden directories and mounts are not entered, nor those of the system."""
    waiting, left_out = deque(directories), {*directories, *(mount.point for mount in procfs.mounts())}
    while waiting:
        with contextlib.suppress(OSError), os.scandir(root + (directory := waiting.popleft())) as listing:
            for entry in listing:
                yield (path := os.path.join(directory, entry.name))
                wanted = directory != "/" and entry.name[0] != "." and path not in left_out
                if wanted and entry.is_dir(follow_symlinks=False):
                    waiting.append(path)


def of_the_job(
    candidates: Sequence[Saved], pid: int, images: Path, programs: Iterable[str], searched: Collection[str]
) -> tuple[Saved, ...]:
    """Return the candidate logs whose names occur in the job's memory or programs; the rest belong to others."""
    sources = [*sorted(images.rglob("pages-*.img")), *(Path(f"/proc/{pid}/root{path}") for path in programs)]
    return named_in(sources, candidates, searched, _given(pid))


def named_in(
    sources: Sequence[Path], files: Sequence[Saved], searched: Collection[str], given: Collection[bytes] | None
) -> tuple[Saved, ...]:
    """Return the files whose names occur in `sources`, as do those of the directories that lead to them."""
    files = on_known_ways(sources, files, searched, given)
    known = mentioned([os.path.basename(file.path) for file in files], sources, given)
    return tuple(file for file in files if os.path.basename(file.path) in known)


def on_known_ways(
    sources: Sequence[Path], files: Sequence[Saved], searched: Collection[str], given: Collection[bytes] | None
) -> list[Saved]:
    """Return the files that are right in a searched directory, or behind directories whose names are in `sources`."""
    ways = {file.path: _way_to(file.path, (*searched, *PLACES)) for file in files}
    known = mentioned([name for way in ways.values() for name in way], sources, given)
    return [file for file in files if known.issuperset(ways[file.path])]


def _way_to(path: str, searched: Collection[str]) -> tuple[str, ...]:
    top = next((one for one in Path(path).parents if str(one) in searched), None)
    return Path(path).parent.relative_to(top).parts if top else ()


def _given(pid: int) -> set[bytes]:
    """Return the arguments and environment of the job's first process only; a child like `sleep 1` would mislead."""
    try:
        arguments, environment = (procfs.read(pid, name).split(b"\0") for name in ("cmdline", "environ"))
    except OSError:  # it has ended
        return set()
    return {*arguments, *(word.rpartition(b"=")[2] for word in arguments), *environment}
