"""Knows where the paths of a job's image are now, and which of them a restart may touch.  Blocking."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable

from omcore.checkpoints.recovery.files import image_files
from omcore.checkpoints.recovery.files.directories import is_shared
from omcore.checkpoints.recovery.files.inodes import Renamed
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, above
from omcore.common.text import clean
from omcore.errors import Refused


class Places:
    """The paths of one restart, with the renames that have been planned so far."""

    def __init__(self, restart: Restart, saved: SavedFiles) -> None:
        self._restart = restart
        self._saved = saved
        self._hidden = tuple(os.path.realpath(path) + "/" for path in restart.hidden)
        self._renamed = Renamed()
        self._is_shared = functools.cache(lambda directory: is_shared(directory, saved.nodes))
        self._originals: dict[str, str] = {}  # the reverse of `moved`
        self.moved: dict[str, str] = {}  # original path -> current path

    @functools.cached_property
    def in_scratch(self) -> set[str]:
        """The paths that the pod puts back, after the planned steps."""
        return image_files.in_scratch(self._restart.images)

    def now(self, path: str) -> str:
        """Return the current name of a path, before the planned renames are carried out."""
        return _translate(path, self.moved)

    def is_renamed_back(self, path: str) -> bool:
        """Return whether a planned rename takes this current path away."""
        return _translate(path, self._originals) != path

    def find(self, file: Saved, fits: Callable[[Saved, str], bool] = lambda *_: True) -> str:
        """Plan to rename a missing file back, and return its name after the earlier renames; "" if it is not found."""
        found = (
            self._renamed.find(self.now(file.path), file.stamp) if file.stamp and self.is_on_its_disk(file.path) else ""
        )
        if not found or any(found == self.now(other.path) for other in self._saved.opened) or not fits(file, found):
            return ""
        self.guard(found)
        source = _translate(found, self._originals)
        self.moved[file.path] = found
        self._originals[found] = file.path
        return source

    def own(self, path: str) -> bool:
        """Return whether the path is in the directory that the job saw, not one of the same name on another disk."""
        return self._restart.same_node or self._is_shared(os.path.dirname(path))

    def is_on_its_disk(self, path: str) -> bool:
        """Like `own`, for a closed file, of whose directory the image may have no record."""
        known = next((one for one in above(path) if one in self._saved.nodes), "/")
        return self.own(os.path.join(known, ""))

    def is_out_of_reach(self, path: str) -> bool:
        """Return whether a name is hidden from jobs or lies behind a link.  It may be a link itself."""
        return self._is_hidden(path) or self._leads_elsewhere(os.path.dirname(path))

    def guard(self, path: str) -> None:
        """Raise `Refused` for a path that a restart must not touch."""
        if self._leads_elsewhere(path):
            text = f"{clean(path, 200)} leads elsewhere than at {self._restart.image}."
            raise Refused(text, self._restart.after("If there is a new link on that path, move it away"))

    def _leads_elsewhere(self, path: str) -> bool:
        return self._is_hidden(path) or os.path.realpath(path) != path

    def _is_hidden(self, path: str) -> bool:
        return "\0" in path or (path + "/").startswith(self._hidden)


def _translate(path: str, renames: dict[str, str]) -> str:
    top = next((one for one in (path, *above(path)) if one in renames), None) if renames else None
    return path if top is None else renames[top] + path.removeprefix(top)
