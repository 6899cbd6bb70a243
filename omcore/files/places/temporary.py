"""Finds what a job that leaves its home may need in /tmp and /var/tmp.  Blocks; runs as the job's owner."""

from __future__ import annotations

import itertools
import os
import stat
from collections.abc import Iterator

import msgspec

from omcore.capture.temp_files.home_search import COARSE_NS, listing, whole_tree
from omcore.files.places.table import TEMPORARY

_MOST_BYTES, _MOST_NAMES, _MOST_TOPS = 64 << 20, 2000, 200  # of older files; each job that takes a copy has them
_MOST_SEARCHED, _MOST_PIPES = 20_000, 64


class Older(msgspec.Struct, frozen=True):
    """The user's files that are older than a job.  A copy needs them, since nobody knows which the job will open."""

    tops: tuple[str, ...] = ()  # of the trees that have some
    size: int = 0


def older_files(since_ns: int) -> Older:
    """Return them for a job that began then, except those of a temporary directory that has too many."""
    tops, size = list[str](), 0
    for place in TEMPORARY:
        found: dict[str, list[int]] = {}
        for top, info in itertools.islice(_own_files(place), _MOST_SEARCHED):
            if info.st_ctime_ns < since_ns - COARSE_NS:
                found.setdefault(top, []).append(min(info.st_size, info.st_blocks * 512))
        sizes = list(itertools.chain(*found.values()))
        if sum(sizes) <= _MOST_BYTES and len(sizes) <= _MOST_NAMES and len(found) <= _MOST_TOPS:
            tops, size = [*tops, *filter(str.isprintable, found)], size + sum(sizes)
    return Older(tuple(tops), size)


def _own_files(place: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the regular files of the user's trees, each with the top of its tree."""
    for top, its in listing(place):
        if its.st_uid == os.geteuid():
            yield from ((top, info) for _, info in whole_tree(top, its) if stat.S_ISREG(info.st_mode))


def new_pipes(since_ns: int) -> tuple[str, ...]:
    """Return the named pipes that the user has made since then, in trees that have changed since."""
    tops = (one for place in TEMPORARY for one in listing(place) if _is_new(one[1], since_ns))
    found = itertools.islice(itertools.chain.from_iterable(itertools.starmap(whole_tree, tops)), _MOST_SEARCHED)
    pipes = (path for path, info in found if stat.S_ISFIFO(info.st_mode) and _is_new(info, since_ns))
    return tuple(itertools.islice(filter(str.isprintable, pipes), _MOST_PIPES))


def _is_new(info: os.stat_result, since_ns: int) -> bool:
    return info.st_uid == os.geteuid() and info.st_ctime_ns >= since_ns - COARSE_NS
