"""Plans where a job's saved copies of files are mounted inside a pod.

A copy is mounted over an existing file of the same name.  If there is none, the directory is covered by a small
tmpfs that shows its old entries plus the new name.  A cover is read-only, because anything written to it would be lost
with the pod.  The shim does the mounting (`shim/file_mounts.py`).  Run this as the job's owner, since it examines
paths that a peer supplies.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

import msgspec

from omcore.common.text import clean
from omcore.errors import Refused
from omcore.host.linux.removable import is_on_disks
from omcore.types import ShippedFile

MAX_ENTRIES = 4096
"""The most entries that a covered directory may have; each one costs a mount."""
_NOWHERE = ("/proc", "/sys", "/dev", "/run")  # each pod has its own
_FOR_ALL = ("/tmp", "/var/tmp")
_COPY = "Put it there yourself, or let the job finish where it is."


class CopyMounts(msgspec.Struct, frozen=True):
    """The mounts for saved copies: a tmpfs on each of `covers`, outermost first, then (source, target) `binds`."""

    covers: tuple[str, ...] = ()
    binds: tuple[tuple[str, str], ...] = ()  # the source is a name in the store


def place(files: Iterable[ShippedFile], working: Iterable[str], hidden: Iterable[str]) -> CopyMounts:
    """Plan the mounts that put saved copies at their paths in a pod.  Raises `Refused` if one is impossible.

    `working`: directories the job works in; `hidden`: what no job may see.
    """
    covers: set[str] = set()
    binds = []
    hidden = tuple(map(os.path.realpath, hidden))
    for file in files:
        name = clean(file.path, 200)
        parent = os.path.realpath(os.path.dirname(file.path))
        target = os.path.join(parent, os.path.basename(file.path))
        if any(_below(target, place) for place in (hidden if is_on_disks(target) else (*_NOWHERE, *hidden))):
            raise Refused(f"{name} cannot be put there: each pod has its own {parent}.", _COPY)
        try:
            mode = os.lstat(target).st_mode
        except OSError:
            mode = 0
        if mode and not stat.S_ISREG(mode) and not stat.S_ISLNK(mode):
            raise Refused(f"{name} is not a regular file there.", "Move away what is in its place.")
        if not stat.S_ISREG(mode):
            covers.add(_coverable(parent, name, working))
        binds.append((file.name, target))
    return CopyMounts(tuple(sorted(covers, key=lambda path: (path.count("/"), path))), tuple(sorted(binds)))


def _coverable(parent: str, name: str, working: Iterable[str]) -> str:
    """Return the deepest existing directory of a path; raises `Refused` if no tmpfs may be mounted over it."""
    deepest = parent
    while not os.path.isdir(deepest):
        deepest = os.path.dirname(deepest)
    shown = clean(deepest, 200)
    if deepest == "/":
        raise Refused(f"{name} cannot be put there: its first directory does not exist.", "Make that directory.")
    if deepest in _FOR_ALL or any(_below(os.path.realpath(path), deepest) for path in working if path != "/"):
        text = f"{name} is not there, and cannot be put there: the job could then make no files in {shown}."
        raise Refused(text, _COPY)
    try:
        with os.scandir(deepest) as entries:
            count = sum(1 for _ in entries)
    except OSError as error:
        raise Refused(f"{name} cannot be put there: {shown} may not be read ({error.strerror}).", _COPY) from error
    if count > MAX_ENTRIES:
        raise Refused(f"{name} cannot be put there: {shown} has {count} entries, {MAX_ENTRIES} at most.", _COPY)
    return deepest


def _below(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip("/") + "/")
