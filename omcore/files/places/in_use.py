"""Finds the places that would be a node's by the usual rules, but in which a job must meet home's files.  Blocks."""

from __future__ import annotations

import contextlib
import itertools
import os
import pwd
import stat
from collections.abc import Iterable, Iterator

from omcore.files.disk_kinds import guarantees_of
from omcore.files.places.table import OF_SERVICES, TEMPORARY, WITH_DATA
from omcore.host.linux import procfs
from omcore.types.places import is_within

_MOST_ENTRIES, _MOST_FOUND = 2000, 64
_NO_DATA = (*(path for path in OF_SERVICES if path != "/var/lib"), *TEMPORARY, "/var/mail", "/var/metrics")


def data_directories(uid: int, tops: Iterable[str] = WITH_DATA) -> tuple[str, ...]:
    """Return the directories in the first two levels of /opt and /var that a user can write to.

    Packages install none of these, so they hold the user's data.  Root can write everywhere, and counts as anybody.
    """
    groups: set[int] = set()
    with contextlib.suppress(KeyError, OSError):
        user = pwd.getpwuid(uid)
        groups = set(os.getgrouplist(user.pw_name, user.pw_gid)) - {0}
    may_hang = {one.point for one in procfs.mounts() if not guarantees_of(one.kind).one_machine}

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
