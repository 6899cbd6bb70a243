"""Finds the paths below /tmp, /var/tmp and /dev/shm that a job has in its memory or its programs."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from omcore.capture.temp_files.home_search import PLACES, place_of

LENGTH_SUFFIX = ".length"
"""The suffix of a side file that gives the length of the memory in an image with other data appended."""
_CHUNK, _MARGIN = 1 << 20, 512
_MOST_NAMES = 20  # each costs a pass over the memory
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


def occurring(names: Sequence[str], sources: list[Path]) -> set[str]:
    """Return the names that occur in `sources`, or that are too many to look for."""
    lacking = {name: re.compile(re.escape(os.fsencode(name)) + rb"(?![\w.-])") for name in names[:_MOST_NAMES]}
    for chunk, _, _ in _chunks(sources):
        lacking = {name: pattern for name, pattern in lacking.items() if not pattern.search(chunk)}
    return set(names).difference(lacking)


def _chunks(sources: Sequence[Path]) -> Iterator[tuple[bytes, int, int]]:
    """Read files in overlapping chunks; yield each with the start and end of the range that it alone accounts for."""
    for path in sources:
        with contextlib.suppress(FileNotFoundError, PermissionError), open(path, "rb", buffering=0) as file:
            is_part = path.suffix == ".img" and path.with_suffix(LENGTH_SUFFIX).exists()
            size = int(path.with_suffix(LENGTH_SUFFIX).read_bytes()) if is_part else path.stat().st_size
            for offset in range(0, size, _CHUNK):
                start = min(offset, _MARGIN)
                length = start + min(_CHUNK + _MARGIN, size - offset)
                yield os.pread(file.fileno(), length, offset - start), start, start + _CHUNK


def _texts(sources: list[Path]) -> set[str]:
    found: set[bytes] = set()
    for chunk, start, end in _chunks(sources):
        for hit in (hit for pattern in _TEXTS for hit in pattern.finditer(chunk, start)):
            if hit.start() < end and len(found) < _MOST_TEXTS:
                longer = chunk[max(0, hit.start() - len("/var")) : hit.end()]
                found.add((longer if longer in _STARTS else hit[0]) + hit[1])
    return {os.fsdecode(text) for text in found if text.startswith(_STARTS)}
