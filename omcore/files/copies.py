"""Validates and identifies a job's saved copies of files, which are mounted at their paths in its pod.  Pure."""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Collection, Iterable

from omcore.errors import RemoteProtocolError
from omcore.types import ShippedFile

MAX_FILES = 512
MAX_BYTES = 2 * 2**30
"""The most bytes of copies that one move takes along; a destination may accept less (`keep_files_bytes`)."""
DIGEST_BYTES = 28
"""BLAKE2b-224 is short enough that digest plus mode is a valid file name in an image stream."""
PERSON = b"omview-file"

_DIGEST = re.compile(f"[0-9a-f]{{{2 * DIGEST_BYTES}}}")
_PATH_BYTES = 4095


def check_path(path: str) -> None:
    """Raise `RemoteProtocolError` unless `path` is a normalized absolute path of a file."""
    plain = path.startswith("/") and path == posixpath.normpath(path) and not path.startswith("//")
    try:
        raw = path.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raw = b"\0"
    if not plain or path == "/" or b"\0" in raw or len(raw) > _PATH_BYTES:
        raise RemoteProtocolError("saved copies with an invalid path")


def check_files(files: Iterable[ShippedFile], covers: Collection[str] = ()) -> tuple[ShippedFile, ...]:
    """Validate and return a peer's list of copies; raises `RemoteProtocolError` if it is malformed or too large."""
    files = tuple(files)
    if not 0 < len(files) <= MAX_FILES:
        raise RemoteProtocolError(f"saved copies of {len(files)} files; at most {MAX_FILES} travel")
    for file in files:
        check_path(file.path)
        if not _DIGEST.fullmatch(file.digest):
            raise RemoteProtocolError("saved copies with an invalid digest")
        if file.size < 0 or file.mode & ~0o777:
            raise RemoteProtocolError("saved copies with an impossible size or mode")
    if len({file.path for file in files}) != len(files):
        raise RemoteProtocolError("saved copies that name a path twice")
    sizes = {file.digest: file.size for file in files}
    if any(sizes[file.digest] != file.size for file in files):
        raise RemoteProtocolError("saved copies with two sizes of one content")
    if (total := size_of(files)) > MAX_BYTES:
        raise RemoteProtocolError(f"saved copies of {total} bytes; at most {MAX_BYTES} are taken")
    for cover in covers:
        check_path(cover)
        if not any(file.path.startswith(f"{cover}/") for file in files):
            raise RemoteProtocolError("saved copies with a directory that holds none")
    return files


def size_of(files: Iterable[ShippedFile]) -> int:
    """Return the bytes to be sent if the destination has none of these files."""
    return sum({file.name: file.size for file in files}.values())


def digest_of(files: Iterable[ShippedFile]) -> bytes:
    """Return a digest that identifies these files together with their paths."""
    total = hashlib.blake2b(digest_size=DIGEST_BYTES, person=b"omview-parcel")
    for file in sorted(files, key=lambda file: file.path):
        path = file.path.encode("utf-8", "surrogateescape")
        total.update(b"%d %b %d %o %b;" % (len(path), path, file.size, file.mode, file.digest.encode()))
    return total.digest()
