"""Opens a file that is to be sent to another node, without following links."""

import contextlib
import os
import stat
from collections.abc import Container

from omcore.host.linux import procfs


class Unfit(Exception):
    """A file cannot be sent; `text` completes a sentence that begins with its name."""

    def __init__(self, path: str, text: str) -> None:
        super().__init__(f"{os.path.basename(path)} {text}")
        self.path = path
        self.text = text


def open_below(directory: int, path: str, leased: Container[str] = ()) -> int:
    """Open a regular file below `directory` for reading, unless it is among `leased`.  Raises OSError or `Unfit`."""
    *parents, name = path.strip("/").split("/")
    if ".." in parents or name in ("", "..", "."):
        raise Unfit(path, "is not a file")
    with contextlib.ExitStack() as opened:
        for parent in parents:
            directory = os.open(parent, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
            opened.callback(os.close, directory)
        # Check the type first, because opening a device may have side effects.
        info = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if not stat.S_ISREG(info.st_mode):
            raise Unfit(path, "is not a regular file")
        if procfs.lock_name(info.st_dev, info.st_ino) in leased:
            raise Unfit(path, "is under a lease, which a copy would break")
        return os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY, dir_fd=directory)
