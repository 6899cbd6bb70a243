"""What a destination does with files that come along, one call each, so that a child of the helper can do it as the
job's owner: a node of all users keeps, reads and places files of a user with his rights alone, in a store of his own.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from omcore.checkpoint.as_user import answered, ask_as
from omcore.checkpoint.needs import Needs
from omcore.files.missing import find_lacking
from omcore.files.placement import Places, losses, place
from omcore.files.scratch import Keeping, Question, keep, measure, settle, spool, unspool
from omcore.files.store import FileStore, in_place
from omcore.protocol.codec import pack, unpack
from omcore.types import Account, Check, ShippedFile
from omcore.users.helper import Helper

Q = TypeVar("Q")
A = TypeVar("A")
PATIENCE_S = 65.0
"""Reading and hashing two gigabytes from a slow disk."""
LONG_S = 3600.0
"""Writing all that a job had in /tmp."""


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


_DEEDS: tuple[tuple[Callable[[Any], object], type], ...] = (
    (fit, Parcel),
    (tidy, Shelf),
    (await_files, Coming),
    (keep_files, Coming),
    (discard, Coming),
    (locate, Parcel),
    (find_lacking, Needs),
    (measure, Question),
    (settle, str),
    (keep, Keeping),
    (spool, bool),
    (unspool, str),
)
"""With what each is asked."""


def as_owner(
    helper: Helper | None,
    account: Account | None,
    deed: Callable[[Q], A],
    question: Q,
    kind: Any,
    within_s: float = PATIENCE_S,
) -> A:
    """Do one of these as this user (None: as ourselves); blocking.  `kind`: what it returns; raises as it does."""
    if helper is None or account is None:
        return deed(question)
    answer: A = unpack(ask_as(helper, account, f"files.{deed.__name__}", pack(question), within_s), kind)
    return answer


def deeds(become: Callable[[Any], None]) -> dict[str, Callable[[dict[str, Any], list[int]], dict[str, Any]]]:
    """What a helper can do that has these loaded."""

    def able(deed: Callable[[Any], object], kind: type) -> Callable[[dict[str, Any], list[int]], dict[str, Any]]:
        def answer(task: dict[str, Any], _: list[int]) -> dict[str, Any]:
            become(task["as"])
            return answered(task["question"], lambda question: deed(unpack(question, kind)))

        return answer

    return {f"files.{deed.__name__}": able(deed, kind) for deed, kind in _DEEDS}
