"""Finds closed files that have changed since a checkpoint in ways that would affect the restarted job.  Blocking.

A file that the job only writes again is harmless.  One that it appends to, or reads before it writes, is not.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from omcore.checkpoints.recovery.closed_logs import MOST_ENTRIES, TAIL_BYTES, in_and_below, named_in
from omcore.checkpoints.recovery.inodes import born_ns
from omcore.checkpoints.recovery.saved_files import Saved, SavedFiles, digest_of, open_unnoticed, tail_of

_SLACK_NS = 10**9  # the times of files come from a coarse clock


def was_appended_to(file: Saved, path: str) -> bool:
    """Return whether `path` is still the same file and has been appended to since the checkpoint; raises OSError."""
    info = _plain(path)
    if info is None or info.st_size <= file.size or file.stamp is None:
        return False
    if file.stamp.inode not in (0, info.st_ino) or (
        file.stamp.born_ns and born_ns(path) not in (0, file.stamp.born_ns)
    ):
        return False
    with open_unnoticed(path) as log:
        return tail_of(log.fileno(), file.size, TAIL_BYTES) == file.tail


def was_read_and_rewritten(file: Saved, path: str) -> bool:
    """Return whether a file has changed and its access time shows that it was read; raises OSError."""
    info, stamp = _plain(path), file.stamp
    # A checkpoint that says "appends" has set the access time itself.
    if info is None or stamp is None or not stamp.inode or file.use == "appends":
        return False
    made_ns = born_ns(path) or (0 if info.st_ino == stamp.inode else info.st_mtime_ns)
    if info.st_atime_ns <= max(stamp.mtime_ns, made_ns):
        return False
    if info.st_size != file.size or not file.digest:
        return (info.st_size, info.st_mtime_ns) != (file.size, stamp.mtime_ns)
    with open_unnoticed(path) as found:
        return digest_of(found.fileno(), file.size) != file.digest


def first_written(saved: SavedFiles, images: Path, at_ns: int) -> tuple[Saved, ...]:
    """Return the earlier state of text files that the job first wrote to after the checkpoint.

    Nothing shows whether the lines were appended, so a file counts only if the job knew its full name.
    """
    sources = [*sorted(images.rglob("pages-*.img")), *map(Path, saved.programs)]
    return named_in(sources, list(_with_new_lines(saved, at_ns - _SLACK_NS)), saved.searched, None)


def _with_new_lines(saved: SavedFiles, since_ns: int) -> Iterator[Saved]:
    listed = islice(in_and_below("", saved.searched), 2 * MOST_ENTRIES)
    opened = {file.path for file in saved.opened}
    for path in sorted({*listed, *saved.sizes} - opened):
        size = saved.sizes.get(path, -1)
        with contextlib.suppress(OSError):
            info = _plain(path)
            if size is None or info is None or info.st_size <= max(size, 0) or info.st_uid != os.geteuid():
                continue
            if size < 0 and (born_ns(path) or info.st_mtime_ns) < since_ns:
                continue  # the checkpoint had no time to look at it
            with open_unnoticed(path) as file:
                tail = os.pread(file.fileno(), TAIL_BYTES, max(0, info.st_size - TAIL_BYTES))
            if tail.endswith(b"\n") and b"\0" not in tail:
                yield Saved(path, "absent") if size < 0 else Saved(path, "appends", size)


def _plain(path: str) -> os.stat_result | None:
    try:
        info = os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return info if stat.S_ISREG(info.st_mode) else None
