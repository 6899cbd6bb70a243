"""Finds the directories of home's that lie on the way to a shared disk, and of which a pod can have a copy.

Such a *passage* is read-only, and has home's entries mounted in it, so a path through it does not reach the view.  A
directory in which the user can create names cannot be one, and neither can anything below it.
"""

from __future__ import annotations

import contextlib
import os
from collections import deque
from itertools import islice

import msgspec

from omcore.files.places.proof import Proof, is_local
from omcore.files.places.survey import LONGEST_PATH
from omcore.files.places.table import TEMPORARY
from omcore.types.places import MOST_PASSAGES, MOST_PLACES, PlaceTable, is_within

_MOST_ENTRIES = 400  # of all passages; each costs every pod a descriptor and a mount
_MOST_SEARCHED, _LINK_DEPTH, _MOST_LINKS = 200, 3, 8


class Ways(msgspec.Struct, frozen=True):
    """A table, and the proof from which it was made."""

    table: PlaceTable
    proof: Proof

    def goals(self) -> list[str]:
        """Return the proven mounts and the `own_paths`."""
        proven = (top for top, same in self.proof.regions.items() if same)
        return [*proven, *self.proof.home.own_paths, *self.proof.node.own_paths]


def find(ways: Ways) -> PlaceTable:
    """Return the table with its passages.  Call it as the job's owner.  It looks only at home's local disks."""
    table, goals = ways.table, ways.goals()
    waiting = deque((top, top) for top in table.at_home if not is_within(top, *TEMPORARY))
    sizes: dict[str, int] = {}
    found: set[str] = set()
    while waiting and len(sizes) < _MOST_SEARCHED:
        top, directory = waiting.popleft()
        if (entries := _fixed_entries(ways.proof, directory)) is None:
            continue
        served = [one for one in entries if table.is_at_home(one.path)]
        sizes[directory] = len(served)
        targets = (_target(ways.proof, one.path) for one in served if one.is_symlink())
        if any(os.path.dirname(goal) == directory for goal in goals) or any(
            _is_above(path, goals) or (is_within(path, *goals) and not table.is_at_home(path)) for path in targets
        ):
            way = {one for one in sizes if is_within(one, top) and is_within(directory, one)} | found
            if len(way) <= MOST_PASSAGES and sum(sizes[one] for one in way) <= _MOST_ENTRIES:
                found = way
        for path in (one.path for one in served if one.is_dir(follow_symlinks=False)):
            if _is_above(path, goals):
                waiting.appendleft((top, path))
            elif path.count("/") - top.count("/") < _LINK_DEPTH:
                waiting.append((top, path))
    return msgspec.structs.replace(table, passages=tuple(sorted(found)))


def _is_above(path: str, goals: list[str]) -> bool:
    return any(goal.startswith(f"{path}/") for goal in goals)


def _fixed_entries(proof: Proof, directory: str) -> list[os.DirEntry[str]] | None:
    """Return a directory's entries, if the user can list them and cannot change them."""
    if not (directory.isprintable() and len(directory) <= LONGEST_PATH and is_local(proof.home, directory)):
        return None
    if os.path.islink(directory) or os.access(directory, os.W_OK, effective_ids=True):
        return None
    with contextlib.suppress(OSError), os.scandir(directory) as listing:
        entries = list(islice(listing, MOST_PLACES))
        return entries if len(entries) < MOST_PLACES and os.access(directory, os.X_OK, effective_ids=True) else None
    return None


def _target(proof: Proof, path: str) -> str:
    """Follow the links in a path, as far as they are on local disks."""
    for _ in range(_MOST_LINKS):
        parts = path.split("/")
        heads = ("/".join(parts[:count]) for count in range(2, len(parts) + 1))
        link = next((one for one in heads if not is_local(proof.home, one) or os.path.islink(one)), "")
        if not link or not is_local(proof.home, link):
            break
        with contextlib.suppress(OSError):
            path = os.path.normpath(os.path.join(os.path.dirname(link), os.readlink(link)) + path[len(link) :])
    return path
