"""Recognises network file systems, of which each machine has a cache of its own."""

from __future__ import annotations

import os
import select
from collections.abc import Iterable

from omcore.host.linux import procfs, syscalls

KINDS = ("nfs", "cifs", "smb", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2", "9p", "virtiofs", "glusterfs")
EXPORTS = "/var/lib/nfs/etab"
_OF_THE_SYSTEM = ("/proc/", "/boot", "/efi")
_TRUST_S = 60  # nfs(5); a mount shows only other values


def kind_of(device: int, mounts: Iterable[procfs.Mount]) -> str:
    """Return the entry of `KINDS` for the file system with this `st_dev`; "" if it is local or not mounted."""
    return _kind(mount) if (mount := procfs.mount_of(device, mounts)) else ""


def _kind(mount: procfs.Mount) -> str:
    kind = mount.kind.removeprefix("fuse.")
    return next((one for one in KINDS if kind.startswith(one) and kind != "nfsd"), "")


def mount_at(path: str, mounts: list[procfs.Mount]) -> procfs.Mount | None:
    """Return the mount that holds a path without symbolic links."""
    above = (one for one in reversed(mounts) if _within(path, one.point))
    return max(above, key=lambda one: len(one.point), default=None)


def _within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


def _moved(path: str, old: str, new: str) -> str:
    return os.path.normpath(os.path.join(new, os.path.relpath(path, old)))


def _exported(mounts: list[procfs.Mount]) -> list[str]:
    """Return each path at which an export is visible: /home is often a bind mount of /srv/home, or vice versa."""
    if (own := mount_at(EXPORTS, mounts)) is None or _kind(own) or own.kind.startswith("fuse"):
        return []  # it would be another machine's list
    try:
        with open(EXPORTS, "rb") as lines:
            exports = {procfs.unescape(line.split()[0]) for line in lines if line.startswith(b"/")}
    except OSError:
        return []
    found = set()
    for export in exports:
        if disk := mount_at(export, mounts):
            inner = _moved(export, disk.point, disk.root)
            for one in (one for one in mounts if one.device == disk.device):
                place = _moved(inner, one.root, one.point) if _within(inner, one.root) else one.point
                if (place != one.point or _within(one.root, inner)) and mount_at(place, mounts) is one:
                    found.add(place)
    return sorted(found)


class NetworkMounts:
    """Recognises paths on network file systems without contacting a server.  False if none is mounted."""

    def __init__(self, mounts: list[procfs.Mount] | None = None) -> None:
        mounts = procfs.mounts() if mounts is None else mounts
        self._kinds = {mount.point: _kind(mount) for mount in mounts}
        self.exported = _exported(mounts)
        """Local directories that this node exports.  They count too, because other nodes cache them."""
        self._kinds |= dict.fromkeys(self.exported, "nfs")
        automatic = any(mount.kind == "autofs" and not mount.point.startswith(_OF_THE_SYSTEM) for mount in mounts)
        self.expected = automatic or any(self._kinds.values())
        """Whether one is mounted, or an automounter may do that at any time."""
        options = (option.partition("=") for mount in mounts for option in mount.super_options)
        times = (int(value) for name, _, value in options if name in ("acregmax", "acdirmax") and value.isdigit())
        self.trust_s = max((_TRUST_S, *times))
        """How long a client with our mount options answers from its cache."""

    def __bool__(self) -> bool:
        return any(self._kinds.values())

    def kind_at(self, path: str) -> str:
        """Return the entry of `KINDS` for a path without symbolic links; "" if it is local."""
        while path not in self._kinds and path != (above := os.path.dirname(path)):
            path = above
        return self._kinds.get(path, "")


class CurrentMounts:
    """Follows this process's mounts, to which an automounter may add."""

    def __init__(self) -> None:
        self._changes = select.poll()
        self._changes.register(procfs.open_mounts(), select.POLLPRI)
        self._table = procfs.mounts()
        self._mounts = NetworkMounts(self._table)

    def now(self) -> NetworkMounts:
        """Return the network mounts of this moment."""
        self.table()
        return self._mounts

    def table(self) -> list[procfs.Mount]:
        """Return all mounts of this moment."""
        if self._changes.poll(0):
            self._table = procfs.mounts()
            self._mounts = NetworkMounts(self._table)
        return self._table


def refresh(paths: Iterable[str]) -> None:
    """Ask the server about these paths and the directories above them, whatever is cached; one round trip for each.

    A directory that has changed loses all its cached names by that, those of missing files too.
    """
    wanted: set[str] = set()
    for path in paths:
        while path not in wanted and path.startswith("/") and "\0" not in path:
            wanted.add(path)
            path = os.path.dirname(path)  # noqa: PLW2901
    for path in sorted(wanted):
        syscalls.revalidate(path)
