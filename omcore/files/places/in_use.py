"""Finds the places that would be a node's by the usual rules, but in which a job must meet home's files.  Blocks."""

from __future__ import annotations

import contextlib
import itertools
import os
import pwd
import shlex
import stat
from collections.abc import Iterable, Iterator

from omcore.capture.temp_files.home_search import is_login_file
from omcore.files.places.proof import ONE_MACHINE
from omcore.files.places.table import OF_SERVICES, TEMPORARY, WITH_DATA
from omcore.host.linux import file_calls, procfs
from omcore.language.appends import appended_by
from omcore.types.places import is_within

_MOST_ENTRIES, _MOST_FOUND, _MOST_TEMPORARY = 2000, 64, 20_000
_COARSE_NS = 20_000_000  # a file's time may lag the clock by this much
_NO_DATA = (*(path for path in OF_SERVICES if path != "/var/lib"), *TEMPORARY, "/var/mail", "/var/metrics")


def has_new_named_pipe(uid: int, since_ns: int) -> bool:
    """Return whether a user has made one since then near the top of a temporary directory, and nobody has it open."""
    pipes = {path for place in TEMPORARY for path in _new_pipes(place, uid, since_ns - _COARSE_NS, depth=2)}
    return bool(pipes and pipes.difference(path for _, _, path in procfs.descriptors(procfs.pids())))


def _new_pipes(directory: str, uid: int, since_ns: int, depth: int) -> Iterator[str]:
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for entry in itertools.islice(entries, _MOST_TEMPORARY):
            if entry.is_file(follow_symlinks=False) or is_login_file(entry.path):
                continue
            with contextlib.suppress(OSError):
                info = file_calls.status(-1, os.fsencode(entry.path), cached=True)  # a dead disk may be mounted there
                is_new = info.uid == uid and info.ctime >= since_ns
                if is_new and stat.S_ISFIFO(info.mode):
                    yield entry.path
                elif is_new and stat.S_ISDIR(info.mode) and depth:
                    yield from _new_pipes(entry.path, uid, since_ns, depth - 1)


def appended_directories(command: Iterable[str], directory: str, variables: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the directories, without symbolic links, of the files to which a command line appends."""
    files = (path for path in appended_by(shlex.join(command), directory, variables) if "\0" not in path)
    return tuple({os.path.dirname(os.path.realpath(path)) for path in itertools.islice(files, _MOST_FOUND)})


def data_directories(uid: int, tops: Iterable[str] = WITH_DATA) -> tuple[str, ...]:
    """Return the directories in the first two levels of /opt and /var that a user can write to.

    Packages install none of these, so they hold the user's data.  Root can write everywhere, and counts as anybody.
    """
    groups: set[int] = set()
    with contextlib.suppress(KeyError, OSError):
        user = pwd.getpwuid(uid)
        groups = set(os.getgrouplist(user.pw_name, user.pw_gid)) - {0}
    may_hang = {one.point for one in procfs.mounts() if one.kind not in ONE_MACHINE}

    def below(directory: str, depth: int) -> Iterator[str]:
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            for entry in itertools.islice(entries, _MOST_ENTRIES):
                if (
                    entry.path in may_hang
                    or is_within(entry.path, *_NO_DATA)
                    or not entry.is_dir(follow_symlinks=False)
                ):
                    continue
                info = entry.stat(follow_symlinks=False)
                rights = stat.S_IWOTH | stat.S_IWGRP * (info.st_gid in groups) | stat.S_IWUSR * (info.st_uid == uid > 0)
                if info.st_mode & rights and entry.path.isprintable():
                    yield entry.path
                elif depth:
                    yield from below(entry.path, depth - 1)

    local = (top for top in tops if top not in may_hang)
    return tuple(itertools.islice((path for top in local for path in below(top, 1)), _MOST_FOUND))
