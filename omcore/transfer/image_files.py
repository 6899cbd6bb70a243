"""Writes the image files of a stream at the destination: checks names and sizes, and deletes everything on request."""

from __future__ import annotations

import contextlib
import json
import os
import re

from omcore.transfer.frames import TransferError
from omcore.transfer.memory_file import MemoryFile
from omcore.transfer.preallocation import Room

MAX_FILES = 4096
_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,60}\.img")
_LARGE = 1 << 20
_RELAY = "relay.img"  # as `omcore.capture.criu_images` calls it


def check_name(name: object) -> str:
    """Return a valid image name.  Raises TransferError for any other."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise TransferError("received an invalid image name")
    return name


def check_manifest(data: bytes, max_bytes: int) -> list[tuple[str, int]]:
    """Parse the sender's list of image names and sizes.  Raises TransferError if it is invalid or too large."""
    try:
        entries = json.loads(data)
        files = [(name, size) for name, size in entries]
    except ValueError, TypeError, RecursionError:
        raise TransferError("a manifest that cannot be read") from None
    if not isinstance(entries, list) or not 0 < len(files) <= MAX_FILES:
        raise TransferError(f"a manifest of more than {MAX_FILES} files, or of none")
    for name, size in files:
        check_name(name)
        if type(size) is not int or size < 0:
            raise TransferError("a manifest with an impossible size")
    if len({name for name, _ in files}) != len(files):
        raise TransferError("a manifest that names a file twice")
    if (total := sum(size for _, size in files)) > max_bytes:
        raise TransferError(f"{total} bytes are announced, {max_bytes} were agreed")
    return files


def open_directory(path: str) -> int:
    """Open the image directory, which must belong to us alone.  Raises TransferError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    info = os.fstat(fd)
    # Group root may have access: a system engine creates the directory with that group.
    others = 0o077 if info.st_gid else 0o007
    if info.st_uid != os.geteuid() or info.st_mode & others:
        os.close(fd)
        raise TransferError("the image directory can be used by others")
    return fd


class Writer:
    """Writes the files of a stream in order.  With `memory`, those that precede the manifest go there."""

    def __init__(self, directory: int, max_bytes: int, room: Room, memory: MemoryFile | None = None) -> None:
        self._memory = memory
        self._directory = directory
        self._max_bytes = max_bytes
        self._room = room
        self._coming: list[tuple[str, int]] = []  # the last one first
        self._fd = -1
        self._name = ""
        self._left = 0
        self._size = 0
        self._roomy = False  # the open file is the preallocated `Room`
        self.growing = False
        self.sizes: dict[str, int] = {}
        self.total = 0

    def grow(self, name: object) -> None:
        """Start receiving a file that CRIU is still writing; `grown` ends it.  Raises TransferError."""
        self._open(check_name(name), large=True, memory=self._memory)
        self._left, self.growing = self._max_bytes - self.total, True

    def grown(self, size: int) -> None:
        """Check the final size of a file that was sent while CRIU wrote it.  Raises TransferError."""
        if self._size != size:
            raise TransferError("a file does not have the announced size")
        self._finish()

    def open_scattered(self, name: str) -> int:
        """Create a file for random-access writes; the caller must limit its size.  Raises TransferError."""
        self._open(name, large=True, memory=self._memory)
        return self._fd

    def close_scattered(self, size: int) -> None:
        """Close the file from `open_scattered` and set its size; 0 deletes it."""
        self._size = size
        os.ftruncate(self._fd, size)
        self._finish()
        if not size:
            if not self._memory:
                os.unlink(self._name, dir_fd=self._directory)
            del self.sizes[self._name]

    def expect(self, files: list[tuple[str, int]]) -> None:
        """Set the names and sizes of the files whose data follows.  Raises TransferError before writing anything."""
        if (more := sum(size for _, size in files)) > self._max_bytes - self.total:
            raise TransferError(f"{self.total + more} bytes are announced, {self._max_bytes} were agreed")
        if any(name in self.sizes for name, _ in files):
            raise TransferError("a manifest that names a file twice")
        self._coming = files[::-1]
        self._advance()

    def write(self, data: memoryview) -> None:
        """Append to the files.  Raises TransferError if more comes than was announced or agreed."""
        if self._memory:
            self._memory.check_room()
        while data:
            if not self._left:
                raise TransferError("more bytes came than were announced")
            count = os.write(self._fd, data[: self._left])
            self._left -= count
            self._size += count
            self.total += count
            data = data[count:]
            if not self.growing:
                self._advance()

    def _advance(self) -> None:
        """Close a complete file, and create the next one, with empty ones before it."""
        while not self._left and (self._fd >= 0 or self._coming):
            if self._fd >= 0:
                self._finish()
            else:
                name, size = self._coming.pop()
                self._open(name, large=size >= _LARGE)
                self._left = size

    def _open(self, name: str, large: bool, memory: MemoryFile | None = None) -> None:
        if len(self.sizes) >= MAX_FILES or name in self.sizes:
            raise TransferError("received a file twice, or too many files")
        self._roomy = large and not self._room.used
        self.sizes[name] = 0  # recorded first, so that `remove` finds the file if a signal interrupts us
        self._name, self._size = name, 0
        try:
            if memory:
                self._fd = memory.append(name)
            elif self._roomy:
                self._fd = self._room.become(self._directory, name)
            else:
                flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
                self._fd = os.open(name, flags, 0o600, dir_fd=self._directory)
                if name == _RELAY:
                    os.fchmod(self._fd, 0o640)  # as at its source: the engine reads it
        except FileExistsError:
            del self.sizes[name]  # not ours
            raise TransferError(f"{name} is in the image directory already") from None

    def _finish(self) -> None:
        if self._roomy:
            self._room.cut(self._size)
        self.sizes[self._name] = self._size
        self._left, self.growing = 0, False
        self._close_file()

    def _close_file(self) -> None:
        fd, self._fd = self._fd, -1  # first, or after a signal `remove` would close it again, and fail
        if fd >= 0:
            os.close(fd)

    def whole(self) -> bool:
        """Return whether all announced bytes are written."""
        return self._fd < 0 and not self._coming

    def close(self) -> None:
        """Close the files."""
        self._close_file()
        self._room.close()

    def remove(self) -> None:
        """Delete all files that were written."""
        self.close()
        for name in self.sizes:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(name, dir_fd=self._directory)
        self.sizes = {}
