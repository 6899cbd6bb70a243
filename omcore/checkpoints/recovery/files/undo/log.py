"""Reads an undo log, and deletes what no checkpoint needs.  Blocking."""

from __future__ import annotations

import contextlib
import os
from typing import NamedTuple

import msgspec

from omcore.capture.nfs.network_mounts import refresh
from omcore.checkpoints.recovery.files import undo_progress
from omcore.pods.control.pod import UndoLog
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record


class Entry(NamedTuple):
    """A record and its place in the log."""

    position: undo_progress.Position
    record: Record


class Contents(NamedTuple):
    """A log from one checkpoint on, without the calls that have failed."""

    entries: list[Entry]
    gap: str  # why changes may be missing
    after: str  # the segment before the first


class Pruning(msgspec.Struct, frozen=True):
    """A log, and the oldest checkpoint that still needs it; None if none does."""

    directory: bytes
    oldest: tuple[int, int] | None


def _is_ours(directory: str) -> bool:
    """After a reboot has emptied /tmp, another user could put a log of their own making there."""
    refresh([directory])
    return records.PREFIX in directory and os.path.isdir(directory) and os.lstat(directory).st_uid == os.geteuid()


def read(log: UndoLog) -> Contents | None:
    """Return what has been recorded since a checkpoint; None if the log is not here.  Raises OSError."""
    directory = os.fsdecode(log.directory)
    segments = [one for one in records.segments_in(directory) if one >= log.segment] if _is_ours(directory) else []
    if log.segment not in segments:
        return None
    entries, gaps, afters, has_left = list[Entry](), list[str](), list[str](), False
    for segment in segments:
        found = records.read(directory, segment)
        failed = {record.size for record in found if record.kind == records.FAILED}
        entries += [Entry((segment, index), record) for index, record in enumerate(found) if index not in failed]
        gaps += [record.other for record in found if record.kind == records.GAP]
        afters.append(found[0].other if found and found[0].kind == records.BEGINS else "")
        moves = [record.kind for record in found if record.kind in (records.LEAVES, records.STAYS)]
        has_left = moves[-1:] == [records.LEAVES]
    if has_left or afters[1:] != list(map(records.name_of, segments[:-1])):
        gaps.append("it may have run where its log could not follow")
    return Contents(entries, next(iter(gaps), ""), afters[0])


def prune(pruning: Pruning) -> None:
    """Delete the segments that no checkpoint needs, if the log is here.  Another node may be doing the same."""
    directory, oldest = os.fsdecode(pruning.directory), pruning.oldest
    with contextlib.suppress(OSError):
        if not _is_ours(directory):
            return
        for segment in records.segments_in(directory):
            if oldest is None or segment[:2] < oldest:
                with contextlib.suppress(OSError):
                    records.remove(directory, segment)
        if not records.segments_in(directory):
            undo_progress.write(directory, None)
            records.remove_if_empty(directory)


def prune_within(parent: str, keep_newest: bool) -> None:
    """Delete the logs in a directory of one job's own; with `keep_newest`, not the segment that was begun last."""
    with contextlib.suppress(OSError):
        logs = [entry for entry in list(os.scandir(parent)) if entry.name.startswith(records.PREFIX)]
        for age, entry in enumerate(sorted(logs, key=lambda one: -one.stat().st_mtime_ns)):
            kept = records.segments_in(entry.path)[-1:] if keep_newest and not age else []
            prune(Pruning(os.fsencode(entry.path), kept[0][:2] if kept else None))
