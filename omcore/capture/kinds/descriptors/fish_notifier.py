"""Gives an adopted fish a pipe of its own in place of the named one that all fish of its user share.

Before version 4, fish writes there to wake the others when a universal variable has changed.  The values are in a file,
so only that early notice is lost.  The shared pipe would keep every fish from moving.  The new one is a deleted named
pipe, because CRIU restores no other kind that is open in both directions.
"""

from __future__ import annotations

import os
import stat

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, Ghost, Remap

_NAME = "fish_universal_variables.notifier"


def is_notifier(path: str) -> bool:
    """Return whether this is the name of that pipe."""
    return os.path.basename(path) == _NAME


def make_private(images: int, root: int) -> None:
    """Edit the images of the tree at `root`, so that it gets a new pipe; raises OSError or ValueError."""
    with image_entries.editing(images, FileEntry) as files:
        named = (file for file in image_entries.regular_files(files) if is_notifier(file.path))
        pipes = [file for file in named if stat.S_ISFIFO(file.mode or 0)]
        for pipe in pipes:
            pipe.name = f"/tmp/{_NAME}".encode()
    if not pipes:
        return
    names, owner = os.listdir(images), os.stat(f"/proc/{root}")
    ghost = next(number for number in range(1, len(names) + 2) if Ghost.IMAGE.format(number) not in names)
    image_entries.write(images, Ghost, [Ghost(uid=owner.st_uid, gid=owner.st_gid, mode=pipes[-1].mode)], ghost)
    with image_entries.editing(images, Remap) as remaps:
        remaps += (Remap(file_id=pipe.id, stand_in=ghost, kind=Remap.GHOST) for pipe in pipes)
