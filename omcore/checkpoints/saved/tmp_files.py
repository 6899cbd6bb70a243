"""Decides which closed files in /tmp, /var/tmp and /dev/shm are saved with a job, and which are put back.  Blocking.

A save takes all files that the user has written there since the job began, because Linux does not record who wrote a
file.  After a reboot, or on another machine, all of them are put back.  Otherwise a missing file must have been
deleted by somebody, so it is put back only if the job uses it or has its name in memory.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

from omcore.checkpoints.recovery.names_in_memory import mentioned
from omcore.checkpoints.saved.file_format import is_saved_job
from omcore.checkpoints.saved.workspace import PREFIX
from omcore.moves.files import scratch
from omcore.pods.shim.scratch.files import place_of
from omcore.pods.shim.scratch.image import FILE, read, write_list

_LEAST_SAVE_BYTES = 1 << 16


def choose(job: scratch.Question) -> tuple[list[str], int]:
    """Return the scratch files that a save leaves out, and the size of the rest.

    Left out are the files that other programs use, and earlier saves: each would otherwise hold all before it.
    """
    used, entries = scratch.files_of(job)
    others, root, size = list(used), f"/proc/{job.pid}/root", 0
    for entry in entries:
        with contextlib.suppress(OSError):
            path, large = Path(root + entry.path), entry.size > _LEAST_SAVE_BYTES
            if path.name.startswith(PREFIX) or (large and not entry.used and is_saved_job(path)):
                others.append(entry.path)
            else:
                size += entry.takes
    return others, size


def mark_missing(images: Path, places: Mapping[str, str]) -> None:
    """Mark missing scratch files as new in the image, so that the pod recreates them.  `places` is from the save."""
    same = {place for place, words in scratch.places().items() if places.get(place) == words}
    with open(images / FILE, "r+b", buffering=0) as image:
        entries, history = read(image.fileno())
        deleted = [path for path in history if place_of(path) in same and not os.path.lexists(path)]
        known = {_top_name(entry.path) for entry in entries if entry.used}
        known |= mentioned(sorted(set(map(_top_name, deleted)) - known), sorted(images.rglob("pages-*.img")))
        for path, seen in history.items():
            if place_of(path) not in same or _top_name(path) in known:
                seen.append(None)
        write_list(image.fileno(), entries, history)


def _top_name(path: str) -> str:
    return path.removeprefix(place_of(path) + "/").partition("/")[0]
