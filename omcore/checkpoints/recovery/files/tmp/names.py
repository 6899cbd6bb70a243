"""Finds the paths below /tmp, /var/tmp and /dev/shm that a job has in its memory or its programs."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from omcore.capture.temp_files.files import PLACES, place_of
from omcore.checkpoints.recovery.files.names_in_memory import chunks

_MOST_TEXTS = 100_000
_LEAST_STEM = 3  # a shorter beginning fits too many names
_STARTS = tuple(os.fsencode(place + "/") for place in PLACES)
_TEXTS = (re.compile(rb"/tmp/(?=([^\0\n]{1,400}))"), re.compile(rb"/shm/(?=([^\0\n]{1,400}))"))
_END = re.compile(r"""[/\s"'`;:,&|<>()]|\Z""")
_STEM = re.compile(r"[\w./+-]*(?=[$%{*?\[])|[\w./+-]*[._-](?=[\"']|\Z)")


def sources_of(images: Path, programs: Iterable[str]) -> list[Path]:
    """Return the files in which a job's strings are."""
    return [*sorted(images.rglob("pages-*.img")), *map(Path, programs)]


def way_to(path: str) -> list[str]:
    """Return a scratch path and the directories above it, from the top down, without /tmp itself."""
    place = place_of(path)
    names = path[len(place) + 1 :].split("/") if place not in ("", path) else []
    return ["/".join((place, *names[:count])) for count in range(1, len(names) + 1)]


class Names:
    """The scratch paths that a job knows.  Only whole paths count: a name such as "log" is in any program's memory."""

    def __init__(self, sources: list[Path], used: Iterable[str]) -> None:
        texts = _texts(sources)
        self.paths = {os.path.normpath(text[: end.start()] or "/") for text in texts for end in _END.finditer(text)}
        self.paths.update(above for path in used for above in way_to(path))
        stems = (found[0] for text in texts if (found := _STEM.match(text)))
        self._stems = tuple({stem for stem in stems if len(os.path.basename(stem)) >= _LEAST_STEM})

    def may_make(self, path: str) -> bool:
        """Return whether the job knows a path, or a pattern for it such as /tmp/part-$n."""
        return path in self.paths or path.startswith(self._stems)


def _texts(sources: list[Path]) -> set[str]:
    found: set[bytes] = set()
    for chunk, start, end in chunks(sources):
        for hit in (hit for pattern in _TEXTS for hit in pattern.finditer(chunk, start)):
            if hit.start() < end and len(found) < _MOST_TEXTS:
                longer = chunk[max(0, hit.start() - len("/var")) : hit.end()]
                found.add((longer if longer in _STARTS else hit[0]) + hit[1])
    return {os.fsdecode(text) for text in found if text.startswith(_STARTS)}
