"""Finds the names in home's /dev/shm for a job that goes to another node: see `omcore/shim/trapped/tripwires.py`."""

from __future__ import annotations

import contextlib
import os
import stat

from omcore.files.places.table import IN_MEMORY
from omcore.types.moves import MOST_IN_MEMORY, MemoryName

_OURS = b"omview-"  # the images of engines
_OPEN_TO_OTHERS = 0o077


def names_for(uid: int) -> tuple[MemoryName, ...]:
    """Return the names that a user may use.  Of too many, the user's own come first, and then the newest.  Blocking."""
    ranked = []
    with contextlib.suppress(FileNotFoundError), os.scandir(os.fsencode(IN_MEMORY)) as entries:
        for entry in entries:
            try:
                info = entry.stat(follow_symlinks=False)
            except OSError:
                continue  # it has gone
            is_own = info.st_uid == uid
            if (is_own or not uid or info.st_mode & _OPEN_TO_OTHERS) and not entry.name.startswith(_OURS):
                ranked.append((is_own, info.st_ctime_ns, entry.name, stat.S_ISDIR(info.st_mode)))
    chosen = sorted(ranked, reverse=True)[:MOST_IN_MEMORY]
    return tuple(MemoryName(name, is_directory) for _, _, name, is_directory in chosen)


def exists(name: bytes) -> bool:
    """Return whether this machine's /dev/shm has a name."""
    return b"/" not in name and os.path.lexists(os.path.join(os.fsencode(IN_MEMORY), name))
