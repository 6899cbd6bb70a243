"""Distinguishes a directory that two nodes share from one with the same name, even if one node is down."""

from __future__ import annotations

import os
from pathlib import Path

from omcore.capture.nfs import network_mounts
from omcore.host.linux import procfs
from omcore.host.sensors.network_interfaces import interface_addresses

MOST_ADDRESSES = 8


def identity(directory: str) -> str:
    """Return an identifier that is equal on all nodes that share this directory; "" if it does not exist.

    An inode alone will not do: machines that were installed from one image have the same ones.
    """
    try:
        info = os.stat(directory)
    except OSError, ValueError:
        return ""
    kind = network_mounts.kind_of(info.st_dev, procfs.mounts())
    return f"{kind or f'{procfs.boot_id()} {info.st_dev}'} {info.st_ino}"


def servers(directory: str, mounts: list[procfs.Mount] | None = None) -> tuple[str, ...]:
    """Return the address of a directory's NFS server; all our addresses if that is this node."""
    mounts = mounts or procfs.mounts()
    mount = network_mounts.mount_at(directory, mounts)
    if mount is None or network_mounts.NetworkMounts(mounts).kind_at(directory) != "nfs":
        return ()
    if network_mounts.kind_of(os.makedev(*map(int, mount.device.split(":"))), mounts):
        return tuple(one.removeprefix("addr=") for one in mount.super_options if one.startswith("addr="))
    return tuple(address for interface, address in interface_addresses() if interface != "lo")[:MOST_ADDRESSES]


def is_served(directory: str, there: str, its_servers: tuple[str, ...]) -> bool:
    """Return whether one of two nodes exports a directory over NFS and the other mounts it.

    `there` and `its_servers` are the results of `identity` and `servers` on the other node.
    """
    if not its_servers or not (here := identity(directory)):
        return False
    one_client = here.startswith("nfs ") != there.startswith("nfs ")
    same_inode = here.rpartition(" ")[2] == there.rpartition(" ")[2]
    return one_client and same_inode and not set(its_servers).isdisjoint(servers(directory))


def is_shared(directory: str) -> bool:
    """Return whether a directory is on a network file system, or is served by this node."""
    if servers(directory):
        return True
    paths = Path(directory), *Path(directory).parents  # the service may not enter a user's home
    return next(filter(None, (identity(str(path)) for path in paths)), "").partition(" ")[0] in network_mounts.KINDS
