"""Hides a directory in a mount namespace without hiding the clone, wherever that is."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

import msgspec

from omcore.common.paths import find_paths


def needed() -> list[Path]:
    """The directories that tests run from: the clone, its Python with the libraries, and CRIU."""
    libraries = Path(msgspec.__file__).parents[1]  # an unpacked release borrows those of the clone
    places = Path(__file__).parents[2], libraries, Path(sys.prefix), Path(sys.base_prefix), find_paths().criu
    found = {place.resolve() for place in places if place.is_dir()}
    return sorted(place for place in found if not found.intersection(place.parents))


def cover(directory: str | Path, source: str = "-t tmpfs -o mode=755 none") -> str:
    """A shell command that mounts `source` on `directory`, and keeps what `needed` names below it visible."""
    kept = [shlex.quote(str(place)) for place in needed() if Path(directory).resolve() in place.parents]
    steps = [f"exec {fd}<{place}" for fd, place in enumerate(kept, 3)]
    steps += ["umask 022", f"mount {source} {shlex.quote(str(directory))}"]
    steps += [f"mkdir -p {place} && mount -c --rbind /proc/self/fd/{fd} {place}" for fd, place in enumerate(kept, 3)]
    return f'({" && ".join(steps)}) && cd "$PWD"'


def accounts(directory: str) -> str:
    """A shell command that puts the `passwd` and `group` of a directory into a copy of /etc.

    A mount on those two files would be detached when `useradd` replaces them, as it does in another test.
    """
    copy = "mount -t tmpfs -o mode=755 none /etc && cp -a /proc/self/fd/3/. /etc"
    return f'({copy} && cp "{directory}/passwd" "{directory}/group" /etc) 3</etc'
