"""Carries the files that jobs on other nodes have in home's /tmp over a reboot, which erases that directory.

Nothing shows which closed file is a job's.  So each tree at the top is kept whole if it is the owner's, and is open,
is named by such a job's command, or has changed since the oldest began.  Others are kept while they are small.
The views learn what has not come back (`view/erased.py`).
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import stat
from collections.abc import Iterable
from pathlib import Path

import msgspec

from omcore.capture.temp_files import image
from omcore.capture.temp_files.home_search import COARSE_NS, TempFile, listing, paths_in, whole_tree
from omcore.capture.temp_files.put_back import PutBack
from omcore.common import stored
from omcore.files.service.server.grants import sync_directory
from omcore.files.service.server.tree import Aliases, LaneHandles
from omcore.files.service.wire import MOST_NAMES, Erased, Key

PLACE = "/tmp"
_MOST_BYTES, _MOST_SPARE_BYTES, _MOST_ENTRIES = 1 << 30, 64 << 20, 20_000
_MOST_NAMED, _LONGEST_TOP = 200, 300


class Needed(msgspec.Struct, frozen=True):
    """What shows that jobs may need a tree."""

    since_ns: int  # when the oldest began
    named: frozenset[str] = frozenset()  # see `named_trees`
    opened: frozenset[int] = frozenset()  # the inodes that nodes have open


class _Note(msgspec.Struct):
    """What a server knows of /tmp.  Paths are bytes, since they need not be text."""

    boot: bytes
    names: list[bytes] | None = None  # all that were at its top, after an orderly end
    kept: list[tuple[bytes, Key]] = []  # /tmp itself, and what the image has
    erased: Erased | None = None
    aliases: list[tuple[Key, Key]] = []  # the keys of what was put back, each with the one that the views know


class KeptTmp:
    """One server's part in that.  `erased` and `aliases` are about the last reboot."""

    def __init__(self, store: str, boot: bytes, grants: tuple[str, ...], tree: LaneHandles) -> None:
        """Put back what the last server has kept for these grants, if the machine has booted since."""
        with contextlib.suppress(OSError):  # a container gets a new /tmp without a boot
            boot += repr(tree.key_at(PLACE.encode())).encode()
        self._path, self._image = Path(store, "tmp.json"), Path(store, "tmp.img")
        note = (before := stored.read(self._path, _Note)) or _Note(boot)
        if not grants:  # nobody knows the old numbers, and later jobs should see the real ones
            note = _Note(boot)
        elif note.boot != boot:
            note = self._after_reboot(note, grants, tree)
        self._note = _Note(boot, erased=note.erased, aliases=note.aliases)
        self.erased, self.aliases = note.erased, Aliases(dict(note.aliases))
        with contextlib.suppress(OSError):
            if self._note != before:
                self._save(self._note)
            self._image.unlink(missing_ok=True)

    def _save(self, note: _Note) -> None:
        stored.replace_file(self._path, stored.encode(note), sync=True)
        sync_directory(self._path.parent)

    def _after_reboot(self, before: _Note, grants: tuple[str, ...], tree: LaneHandles) -> _Note:
        present = {os.fsencode(path): info for path, info in listing(PLACE)}
        if before.names is None:
            noted_ns = self._path.stat().st_mtime_ns
            has_survived = any(info.st_ctime_ns < noted_ns for info in present.values())
            return before if has_survived else _Note(before.boot, erased=Erased(grants, None))
        missing = {_top(path) for path, _ in before.kept} - {*present, PLACE.encode()}
        back = self._put_back(missing)
        known = {path: key for path, key in before.kept if _top(path) in back or path == PLACE.encode()}
        aliases = [*before.aliases, *((key, known[path]) for path, key in _keys(tree, known).items())]
        gone = tuple(os.path.basename(path) for path in before.names if path not in present and path not in back)
        erased = Erased(grants, gone if len(gone) <= MOST_NAMES else None)
        return _Note(before.boot, erased=erased, aliases=aliases[-2 * _MOST_ENTRIES :])

    def _put_back(self, tops: set[bytes]) -> set[bytes]:
        """Return those of these trees that are whole again."""
        try:
            with self._image.open("rb") as file:
                entries = [entry for entry in image.read(file.fileno())[0] if _top(entry.path) in tops]
                (put_back := PutBack(file.fileno(), entries, {})).run()
        except OSError, ValueError:
            return set()
        return tops - {_top(entry.path) for entry, _ in put_back.failed}

    def keep(self, needed: Needed, tree: LaneHandles) -> None:
        """Store the files before the machine goes down; raises OSError."""
        names, entries = [os.fsencode(path) for path, _ in listing(PLACE)], list[TempFile]()
        with open(os.open(self._image, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600), "r+b") as file:
            for whole in _choose(needed, self._room())[0]:
                links: dict[tuple[int, int], TempFile] = {}
                entries += whole * all(image.add(entry, file.fileno(), links) for entry in whole)
            image.write_list(file.fileno(), entries, {})
            os.fsync(file.fileno())
        kept = _keys(tree, map(os.fsencode, (PLACE, *(entry.path for entry in entries))))
        self._save(msgspec.structs.replace(self._note, names=names, kept=list(kept.items())))

    def too_large(self, needed: Needed) -> str:
        """Return a tree for which `keep` would have no room, or ""; raises OSError."""
        return too_large(needed, self._room())

    def _room(self) -> int:
        return min(_MOST_BYTES, shutil.disk_usage(self._image.parent).free // 2)


def named_trees(command: Iterable[str], directory: str) -> tuple[str, ...]:
    """Return the trees in /tmp in which a job begins, or which its command names."""
    paths = (os.path.normpath(os.path.join(directory, part)) for word in (".", *command) for part in paths_in(word))
    tops = (os.fsdecode(_top(path)) for path in paths if path.startswith(f"{PLACE}/") and path.isprintable())
    return tuple(itertools.islice((top for top in dict.fromkeys(tops) if len(top) < _LONGEST_TOP), _MOST_NAMED))


def too_large(needed: Needed, room: int = _MOST_BYTES) -> str:
    """Return a tree of this user's that a job may need, and that would not be kept over a reboot; or ""."""
    return next(iter(_choose(needed, room)[1]), "")


def _choose(needed: Needed, room: int) -> tuple[list[list[TempFile]], list[str]]:
    """Return the trees that are kept, and the tops of the needed ones that do not fit."""
    ranked = []
    for top, info in listing(PLACE):
        found = list(itertools.islice(whole_tree(top, info), _MOST_ENTRIES + 1 if _is_ours(info) else 0))
        is_open = any(one.st_ino in needed.opened for _, one in found)
        is_new = any(one.st_ctime_ns >= needed.since_ns - COARSE_NS for _, one in found)
        is_spare = not (is_open or is_new or top in needed.named)
        if not is_spare or any(stat.S_ISREG(one.st_mode) and one.st_size for _, one in found):  # no stale lock
            entries = list(itertools.starmap(TempFile, found))
            ranked.append((is_spare, not is_open, sum(entry.takes for entry in entries), top, entries))
    kept, left, count = [], [], _MOST_ENTRIES
    for is_spare, _, size, top, entries in sorted(ranked, key=lambda one: one[:3]):
        room = min(room, _MOST_SPARE_BYTES) if is_spare else room
        if size <= room and len(entries) <= count:
            kept.append(entries)
            room, count = room - size, count - len(entries)
        elif not is_spare:
            left.append(top)
    return kept, left


def _is_ours(info: os.stat_result) -> bool:
    return info.st_uid == os.geteuid()


def _keys(tree: LaneHandles, paths: Iterable[bytes]) -> dict[bytes, Key]:
    found = {}
    for path in paths:
        with contextlib.suppress(OSError):  # another program has removed it
            found[path] = tree.key_at(path)
    return found


def _top(path: str | bytes) -> bytes:
    return b"/".join(os.fsencode(path).split(b"/")[:3])
