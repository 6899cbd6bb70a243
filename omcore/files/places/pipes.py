"""Finds the named pipes that a job may have made in /tmp and /var/tmp.  Blocks; runs as the job's owner."""

from __future__ import annotations

import itertools
import os
import stat

from omcore.capture.temp_files.home_search import COARSE_NS, listing, whole_tree
from omcore.files.places.table import TEMPORARY

_MOST_SEARCHED, _MOST_PIPES = 20_000, 64


def new_pipes(since_ns: int) -> tuple[str, ...]:
    """Return the named pipes that the user has made since then, in trees that have changed since."""
    tops = (one for place in TEMPORARY for one in listing(place) if _is_new(one[1], since_ns))
    found = itertools.islice(itertools.chain.from_iterable(itertools.starmap(whole_tree, tops)), _MOST_SEARCHED)
    pipes = (path for path, info in found if stat.S_ISFIFO(info.st_mode) and _is_new(info, since_ns))
    return tuple(itertools.islice(filter(str.isprintable, pipes), _MOST_PIPES))


def _is_new(info: os.stat_result, since_ns: int) -> bool:
    return info.st_uid == os.geteuid() and info.st_ctime_ns >= since_ns - COARSE_NS
