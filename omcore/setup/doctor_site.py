"""`omview doctor` on this machine's network file systems.  Reading the list of mounts waits for no server."""

from __future__ import annotations

import os
from collections.abc import Iterator

from omcore.linux import procfs
from omcore.paths import Paths
from omcore.shim.caches.network_mounts import NetworkMounts
from omcore.text import clean
from omcore.types import DoctorLine

_SHOWN = 6
_LOCAL_LOCKS = {"nolock", "nobrl", "localflock", "local_lock=all", "local_lock=flock", "local_lock=posix"}


def site_lines(paths: Paths, mounts: list[procfs.Mount] | None = None) -> Iterator[DoctorLine]:
    """Name the network mounts, and what about them gets in a job's way."""
    mounts = procfs.mounts() if mounts is None else mounts
    network = NetworkMounts(mounts)
    shares = [mount for mount in {mount.point: mount for mount in mounts}.values() if network.kind_at(mount.point)]
    named = [clean(f"{mount.point} ({mount.kind} from {mount.source})", 120) for mount in shares[:_SHOWN]]
    more = f", and {len(shares) - _SHOWN} more" if shares[_SHOWN:] else ""
    yield DoctorLine("ok", "shared files", ", ".join(named) + more or "no network file system is mounted")
    for mount in shares:
        if option := min(_LOCAL_LOCKS.intersection(mount.super_options), default=""):
            text = f"{clean(mount.point, 120)} is mounted with {option}: a job's file locks hold on one node only"
            yield DoctorLine("warn", "shared files", text, f"as root: mount it without {option}")
    if kind := network.kind_at(os.path.realpath(paths.state)):
        text = f"the engine's state is on {kind}: while that server stalls, this node does not answer and seems lost"
        yield DoctorLine("warn", "shared files", text, "keep it on a local disk: omview help nfs")
