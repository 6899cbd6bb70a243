"""What the images of CRIU and of the pod say about a job's files.  Blocking; all raise OSError."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

from omcore.capture import criu_images
from omcore.capture.temp_files import image as scratch_image
from omcore.checkpoints.recovery.files.saved_files import Saved

AS_REGULAR = 3  # a field of CRIU's file_entry
ID, NAME, SIZE, MODE, BUILD_ID = 1, 6, 8, 10, 11  # those of its reg_file_entry
_FILES = "files.img"
_IS_REGULAR = b"\x08\x01"  # how such a file_entry begins


def let_grow(images: Path, files: Iterable[Saved]) -> None:
    """Keep CRIU from insisting on the size of the inputs and logs among these files.  The planner compares them."""
    paths = {os.fsencode(file.path) for file in files if file.use in ("reads", "appends")}
    for image in images.rglob(_FILES):
        with _reading(image.parent) as fd:
            entries = criu_images.entries(fd, _FILES)
            criu_images.write_entries(fd, _FILES, [_without_size(entry, paths) for entry in entries])


def in_scratch(images: str) -> set[str]:
    """Return the paths in /tmp and the like that the pod puts back from its own image."""
    if not images or not (path := Path(images, scratch_image.FILE)).exists():
        return set()
    with _reading(path) as fd:
        return {entry.path for entry in scratch_image.read(fd)[0]}


def _without_size(entry: bytes, paths: Container[int | bytes]) -> bytes:
    if not entry.startswith(_IS_REGULAR):
        return entry
    outer = dict(criu_images.fields(entry))
    file = dict(criu_images.fields(outer[AS_REGULAR]))
    if file[NAME] not in paths or BUILD_ID in file:
        return entry
    outer[AS_REGULAR] = criu_images.message(one for one in file.items() if one[0] != SIZE)
    return criu_images.message(outer.items())


@contextlib.contextmanager
def _reading(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY)
    try:
        yield fd
    except (ValueError, LookupError, TypeError) as error:
        raise OSError(errno.EIO, "an image is damaged", str(path)) from error
    finally:
        os.close(fd)
