"""Records the directories that a stopped job depends on, and the closed files in those that it has made.  Blocking."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.checkpoints.recovery.files.inodes import entries, stamp_of
from omcore.checkpoints.recovery.files.saved_files import Node, Saved, above
from omcore.files.volumes import identity, is_served, servers
from omcore.types import replace

MOST_CLOSED, MOST_CLOSED_BYTES = 500, 32 << 20


class Directories:
    """The directories that one checkpoint records."""

    def __init__(self, root: str, local: bool) -> None:
        self._root = root
        self._local = local
        self._volumes: dict[int, str] = {}
        self._servers: dict[int, tuple[str, ...]] = {}
        self._network = NetworkMounts(None if local else [])
        self.nodes: dict[str, Node] = {}
        self.closed: list[Saved] = []

    def record(self, held: Iterable[str], files: set[str], since_ns: int) -> None:
        """Record the paths that the job holds, and all ancestors of those and of `files`.  `since_ns`: its start."""
        held = set(held)
        for path in held.union(*map(above, held | files)):
            self._note(path, path in held)
        # Save closed files only in directories made since the job began.  Others may hold secrets unrelated to the job.
        made = {path for path, node in self.nodes.items() if node.stamp.born_ns >= since_ns}
        for path in sorted(made):
            if made.isdisjoint(above(path)):
                self._look_into(path, files)
        known = files | self.nodes.keys() | {file.path for file in self.closed}
        for path, node in self.nodes.items():
            if stat.S_ISDIR(node.stamp.mode):
                self.nodes[path] = replace(node, partial=self._has_others(path, known))

    def record_above(self, files: Iterable[str]) -> None:
        """Record the directories above further files, so that another node can tell whether it shares them."""
        for path in set().union(*map(above, files)) - self.nodes.keys():
            self._note(path)
            if path in self.nodes:
                self.nodes[path] = replace(self.nodes[path], partial=True)

    def _note(self, path: str, held: bool = False) -> None:
        with contextlib.suppress(OSError):  # it was deleted, and CRIU has it; or it is not ours to look at
            info = os.lstat(there := self._root + path)
            node = Node(stamp_of(there, info, self._local), held)
            if stat.S_ISDIR(info.st_mode):
                if info.st_dev not in self._volumes:
                    self._volumes[info.st_dev] = identity(there).rpartition(" ")[0]
                if self._network.kind_at(path):
                    if info.st_dev not in self._servers:
                        self._servers[info.st_dev] = servers(path)
                    node = replace(node, servers=self._servers[info.st_dev])
                self.nodes[path] = replace(node, identity=f"{self._volumes[info.st_dev]} {info.st_ino}")
            elif stat.S_ISLNK(info.st_mode):
                self.nodes[path] = replace(node, target=os.readlink(there))
            elif stat.S_ISFIFO(info.st_mode):
                self.nodes[path] = node

    def _look_into(self, top: str, files: set[str]) -> None:
        room = MOST_CLOSED - len(self.closed)
        below = [entry.path.removeprefix(self._root) for entry in entries([self._root + top], room + 1)]
        if len(below) > room:
            return
        try:
            others = {path: os.lstat(self._root + path) for path in below if path not in files}
        except OSError:
            return
        plain = {path: info for path, info in others.items() if stat.S_ISREG(info.st_mode)}
        if sum(info.st_size for info in plain.values()) + sum(file.size for file in self.closed) > MOST_CLOSED_BYTES:
            return
        for path, info in others.items():
            if path in plain:
                stamp = stamp_of(self._root + path, info, self._local)
                self.closed.append(Saved(path, "reads", info.st_size, stamp=stamp))
            elif path not in self.nodes:
                self._note(path)

    def _has_others(self, path: str, known: set[str]) -> bool:
        try:
            with os.scandir(self._root + path) as listing:
                return any(f"{path}/{entry.name}" not in known for entry in listing)
        except OSError:
            return True


def is_shared(directory: str, nodes: dict[str, Node]) -> bool:
    """Return whether a recorded directory, or an ancestor on the same volume, is the same here as where the job ran."""
    if (own := nodes.get(directory)) is None:
        return False
    volume = own.identity.rpartition(" ")[0]
    for path in (directory, *above(directory)):
        node, words = nodes.get(path), identity(path)
        if node and node.identity.rpartition(" ")[0] == volume and is_served(path, node.identity, node.servers):
            return True
        if node is None or any(one and one.rpartition(" ")[0] != volume for one in (node.identity, words)):
            return False
        if words and words == node.identity:
            return True
    return False
