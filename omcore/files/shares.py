"""Tells from the mount tables which directories two nodes share.

No file server is contacted, so this works while one hangs.  The result is only for display; a move checks the files.
"""

from __future__ import annotations

import os

from omcore.capture.nfs.network_mounts import NetworkMounts, mount_at
from omcore.files.volumes import servers
from omcore.host.linux import procfs
from omcore.protocol.messages.nodes import Share

MOST_SHARES, MOST_PATH = 12, 300


def own_shares() -> tuple[Share, ...]:
    """Return the network mounts and exports of this node, those nearest to the root first."""
    mounts = procfs.mounts()
    network = NetworkMounts(mounts)
    places = {*network.exported, *(mount.point for mount in mounts if network.kind_at(mount.point))}
    nearest = sorted(places, key=lambda place: (place.count("/"), place))[:MOST_SHARES]
    found = (_share(place, mounts, network) for place in nearest if len(place) <= MOST_PATH)
    return tuple(share for share in found if (share.path + share.source).isprintable())


def has_too(shares: tuple[Share, ...]) -> tuple[bool | None, ...]:
    """Return whether this node has each of a peer's shares at the same path; None where the automounter decides."""
    mounts = procfs.mounts()
    network = NetworkMounts(mounts)

    def has(theirs: Share) -> bool | None:
        mount = mount_at(theirs.path, mounts) if len(theirs.path) <= MOST_PATH and theirs.path[:1] == "/" else None
        if mount and mount.kind == "autofs":
            return None
        return mount is not None and _same(theirs, _share(theirs.path, mounts, network))

    return tuple(map(has, shares[:MOST_SHARES]))


def _share(path: str, mounts: list[procfs.Mount], network: NetworkMounts) -> Share:
    mount, source = mount_at(path, mounts), ""
    if mount and network.kind_at(mount.point) and mount.point not in network.exported:
        source = os.path.normpath(f"{mount.source}/{path.removeprefix(mount.point)}")
    return Share(path, network.kind_at(path), source, servers(path, mounts))


def _same(one: Share, other: Share) -> bool:
    if not one.kind or one.kind != other.kind or not (one.source or other.source):
        return False
    if set(one.servers).isdisjoint(other.servers):
        return one.source == other.source
    # Clients may call one server by different names, and the server does not know the path that they asked for.
    return len({share.source.partition(":/")[2] for share in (one, other) if share.source}) == 1
