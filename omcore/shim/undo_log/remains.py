"""Notices when the second run of an interrupted task adds to what its first run may have left.

The first run was not watched.  So any file counts as its remains that has changed since the list was submitted.  A run
that replaces such a file is repeatable, and so is one that only opens it for writing, as Fortran does with its inputs.
"""

from __future__ import annotations

import os
import stat

from omcore.capture.stored import Row
from omcore.host.linux import syscalls
from omcore.shim.trapped import file_calls
from omcore.shim.trapped.file_calls import FileCall

_CLOCKS_DIFFER_NS = 5 * 10**9
_MOST_OWN = 100_000  # further files of this run count as remains
_MOST_NAMED = 3


class SavedRemains(Row):
    """The state of a `Remains` in relay.img."""

    since_ns: int
    own: list[str]
    kept: list[tuple[str, int, int]]
    added: list[str]
    gap: str


class Remains:
    """Judges the file calls of a second run.  `since_ns` is a time before the first run began."""

    def __init__(self, since_ns: int) -> None:
        self._since_ns = since_ns
        self._own: set[str] = set()  # this run has made or emptied them
        self._kept: dict[str, tuple[int, int]] = {}  # remains that it has opened, with their size and time before that
        self._added: list[str] = []
        self._gap = ""
        self._verdict: str | None = None

    def before(self, call: FileCall) -> None:
        """Look at the files that a call is about to change."""
        if call.action in (file_calls.WRITES, file_calls.APPENDS, file_calls.MAKES) and not call.empties:
            self._open(call.path)
        elif call.action not in (file_calls.SETS_MODE, file_calls.LINKS):
            for path in [path for path in self._kept if _is_within(path, call.path) or path == call.other]:
                self._settle(path)  # what it has added may have been copied elsewhere

    def after(self, call: FileCall) -> None:
        """Note that a call has succeeded."""
        if call.action in (file_calls.RENAMES, file_calls.SWAPS):
            self._rename(call.path, call.other)
        elif call.action in (file_calls.REMOVES, file_calls.LINKS):
            self._own.discard(call.path)
        elif call.empties:
            self._kept.pop(call.path, None)
            self._take(call.path)
        elif call.action != file_calls.SETS_MODE and call.path not in self._kept:
            self._take(call.path)

    def miss(self, why: str) -> None:
        """Note that the run can change files unseen."""
        self._gap = self._gap or why

    def verdict(self) -> str:
        """Return why the run, which has ended, cannot count as done; "" if it can."""
        if self._verdict is None:
            for path in list(self._kept):
                self._settle(path)
            self._verdict = self._words()
        return self._verdict

    def _words(self) -> str:
        if self._added:
            more = f" and {len(self._added) - _MOST_NAMED} more" if self._added[_MOST_NAMED:] else ""
            names = ", ".join([self._added[0], *map(os.path.basename, self._added[1:_MOST_NAMED])])
            return f"it has added to {names}{more}, which may hold that run's output too"
        return self._gap and f"omview could not watch whether it has added to that run's files ({self._gap})"

    def _open(self, path: str) -> None:
        if path in self._own or path in self._kept or (info := _look(path)) is None:
            return
        is_recent = max(info.st_mtime_ns, info.st_ctime_ns) >= self._since_ns - _CLOCKS_DIFFER_NS
        if stat.S_ISREG(info.st_mode) and info.st_size and is_recent:
            self._kept[path] = info.st_size, info.st_mtime_ns

    def _settle(self, path: str) -> None:
        before, info = self._kept[path], _look(path)
        if info is None or (info.st_size, info.st_mtime_ns) != before:
            del self._kept[path]
            self._added += [path] * (path not in self._added)

    def _take(self, path: str) -> None:
        if len(self._own) < _MOST_OWN:
            self._own.add(path)

    def _rename(self, old: str, new: str) -> None:
        """Let both sets follow a rename.  What the new name has led to is forgotten."""
        is_tree = os.path.isdir(new)
        moved = [path for path in self._own if _is_within(path, old)] if is_tree else list(self._own & {old})
        self._own.difference_update(moved, [new])
        self._own.update(new + path[len(old) :] for path in moved)
        kept = {path: state for path, state in self._kept.items() if path != new}
        self._kept = {new + path[len(old) :] if _is_within(path, old) else path: one for path, one in kept.items()}

    def save(self) -> SavedRemains:
        """Return the state for the run's next pod."""
        kept = [(path, *state) for path, state in self._kept.items()]
        return SavedRemains(self._since_ns, sorted(self._own), kept, self._added, self._gap)

    @classmethod
    def load(cls, saved: SavedRemains) -> Remains:
        """Return the state that `save` has described."""
        remains = cls(saved.since_ns)
        remains._own, remains._added, remains._gap = set(saved.own), list(saved.added), saved.gap
        remains._kept = {path: (size, mtime) for path, size, mtime in saved.kept}
        return remains


def _is_within(path: str, top: str) -> bool:
    return f"{path}/".startswith(f"{top}/")


def _look(path: str) -> os.stat_result | None:
    """Look past the cache of an NFS client, which may not know what the first run's node has written."""
    syscalls.revalidate(os.path.dirname(path))
    syscalls.revalidate(path)
    try:
        return os.lstat(path)
    except OSError:
        return None
