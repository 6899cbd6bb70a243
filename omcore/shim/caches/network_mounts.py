"""Recognises network file systems, of which each machine has a cache of its own."""

from __future__ import annotations

import os

from omcore.linux import procfs, syscalls

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

KINDS = ("nfs", "cifs", "smb", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2", "9p", "virtiofs", "glusterfs")
_TRUST_S = 60  # nfs(5); a mount shows only other values


def kind_of(device: int, mounts: Iterable[procfs.Mount]) -> str:
    """The word of `KINDS` for the file system with this `st_dev`; "" if it is local, or not among the mounts."""
    wanted = f"{os.major(device)}:{os.minor(device)}"
    return next((_kind(mount) for mount in mounts if mount.device == wanted), "")


def _kind(mount: procfs.Mount) -> str:
    kind = mount.kind.removeprefix("fuse.")
    return next((one for one in KINDS if kind.startswith(one) and kind != "nfsd"), "")


class NetworkMounts:
    """Tells by its path alone whether a file is on one, so it never waits for a server.  False if there is none."""

    def __init__(self, mounts: list[procfs.Mount] | None = None) -> None:
        mounts = procfs.mounts() if mounts is None else mounts
        self._kinds = {mount.point: _kind(mount) for mount in mounts}
        options = (option.partition("=") for mount in mounts for option in mount.super_options)
        times = (int(value) for name, _, value in options if name in ("acregmax", "acdirmax") and value.isdigit())
        self.trust_s = max((_TRUST_S, *times))
        """For so long a client with our options answers from its cache."""

    def __bool__(self) -> bool:
        return any(self._kinds.values())

    def kind_at(self, path: str) -> str:
        """The word of `KINDS` for a path without symbolic links; "" if it is local."""
        while path not in self._kinds and path != (above := os.path.dirname(path)):
            path = above
        return self._kinds.get(path, "")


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
