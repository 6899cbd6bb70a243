"""A file system without content, which stops a job that touches it: see `omcore/shim/trapped/tripwires.py`.

Its top has every number as a name, and that is the node's number too.  Odd ones are directories.
"""

from __future__ import annotations

import errno
import os
import stat
import struct

from omcore.files.service.view.guests import Guests
from omcore.files.service.view.loop import Loop
from omcore.forwarding import fuse
from omcore.shim.view_calls import NOTICED_ERROR

_ATTRIBUTES = struct.Struct("<Q52x4I12x")  # inode, mode, links, user and group
_ENTRY, _NEVER_CACHED = struct.Struct("<Q32x"), bytes(16)
_NO_ROOM = bytes(80)
_UNANSWERED = (fuse.FORGET, fuse.BATCH_FORGET, fuse.INTERRUPT)


class Tripwires:
    """Serves the mount, which all pods of a view share."""

    def __init__(self, loop: Loop, guests: Guests, device: int) -> None:
        self._guests, self._device = guests, fuse.Device(device)
        loop.watch(device, self._serve)

    def _serve(self) -> None:
        request = self._device.take()
        if request is None or request.operation in _UNANSWERED:
            return
        if request.operation == fuse.INIT:
            self._device.greet(request)
            return
        try:
            self._device.reply(request.unique, self._answer(request))
        except OSError as error:
            self._device.reply(request.unique, error=error.errno or errno.EIO)

    def _answer(self, request: fuse.Request) -> bytes:
        if request.operation == fuse.STATFS:
            return _NO_ROOM
        if request.node != fuse.ROOT and self._guests.stop_for_shim(request.thread, request.node):
            raise OSError(NOTICED_ERROR, "")
        if request.operation == fuse.GETATTR:
            return _NEVER_CACHED + _attributes(request.node)
        if request.operation == fuse.LOOKUP and request.node == fuse.ROOT and (node := _number(request.names()[0])):
            return _ENTRY.pack(node) + _attributes(node)
        raise OSError(errno.EACCES, "")


def _number(name: bytes) -> int:
    return int(name) if name.isdigit() and fuse.ROOT < int(name) < 2**64 else 0


def _attributes(node: int) -> bytes:
    kind = stat.S_IFDIR if node % 2 else stat.S_IFREG
    return _ATTRIBUTES.pack(node, kind | 0o700, 1, os.getuid(), os.getgid())
