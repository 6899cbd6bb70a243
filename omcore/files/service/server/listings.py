"""Reads the names of directories.  A position may mean something only to the descriptor that has told it."""

from __future__ import annotations

import errno
import itertools
import os

from omcore.files.service import wire
from omcore.files.service.server.peer import Peer
from omcore.files.service.server.tree import Handle, LaneHandles
from omcore.host.linux import file_calls

Names = list[tuple[bytes, int, int, int]]
"""As `file_calls.names` yields them."""


class _Reader:
    def __init__(self, directory: Handle) -> None:
        self.key, self.fd = directory.key, os.open(directory.path, os.O_RDONLY | os.O_DIRECTORY)
        self._rest, self._position = file_calls.names(self.fd), 0

    def read(self, position: int) -> Names:
        if position != self._position:
            if not self._position:
                next(self._rest, None)  # sshfs aborts unless its first read is at the start
            os.lseek(self.fd, position, os.SEEK_SET)
            self._rest = file_calls.names(self.fd)
        names = list(itertools.islice(self._rest, wire.MOST_NAMES))
        self._position = names[-1][3] if names else position
        return names


class Listings:
    """The listings of one volume.  One that takes several requests keeps its descriptor until the view closes it."""

    def __init__(self, tree: LaneHandles) -> None:
        self._tree = tree
        self._readers: dict[tuple[Peer, int], _Reader] = {}

    def scan(self, peer: Peer, directory: Handle, call: wire.Scan) -> Names:
        """Return the next names.  Raises ESTALE if the listing was begun by a descriptor that it cannot do without."""
        if self._tree.is_masked(directory):
            return self._shown(directory, call.position)
        self._tree.check_visible(directory)
        kept = self._readers.pop((peer, call.handle), None)
        if kept and (not call.position or kept.key != directory.key):
            os.close(kept.fd)
            kept = None
        if not kept and call.continues and not self._tree.mounts.guarantees(directory.mount).positions:
            raise wire.failure(errno.ESTALE)
        reader, names = kept or _Reader(directory), Names()
        try:
            names = reader.read(call.position)
        finally:
            if call.handle and (kept or len(names) == wire.MOST_NAMES):
                self._readers[peer, call.handle] = reader
            else:
                os.close(reader.fd)
        return names

    def _shown(self, directory: Handle, position: int) -> Names:
        if not (shown := self._tree.shown_in(directory)):
            return []
        reader = _Reader(directory)
        try:
            os.lseek(reader.fd, position, os.SEEK_SET)
            return [one for one in file_calls.names(reader.fd) if one[0] in shown]
        finally:
            os.close(reader.fd)

    def close(self, peer: Peer, handle: int) -> None:
        """End a listing, if this handle has one."""
        if reader := self._readers.pop((peer, handle), None):
            os.close(reader.fd)

    def close_all(self, peer: Peer) -> None:
        """End the listings of a peer."""
        for holder, handle in list(self._readers):
            if holder is peer:
                self.close(peer, handle)
