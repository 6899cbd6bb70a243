"""Files below a directory in which somebody is at work: what goes away meanwhile is not there."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path


def files_below(place: Path, ending: str = "") -> list[Path]:
    """All files below, or those with this ending; none where there is no such directory."""
    return [Path(folder, name) for folder, _, names in os.walk(place) for name in names if name.endswith(ending)]


def contents_below(place: Path) -> Iterator[bytes]:
    """What is in them."""
    for path in files_below(place):
        with contextlib.suppress(FileNotFoundError):
            if path.is_file():
                yield path.read_bytes()
