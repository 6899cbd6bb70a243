"""The small entries at the top of relay.img, which say how a tree was saved and how far its job had come."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from omcore.capture import stored
from omcore.protocol import records


class SavedFamily(stored.Row):
    """See `shim/lifecycle/family.py`."""

    forked: bool
    count: int
    signals: bytes


class SavedFacts(msgspec.Struct, frozen=True):
    """Each field is an entry.  Older images lack some, and so do those of a tree without a pod."""

    outsider: bool = False  # a part or an adopted program that has just left its host
    orphans: bool = False  # its root takes in daemons
    streamed: bool = False  # its memory is in no image
    beside_original: bool = False  # the copy is restored while its original exists
    last: int = 0  # the PID that was given out last
    family: SavedFamily | UnsetType | None = UNSET  # None: it is no part
    use: tuple[int, int] | None = None  # see `shim/lifecycle/use.py`
    # These are for `shim/lifecycle/leftovers.py`.
    is_task: bool = False
    is_adopted: bool = False
    told: tuple[int, int] = (0, 0)  # the signal that told all processes to end, and its age in milliseconds
    first: tuple[int, ...] = ()  # if it has an heir: the wait statuses of its first process and of a killed program

    @classmethod
    def of(cls, saved: dict[str, Any]) -> SavedFacts:
        """Pick them from the entries of relay.img; raises ValueError."""
        return stored.typed(saved, cls, "relay.img")


records.prepare(SavedFacts)
