"""Finds closed files that have changed since a checkpoint in ways that would affect the restarted job.  Blocking.

A file that the job only writes again is harmless.  One that it appends to, or reads before it writes, is not.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from omcore.checkpoints.recovery.files.closed_logs import TAIL_BYTES, named_in
from omcore.checkpoints.recovery.files.inodes import born_ns, is_same_inode
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, digest_of, open_unnoticed, tail_of


def was_appended_to(file: Saved, path: str) -> bool:
    """Return whether `path` is still the same file and has been appended to since the checkpoint; raises OSError."""
    info = _plain(path)
    if info is None or info.st_size <= file.size or not is_same_inode(file, path):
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
    return info.st_atime_ns > max(stamp.mtime_ns, made_ns) and _has_other_content(file, path, info)


def is_another(file: Saved, path: str) -> bool:
    """Return whether a file with other content has taken the name, as after `sed -i`; raises OSError."""
    if file.stamp is None or not stat.S_ISREG(file.stamp.mode) or (info := _plain(path)) is None:
        return False
    return not is_same_inode(file, path) and _has_other_content(file, path, info)


def is_another_kind(file: Saved, path: str) -> bool:
    """Return whether a name now leads to another kind of file, or is another symbolic link; raises OSError."""
    if file.stamp is None or not os.path.lexists(path):
        return False
    kind = stat.S_IFMT(os.lstat(path).st_mode)
    return kind != stat.S_IFMT(file.stamp.mode) or (kind == stat.S_IFLNK and not is_same_inode(file, path))


def differs(log: Saved) -> bool:
    """Return whether a log's namesake on another disk is not a copy of it; raises OSError."""
    if (info := _plain(log.path)) is None:
        return False
    if log.digest or info.st_size != log.size:
        return _has_other_content(log, log.path, info)
    with open_unnoticed(log.path) as found:
        return tail_of(found.fileno(), log.size, TAIL_BYTES) != log.tail


def first_appended(saved: SavedFiles, images: Path) -> tuple[Saved, ...]:
    """Return the earlier state of older text files that the job first wrote to after the checkpoint.

    Nothing shows whether the lines were appended, so a file counts only if the job knew its full name.
    """
    sources = [*sorted(images.rglob("pages-*.img")), *map(Path, saved.programs)]
    return named_in(sources, list(_with_new_lines(saved)), saved.searched, None)


def _with_new_lines(saved: SavedFiles) -> Iterator[Saved]:
    for path, size in sorted(saved.sizes.items()):
        with contextlib.suppress(OSError):
            info = _plain(path)
            if size is None or info is None or not 0 <= size < info.st_size or info.st_uid != os.geteuid():
                continue
            with open_unnoticed(path) as file:
                tail = os.pread(file.fileno(), TAIL_BYTES, max(0, info.st_size - TAIL_BYTES))
            if tail.endswith(b"\n") and b"\0" not in tail:
                yield Saved(path, "appends", size)


def _has_other_content(file: Saved, path: str, info: os.stat_result) -> bool:
    if info.st_size != file.size or not file.digest:
        return file.stamp is None or (info.st_size, info.st_mtime_ns) != (file.size, file.stamp.mtime_ns)
    with open_unnoticed(path) as found:
        return digest_of(found.fileno(), file.size) != file.digest


def _plain(path: str) -> os.stat_result | None:
    try:
        info = os.lstat(path)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return None
    return info if stat.S_ISREG(info.st_mode) else None
