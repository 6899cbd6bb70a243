"""Finds the names whose records a power failure may have lost: see `omcore/shim/undo_log/bursts.py`.  Blocking."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator

from omcore.capture.nfs.network_mounts import refresh
from omcore.checkpoints.recovery.files.undo.log import Entry
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record

_NAMING = (records.MADE, records.REMOVED, records.RENAMED, records.SWAPPED)


def after(entries: list[Entry]) -> list[Entry]:
    """Return the records that would follow a log, if the job has made all that is in the directories where it lags."""
    lagging: list[Record] = []
    last: dict[str, tuple[int, Record]] = {}  # for each name, what has last given or taken it
    for number, (_, record) in enumerate(entries):
        if record.kind == records.LAGS:
            lagging.append(record)
        elif record.kind == records.CAUGHT_UP:
            lagging.clear()
        elif record.kind in _NAMING:
            last |= dict.fromkeys(record.paths, (number, record))
    if not lagging:
        return []
    segment, index = entries[-1].position
    return [
        Entry((segment, index + 1), Record(records.MADE, path, store=top.store))
        for top in lagging
        if top.path in last and os.path.realpath(top.path) == top.path
        for path in _unrecorded(top.path, last)
    ]


def _unrecorded(top: str, last: dict[str, tuple[int, Record]]) -> Iterator[str]:
    """Yield the names below `top` that the log does not account for, each directory before what is in it."""
    # A record counts only if it is younger than its directory: an earlier one of that name may have been renamed.
    waiting: list[tuple[str, float]] = [(top, last[top][0])]
    while waiting:
        directory, made = waiting.pop()
        for path, is_directory in _listing(directory):
            number, record = last.get(path, (-1, None))
            if record is None or number < made or _takes_away(record, path):
                yield path
                waiting += [(path, float("inf"))] * is_directory
            elif record.kind == records.MADE and is_directory:  # what a rename has brought here is older
                waiting.append((path, number))


def _takes_away(record: Record, path: str) -> bool:
    return record.kind in (records.REMOVED, records.RENAMED) and record.path == path


def _listing(directory: str) -> list[tuple[str, bool]]:
    refresh([directory])
    try:
        paths = [f"{directory}/{name}" for name in sorted(os.listdir(directory))]
    except FileNotFoundError, NotADirectoryError:
        return []
    return [(path, stat.S_ISDIR(os.lstat(path).st_mode)) for path in paths]
