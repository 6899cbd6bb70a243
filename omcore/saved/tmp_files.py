"""Decides which closed files in /tmp and its like are saved with a job, and which are put back.  Blocking.

A save takes all files that the user has written there since the job began, because Linux does not record who wrote a
file.  After a reboot, or on another machine, all of them are put back.  In the very same /tmp somebody has deleted a
missing one, so it comes back only if the job knows its name.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

from omcore.files import scratch
from omcore.linux.proc import tree
from omcore.recovery.mentions import mentioned
from omcore.saved.file_format import is_saved_job
from omcore.saved.workspace import PREFIX
from omcore.shim.scratch.files import PLACES, Wanted, place_of, survey
from omcore.shim.scratch.image import FILE, read, write_list

_LEAST_SAVE_BYTES = 1 << 16


def left_out(job: scratch.Question) -> list[str]:
    """Return what other programs use there, and earlier saves: each would otherwise hold all before it."""
    others, root = list(scratch.measure(job).others), f"/proc/{job.pid}/root"
    wanted = Wanted(PLACES, job.since, others)
    wanted.look(tree(job.pid), root)
    for entry in survey(job.apart, wanted, root):
        with contextlib.suppress(OSError):
            path, large = Path(root + entry.path), entry.size > _LEAST_SAVE_BYTES
            if path.name.startswith(PREFIX) or (large and not entry.used and is_saved_job(path)):
                others.append(entry.path)
    return others


def mark_missing(images: Path, places: Mapping[str, str]) -> None:
    """Change the image, so that the pod takes these files for new ones.  `places`: as they were at the save."""
    same = {place for place, words in scratch.places().items() if places.get(place) == words}
    with open(images / FILE, "r+b", buffering=0) as image:
        entries, history = read(image.fileno())
        deleted = [path for path in history if place_of(path) in same and not os.path.lexists(path)]
        known = {_top_name(entry.path) for entry in entries if entry.used}
        known |= mentioned(sorted(set(map(_top_name, deleted)) - known), sorted(images.glob("pages-*.img")))
        for path, seen in history.items():
            if place_of(path) not in same or _top_name(path) in known:
                seen.append(None)
        write_list(image.fileno(), entries, history)


def _top_name(path: str) -> str:
    return path.removeprefix(place_of(path) + "/").partition("/")[0]
