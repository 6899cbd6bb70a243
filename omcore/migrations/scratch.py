"""The list in scratch.img, which has a job's files in /tmp, in checkpoints, saved files and suspended jobs.

9fb4ecb wrote no checksums, and knew a file's past states only by kind, size and time.  The states on other nodes,
"earlier", are recorded from 1b011be7 on.
"""

from __future__ import annotations

import stat
from collections.abc import Callable
from typing import Any

Row = list[Any]
_MTIME, _PATH, _USED = 5, 6, 10  # in the row of a file
_KIND, _CONTENT = 0, 6  # in the row of a state
_UNKNOWN = -1


def upgrade(old: dict[str, Any], state_of: Callable[[Row], Row]) -> dict[str, Any]:
    """Return the list in today's form.  `state_of` computes the state of a listed file from its bytes in the image."""
    listed: dict[str, Any] = {"earlier": {}} | old
    if "exact" in listed:
        return listed
    history = {path: [_vague(*one) if one else None for one in seen] for path, seen in dict(old["known"]).items()}
    exact: list[Row] = []
    for file in old["entries"]:
        now, path = state_of(file), file[_PATH]
        exact.append([file[_MTIME], now[_CONTENT] if now[_KIND] == stat.S_IFREG else "", {}])
        if path in history and not file[_USED]:  # one in use may have been written through a mapping
            history[path] = [now if one and one[:3] == now[:3] else one for one in history[path]]
    return listed | {"exact": exact, "history": history}


def _vague(kind: int, size: int, mtime: int) -> Row:
    """Return a state whose mode, owner, group and content are unknown."""
    return [kind, size, mtime, _UNKNOWN, _UNKNOWN, _UNKNOWN, None, {}]
