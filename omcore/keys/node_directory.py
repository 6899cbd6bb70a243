"""The private directory of one node, opened: its key, its roster, its invitations."""

from __future__ import annotations

import contextlib
import resource
from pathlib import Path

import msgspec

from omcore.common.file_server import bounded
from omcore.errors import NotTrusted
from omcore.keys.invites import Invites
from omcore.keys.keys import (
    ClusterKey,
    NodeKey,
    create_node_key,
    forget_cluster_key,
    generate_cluster_key,
    load_cluster_key,
    load_node_key,
    store_cluster_key,
    take_next_cluster_key,
)
from omcore.keys.private_files import private_directory
from omcore.keys.roster import Roster
from omcore.types import NodeId


class State(msgspec.Struct):
    """The contents of a node's state directory.  `roster` is replaced when the node joins a cluster."""

    directory: Path
    key: NodeKey
    roster: Roster
    invites: Invites

    @property
    def me(self) -> NodeId:
        """This node's permanent id: its first key in this cluster, even after a key rotation."""
        return self.roster.name(self.key.id)

    @bounded
    def cluster_key(self) -> ClusterKey | None:
        """Read the cluster key, uncached so that it does not stay in memory; None if this node is not a keyholder."""
        key = load_cluster_key(self.directory)
        if key and key.public == self.roster.cluster_public:
            return key
        return take_next_cluster_key(self.directory, self.roster.cluster_public)

    def adopt(self, roster: Roster) -> None:
        """Join another cluster: its roster replaces ours, and our cluster's key is deleted."""
        roster.save(self.directory)
        roster.life_s = self.roster.life_s
        self.roster = roster
        key = load_cluster_key(self.directory)
        if key is None or key.public != roster.cluster_public:
            forget_cluster_key(self.directory)


def node_key(directory: Path) -> NodeKey:
    """Return the node key of this directory; a missing one is created.  Raises NotTrusted."""
    private_directory(directory)
    try:
        return load_node_key(directory)
    except FileNotFoundError:
        with contextlib.suppress(FileExistsError):  # another process was quicker: take its key
            return create_node_key(directory)
        return load_node_key(directory)


def open_state(directory: Path, now: float) -> State:
    """Open this node's state, making it at the first run: both keys, and a roster of one with number 1.

    `now`: wall-clock seconds. Raises NotTrusted if a file must not be trusted, with the command that fixes it.
    The caller holds whatever lock keeps two engines out of one directory.
    """
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    key = node_key(directory)
    try:
        roster = Roster.load(directory)
    except FileNotFoundError:
        roster = _first_roster(directory, key, now)
    if roster.entry(key.id) is None:
        raise NotTrusted(
            f"the roster in {directory} does not know this node's key", "one of the two files came from elsewhere"
        )
    return State(directory, key, roster, Invites(directory))


def _first_roster(directory: Path, key: NodeKey, now: float) -> Roster:
    cluster_key = load_cluster_key(directory)  # there after a crash between the two writes
    if cluster_key is None:
        cluster_key = generate_cluster_key()
        store_cluster_key(directory, cluster_key)
    roster = Roster.new(cluster_key.public)
    roster.admit(cluster_key, key.id, key.id, now, keyholder=True)
    roster.save(directory)
    return roster
