"""Removes what this node has cached of the files of homes that have left its cluster."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from omcore.common.file_server import deferred
from omcore.files.home_mount import CACHES
from omcore.runtime.context import Context
from omcore.types import NodeId

SWEEP_S = 3600.0
_HOME = ".home"


class ViewCaches:
    """Each cache is named after its door, and has a file beside it that names its home.  `in_use` returns doors."""

    def __init__(self, context: Context, in_use: Callable[[], set[bytes]]) -> None:
        self._context, self._in_use = context, in_use
        self._root = context.paths.state / CACHES
        self._noted: set[bytes] = set()
        self._members: set[NodeId] = set()
        self._sweep_at = 0.0

    def note(self, door: bytes, home: NodeId) -> None:
        """Record whose files the cache of a door holds."""
        if door not in self._noted:
            with contextlib.suppress(OSError):  # a cache of nobody is removed when it is not in use
                deferred((self._root / f"{door.hex()}{_HOME}").write_text)(home)
                self._noted.add(door)

    def tick(self, now: float) -> None:
        """Sweep when the cluster's members have changed, and now and then for the caches that were in use."""
        numbers = self._context.cluster.numbers
        if now >= self._sweep_at or len(numbers) != len(self._members):
            self._members, self._sweep_at = set(numbers.values()), now + SWEEP_S
            self._context.spawn(self._sweep())

    async def _sweep(self) -> None:
        homes = await asyncio.to_thread(_homes, self._root)
        for name in [name for name, home in homes.items() if home not in self._members]:
            if _door_of(name) in {door.hex() for door in self._in_use()}:
                self._sweep_at = min(self._sweep_at, self._context.now() + 60.0)
            else:
                self._noted = {door for door in self._noted if door.hex() != _door_of(name)}
                await asyncio.to_thread(_remove, self._root, name)


def _door_of(cache: str) -> str:
    return cache.partition("-")[0]  # under a system engine, the user follows


def _homes(root: Path) -> dict[str, str]:
    found = {}
    with contextlib.suppress(OSError):
        for cache in filter(Path.is_dir, root.iterdir()):
            note = cache.with_name(_door_of(cache.name) + _HOME)
            if note.exists():
                found[cache.name] = note.read_text(errors="replace")
            elif cache.stat().st_mtime < time.time() - SWEEP_S:  # else its first pod may be starting
                found[cache.name] = ""
    return found


def _remove(root: Path, name: str) -> None:
    shutil.rmtree(root / name, ignore_errors=True)
    with contextlib.suppress(OSError):
        (root / f"{_door_of(name)}{_HOME}").unlink()
