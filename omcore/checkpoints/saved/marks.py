"""FILE.resumed, which says that a saved job was resumed.  Blocking.

It is created with O_EXCL.  A lock would not do, because it ends with the machine that holds it.  The mark of an
earlier file with the same name is removed only by whoever has created FILE.marking, also with O_EXCL: between reading
that mark and removing it, nobody else may put a new one in its place.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import time
from pathlib import Path

from omcore.checkpoints.recovery.files.undo.log import prune_within
from omcore.checkpoints.saved.file_format import SavedFile
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.keys.private_files import sync_path

_TRIES, _PAUSE_S = 40, 0.05  # FILE.marking exists for one read and one unlink


def mark_of(path: Path) -> Path:
    """Return the path of FILE.resumed for a saved job's FILE."""
    return path.with_name(path.name + ".resumed")


def logs_of(path: Path) -> Path:
    """Return the directory for the undo log of a job that was saved to FILE and has kept running."""
    return path.with_name(path.name + ".undo")


def prune_logs(path: Path, keep_newest: bool) -> None:
    """Delete the undo logs of earlier files of this name; without `keep_newest`, that of the present one too."""
    prune_within(str(logs_of(path)), keep_newest)
    with contextlib.suppress(OSError):
        logs_of(path).rmdir()


def resumed(saved: SavedFile) -> str:
    """Return where and when the saved job was resumed, or "".  An earlier file of the same name does not count."""
    with contextlib.suppress(FileNotFoundError):
        return _when(saved.path, saved.label.key)
    return ""


def _when(path: Path, key: bytes) -> str:
    with open(mark_of(path), encoding="utf-8", errors="replace") as mark:
        its_key, _, when = mark.read(1000).partition("\n")
    return (clean(when.strip(), 200) or "a moment ago") if its_key in ("", key.hex()) else ""


def check(saved: SavedFile) -> None:
    """Raise `Refused` if this saved job has already been resumed."""
    if when := resumed(saved):
        text = f"{clean(str(saved.path), 300)} was resumed already, {when}."
        raise Refused(text, _again(saved))


def _again(saved: SavedFile) -> str:
    return f"If that job no longer runs: omview resume --again {shlex.quote(str(saved.path))}"


def remove_earlier(path: Path, key: bytes) -> None:
    """Remove a mark that is not of the save with this key.  Raises FileExistsError if another does, or OSError."""
    _guard_of(path).touch(exist_ok=False)
    try:
        with contextlib.suppress(FileNotFoundError):
            if not _when(path, key):
                mark_of(path).unlink()
    finally:
        _guard_of(path).unlink(missing_ok=True)


def _guard_of(path: Path) -> Path:
    return path.with_name(path.name + ".marking")


def _is_replaced(saved: SavedFile) -> bool:
    """Return whether the name now belongs to a later save, and so does the mark."""
    try:
        return not os.path.samestat(os.fstat(saved.fd), saved.path.stat())
    except FileNotFoundError:
        return False


def release(saved: SavedFile) -> None:
    """Remove the mark of a resume that has failed, unless a later save has the name by now.  Raises OSError."""
    if resumed(saved):
        mark_of(saved.path).unlink(missing_ok=True)


def claim(saved: SavedFile, node: str, again: bool) -> bool:
    """Create FILE.resumed and return whether it is new.  Raises OSError, or `Refused` on a repeat without `again`."""
    try:
        return _claim(saved, node, again)
    except OSError:
        if again:  # a read-only directory
            return False
        raise


def _claim(saved: SavedFile, node: str, again: bool) -> bool:
    name = clean(str(saved.path), 300)
    for _ in range(_TRIES):
        if _is_replaced(saved):
            if again:
                return False
            raise Refused(f"{name} was replaced while it was being read.", "Try again.")
        with contextlib.suppress(FileExistsError):
            _create(saved, node, again)
            return True
        if again and resumed(saved):
            return False
        check(saved)
        try:
            remove_earlier(saved.path, saved.label.key)
        except FileExistsError:
            time.sleep(_PAUSE_S)
    if not again:
        raise Refused(f"Another resume of {name} has begun.", _again(saved))
    _guard_of(saved.path).unlink(missing_ok=True)  # its maker has died
    remove_earlier(saved.path, saved.label.key)
    _create(saved, node, again)
    return True


def _create(saved: SavedFile, node: str, again: bool) -> None:
    with contextlib.ExitStack() as undo:
        with open(mark_of(saved.path), "x", encoding="utf-8") as mark:
            if not again:  # with `again`, the job resumes even if the mark cannot be written
                undo.callback(mark_of(saved.path).unlink)
            mark.write(f"{saved.label.key.hex()}\non {node} at {time.strftime('%F %T')}\n")
        sync_path(mark_of(saved.path))
        undo.pop_all()
