"""Reads and edits the entries of CRIU's image files, as the messages of `criu_fields.py`."""

from __future__ import annotations

import contextlib
import os
import struct
from collections.abc import Iterable, Iterator
from typing import BinaryIO

from omcore.capture import criu_images
from omcore.capture.criu_fields import REGULAR, Core, FileEntry, ImageEntry, ProcessIds, RegularFile
from omcore.capture.protobuf import Message

HEADER_BYTES = 8  # two magic numbers
OF_IMAGES, OF_SERVICE = 0x54564319, 0x55105940  # the first of those
_MOST_ENTRY_BYTES = 1 << 16  # of an entry that is followed by other data


def read[E: ImageEntry](images: int, kind: type[E], which: int | str = 0) -> list[E]:
    """Return the entries of an image file; raises OSError or ValueError.

    `which`: the number in its name, such as a PID, or a whole name in place of the usual one.
    """
    try:
        return [kind(data) for data in read_encoded(images, _name(kind, which))]
    except FileNotFoundError:
        if not kind.MAY_BE_ABSENT:
            raise
        return []


def read_one[E: ImageEntry](images: int, kind: type[E], which: int | str = 0) -> E:
    """Return the only entry of an image file; raises OSError or ValueError."""
    (found,) = read(images, kind, which)
    return found


@contextlib.contextmanager
def editing[E: ImageEntry](images: int, kind: type[E], which: int | str = 0) -> Iterator[list[E]]:
    """Give the entries of an image file, and write them back if they or their list are changed without an error."""
    found = read(images, kind, which)
    before = list(found)
    yield found
    if found != before or any(one.is_changed for one in found):
        write(images, kind, found, which)


def write[E: ImageEntry](images: int, kind: type[E], found: Iterable[Message], which: int | str = 0) -> None:
    """Replace the entries of an image file, or make the file; raises OSError."""
    name = _name(kind, which)
    try:
        head = criu_images.read(images, name)[:HEADER_BYTES]
    except FileNotFoundError:
        head = header(kind)
    criu_images.write(images, name, head + b"".join(map(framed, found)))


def _name(kind: type[ImageEntry], which: int | str) -> str:
    return which if isinstance(which, str) else kind.IMAGE.format(which)


def header(kind: type[ImageEntry], family: int = OF_IMAGES) -> bytes:
    """Return what a new image file begins with."""
    return struct.pack("<2I", family, kind.MAGIC)


def framed(message: Message) -> bytes:
    """Return a message as an image file has it: after its length."""
    data = message.encode()
    return struct.pack("<I", len(data)) + data


def read_next[M: Message](file: BinaryIO, kind: type[M]) -> M | None:
    """Read one entry of an open image file that has other data between its entries; None at its end."""
    data = file.read(min(int.from_bytes(file.read(4), "little"), _MOST_ENTRY_BYTES))
    return kind(data) if data else None


def read_encoded(images: int, name: str) -> list[bytes]:
    """Return the messages of an image file, still encoded; raises OSError, ValueError."""
    data = criu_images.read(images, name)
    found, at = [], HEADER_BYTES
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4], "little")
        if end > len(data):
            raise ValueError(f"{name} is cut off")
        found.append(data[at + 4 : end])
        at = end
    return found


def threads(images: int) -> list[int]:
    """Return the threads and zombies that have an image."""
    return [int(name[5:].removesuffix(".img")) for name in os.listdir(images) if name.startswith("core-")]


def cores_with(images: int, data: bytes) -> list[int]:
    """Return the threads whose image contains these bytes.  That is far quicker than to decode each."""
    return [thread for thread in threads(images) if data in criu_images.read(images, Core.IMAGE.format(thread))]


def regular_files(files: Iterable[FileEntry]) -> list[RegularFile]:
    """Return those of these files that are opened by their names."""
    return [file.regular for file in files if file.kind == REGULAR]


def descriptor_table(images: int, pid: int) -> int:
    """Return the number of the image that lists a process's descriptors; raises OSError, ValueError or KeyError."""
    return read_one(images, ProcessIds, pid).descriptor_table
