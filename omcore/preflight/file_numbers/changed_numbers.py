"""Names the loss when files that a job knows by their numbers (`compared_numbers.py`) have others at a destination."""

from __future__ import annotations

import os
from collections.abc import Iterable

import msgspec

from omcore.capture.temp_files.home_search import place_of
from omcore.common.text import clean
from omcore.preflight.job_facts import ComparedFile
from omcore.preflight.table import row_of
from omcore.types import Check, PlaceTable

CODE = "file_numbers"
_MOST_FILES, _SHOWN = 16, 4


class Arrival(msgspec.Struct, frozen=True):
    """Asks which of a job's files would have other numbers on this node."""

    files: tuple[ComparedFile, ...]
    along: tuple[str, ...]  # the scratch directories that it would see as a copy or through a mount
    table: PlaceTable | None  # where it would see its home's files through a mount


def samples(files: Iterable[ComparedFile]) -> tuple[ComparedFile, ...]:
    """Return one file for each kind of sign, file system and top directory; the others there fare alike."""
    ordered = sorted(files, key=lambda file: file.path, reverse=True)  # the last one wins: the top of a tree
    kinds = {
        (file.faint, file.passing, file.device, place_of(file.path) or file.path.split("/")[1]): file
        for file in ordered
    }
    return tuple(kinds[kind] for kind in sorted(kinds))[:_MOST_FILES]


def check(arrival: Arrival) -> tuple[Check, ...]:
    """Return a loss for each file whose numbers would change.  Blocking; run it as the job's user."""
    row, losses = row_of(CODE), dict[tuple[str, int], Check]()
    for one in arrival.files[:_MOST_FILES]:
        copied = place_of(one.path) in arrival.along
        served = arrival.table is not None and arrival.table.is_at_home(one.path)
        if (served and not copied) or (not one.faint and (copied or not _is_same(one))):
            text = row.text.format(owner=clean(one.owner, 40), thing=clean(one.path, 200))
            loss = Check(False, False, row.code, text, row.hint, loss=True, transient=one.passing)
            losses.setdefault((one.owner, one.device), loss)
    return tuple(losses.values())[:_SHOWN]


def _is_same(file: ComparedFile) -> bool:
    try:
        info = os.stat(file.path)
    except OSError, ValueError:
        return False
    return (info.st_dev, info.st_ino) == (file.device, file.inode)
