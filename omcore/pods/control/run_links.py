"""Finds what the links in /etc lead to in /run, such as openSUSE's resolver configuration.  A pod must show that."""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Iterator

_FRESH_S = 60  # walking /etc takes some milliseconds
_OF_EACH_POD = ("/run/user", "/run/lock", "/run/omview")


def targets() -> tuple[str, ...]:
    """Return the paths below /run that /etc has links to, as of the last minute.  They need not exist."""
    return _targets(int(time.monotonic() // _FRESH_S))


@functools.lru_cache(1)
def _targets(_minute: int) -> tuple[str, ...]:
    # Links are not followed, because they may lead to a file server.  The resolver's may take any way.
    found = {os.path.realpath("/etc/resolv.conf"), *_links("/etc")}
    paths = {path.removeprefix("/var") for path in found if path.startswith(("/run/", "/var/run/"))}
    return tuple(sorted(path for path in paths if not path.startswith(_OF_EACH_POD)))


def _links(directory: str) -> Iterator[str]:
    try:
        with os.scandir(directory) as listing:
            entries = list(listing)
        for entry in entries:
            if entry.is_symlink():
                yield os.path.normpath(os.path.join(directory, os.readlink(entry.path)))
            elif entry.is_dir():
                yield from _links(entry.path)
    except OSError:
        return  # closed to this user
