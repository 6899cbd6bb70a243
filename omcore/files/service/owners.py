"""How root's engine runs a server or a view as one of its users.

The process is the user, so the kernel decides what it may open.  Its own directories are root's, and lie below one that
only root may enter.  It reaches them by descriptors, and cannot be traced.  So no other process of any user reaches its
socket, its keys or its cache, or can put a link where the engine opens a file.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401  # for connect(); the user need not be able to read the library
import os
from pathlib import Path

from omcore.common.credentials import become
from omcore.files.service.process import ServerTask, ViewTask
from omcore.host.linux import syscalls
from omcore.types import Account, replace

_OPEN = 0o2777  # what the user makes in it is of root's group, through which the engine uses it


def make_directory(path: str, mode: int = _OPEN) -> None:
    """In the engine: create a directory for a user's server or view, where no user can walk.  Raises OSError."""
    place = Path(path)
    place.parent.mkdir(0o700, exist_ok=True)
    place.parent.chmod(0o700)
    place.mkdir(0o700, exist_ok=True)
    place.chmod(mode)


def enter(task: ServerTask | ViewTask, owner: Account) -> ServerTask | ViewTask:
    """Turn this process into the task's owner, and return the task with the paths that work from then on."""
    if isinstance(task, ServerTask):
        task = replace(task, place=_held(task.place), store=_held(task.store))
    else:
        task = replace(task, place=_held(task.place), cache=_held(task.cache))
        os.chdir(task.engine_place)
    become(owner.uid, owner.gid, list(owner.groups))
    syscalls.set_undumpable()
    os.umask(0o007)
    return task


def _held(directory: str) -> str:
    return f"/proc/self/fd/{os.open(directory, os.O_PATH | os.O_DIRECTORY)}"
