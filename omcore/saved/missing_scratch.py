"""Decides which of a saved job's closed files in /tmp and its like are put back if they are missing.  Blocking.

A save takes all files that the user has written there since the job began, because Linux does not record who wrote a
file.  After a reboot, or on another machine, all of them are put back.  In the very same /tmp somebody has deleted a
missing one, so it comes back only if the job knows its name.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from omcore.files import scratch
from omcore.recovery.mentions import mentioned
from omcore.shim.scratch.files import place_of
from omcore.shim.scratch.image import FILE, read, write_list


def mark(images: Path, places: Mapping[str, str]) -> None:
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
