"""Searches a job's saved memory for file names.  Blocking.

That is the only sign of who writes a closed file.  A missed name may give a wrong result, but a false match only
a question to the user, so a name that could not be searched for counts as found.
"""

from __future__ import annotations

import contextlib
import os
import re
import string
import struct
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from omcore.checkpoints.recovery.files.name_patterns import fitting, pattern_at

MOST_PASSES = 20
SEARCHED_BYTES, LEAST_PASSES = 1 << 30, 2
"""The total bytes that all passes may read, at about 0.5 CPU seconds per GiB, and the minimum number of passes."""
_AT_RESTART = 4  # times as much may be read before a restart, which is rare
MOST_COMPARED = 500_000  # in one pass: memory may be full of what it looks for
MOST_PATTERNS = 200  # in one pass
_PATTERN_COST = 10  # comparisons that take as long as looking for one
CHUNK = 1 << 20  # `bytes.find` holds the engine's other threads up for as long as it runs
_MARGIN = 512  # the longest name, and what is looked at around it
_NAME_BYTES = frozenset((string.ascii_letters + string.digits + "._-").encode())
_DIGITS = re.compile(rb"\d+")
_EXTENSION = re.compile(rb"\.[A-Za-z]+\Z")
_DT_REG = 8
LENGTH_SUFFIX = ".length"
"""The suffix of a side file that gives the length of the memory in an image with other data appended."""


def mentioned(names: Sequence[str], sources: Sequence[Path], given: Collection[bytes] | None = ()) -> set[str]:
    """Return the file names that occur in `sources`, or could not be searched for; earlier names have priority.

    `given`: the job's arguments and environment, to fill in templates such as `run$1.log`; None ignores templates.
    """
    groups: dict[bytes, list[bytes]] = {}
    for name in map(os.fsencode, names):
        groups.setdefault(_anchor(name), []).append(name)
    size = sum(map(_size, sources))
    most = min(MOST_PASSES, max(LEAST_PASSES, SEARCHED_BYTES // max(size, 1)))
    passes = [_Pass(anchor, group) for anchor, group in groups.items()]
    for chunk, start, end in chunks(sources):
        if not (going := [one for one in passes[:most] if not one.over]):
            break
        for one in going:
            one.search(chunk, start, end)
    found = [one.found(given) if index < most else one.names for index, one in enumerate(passes)]
    return {os.fsdecode(name) for group in found for name in group}


def occurring(strings: Sequence[str], sources: Sequence[Path]) -> set[str]:
    """Return the strings that occur anywhere in `sources`, or could not be searched for."""
    most = max(MOST_PASSES, _AT_RESTART * SEARCHED_BYTES // max(sum(map(_size, sources)), 1))
    lacking = list(dict.fromkeys(map(os.fsencode, strings)))[:most]
    for chunk, _, _ in chunks(sources):
        if not (lacking := [one for one in lacking if one not in chunk]):
            break
    return set(strings).difference(map(os.fsdecode, lacking))


def series_of(path: str) -> bytes:
    """Return what the paths have in common that differ only in the numbers of their last part."""
    directory, name = os.path.split(os.fsencode(path))
    return os.path.join(directory, _DIGITS.sub(b"0", name))


class _Pass:
    """Searches for all names that have a part in common, so that a sweep of 100 jobs costs as much as one."""

    def __init__(self, anchor: bytes, names: list[bytes]) -> None:
        self.names = set(names)
        self._anchor = anchor
        self._shapes = {(name.rindex(anchor), len(name)) for name in names}
        self._left = MOST_COMPARED
        self._used: set[bytes] = set()
        self._listed: set[bytes] = set()  # perhaps only read from the directory
        self._patterns: set[bytes] = set()
        self._alone = False  # the common part is a string of its own, as in f"run{n}.log"

    @property
    def _spent(self) -> bool:
        return self._left <= 0 or len(self._patterns) > MOST_PATTERNS

    @property
    def over(self) -> bool:
        return self._spent or self._used == self.names

    def search(self, chunk: bytes, start: int, end: int) -> None:
        hit = start - 1
        while not self._spent and 0 <= (hit := chunk.find(self._anchor, hit + 1)) < end:
            self._left -= len(self._shapes) + _PATTERN_COST
            if pattern := pattern_at(chunk, hit):
                self._patterns.add(pattern)
            self._alone = self._alone or _python_hash(chunk, hit, self._anchor) is not None
            for before, length in self._shapes:
                if (at := hit - before) >= 0 and (name := chunk[at : at + length]) in self.names:
                    self._note(chunk, at, name)

    def _note(self, chunk: bytes, at: int, name: bytes) -> None:
        if _is_name_byte(chunk, at + len(name)):
            return
        hashed = _python_hash(chunk, at, name)
        if hashed not in (None, -1) or _is_directory_entry(chunk, at, name):
            self._listed.add(name)
        elif hashed == -1 or not _is_name_byte(chunk, at - 1):  # before a Python string lie bytes of any value
            self._used.add(name)

    def found(self, given: Collection[bytes] | None) -> set[bytes]:
        if self._spent:
            return self.names
        if given is None:
            return self._used | self._listed
        fits = [fitting(pattern, self.names, given) for pattern in self._patterns]
        used = self._used.union(*(chosen for _, chosen in fits))
        if self._alone:
            used |= {name for name in self.names if _is_numbered_as(name, given)}
        # Where nothing tells which name it makes of a pattern, it may be any.
        unsure = [every for every, _ in fits if used.isdisjoint(every)]
        # A job that uses run3.log knows run7.log from a listing only; Python lists the directory of its script.
        series = {_DIGITS.sub(b"0", name) for name in used}
        return used.union(*unsure, (name for name in self._listed if _DIGITS.sub(b"0", name) not in series))


def _anchor(name: bytes) -> bytes:
    """Return the part of a name that similar names share: the extension, or the longest piece without digits."""
    extension = _EXTENSION.search(name)
    return extension[0] if extension else max(_DIGITS.split(name), key=len) or name


def _is_numbered_as(name: bytes, given: Collection[bytes]) -> bool:
    numbers = _DIGITS.findall(name)
    return bool(numbers) and all(number in given or b"%d" % int(number) in given for number in numbers)


def _is_name_byte(chunk: bytes, at: int) -> bool:
    return 0 <= at < len(chunk) and chunk[at] in _NAME_BYTES


def _is_directory_entry(chunk: bytes, at: int, name: bytes) -> bool:
    """Test for a `struct linux_dirent64`: 19 bytes that end in its length and the file's type, the name, and a zero."""
    return at >= 3 and struct.unpack_from("=HB", chunk, at - 3) == ((19 + len(name) + 8) & ~7, _DT_REG)


def _python_hash(chunk: bytes, at: int, name: bytes) -> int | None:
    """Return the cached hash of the CPython `str` whose text is at `at`, or None; -1 if it was never put in a set."""
    for header in (24, 32):  # from its length on: since Python 3.12, and before
        if at >= header:
            length, hashed = struct.unpack_from("=qq", chunk, at - header)
            if length == len(name):
                return int(hashed)
    return None


def _size(path: Path) -> int:
    try:
        if path.suffix == ".img" and path.with_suffix(LENGTH_SUFFIX).exists():
            return int(path.with_suffix(LENGTH_SUFFIX).read_bytes())
        return path.stat().st_size
    except OSError:
        return 0


def chunks(sources: Sequence[Path]) -> Iterator[tuple[bytes, int, int]]:
    """Read files in overlapping chunks; yield each with the start and end of the range that it alone accounts for."""
    for path in sources:
        with contextlib.suppress(FileNotFoundError, PermissionError), open(path, "rb", buffering=0) as file:
            for offset in range(0, size := _size(path), CHUNK):
                start = min(offset, _MARGIN)
                length = start + min(CHUNK + _MARGIN, size - offset)
                yield os.pread(file.fileno(), length, offset - start), start, start + CHUNK
