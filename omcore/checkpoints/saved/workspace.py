"""The temporary directory beside a saved job's file that holds its images while it is saved or resumed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from omcore.capture.temp_files.home_search import IMAGES_PREFIX as PREFIX
from omcore.common.text import clean
from omcore.errors import Refused


@contextlib.asynccontextmanager
async def images_in(directory: Path, state: Path) -> AsyncIterator[Path]:
    """Provide a temporary image directory.  A link in `state` lets the next engine delete it after a crash."""
    place = directory / f"{PREFIX}{secrets.token_hex(8)}"
    link = state / f"{place.name}.link"
    await asyncio.to_thread(link.symlink_to, place)
    try:
        await asyncio.to_thread(place.mkdir, 0o700)
        yield place
    finally:
        await asyncio.to_thread(_remove, link)


def sweep(state: Path) -> None:
    """Delete the temporary image directories that a previous engine left behind.  Blocking."""
    for link in tuple(state.glob(f"{PREFIX}*.link")):
        _remove(link)


def _remove(link: Path) -> None:
    with contextlib.suppress(OSError):
        shutil.rmtree(link.readlink(), ignore_errors=True)
        link.unlink()


@contextlib.contextmanager
def opened(images: Path) -> Iterator[int]:
    """Provide a descriptor for an image directory."""
    fd = os.open(images, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield fd
    finally:
        os.close(fd)


@contextlib.contextmanager
def failing_as(what: str, path: Path) -> Iterator[None]:
    """Convert an OSError in the block into `Refused`, with a message that starts with `what`."""
    try:
        yield
    except OSError as error:
        where = error.filename if isinstance(error.filename, str) and PREFIX not in error.filename else str(path)
        text = f"{what}: {clean(where, 300)}: {error.strerror or 'it took too long'}."
        raise Refused(text, "Check the path, its permissions and the free space, then try again.") from error
