"""What a destination does with files that come along, one call each, so that a child of the helper can do it as the
job's owner: a node of all users keeps, reads and places files of a user with his rights alone, in a store of his own.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from omcore.moves.files.placement import Places, losses, place
from omcore.moves.files.store import FileStore, in_place
from omcore.types import Check, ShippedFile


class Shelf(msgspec.Struct, frozen=True):
    """Where the files of one owner are kept, and how much of them."""

    directory: str
    max_bytes: int
    share: float = 1.0

    def store(self) -> FileStore:
        """The store there."""
        return FileStore(Path(self.directory), self.max_bytes, self.share)


class Parcel(msgspec.Struct, frozen=True):
    """Files that a home has announced, with where the job works and what no job may see."""

    shelf: Shelf
    files: tuple[ShippedFile, ...]
    working: tuple[str, ...]
    hidden: tuple[str, ...]

    def places(self) -> Places:
        """Where they go; raises `Refused`."""
        return place(self.files, self.working, self.hidden)


class Fitting(msgspec.Struct, frozen=True):
    """The files of a parcel that are not in their places here, which of them must be sent, and what is lost."""

    needed: tuple[ShippedFile, ...]
    lacking: tuple[ShippedFile, ...]
    checks: tuple[Check, ...]


class Coming(msgspec.Struct, frozen=True):
    """Files that are to come, or have, into a fresh directory; `keep`: names that are in use."""

    shelf: Shelf
    files: tuple[ShippedFile, ...]
    directory: str = ""
    keep: tuple[str, ...] = ()


def fit(parcel: Parcel) -> Fitting:
    """Compare; raises `Refused` for a file that has no place here."""
    needed = Parcel(parcel.shelf, tuple(f for f in parcel.files if not in_place(f)), parcel.working, parcel.hidden)
    checks = tuple(losses(needed.places()))
    return Fitting(needed.files, parcel.shelf.store().lacking(needed.files), checks)


def tidy(shelf: Shelf) -> None:
    """Before its first use by an engine: only its owner's, and without what was on its way."""
    if os.path.isdir(shelf.directory):
        os.chmod(shelf.directory, 0o700)
        shelf.store().sweep()


def await_files(coming: Coming) -> str:
    """Make room and a directory for them; raises `Refused`."""
    store = coming.shelf.store()
    store.make_room(coming.files, coming.keep)
    return str(store.coming())


def keep_files(coming: Coming) -> None:
    """Take what arrived in its directory; raises `TransportError` where that is not what was announced."""
    coming.shelf.store().take(Path(coming.directory), coming.files)


def discard(coming: Coming) -> None:
    """Delete the directory, where it is still there."""
    coming.shelf.store().discard(Path(coming.directory))


def locate(parcel: Parcel) -> Places | None:
    """Where the files are mounted in a pod; None where they are not all in the store any more."""
    store = parcel.shelf.store()
    return parcel.places() if all(store.holds(file) for file in parcel.files) else None
