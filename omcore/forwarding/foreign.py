"""Keeps a worker as safe from other users' files in its live /tmp as its job is.

An ordinary user's pod knows no other owner, and the kernel refuses to change a FUSE file whose owner it does not know.
So the worker's kernel takes each file for the user's, and cannot apply fs.protected_symlinks, protected_regular or
protected_fifos.  The job's kernel does that instead, by its own settings: the deputy opens such a file with the
worker's O_CREAT, and the worker returns to its job before it follows such a link.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections.abc import Generator

from omcore.capture import pod_processes
from omcore.forwarding.call_connection import HERE, OUT, DeputyCall
from omcore.forwarding.fuse import Request
from omcore.forwarding.fuse_nodes import STAT, FuseNode
from omcore.forwarding.recall import Recall
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import X86_64

Question = Generator[DeputyCall, tuple[int, bytes], bool]

_NOBODY = 65534  # what a pod shows for any owner that it does not know
_LOOKS, _PAUSE_MS = 100, 5
_NAMES = {X86_64[name]: name for name in ("open", "openat", "openat2", "creat", "readlink", "readlinkat")}


def _is_foreign(node: FuseNode) -> bool:
    return node.owner[0] != os.getuid() or node.owner[0] == _NOBODY


def _is_guarded(node: FuseNode) -> Question:
    """Return whether a node is another user's, in a sticky directory."""
    if not _is_foreign(node) or node.fixed or node.parent is None:
        return False
    _, data = yield DeputyCall("fstatat", HERE, node.parent.path(), OUT, 0, back=STAT.size)
    return bool(STAT.unpack(data)[3] & stat.S_ISVTX)


def _call_of(thread: int) -> Generator[DeputyCall, tuple[int, bytes], tuple[str, list[int]] | None]:
    """Return the call in which a thread waits for us, named only if it is in `_NAMES`; None if that cannot be read."""
    for _ in range(_LOOKS):
        try:
            number, *arguments = procfs.read(thread, "syscall").split()
        except OSError, ValueError:
            return None
        if arguments:
            return _NAMES.get(int(number), ""), [int(one, 16) for one in arguments]
        yield DeputyCall("poll", 0, 0, _PAUSE_MS)  # it has not gone to sleep yet
    return None


def meant_to_create(request: Request, node: FuseNode) -> Question:
    """Return whether another user's file is opened with O_CREAT, which FUSE does not say.  If in doubt, yes."""
    if stat.S_ISDIR(node.mode) or not (yield from _is_guarded(node)):
        return False
    if (call := (yield from _call_of(request.thread))) is None:
        return True
    name, arguments = call
    if name == "openat2":
        how = pod_processes.peek(request.thread, arguments[2], 8)
        return bool(struct.unpack("Q", how)[0] & os.O_CREAT)
    if name in ("open", "openat"):
        return bool(arguments[1 if name == "open" else 2] & os.O_CREAT)
    return name == "creat"


def is_followed(request: Request) -> Question:
    """Return whether the kernel reads a link to follow it, and not for readlink().  If in doubt, yes."""
    call = yield from _call_of(request.thread)
    return call is None or not call[0].startswith("readlink")


def guard_link(request: Request, node: FuseNode, recall: Recall) -> Generator[DeputyCall, tuple[int, bytes]]:
    """Hold a request that would follow another user's link; raises PermissionError if the worker cannot return.

    Asking the deputy to try the link would not do: its owner could exchange it meanwhile.
    """
    if (yield from _is_guarded(node)) and (yield from is_followed(request)):
        recall.require(request, node.shown())
        raise OSError(errno.EACCES, "another user's link")
