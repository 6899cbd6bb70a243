"""Tells the kernel that another machine has made an open file longer.

The kernel ignores an answer to GETATTR that a notice has overtaken, and read() then stops at the old end.  Such a file
causes notices all the time.  So its last byte is stored in the kernel, which raises the size in any case.
The same holds for a file that is disguised (`shown_owners.py`), also if it has grown before it was opened.
"""

from __future__ import annotations

import contextlib
import os
import struct
from functools import partial

from omcore.files.service.view.file_requests import Files
from omcore.files.service.view.kernel import KernelRequest
from omcore.files.service.view.known_files import KnownFile, Nodes, with_birth
from omcore.files.service.view.name_requests import NameRequests


class Growth:
    """Answers GETATTR, STATX and OPEN."""

    def __init__(self, nodes: Nodes, names: NameRequests, files: Files) -> None:
        self._nodes, self._names, self._files = nodes, names, files

    async def getattr(self, call: KernelRequest) -> bytes:
        answer = await self._names.getattr(call)
        await self._tell_size(self._nodes.of(call))
        return answer

    async def open(self, call: KernelRequest) -> bytes:
        answer = await self._files.open(call)
        (flags,) = struct.unpack_from("<I", call.body)
        if not flags & os.O_TRUNC:  # notices wait for such a request
            await self._tell_size(self._nodes.of(call))
        return answer

    async def _tell_size(self, node: KnownFile) -> None:
        if node.handles and (size := node.grown):
            with contextlib.suppress(OSError):  # the file's next read will meet that too
                await self._extend(node, size)
            if node.grown == size:
                node.grown = 0

    async def statx(self, call: KernelRequest) -> bytes:
        """The kernel asks this instead if a program wants the time of birth, from Linux 6.6 on."""
        return with_birth(await self.getattr(call), self._nodes.of(call).facts.birth)

    async def _extend(self, node: KnownFile, size: int) -> None:
        await self._pages_dropped(node)  # the last one has zeros behind the old end
        reader = next((one for one in node.handles if one.flags & os.O_ACCMODE != os.O_WRONLY), None)
        last = await self._files.read_at_home(reader, size - 1, 1) if reader else b"\0"
        if last and node.handles and node.facts.size >= size:
            for mount in node.known:
                self._nodes.page_notices.post(node.volume, partial(mount.store, node.number, size - 1, last))
            node.paged = True
            self._nodes.drop_pages(node)
            await self._pages_dropped(node)

    async def _pages_dropped(self, node: KnownFile) -> None:
        if node.outdated in self._nodes.page_notices.due:
            await self._nodes.page_notices.settled(node.volume)
