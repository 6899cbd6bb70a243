"""What the kernel knows of the server's files: nodes, which have names, and handles, which are open files."""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections.abc import Generator

from omcore.capture.temp_files.home_search import LIVE
from omcore.forwarding import fuse
from omcore.forwarding.call_connection import DeputyCall
from omcore.forwarding.worker_state import FileStat

Steps = Generator[DeputyCall, tuple[int, bytes], bytes]
"""How a request is answered: yields calls, gets their results, and returns the reply or raises OSError."""

STAT = struct.Struct("<3Q3I4xQ9q24x")
_ATTRIBUTES = struct.Struct("<3Q3q10I")
NO_HANDLE = 1 << 32
"""The handle of a file that an outsider has opened; it supports no operations."""


def top_name(place: str) -> str:
    """Return the name of a temporary directory in the root of the FUSE mount: "var-tmp" for /var/tmp."""
    return place[1:].replace("/", "-")


def about(found: os.stat_result) -> FileStat:
    """Convert a stat() result, with zeros for the timestamps."""
    return FileStat(
        device=found.st_dev,
        inode=found.st_ino,
        links=found.st_nlink,
        mode=found.st_mode,
        uid=found.st_uid,
        gid=found.st_gid,
        size=found.st_size,
        block_size=found.st_blksize,
        blocks=found.st_blocks,
    )


def inode_of(about: FileStat) -> int:
    """Return the inode number shown to the worker.  It includes the device, as one mount covers several."""
    return (about.inode ^ about.device << 44) & (1 << 63) - 1


class FuseNode:
    """A FUSE inode.  A `fixed` node is created by the server itself, and the kernel may cache its name for ever."""

    def __init__(self, number: int, parent: FuseNode | None, name: bytes, mode: int, fixed: bool = False) -> None:
        self.number, self.parent, self.name, self.fixed = number, parent, name, fixed
        self.children: dict[bytes, FuseNode] = {}
        self.handles: list[FuseHandle] = []
        self.lookups = 0
        self.cached: tuple[int, ...] = ()  # its size and times when the kernel's cache was begun
        self.identity: tuple[int, ...] = ()
        self.about = FileStat(device=0, inode=number, links=1, mode=mode, uid=os.getuid(), gid=os.getgid())

    @property
    def mode(self) -> int:
        """The file's type and permissions in the job."""
        return self.about.mode

    @property
    def owner(self) -> tuple[int, int]:
        """The file's user and group, as the job sees them."""
        return self.about.uid, self.about.gid

    @property
    def pipe(self) -> bool:
        """Whether the file is a pipe in the job."""
        return stat.S_ISFIFO(self.mode)

    @property
    def inode(self) -> int:
        """The inode number shown to the worker."""
        return inode_of(self.about)

    def note(self, data: bytes) -> None:
        """Update the node from the deputy's stat() result."""
        self.about = FileStat(*STAT.unpack(data))
        self.identity = identity_of(data)

    def attributes(self, true_owner: bool = False) -> bytes:
        """Pack the node's FUSE attributes.  A named pipe appears as a file, or the kernel would create a local pipe."""
        _, _, links, mode, uid, gid, device, size, block, blocks, *times = self.about
        if os.getuid() and not true_owner:  # see `foreign.py`
            uid, gid = os.getuid(), os.getgid()
        mode = stat.S_IFREG | stat.S_IMODE(mode) if self.pipe else mode
        rest = mode, links, uid, gid, device & 0xFFFFFFFF, block, 0
        return _ATTRIBUTES.pack(self.inode, size, blocks, *times[0::2], *times[1::2], *rest)

    def entry(self) -> bytes:
        """Count a lookup of this node and return its FUSE entry reply."""
        self.lookups += 1
        return struct.pack("<4Q8x", self.number, 0, fuse.FOR_EVER if self.fixed else 0, 0) + self.attributes()

    def shown(self, name: bytes = b"") -> bytes:
        """Return the worker's path for this node, or for its child `name`."""
        if self.parent is None:
            own = self.name
        elif self.parent.number == fuse.ROOT:
            own = b"/" + self.name.replace(b"-", b"/")
        else:
            own = self.parent.shown(self.name)
        return own + b"/" + name if name else own

    def path(self, name: bytes = b"") -> bytes:
        """Return the deputy's path for this node or its child `name`; an open file's survives rename and unlink."""
        if self.handles:
            own = b"/proc/self/fd/%d" % self.handles[0].fd
        elif self.parent is None:
            raise OSError(errno.ENOENT, "deleted")
        elif self.parent.number != fuse.ROOT:
            own = self.parent.path(self.name)
        elif (place := "/" + self.name.decode().replace("-", "/")) in LIVE:
            own = place.encode()
        else:
            raise OSError(errno.ENOENT, "closed")
        return own + b"/" + name if name else own


def identity_of(data: bytes) -> tuple[int, ...]:
    """Return the stat() fields that identify a FUSE node.  A directory is identified by its name alone."""
    device, inode, _, mode, *_ = STAT.unpack(data)
    return (stat.S_IFDIR,) if stat.S_ISDIR(mode) else (stat.S_IFMT(mode), device, inode)


class FuseHandle:
    """An open file in the deputy.  Its descriptor doubles as the FUSE file handle."""

    def __init__(self, fd: int, node: FuseNode, flags: int) -> None:
        self.fd, self.node, self.flags = fd, node, flags
        self.opened = 0  # CRIU opens and closes a file more than once
        self.position = 0  # in a directory
        self.pollers: set[int] = set()
        self.events = 0  # that they wait for
        self.watched: dict[int, DeputyCall] = {}  # the poll() that waits for each of these
        self.in_turns = self.locked = False  # see `kept_files.py`
        self.first_path = b""  # of a file that was open before the worker came here
        node.handles.append(self)

    @property
    def path(self) -> bytes:
        """The file's path in the job."""
        return self.first_path if self.node.fixed else self.node.shown()

    @property
    def mappable(self) -> bool:
        """Whether the worker may want to map the file for writing, and can be given the real one for that."""
        return self.flags & os.O_ACCMODE == os.O_RDWR and not (self.locked or self.node.pipe)


class FuseNodes:
    """All FUSE nodes and file handles of a worker's server."""

    def __init__(self) -> None:
        self.root = FuseNode(fuse.ROOT, None, b"", stat.S_IFDIR | 0o555, fixed=True)
        self.nodes = {fuse.ROOT: self.root}
        self.handles: dict[int, FuseHandle] = {}
        self._last = fuse.ROOT
        for place in LIVE:
            self.add(self.root, top_name(place).encode(), stat.S_IFDIR | 0o1777, fixed=True)

    def add(self, parent: FuseNode, name: bytes, mode: int, fixed: bool = False) -> FuseNode:
        """Create a node for `name` in `parent`, replacing any existing one."""
        self.remove(parent, name)
        self._last += 1
        node = self.nodes[self._last] = parent.children[name] = FuseNode(self._last, parent, name, mode, fixed)
        return node

    def remove(self, parent: FuseNode, name: bytes) -> FuseNode | None:
        """Unlink and return a node, which lives on until the kernel forgets it."""
        if node := parent.children.pop(name, None):
            node.parent = None
        return node

    def found(self, parent: FuseNode, name: bytes, data: bytes) -> FuseNode:
        """Return the node for a name, created or updated from the deputy's stat() result."""
        node = parent.children.get(name)
        if node is None or node.identity != identity_of(data):
            node = self.add(parent, name, 0)
        node.note(data)
        return node

    def rename(self, node: FuseNode | None, parent: FuseNode, name: bytes) -> None:
        """Link a node that `remove` returned under a new name, replacing any node of that name."""
        self.remove(parent, name)
        if node:
            node.parent, node.name, parent.children[name] = parent, name, node

    def forget(self, number: int, count: int) -> None:
        """Subtract `count` lookups from a node (FUSE_FORGET), and drop it if it has neither lookups nor children."""
        if (node := self.nodes.get(number)) and not node.fixed:
            node.lookups -= count
            if node.lookups <= 0 and not node.children:
                del self.nodes[number]
                if node.parent:
                    self.remove(node.parent, node.name)

    def expect(self, path: str) -> None:
        """Create the nodes for a directory path, so that lookups succeed before the deputy is connected."""
        place = next(place for place in LIVE if f"{path}/".startswith(place + "/"))
        node = self.root.children[top_name(place).encode()]
        for name in filter(None, os.fsencode(path[len(place) :]).split(b"/")):
            known = node.children.get(name)
            node = known if known and stat.S_ISDIR(known.mode) else self.add(node, name, stat.S_IFDIR | 0o700)
            node.identity = (stat.S_IFDIR,)

    def open(self, fd: int, node: FuseNode, flags: int) -> FuseHandle:
        """Create the FUSE file handle for a descriptor that the deputy has opened."""
        handle = self.handles[fd] = FuseHandle(fd, node, flags)
        return handle

    def handle(self, number: int) -> FuseHandle:
        """Look up a FUSE file handle; raises OSError if it is not a descriptor of the deputy."""
        if number not in self.handles:
            raise OSError(errno.EIO, "no such handle")
        return self.handles[number]

    def close(self, handle: FuseHandle) -> None:
        """Remove a FUSE file handle; the caller has the deputy close its descriptor."""
        del self.handles[handle.fd]
        handle.node.handles.remove(handle)
