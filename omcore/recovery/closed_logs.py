"""Notices the files that a job appends to and closes again, as `echo >> log` does.  Blocking.

In the freeze `record` notes those that it may have written.  Afterwards `of_the_job` keeps those whose names it knows.
At a restart `was_appended_to` tells a log from a file that is rewritten each time.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path

from omcore.linux import proc, procfs
from omcore.recovery.inodes import born_ns, stamp_of
from omcore.recovery.mentions import mentioned
from omcore.recovery.saved_files import Saved, tail_of
from omcore.recovery.spares import SYSTEM

MOST_WORDS, MOST_ENTRIES, MOST_LOGS = 200, 2000, 200
LOOK_S = 0.25
"""For looking, and again for reading: on a network file system those numbers alone would allow seconds."""
_LEAST_LOOKED_AT, _LEAST_READ = 300, 20  # whatever the clock says, or a busy machine would miss a log by chance
_TAIL_BYTES = 4096  # less than for an open log: most of these files are of no concern, and the job is frozen
_WORD = re.compile(r"""[^\0\s"'<>|&;()=]+""")
_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


class Candidates:
    """The closed files of the job's user that have changed since it began, while the job is frozen."""

    def __init__(self, root: str, pids: Sequence[int], since_ns: int, local: bool) -> None:
        """`root` leads to the files as the job sees them; `local`: see `stamp_of`."""
        self._root = root
        self._pids = pids
        self._since_ns = since_ns
        self._local = local

    def record(self, directories: Iterable[str], skip: Callable[[str], bool]) -> list[Saved]:
        """Return those in the directories, and those that command lines name; the one that changed last first."""
        paths = chain(islice(self._named(), MOST_WORDS), islice(self._listed(directories), MOST_ENTRIES))
        users, changed, until = self._users(), {}, time.monotonic() + LOOK_S
        for count, path in enumerate(paths, 1):
            with contextlib.suppress(OSError):
                info = os.lstat(self._root + path)
                ours = info.st_uid in users or not self._local  # home's files have made-up owners
                if stat.S_ISREG(info.st_mode) and info.st_mtime_ns >= self._since_ns and ours and not skip(path):
                    changed[path] = info.st_mtime_ns
            if count >= _LEAST_LOOKED_AT and time.monotonic() > until:
                break
        found, until = [], time.monotonic() + LOOK_S
        for path in sorted(changed, key=changed.__getitem__, reverse=True)[:MOST_LOGS]:
            with contextlib.suppress(OSError):
                found.append(self._saved(path))
            if len(found) >= _LEAST_READ and time.monotonic() > until:
                break
        return found

    def programs(self) -> tuple[str, ...]:
        """Return the job's own programs: a name that is compiled in is in no image."""
        found = set()
        for pid in self._pids:
            with contextlib.suppress(OSError):  # a zombie
                found.add(os.readlink(f"/proc/{pid}/exe"))
        return tuple(sorted(self._root + path for path in found if not path.startswith(SYSTEM)))

    def _users(self) -> set[int]:
        users = {os.geteuid()}
        for pid in self._pids:
            with contextlib.suppress(OSError):
                users.add(os.stat(f"/proc/{pid}").st_uid)
        return users

    def _named(self) -> Iterator[str]:
        """Yield a path for each word, also of a script after `sh -c`; "" where it can be none."""
        seen = set()
        for pid in self._pids:
            with contextlib.suppress(OSError):
                cwd, line = os.readlink(f"/proc/{pid}/cwd"), os.fsdecode(proc.read_bytes(f"/proc/{pid}/cmdline") or b"")
                for word in (*_WORD.findall(line), *line.split("\0")):
                    if (path := os.path.join(cwd, word)) not in seen:
                        seen.add(path)
                        yield self._resolved(path)

    def _resolved(self, path: str) -> str:
        """Return a path without links or dots above its last name; `os.path.realpath` would leave the job's root."""
        directory, name = os.path.split(path)
        try:
            fd = os.open(self._root + directory, os.O_PATH | os.O_DIRECTORY)
        except OSError:
            return ""
        try:
            return os.path.join(os.readlink(f"/proc/self/fd/{fd}"), name)
        finally:
            os.close(fd)

    def _listed(self, directories: Iterable[str]) -> Iterator[str]:
        for directory in dict.fromkeys(directories):
            with contextlib.suppress(OSError), os.scandir(self._root + directory) as listing:
                yield from (os.path.join(directory, entry.name) for entry in listing)

    def _saved(self, path: str) -> Saved:
        with open(os.open(self._root + path, _READ), "rb", buffering=0) as file:
            info = os.fstat(file.fileno())
            tail = tail_of(file.fileno(), info.st_size, _TAIL_BYTES)
        stamp = stamp_of(self._root + path, info, self._local)
        return Saved(path, "appends", info.st_size, info.st_mode & 0o777, tail=tail, stamp=stamp)


def of_the_job(candidates: Sequence[Saved], pid: int, images: Path, programs: Iterable[str]) -> tuple[Saved, ...]:
    """Return those whose names are in the job's memory or programs; the others are logs of its neighbours."""
    if not candidates:
        return ()
    sources = [*sorted(images.glob("pages-*.img")), *map(Path, programs)]
    known = mentioned([os.path.basename(file.path) for file in candidates], sources, _given(pid))
    return tuple(file for file in candidates if os.path.basename(file.path) in known)


def _given(pid: int) -> set[bytes]:
    """Return the arguments and the environment of the job's first process; those of `sleep 1` would mislead."""
    try:
        arguments, environment = (procfs.read(pid, name).split(b"\0") for name in ("cmdline", "environ"))
    except OSError:  # it has ended
        return set()
    return {*arguments, *(word.rpartition(b"=")[2] for word in arguments), *environment}


def was_appended_to(file: Saved, path: str) -> bool:
    """Test if `path` is still this file, with more behind what it ended in at the cut; raises OSError."""
    try:
        info = os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    if not stat.S_ISREG(info.st_mode) or info.st_size <= file.size or file.stamp is None:
        return False
    if file.stamp.inode not in (0, info.st_ino) or (
        file.stamp.born_ns and born_ns(path) not in (0, file.stamp.born_ns)
    ):
        return False
    with open(os.open(path, _READ), "rb", buffering=0) as log:
        return tail_of(log.fileno(), file.size, _TAIL_BYTES) == file.tail
