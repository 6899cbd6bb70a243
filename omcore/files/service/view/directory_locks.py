"""Notices locks on directories.  FUSE keeps those in the node's kernel, where they exclude no other machine.

A trapped job returns home before it takes one.  This guards the others: those on ARM, and debugged or 32-bit programs.
No request tells of one, but all that a job does under it is a request.  So while a job has a directory open, its
descriptors are read before each of its changes, and before it opens anything unless it is listing that directory.
They are also read from time to time.
"""

from __future__ import annotations

import contextlib
import errno
import os
from functools import partial

from omcore.files.service.view.guests import Guests
from omcore.files.service.view.kernel import Handler, KernelRequest
from omcore.files.service.view.known_files import KnownFile, Nodes, inode
from omcore.files.service.view.loop import Loop, spawn
from omcore.files.service.view.name_requests import NameRequests
from omcore.files.service.wire import failure
from omcore.forwarding import fuse
from omcore.host.linux import procfs

_SOON_S, _LATER_S = 0.05, 1.0
_CHANGES = {
    fuse.SETATTR, fuse.MKDIR, fuse.MKNOD, fuse.SYMLINK, fuse.LINK, fuse.UNLINK, fuse.RMDIR, fuse.RENAME, fuse.RENAME2,
    fuse.SETXATTR, fuse.REMOVEXATTR, fuse.CREATE, fuse.WRITE, fuse.FALLOCATE, fuse.COPY_FILE_RANGE,
}  # fmt: skip
_WRITING = os.O_ACCMODE | os.O_TRUNC


class OpenDirectory:
    """An open directory, and where a process has it.  A lock shows at each descriptor of its open file."""

    def __init__(self, call: KernelRequest, node: KnownFile) -> None:
        self.node, self.thread, self.is_listed = node, call.thread, False
        self._inode = b":%d " % inode(call.mount, node.volume, node.facts.key[1])
        self._fds: list[int] = []

    def is_locked(self, path: str, heir: int, afresh: bool) -> bool:
        """Look at the descriptors of its opener, or if that has none, at those of a thread that may have inherited."""
        with contextlib.suppress(OSError):
            links = (os.readlink(f"/proc/{self.thread}/fd/{fd}") for fd in self._fds)
            if self._fds and not afresh and all(link.endswith(path) for link in links):
                return self._shows_lock()
        for thread in dict.fromkeys((self.thread, heir)):
            if fds := [fd for _, fd, link in procfs.descriptors([thread]) if link.endswith(path)]:
                self.thread, self._fds = thread, fds
                return self._shows_lock()
        return False

    def _shows_lock(self) -> bool:
        for fd in self._fds:
            with contextlib.suppress(OSError):
                if self._inode in procfs.read(self.thread, f"fdinfo/{fd}").partition(b" FLOCK ")[2]:
                    return True
        return False


class DirectoryLocks:
    """Stands between the kernel and `NameRequests` for open directories, and gives up each job that locks one."""

    def __init__(self, loop: Loop, nodes: Nodes, names: NameRequests, guests: Guests) -> None:
        self._loop, self._nodes, self._names, self._guests = loop, nodes, names, guests
        self.open: dict[bytes, OpenDirectory] = {}  # by handle
        self._due: set[float] = set()  # the pauses after which a look is coming

    async def opendir(self, call: KernelRequest) -> bytes:
        """Open a directory, and watch its opener until it is closed."""
        answer = await self._names.opendir(call)
        self.open[answer[:8]] = OpenDirectory(call, self._nodes.of(call))
        call.undo.append(lambda: self.open.pop(answer[:8], None))
        self._look_after(_SOON_S)
        return answer

    async def readdir(self, call: KernelRequest) -> bytes:
        """List a directory."""
        self.open[call.body[:8]].is_listed = True
        return await self._names.readdir(call)

    async def releasedir(self, call: KernelRequest) -> bytes:
        """Close a directory."""
        self.open.pop(call.body[:8], None)
        return await self._names.releasedir(call)

    async def unless_locked(self, handler: Handler, call: KernelRequest) -> bytes:
        """Carry out a request, unless its job holds a lock on a directory."""
        operation, suspects = call.request.operation, []
        if operation in _CHANGES or (operation == fuse.OPEN and int.from_bytes(call.body[:4], "little") & _WRITING):
            suspects = list(self.open.values())
        elif operation in (fuse.OPEN, fuse.OPENDIR):
            suspects = [one for one in self.open.values() if not one.is_listed]
        if suspects and (guest := self._guests.of(call.thread)):
            await self._look_at([one for one in suspects if self._guests.of(one.thread) in (guest, None)], call.thread)
            if guest.lost:
                raise failure(errno.EIO)
        return await handler(call)

    async def _look_at(self, suspects: list[OpenDirectory], caller: int = 0) -> None:
        paths = {one: os.fsdecode(b"/" + b"/".join(one.node.path())) for one in suspects}
        if all(one.thread == caller for one in suspects):
            locked = _locked(paths, caller)
        else:  # /proc makes us wait for another thread's execve(), which may be waiting for us
            locked = await self._loop.blocking(partial(_locked, paths, caller))
        for one in locked:
            if guest := self._guests.of(one.thread):
                guest.lose(f"it has locked the directory {one.node.shown()}, which keeps no other machine out")

    def _look_after(self, pause_s: float) -> None:
        if pause_s not in self._due:
            self._due.add(pause_s)
            spawn(self._look(pause_s))

    async def _look(self, pause_s: float) -> None:
        await self._loop.sleep(pause_s)
        await self._look_at(list(self.open.values()))
        self._due.remove(pause_s)
        if self.open:
            self._look_after(_LATER_S)


def _locked(paths: dict[OpenDirectory, str], caller: int) -> list[OpenDirectory]:
    return [one for one, path in paths.items() if one.is_locked(path, caller, afresh=not caller)]
