"""FUSE requests on names and attributes in the job's /tmp, /var/tmp and /dev/shm.  The kernel caches none of them."""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections.abc import Callable

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.forwarding import foreign, fuse
from omcore.forwarding.call_connection import HERE, OUT, RESULT, DeputyCall
from omcore.forwarding.fuse_nodes import STAT, FuseHandle, FuseNode, FuseNodes, Steps
from omcore.forwarding.holdings import is_in_view
from omcore.forwarding.recall import Recall

_NO_FOLLOW, _DIRECTORY, _FOLLOW, _EXCHANGE = 0x100, 0x200, 0x400, 2
_MODE, _UID, _GID, _SIZE, _ATIME, _MTIME, _HANDLE, _ATIME_NOW, _MTIME_NOW = (1 << bit for bit in range(9))
_SETATTR = struct.Struct("<I4xQq8xqq8xII4xI4xII4x")
_NOW, _OMIT = (1 << 30) - 1, (1 << 30) - 2
_BY_HANDLE = 1  # among the flags of a GETATTR: the kernel asks for itself, not for stat()
_STATFS = struct.Struct("<8xq5Q8xqq")


def _at_flags(node: FuseNode) -> int:
    """Return the AT_* flags for a node.  The path of an open file is a link in /proc, which must be followed."""
    return 0 if node.handles else _NO_FOLLOW


def attributes_reply(node: FuseNode, true_owner: bool = False) -> bytes:
    """Return the reply to GETATTR."""
    return bytes(16) + node.attributes(true_owner)


class FuseNames:
    """Handles a worker's FUSE requests on file names and attributes."""

    def __init__(self, tree: FuseNodes, recall: Recall, device: fuse.Device) -> None:
        self._tree, self._recall, self._device = tree, recall, device

    def handlers(self) -> dict[int, Callable[[fuse.Request, FuseNode], Steps]]:
        """Return the handlers for names and attributes, by FUSE opcode."""
        return {
            fuse.LOOKUP: self._lookup, fuse.GETATTR: self._getattr, fuse.SETATTR: self._setattr,
            fuse.READLINK: self._readlink, fuse.SYMLINK: self._symlink, fuse.MKNOD: self._mknod,
            fuse.MKDIR: self._mkdir, fuse.UNLINK: self._remove, fuse.RMDIR: self._remove, fuse.LINK: self._link,
            fuse.RENAME: self._rename, fuse.RENAME2: self._rename, fuse.ACCESS: self._access,
            fuse.STATFS: self._statfs, fuse.GETXATTR: self._read_attributes, fuse.LISTXATTR: self._read_attributes,
            fuse.SETXATTR: self._set_attribute, fuse.REMOVEXATTR: self._remove_attribute,
        }  # fmt: skip

    def _entry(self, parent: FuseNode, name: bytes, lookup: fuse.Request | None = None) -> Steps:
        _, data = yield DeputyCall("fstatat", HERE, parent.path(name), OUT, _NO_FOLLOW, back=STAT.size)
        if lookup:
            self._recall.finds(lookup, parent.shown(name), STAT.unpack(data)[3])
        return self._tree.found(parent, name, data).entry()

    def _lookup(self, request: fuse.Request, node: FuseNode) -> Steps:
        return self._entry(node, request.names()[0], request)

    def _getattr(self, request: fuse.Request, node: FuseNode) -> Steps:
        if not node.pipe or not node.handles:
            kind = stat.S_IFMT(node.mode)
            data = (yield DeputyCall("fstatat", HERE, node.path(), OUT, _at_flags(node), back=STAT.size))[1]
            if stat.S_IFMT(STAT.unpack(data)[3]) != kind:  # the kernel would give the node up for good
                raise OSError(errno.ESTALE, "replaced")
            node.note(data)
        for_stat = request.operation == fuse.GETATTR and not request.body[0] & _BY_HANDLE
        if not (for_stat and os.getuid() and node.owner != (os.getuid(), os.getgid())):
            return attributes_reply(node)
        # stat() shows the true owner.  The kernel keeps that only for a file that is cached, and so needs its size.
        cached = stat.S_ISREG(node.mode) and node.handles and not any(one.flags & os.O_ACCMODE for one in node.handles)
        if not cached:
            self._device.outdate(node.number)
        return attributes_reply(node, true_owner=True)

    def _setattr(self, request: fuse.Request, node: FuseNode) -> Steps:
        valid, handle, size, atime, mtime, atime_ns, mtime_ns, mode, uid, gid = _SETATTR.unpack(request.body)
        if valid & _MODE:
            yield DeputyCall("fchmodat", HERE, node.path(), stat.S_IMODE(mode))
        if valid & (_UID | _GID):
            yield DeputyCall(
                "fchownat", HERE, node.path(), uid if valid & _UID else -1, gid if valid & _GID else -1, _at_flags(node)
            )
        if valid & _SIZE and valid & _HANDLE:
            yield DeputyCall("ftruncate", self._tree.handle(handle).fd, size)
        elif valid & _SIZE:
            yield DeputyCall("truncate", node.path(), size, blocks=True)
        if valid & (_ATIME | _MTIME):
            atime_ns = _NOW if valid & _ATIME_NOW else atime_ns if valid & _ATIME else _OMIT
            mtime_ns = _NOW if valid & _MTIME_NOW else mtime_ns if valid & _MTIME else _OMIT
            yield DeputyCall(
                "utimensat", HERE, node.path(), struct.pack("4q", atime, atime_ns, mtime, mtime_ns), _at_flags(node)
            )
        return (yield from self._getattr(request, node))

    def _readlink(self, request: fuse.Request, node: FuseNode) -> Steps:
        yield from foreign.guard_link(request, node, self._recall)
        _, target = yield DeputyCall("readlinkat", HERE, node.path(), OUT, 4095, back=RESULT)
        end = os.path.normpath(os.fsdecode(os.path.join(os.path.dirname(node.shown()), target)))
        hidden = self._recall.trapped and not is_in_view(end) and NetworkMounts().kind_at(end)  # from the tracer
        if hidden and (yield from foreign.is_followed(request)):
            self._recall.require(request, node.shown())
        return target

    def _symlink(self, request: fuse.Request, node: FuseNode) -> Steps:
        name, target = request.names()
        yield DeputyCall("symlinkat", target, HERE, node.path(name))
        return (yield from self._entry(node, name))

    def _mknod(self, request: fuse.Request, node: FuseNode) -> Steps:
        (mode, device), (name,) = struct.unpack_from("<II", request.body), request.names(16)
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
            self._recall.require(request, node.shown(name))
        if stat.S_ISFIFO(mode):  # the kernel would insist on a pipe of its own, which the job cannot reach
            raise OSError(errno.EOPNOTSUPP, "named pipe")
        yield DeputyCall("mknodat", HERE, node.path(name), mode, device)
        return (yield from self._entry(node, name))

    def _mkdir(self, request: fuse.Request, node: FuseNode) -> Steps:
        yield DeputyCall(
            "mkdirat", HERE, node.path(name := request.names(8)[0]), *struct.unpack_from("<I", request.body)
        )
        return (yield from self._entry(node, name))

    def _remove(self, request: fuse.Request, node: FuseNode) -> Steps:
        (name,) = request.names()
        self._recall.ties(request, self._open_as(node.shown(name)))
        yield DeputyCall("unlinkat", HERE, node.path(name), _DIRECTORY if request.operation == fuse.RMDIR else 0)
        self._tree.remove(node, name)
        return b""

    def _open_as(self, path: bytes) -> list[FuseHandle]:
        """Return the files that came here open under this name, which neither the kernel nor the tracer knows."""
        return [one for one in self._tree.handles.values() if one.node.fixed and one.first_path == path]

    def _link(self, request: fuse.Request, node: FuseNode) -> Steps:
        old, (name,) = self._tree.nodes[struct.unpack_from("<Q", request.body)[0]], request.names(8)
        yield DeputyCall("linkat", HERE, old.path(), HERE, node.path(name), _FOLLOW if old.handles else 0)
        return (yield from self._entry(node, name))

    def _rename(self, request: fuse.Request, node: FuseNode) -> Steps:
        tree, longer = self._tree, request.operation == fuse.RENAME2
        other = tree.nodes[struct.unpack_from("<Q", request.body)[0]]
        flags = struct.unpack_from("<8xI", request.body)[0] if longer else 0
        old, new = request.names(16 if longer else 8)
        yield DeputyCall("renameat", HERE, node.path(old), HERE, other.path(new), flags)
        for handle in self._open_as(node.shown(old)):
            handle.first_path = other.shown(new)
        moved, replaced = tree.remove(node, old), tree.remove(other, new)
        tree.rename(moved, other, new)
        if flags & _EXCHANGE:
            tree.rename(replaced, node, old)
        return b""

    def _access(self, request: fuse.Request, node: FuseNode) -> Steps:
        yield DeputyCall("faccessat", HERE, node.path(), *struct.unpack_from("<I", request.body))
        return b""

    def _statfs(self, _: fuse.Request, node: FuseNode) -> Steps:
        block, *counts, longest, fragment = _STATFS.unpack(
            (yield DeputyCall("statfs", node.path(), OUT, back=_STATFS.size))[1]
        )
        return struct.pack("<5Q3I28x", *counts, block, longest, fragment)

    def _read_attributes(self, request: fuse.Request, node: FuseNode) -> Steps:
        size, names = min(struct.unpack_from("<I", request.body)[0], 1 << 16), request.names(8)
        if stat.S_ISLNK(node.mode) or (names and not names[0].startswith(b"user.")):  # the kernel asks at each write
            if names:
                raise OSError(errno.ENODATA, "not forwarded")
            return b"" if size else bytes(8)
        name = "getxattr" if names else "listxattr"
        length, data = yield DeputyCall(name, node.path(), *names, OUT, size, back=RESULT if size else 0)
        return data if size else struct.pack("<I4x", length)

    def _set_attribute(self, request: fuse.Request, node: FuseNode) -> Steps:
        size, flags = struct.unpack_from("<II", request.body)
        name, _, value = request.body[8:].partition(b"\0")
        if not name.startswith(b"user."):
            raise OSError(errno.EOPNOTSUPP, os.fsdecode(name))
        yield DeputyCall("setxattr", node.path(), name, value, size, flags)
        return b""

    def _remove_attribute(self, request: fuse.Request, node: FuseNode) -> Steps:
        yield DeputyCall("removexattr", node.path(), request.names()[0])
        return b""
