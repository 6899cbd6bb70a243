"""Shares out the server's descriptors.  Without a reserve for lookups, files would look missing to all jobs."""

from __future__ import annotations

import contextlib
import errno
import os
import resource

from omcore.files.service.wire import failure

_MOST_RESERVED, _MOST_SPARE = 4096, 512
_FOR_ONE_REQUEST = 4


def most_spare() -> int:
    """Return how many handles of each sort a lane may keep only to save work."""
    return min(_MOST_SPARE, _limit() // 32)


def check_room() -> None:
    """Raise EMFILE if what a request keeps open could come out of the reserve.  Linux gives out the lowest numbers."""
    limit = _limit()
    with contextlib.ExitStack() as probes:
        for _ in range(_FOR_ONE_REQUEST):
            probes.callback(os.close, fd := os.dup(0))
    if fd >= limit - min(_MOST_RESERVED, limit // 4):
        raise failure(errno.EMFILE)


def _limit() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
