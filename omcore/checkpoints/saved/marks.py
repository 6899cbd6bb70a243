"""FILE.resumed, which says that a saved job was resumed.  Blocking.

It is created with O_EXCL.  A lock would not do, because it ends with the machine that holds it.
"""

from __future__ import annotations

import contextlib
import shlex
import time
from pathlib import Path

from omcore.checkpoints.saved.file_format import SavedFile
from omcore.cluster.keys.private_files import sync_path
from omcore.common.text import clean
from omcore.errors import Refused


def mark_of(path: Path) -> Path:
    """Return the path of FILE.resumed for a saved job's FILE."""
    return path.with_name(path.name + ".resumed")


def resumed(saved: SavedFile) -> str:
    """Return where and when the saved job was resumed, or "".  An earlier file of the same name does not count."""
    with contextlib.suppress(FileNotFoundError), open(mark_of(saved.path), encoding="utf-8", errors="replace") as mark:
        key, _, when = mark.read(1000).partition("\n")
        if key in ("", saved.label.key.hex()):
            return clean(when.strip(), 200) or "a moment ago"
    return ""


def check(saved: SavedFile) -> None:
    """Raise `Refused` if this saved job has already been resumed."""
    if when := resumed(saved):
        text = f"{clean(str(saved.path), 300)} was resumed already, {when}."
        raise Refused(text, f"If that job no longer runs: omview resume --again {shlex.quote(str(saved.path))}")


def claim(saved: SavedFile, node: str, again: bool) -> bool:
    """Create FILE.resumed and return whether it is new.  Raises OSError, or `Refused` on a repeat without `again`."""
    text = f"{saved.label.key.hex()}\non {node} at {time.strftime('%F %T')}\n"
    try:
        with contextlib.ExitStack() as undo:
            with open(mark_of(saved.path), "x", encoding="utf-8") as mark:
                if not again:  # with `again`, the job resumes even if the mark cannot be written
                    undo.callback(mark_of(saved.path).unlink)
                mark.write(text)
            sync_path(mark_of(saved.path))
            undo.pop_all()
    except FileExistsError:
        if again and resumed(saved):
            return False
        check(saved)
        mark_of(saved.path).unlink(missing_ok=True)  # of an earlier file with this name
        return claim(saved, node, again)
    except OSError:
        if again:  # a read-only directory
            return False
        raise
    return True
