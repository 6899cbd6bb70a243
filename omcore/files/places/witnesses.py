"""The files by which a home proves that a node has the same disk, and that their locks exclude each other.

A witness has a name that no cache can know and no copy has.  Home locks it with flock(), and a twin of it with fcntl().
One file could not show both: an NFS client turns the first kind into the second, and its server does not.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import secrets
from collections.abc import Callable

import msgspec

from omcore.common.writing import write_all
from omcore.host.linux import range_locks

_PREFIX, _TWIN = ".omview-proof-", "-twin"
_OPENING = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class Places(msgspec.Struct, frozen=True):
    """For each region, the directories in which to try to create a witness."""

    directories: dict[str, tuple[str, ...]]


def _flock(fd: int) -> None:
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _lock_range(fd: int) -> None:
    range_locks.take(fd, range_locks.WHOLE_FILE)


def _locked_files(witness: str) -> list[tuple[str, Callable[[int], None]]]:
    return [(witness, _flock), (witness + _TWIN, _lock_range)]


def keep(places: Places, line: int) -> None:
    """Create the witnesses, tell their paths by region on a socket, and remove them when its other end is closed."""
    with contextlib.ExitStack() as kept:
        paths = {}
        for region, directories in places.directories.items():
            for directory in directories:
                if witness := _create(directory, kept):
                    paths[region] = witness
                    break
        with contextlib.suppress(ConnectionError):  # the proof was given up
            write_all(line, msgspec.json.encode(paths) + b"\n")
            os.read(line, 1)


def _create(directory: str, kept: contextlib.ExitStack) -> str:
    """Return the path of a new witness in a directory, or "" if the user cannot make one."""
    witness = os.path.join(directory, _PREFIX + secrets.token_hex(16))
    if not directory.isprintable() or os.path.realpath(directory) != directory:
        return ""
    for path, lock in _locked_files(witness):
        try:
            fd = os.open(path, _OPENING | os.O_CREAT | os.O_EXCL, 0o600)
        except OSError:
            return ""
        kept.callback(_remove, path, fd)
        with contextlib.suppress(OSError):  # then the node finds it unlocked
            lock(fd)
    return witness


def _remove(path: str, fd: int) -> None:
    with contextlib.suppress(OSError):
        os.close(fd)  # first, since NFS only renames an open file
    with contextlib.suppress(OSError):
        os.unlink(path)


def is_locked(path: str) -> bool:
    """Return whether a path is a witness whose locks keep this process out."""
    is_witness = os.path.basename(path).startswith(_PREFIX)
    return is_witness and all(_is_busy(file, lock) for file, lock in _locked_files(path))


def _is_busy(path: str, lock: Callable[[int], None]) -> bool:
    try:
        with open(os.open(path, _OPENING), "rb", buffering=0) as file:
            lock(file.fileno())
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
