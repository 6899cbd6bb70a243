"""A content-addressed store for the saved copies that jobs have mounted (`copies.py`).

It has mode 0700, and is hidden from all pods.  Blocking: call it in a thread.  Files are hashed on
arrival and before each use, because a disk may corrupt them and the owner can write to the store.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import secrets
import shutil
import stat
from collections.abc import Collection, Iterable
from itertools import groupby
from pathlib import Path

from omcore.common.paths import make_private
from omcore.common.text import clean, mib
from omcore.errors import Refused, TransportError
from omcore.files.copies import DIGEST_BYTES, PERSON, size_of
from omcore.host.linux import syscalls
from omcore.types import ShippedFile

_COMING = "coming-"
_CHUNK = 1 << 20
_BLOCK = 4096
_ZEROS = bytes(_BLOCK)
_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class FileStore:
    """Saved copies, at most `max_bytes` apart from those in use.  Created when the first file arrives."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self.directory = directory
        self.max_bytes = max_bytes

    def path(self, file: ShippedFile) -> Path:
        """Return a file's path in the store."""
        return self.directory / file.name

    def holds(self, file: ShippedFile) -> bool:
        """Return whether the store has a file with this name, size and mode; the content is not checked."""
        return _matches(self.path(file), file)

    def describe(self, binds: Iterable[tuple[str, str]]) -> tuple[ShippedFile, ...]:
        """Return the stored files behind a pod's mounts, from their names and paths.  Missing ones are left out."""
        found = []
        for name, path in binds:
            with contextlib.suppress(OSError):
                info = os.lstat(self.directory / name)
                found.append(ShippedFile(path, info.st_size, stat.S_IMODE(info.st_mode), name.partition("-")[0]))
        return tuple(found)

    def lacking(self, files: Iterable[ShippedFile]) -> tuple[ShippedFile, ...]:
        """Return the files that must be sent, one per stored name, and delete damaged local copies."""
        wanted = {file.name: file for file in files}
        return tuple(file for file in wanted.values() if not self._whole(file))

    def _whole(self, file: ShippedFile) -> bool:
        if not self.holds(file) or _digest(self.path(file)) != file.digest:
            self.path(file).unlink(missing_ok=True)
            return False
        os.utime(self.path(file))
        return True

    def make_room(self, files: Collection[ShippedFile], keep: Collection[str]) -> None:
        """Delete what was used longest ago until `files` fit; never the names in `keep`. Raises `Refused`."""
        make_private(self.directory)
        coming = size_of(files)
        if coming > self.max_bytes:
            raise Refused(
                f"{mib(coming)} of files would come along; {mib(self.max_bytes)} are kept at most.",
                "Its limit is keep_files_bytes in its config.",
            )
        kept = []
        for entry in os.scandir(self.directory):
            if entry.name.endswith(".img"):
                info = entry.stat(follow_symlinks=False)
                kept.append((info.st_mtime_ns, info.st_size, entry.name))
        total = sum(size for _, size, _ in kept)
        for _, size, name in sorted(kept):
            if total + coming <= self.max_bytes:
                break
            if name not in keep:
                (self.directory / name).unlink()
                total -= size
        if total + coming > self.max_bytes:
            text = f"{mib(coming)} of files would come along; guests here use the {mib(self.max_bytes)}."
            raise Refused(text, "Its limit is keep_files_bytes in its config.")
        disk = os.statvfs(self.directory)
        if coming > (free := disk.f_bavail * disk.f_frsize):
            raise Refused(
                f"{mib(coming)} of files would come along; {self.directory} has room for {mib(free)}.",
                "Free some disk space there.",
            )

    def coming(self) -> Path:
        """Create a staging directory for incoming files."""
        path = self.directory / f"{_COMING}{secrets.token_hex(8)}"
        path.mkdir(mode=0o700)
        return path

    def take(self, directory: Path, files: Iterable[ShippedFile]) -> None:
        """Move the files in `directory` into the store, but only if all of them match what was announced.

        Raises `TransportError`. The directory is gone afterwards.
        """
        try:
            files = {file.name: file for file in files}.values()
            for file in files:
                place = directory / file.name
                info = os.lstat(place)
                if not stat.S_ISREG(info.st_mode) or info.st_size != file.size or _digest(place) != file.digest:
                    raise TransportError(f"{clean(file.path, 200)} differs from the file that was announced")
            for file in files:
                place = directory / file.name
                _make_holes(place)
                os.chmod(place, file.mode)
                os.rename(place, self.path(file))
        except OSError as error:
            raise TransportError(f"the received files cannot be stored: {error.strerror}") from error
        finally:
            self.discard(directory)

    def discard(self, directory: Path) -> None:
        """Delete a staging directory with its contents."""
        shutil.rmtree(directory, ignore_errors=True)

    def sweep(self) -> None:
        """Delete the unfinished transfers of a previous engine."""
        with contextlib.suppress(FileNotFoundError):
            for path in self.directory.iterdir():
                if path.name.startswith(_COMING):
                    shutil.rmtree(path, ignore_errors=True)


def in_place(file: ShippedFile) -> bool:
    """Return whether a file already exists at its path with the same content; a symbolic link does not count."""
    return _matches(file.path, file) and _digest(Path(file.path)) == file.digest


def _matches(path: Path | str, file: ShippedFile) -> bool:
    try:
        info = os.lstat(path)
    except OSError:
        return False
    return stat.S_ISREG(info.st_mode) and info.st_size == file.size and stat.S_IMODE(info.st_mode) == file.mode


def _make_holes(path: Path) -> None:
    """Free a file's blocks of zeros, where the file system can: a transfer fills the holes of a sparse file."""
    with contextlib.suppress(OSError), open(os.open(path, _FLAGS | os.O_RDWR), "rb", buffering=_CHUNK) as file:
        at = 0
        for empty, blocks in groupby(iter(lambda: file.read(_BLOCK), b""), _ZEROS.startswith):
            length = _BLOCK * sum(1 for _ in blocks)
            if empty:
                syscalls.punch(file.fileno(), at, length)
            at += length


def _digest(path: Path) -> str:
    """Return the digest of a file's content; "" if it cannot be read."""
    digest = hashlib.blake2b(digest_size=DIGEST_BYTES, person=PERSON)
    try:
        fd = os.open(path, _FLAGS)
    except OSError:
        return ""
    with open(fd, "rb", buffering=0) as file:
        while data := file.read(_CHUNK):
            digest.update(data)
    return digest.hexdigest()
