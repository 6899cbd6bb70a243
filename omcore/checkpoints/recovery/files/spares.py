"""Copies and digests of files that a job may delete or replace after its checkpoint.  Blocking.

A hard link would be cheaper, but the job would notice it: gzip refuses a file with two names, and tar fails on one
whose change time moves.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from omcore.checkpoints.recovery.files.inodes import untouched
from omcore.checkpoints.recovery.files.saved_files import (
    Saved,
    content_of,
    copy,
    digest_of,
    is_sparse,
    open_unnoticed,
    tail_of,
)
from omcore.types import replace

SYSTEM = ("/usr/", "/lib/", "/lib32/", "/lib64/", "/bin/", "/sbin/", "/nix/", "/gnu/", "/snap/")
"""Files of packages: no job deletes them, and no restart may put an old version back."""


class Spares:
    """Makes spare copies or digests of files within a budget, skipping files that have changed since the freeze."""

    def __init__(
        self, pid: int, since_ns: int, images: Path, number: int, copied_bytes: int, read_bytes: int = 0
    ) -> None:
        """Allow copying `copied_bytes`, and reading `read_bytes` more for digests.  Copies count from `number`.

        `since_ns` is the job's start time.
        """
        self._root = f"/proc/{pid}/root"
        self._since_ns = since_ns
        self._images = images
        self.number = number
        self.room = copied_bytes
        self._reading = read_bytes

    def take(self, files: list[Saved]) -> list[Saved]:
        """Return the files with a spare copy or digest added where the budget allows, smallest first."""
        return [self._take(file) for file in sorted(files, key=lambda file: file.size)]

    def _take(self, file: Saved) -> Saved:
        if file.use == "absent" or file.common or file.copied:
            return file
        copied = file.size <= self.room and not (file.use == "reads" and is_installed(file, self._since_ns))
        if not copied and (file.use != "reads" or file.size > self._reading):
            return file
        with contextlib.suppress(OSError), open_unnoticed(self._root + file.path) as source:
            fd = source.fileno()
            if copied:
                with open(content_of(self._images, self.number), "wb") as to:
                    copy(fd, to.fileno(), 0, file.size)
                taken = replace(file, spare=self.number, sparse=is_sparse(os.fstat(fd)))
            else:
                self._reading -= file.size
                taken = replace(file, digest=digest_of(fd, file.size))
            if _is_unchanged(fd, file):
                self.number, self.room = self.number + copied, self.room - copied * file.size
                return taken
        content_of(self._images, self.number).unlink(missing_ok=True)
        return file


def is_installed(file: Saved, since_ns: int) -> bool:
    """Return whether a file is a package's, or a library that is older than the job."""
    library = file.path.endswith(".so") or ".so." in os.path.basename(file.path)
    return file.path.startswith(SYSTEM) or (library and (file.stamp is None or file.stamp.born_ns < since_ns))


def with_digest(file: Saved, images: Path) -> Saved:
    """Add the digest of a file's copy, if it has one."""
    if (number := file.spare if file.content is None else file.content) is None:
        return file
    with open(content_of(images, number), "rb") as content:
        return replace(file, digest=digest_of(content.fileno(), file.size))


def _is_unchanged(fd: int, file: Saved) -> bool:
    info = os.fstat(fd)
    if file.use == "appends" or (file.use == "reads" and info.st_size > file.size):
        return tail_of(fd, file.size) == file.tail
    return file.stamp is not None and info.st_size == file.size and untouched(info, file.stamp)
