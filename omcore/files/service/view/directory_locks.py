"""Notices locks on directories.  FUSE keeps those in the node's kernel, where they exclude no other machine.

No request tells of one, so the descriptors of whoever keeps a directory open are read from time to time.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from functools import partial

from omcore.files.service.view.guests import Guests
from omcore.files.service.view.kernel import Call
from omcore.files.service.view.loop import Loop, spawn
from omcore.files.service.view.names import Names
from omcore.files.service.view.nodes import Node, Nodes
from omcore.host.linux import procfs

_SOON_S, _LATER_S = 0.05, 1.0


class DirectoryLocks:
    """Stands between the kernel and `Names` for open directories, and gives up each job that locks one."""

    def __init__(self, loop: Loop, nodes: Nodes, names: Names, guests: Guests) -> None:
        self._loop, self._nodes, self._names, self._guests = loop, nodes, names, guests
        self._open: dict[bytes, tuple[int, Node]] = {}  # the opening thread and the directory, by handle
        self._due: set[float] = set()  # the pauses after which a look is coming

    async def opendir(self, call: Call) -> bytes:
        """Open a directory, and watch its opener until it is closed."""
        answer = await self._names.opendir(call)
        self._open[answer[:8]] = call.thread, self._nodes.of(call)
        call.undo.append(lambda: self._open.pop(answer[:8], None))
        self._look_after(_SOON_S)
        return answer

    async def releasedir(self, call: Call) -> bytes:
        """Close a directory."""
        self._open.pop(call.body[:8], None)
        return await self._names.releasedir(call)

    def _look_after(self, pause_s: float) -> None:
        if pause_s not in self._due:
            self._due.add(pause_s)
            spawn(self._look(pause_s))

    async def _look(self, pause_s: float) -> None:
        await self._loop.sleep(pause_s)
        if opened := list(self._open.values()):
            # In a thread, since /proc makes us wait for an execve(), which may be waiting for us.
            locked = await self._loop.blocking(partial(_locked_paths, {thread for thread, _ in opened}))
            for thread, directory in opened if locked else ():
                if (thread, b"/" + b"/".join(directory.path())) in locked and (guest := self._guests.of(thread)):
                    guest.lose(f"it has locked the directory {directory.shown()}, which keeps no other machine out")
        self._due.remove(pause_s)
        if self._open:
            self._look_after(_LATER_S)


def _locked_paths(threads: Iterable[int]) -> set[tuple[int, bytes]]:
    found = set()
    for thread, fd, link in procfs.descriptors(threads):
        with contextlib.suppress(OSError):
            if link.startswith("/") and b" FLOCK " in procfs.read(thread, f"fdinfo/{fd}"):
                found.add((thread, os.fsencode(link)))
    return found
