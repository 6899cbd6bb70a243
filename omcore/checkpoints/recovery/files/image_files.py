"""What the images of CRIU and of the pod say about a job's files.  Blocking; all raise OSError."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry
from omcore.capture.temp_files import image as scratch_image
from omcore.checkpoints.recovery.files.saved_files import Saved


def let_grow(images: Path, files: Iterable[Saved]) -> None:
    """Keep CRIU from insisting on the size of the inputs and logs among these files.  The planner compares them."""
    paths = {os.fsencode(file.path) for file in files if file.use in ("reads", "appends")}
    for image in images.rglob(FileEntry.IMAGE):
        with _reading(image.parent) as fd, image_entries.editing(fd, FileEntry) as opened:
            for file in image_entries.regular_files(opened):
                if file.name in paths and not file.build_id:
                    file.size = None


def in_scratch(images: str) -> set[str]:
    """Return the paths in /tmp and the like that the pod puts back from its own image."""
    if not images or not (path := Path(images, scratch_image.FILE)).exists():
        return set()
    with _reading(path) as fd:
        return {entry.path for entry in scratch_image.read(fd)[0]}


@contextlib.contextmanager
def _reading(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY)
    try:
        yield fd
    except (ValueError, LookupError, TypeError) as error:
        raise OSError(errno.EIO, "an image is damaged", str(path)) from error
    finally:
        os.close(fd)
