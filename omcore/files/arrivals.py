"""The destination's operations on shipped files, as single calls that a subprocess can run as the job's owner.

A system engine stores, reads and places a user's files with only that user's permissions, in a per-user store.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from omcore.files.placement import Places, losses, place
from omcore.files.store import FileStore, in_place
from omcore.types import Check, ShippedFile


class StoreSpec(msgspec.Struct, frozen=True):
    """The location and size limit of one user's file store."""

    directory: str
    max_bytes: int
    share: float = 1.0

    def store(self) -> FileStore:
        """Return the file store at this location."""
        return FileStore(Path(self.directory), self.max_bytes, self.share)


class Parcel(msgspec.Struct, frozen=True):
    """Files that a home has announced, with the job's working directories and the paths hidden from all jobs."""

    shelf: StoreSpec
    files: tuple[ShippedFile, ...]
    working: tuple[str, ...]
    hidden: tuple[str, ...]

    def places(self) -> Places:
        """Return where the parcel's files are mounted in a pod; raises `Refused`."""
        return place(self.files, self.working, self.hidden)


class Fitting(msgspec.Struct, frozen=True):
    """The result of comparing a job's shipped files with this node's.

    `needed` are missing or differ at their paths, `lacking` are not in the store either, and `checks` warn of
    directories that mounting them makes read-only.
    """

    needed: tuple[ShippedFile, ...]
    lacking: tuple[ShippedFile, ...]
    checks: tuple[Check, ...]


class IncomingFiles(msgspec.Struct, frozen=True):
    """Incoming files and their staging directory; `keep` lists the stored names that are in use."""

    shelf: StoreSpec
    files: tuple[ShippedFile, ...]
    directory: str = ""
    keep: tuple[str, ...] = ()


def fit(parcel: Parcel) -> Fitting:
    """Compare a parcel with the local files; raises `Refused` if a file cannot be placed here."""
    needed = Parcel(parcel.shelf, tuple(f for f in parcel.files if not in_place(f)), parcel.working, parcel.hidden)
    checks = tuple(losses(needed.places()))
    return Fitting(needed.files, parcel.shelf.store().lacking(needed.files), checks)


def tidy(spec: StoreSpec) -> None:
    """Prepare a file store for an engine's first use: make it private, and delete unfinished transfers."""
    if os.path.isdir(spec.directory):
        os.chmod(spec.directory, 0o700)
        spec.store().sweep()


def await_files(coming: IncomingFiles) -> str:
    """Make room for incoming files, and return a new staging directory; raises `Refused`."""
    store = coming.shelf.store()
    store.make_room(coming.files, coming.keep)
    return str(store.coming())


def keep_files(coming: IncomingFiles) -> None:
    """Move received files into the store; raises `TransportError` if they differ from what was announced."""
    coming.shelf.store().take(Path(coming.directory), coming.files)


def discard(coming: IncomingFiles) -> None:
    """Delete the staging directory, if it still exists."""
    coming.shelf.store().discard(Path(coming.directory))


def locate(parcel: Parcel) -> Places | None:
    """Return where a parcel's files are mounted in a pod, or None if any is no longer in the store."""
    store = parcel.shelf.store()
    return parcel.places() if all(store.holds(file) for file in parcel.files) else None
