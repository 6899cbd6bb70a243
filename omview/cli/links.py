"""Symbolic links through which omview answers to the names of other programs.

Commands that are polled import this, so it loads no more than `os`.
"""

from __future__ import annotations

import os
import sys

from omcore.errors import OmError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


def own_program(otherwise: str) -> str:
    """Return the path by which omview was invoked. Symlinks are not resolved, because updates change their targets.

    `otherwise` is the hint for a user who has no such program.
    """
    beside_python = os.path.join(os.path.dirname(sys.executable), "omview")
    for path in (sys.argv[0], beside_python, *_programs("omview", os.get_exec_path())):
        # Jobs do not see /run.
        if os.path.basename(path) == "omview" and os.path.isfile(path) and not path.startswith("/run/"):
            return os.path.abspath(path)
    raise OmError("There is no program called omview to link to.", otherwise)


def in_the_way(name: str, folder: str) -> str:
    """Return the path of another program that a link in `folder` would replace or hide; "" if there is none."""
    if os.path.lexists(path := os.path.join(folder, name)) and not _is_ours(path):
        return path
    return other_program(name, os.get_exec_path())


def other_program(name: str, folders: Iterable[str]) -> str:
    """Return the first program of this name in the folders that is not our link; "" if there is none."""
    return next((path for path in _programs(name, folders) if not _is_ours(path)), "")


def install(names: Sequence[str], folder: str, program: str, otherwise: str) -> str:
    """Create the links, and return what to tell the user.  `otherwise` is the hint if `folder` is not writable."""
    try:
        os.makedirs(folder, exist_ok=True)
        for path in (os.path.join(folder, name) for name in names):
            if os.path.lexists(path):
                os.unlink(path)
            os.symlink(program, path)
    except OSError as error:
        raise OmError(f"No links can be made in {folder}: {error.strerror}.", otherwise) from error
    text = f"{len(names)} commands are in {folder}: {' '.join(names)}"
    if os.path.realpath(folder) not in map(os.path.realpath, os.get_exec_path()):
        text += f'\nYour shell finds them after: export PATH="{folder}:$PATH"'
    return text


def remove(names: Iterable[str], folder: str) -> str:
    """Remove those of the names that are our links, and return what to tell the user."""
    links = [path for name in names if _is_ours(path := os.path.join(folder, name))]
    try:
        for link in links:
            os.unlink(link)
    except OSError as error:
        raise OmError(f"{error.filename} cannot be removed: {error.strerror}.", "Try it with sudo.") from error
    return f"{len(links)} links were removed from {folder}."


def _programs(name: str, folders: Iterable[str]) -> list[str]:
    paths = (os.path.join(folder, name) for folder in folders)
    return [path for path in paths if os.path.isfile(path) and os.access(path, os.X_OK)]


def _is_ours(path: str) -> bool:
    return os.path.islink(path) and os.path.basename(os.readlink(path)) == "omview"
